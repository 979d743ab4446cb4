"""Measures the calls of a retrieval application, on the collections of real connectors, beside tuned peers."""

from __future__ import annotations

import argparse
import collections
import contextlib
import json
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import document_peers
import documents
import engines
import numpy as np
from connectors import CONNECTORS
from documents import HITS, PASSAGES_PER_FILE, Case, Store
from workload import Workload

#: The calls of one turn.
CALLS = 100
#: Holdfast gets this many calls of each kind of search before its turns, as the peers are tuned before theirs.
LEARNING_CALLS = 1_000
#: The purpose of the files below a folder of this name, in Holdfast and in Qdrant Edge.
PURPOSES = {
    "rows": {"data", "del", "vector_storage", "payload_storage"},
    "indexes": {"idx", "vector_index", "payload_index"},
    "log": {"wal"},
    "history": {"archive", "history"},
}


class Application:
    """Makes the calls, and checks each answer."""

    def __init__(self, workload: Workload):
        self._queries = workload.queries
        self._scores = workload.queries @ workload.vectors.T
        metadata = [documents.metadata_of(key) for key in range(workload.rows)]
        self._columns = {key: np.array([row[key] for row in metadata]) for key in metadata[0]}
        self._answers: dict[tuple[Case, int], set[int]] = {}

    def turn(self, engine: engines.Engine, case: Case, numbers: range) -> dict[str, float]:
        """The mean CPU time and latency of these calls in ms, and their recall."""
        conditions = [case.condition(number) for number in numbers]
        store = _store(engine)
        cpu, began = engine.cpu_seconds(), time.perf_counter()
        if case.call == "search":
            vectors = self._queries.take(numbers, axis=0, mode="wrap")
            answers: list[Any] = list(map(store.nearest, vectors, conditions))
        else:
            answers = list(map(getattr(store, case.call), conditions))
        elapsed, cpu = time.perf_counter() - began, engine.cpu_seconds() - cpu
        recall = statistics.mean(self._recall(store, case, *pair) for pair in zip(numbers, answers, strict=True))
        if case.call != "search" and recall < 1:
            raise SystemExit(f"{engine.name} has answered a {case.call} wrongly")
        return {"cpu": 1e3 * cpu / len(numbers), "latency": 1e3 * elapsed / len(numbers), "recall": recall}

    def teach(self, engine: engines.Engine, case: Case, first: int) -> None:
        """Makes the searches that warm Holdfast up. Their numbers begin at `first`."""
        for number in range(first, first + LEARNING_CALLS):
            _store(engine).nearest(self._queries[number % len(self._queries)], case.condition(number))

    def tune(self, engine: engines.Engine, case: Case, recall: float) -> None:
        """Warms the engine up, and gives it the cheapest effort that reaches the recall."""
        costs = {}
        for ef in _store(engine).efforts:
            engine.client.use(ef)
            turn = self.turn(engine, case, range(CALLS))
            if case.call != "search":
                return
            if turn["recall"] >= recall:
                costs[ef] = turn["cpu"]
                if ef != document_peers.EXACT:
                    break
        if not costs:
            raise SystemExit(f"{engine.name} does not reach a recall of {recall}")
        engine.client.use(min(costs, key=costs.__getitem__))

    def _recall(self, store: Store, case: Case, number: int, answer: Any) -> float:
        condition = case.condition(number)
        if condition and case.call == "delete":
            return store.count(condition) == 0
        if case.call == "count":
            return answer == PASSAGES_PER_FILE
        if (case, number) not in self._answers:
            scores = self._scores[number % len(self._scores)]
            right = condition.passing(self._columns[condition.key]) if condition else np.ones(len(scores), bool)
            if case.call == "search":
                right &= scores >= np.partition(scores[right], -HITS)[-HITS] - 1e-6
            self._answers[case, number] = set(np.flatnonzero(right).tolist())
        found = {int(text.split()[0]) for text in answer} & self._answers[case, number]
        return len(found) / (HITS if case.call == "search" else PASSAGES_PER_FILE)


