"""One turn of one server in each case, and the choice of `ef` that makes their recall equal."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import multiprocessing
import selectors
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Any, cast

import http2
import numpy as np
from clients import EXACT, TARGET, Milvus, Remote
from engines import Engine
from workload import Search, Workload

SPAWN = multiprocessing.get_context("spawn")
#: The largest `ef` that pgvector accepts.
EF_MAX = 1_000
#: Inserts per second while rows are inserted.
INSERTS_PER_SECOND = 10

#: The figures of one turn, by name.
Figures = dict[str, float]
Turn = Callable[[Engine, Workload, Search, argparse.Namespace], Figures]


@dataclasses.dataclass(frozen=True)
class Case:
    """A line of the report."""

    title: str
    search: Search
    turn: Turn


@dataclasses.dataclass(frozen=True)
class Effort:
    """How an engine searches, and what it finds."""

    mode: str
    ef: int
    recall: float


def search_by_target(engine: Engine, workload: Workload, recall: float) -> None:
    """Sends each query to Holdfast once, with a recall target."""
    client = engine.client
    client.mode, client.recall = TARGET, recall
    for query, vector in enumerate(workload.queries):
        client.search(Search(), query, vector[None])


def tune(engine: Engine, workload: Workload, search: Search, wanted: float) -> Effort | None:
    """The cheapest mode, with the smallest `ef` whose recall is at least `wanted`. None if there is none."""
    client, single = engine.client, Search(search.limit, search.percent)
    if search.is_exact:
        found = client.search(search, 0, workload.queries)
        return Effort("", EXACT, statistics.mean(workload.recall(search, *one) for one in enumerate(found)))

    def answers(mode: str, ef: int) -> list[list[int]]:
        client.mode = mode
        client.use(ef)
        return [client.search(single, query, vector[None])[0] for query, vector in enumerate(workload.queries)]

    def attempt(mode: str, ef: int) -> Effort:
        return Effort(mode, ef, statistics.mean(workload.recall(single, *one) for one in enumerate(answers(mode, ef))))

    def smallest(mode: str) -> Effort:
        key = f"limit {search.limit}, {search.percent} %, {len(workload.queries)} queries, recall {wanted}"
        key += f", {workload.source} {mode}"
        best = attempt(mode, engine.notes["ef"].get(key, 1 if client.has_lists else search.limit))
        too_small = best.ef - 1
        while best.recall < wanted and best.ef < EF_MAX:
            too_small, best = best.ef, attempt(mode, min(2 * best.ef, EF_MAX))
        while best.recall >= wanted and best.ef - too_small > 1:
            middle = attempt(mode, (best.ef + too_small) // 2)
            too_small, best = (too_small, middle) if middle.recall >= wanted else (middle.ef, best)
        engine.notes["ef"][key] = best.ef
        return best

    def cost(effort: Effort) -> float:
        before = engine.cpu_seconds()
        client.mode = effort.mode
        client.use(effort.ef)
        for first in range(0, 100, search.batch):
            client.search(search, first, workload.queries[first : first + search.batch])
        return engine.cpu_seconds() - before

    tried = [smallest(mode) for mode in client.modes]
    if not engine.is_peer:
        client.recall = wanted
        tried.append(attempt(TARGET, EXACT))
    # PostgreSQL's planner walks the graph even where the B-tree is several times as fast.
    if client.has_exact and search.percent < 100:
        tried.append(attempt("", EXACT))
    if enough := [effort for effort in tried if effort.recall >= wanted]:
        return min(enough, key=lambda effort: min(cost(effort), cost(effort))) if enough[1:] else enough[0]
    problem = f"{engine.name} reaches only {max(effort.recall for effort in tried):.3f} for {single}"
    if not engine.is_peer:
        raise SystemExit(f"{problem}: lower --recall")
    print(f"{problem}, and is left out", flush=True)
    return None


def timed(engine: Engine, call: Callable[[int], object], calls: int, seconds: float, queries: int = 1) -> Figures:
    """Makes calls of this many queries one after the other, at most for `seconds`. Times are per query."""
    before, clock = engine.cpu_seconds(), [time.perf_counter()]
    while len(clock) <= calls and clock[-1] - clock[0] < seconds:
        call(len(clock) - 1)
        clock.append(time.perf_counter())
    used, taken = engine.cpu_seconds() - before, np.diff(clock) / queries * 1e3
    return {
        "cpu_ms": used / len(taken) / queries * 1e3,
        "elapsed_ms": float(np.median(taken)),
        "p99_ms": float(np.quantile(taken, 0.99)),
        "calls": len(taken),
    }


def one_client(engine: Engine, workload: Workload, search: Search, options: argparse.Namespace) -> Figures:
    """One call at a time: every query once and at least 10 calls, unless that takes longer than a turn."""
    batches = len(workload.queries) // search.batch

    def call(number: int) -> None:
        first = number % batches * search.batch
        found = engine.client.search(search, first, workload.queries[first : first + search.batch])
        if [len(keys) for keys in found] != [search.limit] * search.batch and not engine.client.may_return_fewer:
            raise SystemExit(f"{engine.name} has returned too few hits for {search}")

    # A strong read of Milvus waits for its clock, a fifth of a second each time.
    seconds = options.seconds / 2 if search.is_strong else options.seconds
    return timed(engine, call, max(batches, 10), seconds, search.batch)


def ping(engine: Engine, workload: Workload, _: Search, __: argparse.Namespace) -> Figures:
    """A call that searches nothing."""
    return timed(engine, lambda _: engine.remote.ping(), len(workload.queries), float("inf"))


def throughput(engine: Engine, workload: Workload, search: Search, options: argparse.Namespace) -> Figures:
    """Plain searches on many connections."""
    requests = [engine.remote.encode(vector) for vector in workload.queries]
    figures, answers = _saturate(engine, engine.remote.connect, requests, options)
    return figures | _recall(engine, workload, search, answers)


def busy_search(engine: Engine, workload: Workload, search: Search, options: argparse.Namespace) -> Figures:
    """Searches with a limit and a filter that keep Holdfast as busy as a library that is called in a loop."""
    client = cast(Milvus, engine.client)
    requests = [client.encode(vector, search.limit, search.filter(at)) for at, vector in enumerate(workload.queries)]
    figures, answers = _saturate(engine, client.connect, requests, options)
    return figures | _recall(engine, workload, search, answers)


def busy_ping(engine: Engine, _: Workload, __: Search, options: argparse.Namespace) -> Figures:
    """Like `busy_search`, with a call that searches nothing."""
    client = cast(Milvus, engine.client)
    figures, _answers = _saturate(engine, lambda: client.connect("GetVersion"), [http2.message(b"")], options)
    return figures


def _recall(engine: Engine, workload: Workload, search: Search, answers: list[tuple[int, Any]]) -> Figures:
    found = {query: engine.remote.decode(answer) for query, answer in answers}
    return {"recall": statistics.mean(workload.recall(search, query, keys) for query, keys in found.items())}


def _saturate(
    engine: Engine, connect: Callable[[], Any], requests: list[bytes], options: argparse.Namespace
) -> tuple[Figures, list[tuple[int, Any]]]:
    """Opens many connections, each of which sends its next request as soon as it has an answer.

    Returns the figures, and each answer with the number of its request.
    """
    answers: list[tuple[int, Any]] = []
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        #: The number of each connection's request.
        waiting: dict[Any, int] = {}
        sent = 0

        def run(seconds: float) -> None:
            nonlocal sent
            end, idle = time.perf_counter() + seconds, list(connections)
            while idle or waiting:
                for connection in idle:
                    waiting[connection] = query = sent % len(requests)
                    connection.send(requests[query])
                    sent += 1
                if not (ready := selector.select(60)):
                    raise SystemExit(f"{engine.name} has not answered for a minute")
                idle = []
                for key, _ in ready:
                    if (answer := key.data.receive()) is not None:
                        answers.append((waiting.pop(key.data), answer))
                        if time.perf_counter() < end:
                            idle.append(key.data)

        connections = [stack.enter_context(contextlib.closing(connect())) for _ in range(options.connections)]
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ, connection)
        run(options.seconds / 10)  # new connections are slow at first
        answers.clear()
        before, own, began = engine.cpu_seconds(), time.process_time(), time.perf_counter()
        run(options.seconds)
        took, own, used = time.perf_counter() - began, time.process_time() - own, engine.cpu_seconds() - before
    figures = {
        "queries_per_second": len(answers) / took,
        "cpu_ms": used / len(answers) * 1e3,
        "server_cores": used / took,
        "client_cores": own / took,
    }
    return figures, answers


def beside_inserts(engine: Engine, workload: Workload, search: Search, options: argparse.Namespace) -> Figures:
    """One call at a time, while another process inserts rows. Recall counts all rows that were acknowledged."""
    latest: dict[int, tuple[list[int], int]] = {}
    with _inserting(engine, workload, options) as rows:

        def call(number: int) -> None:
            query, acknowledged = number % len(workload.queries), rows.value
            latest[query] = engine.client.search(search, query, workload.queries[query][None])[0], acknowledged

        first = rows.value
        figures = timed(engine, call, 2**62, options.seconds)
        figures["rows_per_second"] = (rows.value - first) / options.seconds
    figures["recall"] = statistics.mean(workload.recall(search, query, *found) for query, found in latest.items())
    return figures


def rows_per_turn(options: argparse.Namespace) -> int:
    """How many rows a turn inserts. Every server gets them all, even if it needs longer than the turn."""
    return round(options.insert_rate * options.seconds)


@contextlib.contextmanager
def _inserting(engine: Engine, workload: Workload, options: argparse.Namespace) -> Iterator[Any]:
    """Inserts the next rows from another process. Yields the number of rows that the server has acknowledged."""
    rows, connected = SPAWN.RawValue("q", engine.rows), SPAWN.Event()
    vectors = workload.vectors[engine.rows : engine.rows + rows_per_turn(options)]
    arguments = (engine.protocol, engine.port, vectors, options.insert_rate, rows, connected)
    process = SPAWN.Process(target=_insert, args=arguments, daemon=True)
    process.start()
    while process.is_alive() and not connected.wait(0.1):
        pass
    yield rows
    process.join()
    if process.exitcode:
        raise SystemExit(f"inserting into {engine.name} has failed")
    engine.rows = rows.value


def _insert(protocol: type[Remote], port: int, vectors: np.ndarray, rate: int, rows: Any, connected: Any) -> None:
    with contextlib.closing(protocol(port)) as client:
        connected.set()
        began, batch = time.monotonic(), max(rate // INSERTS_PER_SECOND, 1)
        for done in range(0, len(vectors), batch):
            time.sleep(max(began + done / rate - time.monotonic(), 0))
            part = vectors[done : done + batch]
            client.insert(rows.value, part)
            rows.value += len(part)


#: In the order in which they run. `inserts` is last, because it changes the rows.
CASES = {
    "single": Case("one query a call", Search(), one_client),
    "fields": Case("with two fields", Search(with_fields=True), one_client),
    "batch": Case("100 queries a call", Search(batch=100), one_client),
    "limit-100": Case("limit 100", Search(limit=100), one_client),
    "filter-10": Case("10 % pass a filter", Search(percent=10), one_client),
    "filter-1": Case("1 % pass a filter", Search(percent=1), one_client),
    "exact": Case("FLAT, 100 queries a call", Search(batch=100, is_exact=True), one_client),
    "vectors": Case("with the vectors of the hits", Search(with_vectors=True), one_client),
    "strong": Case("a strong read", Search(is_strong=True), one_client),
    "ping": Case("a call that does nothing", Search(), ping),
    "throughput": Case("many connections", Search(), throughput),
    "inserts": Case("while rows are inserted", Search(), beside_inserts),
}
#: The cases of --busy, and Holdfast's turn in each.
BUSY_TURNS: dict[str, Turn] = {
    **dict.fromkeys(("single", "limit-100", "filter-10", "filter-1"), busy_search),
    "ping": busy_ping,
}


def run(engines: list[Engine], workload: Workload, options: argparse.Namespace) -> dict[str, dict[str, Any]]:
    """For each case and server: its `ef`, the figures of every round, and their medians."""
    results: dict[str, dict[str, Any]] = {}
    tuned: dict[tuple[str, int, int, int, bool], Effort | None] = {}
    for name, case in CASES.items():
        if name not in options.cases:
            continue
        began, search = time.monotonic(), case.search
        taking_part, results[name] = [], {}
        for engine in (engine for engine in engines if engine.client.takes_part(name)):
            key = (engine.name, search.limit, search.percent, search.batch, search.is_exact)
            if key not in tuned:
                tuned[key] = tune(engine, workload, search, options.recall)
            if effort := tuned[key]:
                engine.client.mode = effort.mode
                engine.client.use(effort.ef)
                results[name][engine.name] = {**dataclasses.asdict(effort), "rounds": []}
                taking_part.append(engine)
        for number in range(options.rounds):
            # The order changes, so that no server always follows the same one.
            for engine in taking_part[::-1] if number % 2 else taking_part:
                turn = BUSY_TURNS[name] if options.busy and not engine.is_peer else case.turn
                results[name][engine.name]["rounds"].append(turn(engine, workload, search, options))
        for result in results[name].values():
            result |= {what: statistics.median(r[what] for r in result["rounds"]) for what in result["rounds"][0]}
        print(f"{name}: {time.monotonic() - began:.0f} s", flush=True)
    return results