def run(options: argparse.Namespace, postgres: Path | None) -> None:
    """Prints the tables, and writes them and all rounds to the results folder."""
    workload = Workload(options.data, options.rows, options.queries, 0, options.hard)
    measured_calls = (options.rounds + 1) * CALLS
    if workload.rows < (rows_min := measured_calls * PASSAGES_PER_FILE):
        raise SystemExit(f"{options.rounds} rounds delete {rows_min} rows: use more --rows or fewer --rounds")
    application, cases = Application(workload), documents.cases(workload.rows)
    chosen = list(_engines(options, postgres))
    results: dict[str, Any] = {"load": {}, "cases": {}}
    with contextlib.ExitStack() as stack:
        for engine in chosen:
            stack.enter_context(engine.serving(workload))
            engine.load(workload)
        engines.settle(chosen, lambda engine: application.teach(engine, cases["search"], measured_calls))
        for engine in chosen:
            sizes = {f"{purpose}, MiB": size / 2**20 for purpose, size in _stored_bytes(engine).items()}
            results["load"][engine.name] = {"CPU time, s": engine.notes["build_cpu_seconds"], **sizes}
        for label, case in cases.items():
            turns: dict[str, list[dict[str, float]]] = {engine.name: [] for engine in chosen}
            results["cases"][label] = turns
            for engine in chosen:
                if case.call == "search" and not engine.is_peer:
                    application.teach(engine, case, measured_calls)
                application.tune(engine, case, options.recall)
            engines.wait_until_idle(chosen)
            for number in range(1, options.rounds + 1):
                for engine in chosen:
                    numbers = range(number * CALLS, (number + 1) * CALLS)
                    turns[engine.name].append(application.turn(engine, case, numbers))
    text = "\n".join(_tables(results))
    out = options.out or options.work / "results"
    out.mkdir(parents=True, exist_ok=True)
    (out / "applications.json").write_text(json.dumps(results, indent=1) + "\n")
    (out / "applications.md").write_text(text + "\n")
    print(f"{text}\n\n{workload.rows:,} {workload.source}, medians of {options.rounds} rounds. All are in {out}")


def _engines(options: argparse.Namespace, postgres: Path | None) -> Iterator[engines.Engine]:
    work = options.work / "applications"
    work.mkdir(exist_ok=True)
    engine: engines.Engine
    for name, binary in options.bin:
        for label, connector in CONNECTORS.items():
            engine = engines.Holdfast(f"{name}-{label}", binary, work)
            engine.protocol = connector
            yield engine
    if postgres:
        engine = engines.Postgres(postgres, work)
        engine.protocol = document_peers.Postgres
        yield engine
    if "qdrant" in options.peers:
        yield engines.Library("qdrant", work, document_peers.Qdrant)


def _store(engine: engines.Engine) -> Store:
    assert isinstance(engine.client, Store)
    return engine.client


def _stored_bytes(engine: engines.Engine) -> dict[str, int]:
    """The bytes on disk by purpose."""
    if isinstance(engine.client, document_peers.Postgres):
        return engine.client.stored_bytes()
    sizes: collections.Counter[str] = collections.Counter(dict.fromkeys([*PURPOSES, "other"], 0))
    for path in engine.folder.rglob("*"):
        folders = set(path.relative_to(engine.folder).parts)
        purpose = next((purpose for purpose, names in PURPOSES.items() if names & folders), "other")
        with contextlib.suppress(FileNotFoundError):
            sizes[purpose] += 512 * path.stat().st_blocks
    return sizes


def _tables(results: dict[str, Any]) -> Iterator[str]:
    loads = results["load"]

    def head(title: str) -> str:
        return f"\n| {title} | {' | '.join(loads)} |\n|---|{'---:|' * len(loads)}"

    for what, title in (("cpu", "CPU time, ms"), ("latency", "the client's latency, ms"), ("recall", "recall")):
        yield head(title)
        for label, by_engine in results["cases"].items():
            medians = (statistics.median(turn[what] for turn in turns) for turns in by_engine.values())
            yield f"| {label} | {' | '.join(f'{median:.3f}' for median in medians)} |"
    yield head("loading and indexing")
    for what in next(iter(loads.values())):
        yield f"| {what} | {' | '.join(f'{load.get(what, 0):.0f}' for load in loads.values())} |"
