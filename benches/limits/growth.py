"""What a search or a write costs when rows are fresh, many, or more than memory holds, over the easy case."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import re
import shutil
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import clients
import numpy as np
from container import MIB, Container
from pymilvus import MilvusClient
from setup import Finding, Setup, at_most, case, target

sys.path += [str(Path(__file__).resolve().parents[1] / folder) for folder in (".", "ann")]

import bulk
import sets
from indexes import has_final_index
from server import wait_until

NAME = "rows"
LIMIT = 10
RECALL_MIN = 0.95
ROUNDS = 5
#: Queries of a round. No query is used twice, or the page cache would hold just what the searches need.
TURN = 200
#: The first turn warms the caches, and its answers give the recall.
QUERIES = (1 + ROUNDS) * TURN
#: The container of a server that has all the memory that it wants, in MiB.
AMPLE = 16_384


def vectors_of(setup: Setup, rows: int, dim: int, real: bool = False) -> tuple[np.ndarray, np.ndarray]:
    """Rows and queries of length one: synthetic ones, or with `real` those of --data if that was given."""
    if real and setup.data:
        # Queries are repeated if there are too few. That favours nobody while all rows are in memory.
        base, queries = sets.real(setup.data, rows, QUERIES)
        return base, np.resize(queries, (QUERIES, base.shape[1]))
    base, queries = sets.synthetic(rows, QUERIES, dim)
    for vectors in (base, queries):
        vectors /= np.sqrt(np.einsum("ij,ij->i", vectors, vectors))[:, None]
    return base, queries


def nearest(base: np.ndarray, queries: np.ndarray) -> np.ndarray:
    """The exact answers of the first turn."""
    parts = np.array_split(queries[:TURN], 4)
    return np.array([np.argpartition(scores, -LIMIT)[-LIMIT:].copy() for part in parts for scores in part @ base.T])


def fill(setup: Setup, container: Container, base: np.ndarray) -> MilvusClient:
    """Creates a collection as the README does, and inserts the rows."""
    client = MilvusClient(container.uri)
    clients.create(client, NAME, base.shape[1], index=None)
    index = client.prepare_index_params()
    index.add_index("v", index_type=setup.index, metric_type="COSINE")
    client.create_index(NAME, index)
    client.load_collection(NAME)
    for first in range(0, len(base), 1_000):
        bulk.insert(client, NAME, first, base[first : first + 1_000])
    return client


def settle(container: Container) -> None:
    """Waits until no index build and no merge has waited or run for three seconds."""
    busy = time.monotonic()

    def is_settled() -> bool:
        nonlocal busy
        jobs = re.findall(r"^holdfast_coordinator_(?:waiting|running)_jobs\S* (\S+)$", container.metrics(), re.M)
        if any(map(float, jobs)):
            busy = time.monotonic()
        return time.monotonic() - busy > 3

    wait_until("index builds and merges have ended", is_settled, 4 * 3_600, 0.2)


def flush(container: Container, client: MilvusClient) -> None:
    """Flushes the rows, and waits for their indexes and merges."""
    client.flush(NAME, timeout=3_600)
    wait_until("the index is built", lambda: has_final_index(client, NAME, "v"), 4 * 3_600, 0.5)
    settle(container)


@dataclasses.dataclass
class Searches:
    """One client's searches on one server, a turn at a time."""

    setup: Setup
    container: Container
    queries: np.ndarray
    filter: str = ""
    #: Of each round: the server's CPU time per search, and the median elapsed time, in milliseconds.
    cpu: list[float] = dataclasses.field(default_factory=list)
    elapsed: list[float] = dataclasses.field(default_factory=list)

    def __post_init__(self) -> None:
        self._client = MilvusClient(self.container.uri)
        self._client.load_collection(NAME, timeout=3_600)
        self._sent = 0

    def search(self) -> tuple[float, list[int]]:
        """Sends the next query. Returns the milliseconds that it took, and the keys of the hits."""
        query = self.queries[self._sent % len(self.queries)]
        self._sent += 1
        params, began = {"params": self.setup.search_params}, time.perf_counter()
        hits = self._client.search(NAME, [query], self.filter, limit=LIMIT, search_params=params)[0]
        return (time.perf_counter() - began) * 1e3, list(hits.ids)

    def during(self, seconds: float) -> list[float]:
        """Searches for this long. Returns the milliseconds of each search."""
        end, taken = time.monotonic() + seconds, []
        while time.monotonic() < end:
            taken.append(self.search()[0])
        return taken

    def recall(self, what: str, truth: np.ndarray) -> Finding:
        """The first turn."""
        self._sent = 0
        recall = sum(len(set(self.search()[1]) & set(best)) for best in truth.tolist()) / truth.size
        return Finding(f"{what}: recall@{LIMIT}", f"{recall:.3f}", f"at least {RECALL_MIN}", recall >= RECALL_MIN)

    def turn(self) -> None:
        """One round."""
        before = self.container.cpu_seconds()
        self.elapsed.append(statistics.median(self.search()[0] for _ in range(TURN)))
        self.cpu.append((self.container.cpu_seconds() - before) / TURN * 1e3)

    def cost(self, what: str) -> Finding:
        """The medians of the rounds."""
        cpu, elapsed = statistics.median(self.cpu), statistics.median(self.elapsed)
        return Finding(f"{what}: a search", f"{cpu:.3f} ms of CPU time, {elapsed:.3f} ms elapsed")


def in_turns(easy: Searches, hard: Searches) -> float:
    """How many times the CPU time of `easy` a search of `hard` takes: the median of the rounds."""
    for number in range(ROUNDS):
        for searches in (easy, hard) if number % 2 else (hard, easy):
            searches.turn()
    return statistics.median(of_hard / of_easy for of_easy, of_hard in zip(easy.cpu, hard.cpu, strict=True))


@case
def fresh_rows(setup: Setup) -> Iterator[Finding]:
    """A search half a minute after the last insert, when nobody calls flush"""
    base, queries = vectors_of(setup, setup.rows or setup.size(10_000, 160_000), 384, real=True)
    truth, pause = nearest(base, queries), setup.seconds or setup.size(3, 30)
    yield Finding("rows", f"{len(base):,} x {base.shape[1]}, searched {pause} s after the last insert")
    with setup.container(AMPLE) as flushed, setup.container(AMPLE) as fresh:
        flush(flushed, fill(setup, flushed, base))
        easy = Searches(setup, flushed, queries)
        yield easy.recall("flushed", truth)
        fill(setup, fresh, base)
        time.sleep(pause)
        hard = Searches(setup, fresh, queries)
        yield hard.recall("not flushed", truth)
        ratio = in_turns(easy, hard)
        yield easy.cost("flushed")
        yield hard.cost("not flushed")
        yield target("CPU time over the flushed one", ratio, 2, "times")


def _insert_steadily(uri: str, first: int, vectors: np.ndarray, batch: int, rows: Any, ended: Any) -> None:
    """Inserts a batch ten times a second. `rows` is how many rows the server has acknowledged, with earlier ones."""
    client = MilvusClient(uri)
    began = time.monotonic()
    for number, done in enumerate(range(0, len(vectors), batch)):
        if ended.wait(max(began + number / 10 - time.monotonic(), 0)):
            return
        bulk.insert(client, NAME, first + done, vectors[done : done + batch])
        rows.value = first + done + batch


@case
def steady_inserts(setup: Setup) -> Iterator[Finding]:
    """A search while 1,000 rows a second are inserted"""
    rows, seconds, rate = setup.rows or setup.size(10_000, 160_000), setup.seconds or setup.size(6, 60), 1_000
    base, queries = vectors_of(setup, rows, 384, real=True)
    # Each new row lies between two old ones. There are enough for the searches that give the recall, too.
    pairs = np.random.default_rng(3).integers(len(base), size=(2, rate * (seconds + 120)))
    later = base[pairs[0]] + base[pairs[1]]
    later /= np.linalg.norm(later, axis=1, keepdims=True)
    yield Finding("rows", f"{len(base):,} x {base.shape[1]} that are flushed, then inserts for {seconds} s")
    with setup.container(AMPLE) as container:
        flush(container, fill(setup, container, base))
        searches = Searches(setup, container, queries)
        yield searches.recall("quiet", nearest(base, queries))
        before = container.cpu_seconds()
        quiet = searches.during(max(seconds / 10, 2))
        quiet_cpu = (container.cpu_seconds() - before) / len(quiet) * 1e3

        acknowledged = clients.SPAWN.RawValue("q", 0)
        with clients.processes((_insert_steadily, container.uri, len(base), later, rate // 10, acknowledged)):
            wait_until("the first insert", lambda: acknowledged.value, 120)
            first, began = acknowledged.value, time.monotonic()
            # Searches and pauses alternate. The pauses show what the inserts and their indexes cost by themselves.
            busy: list[float] = []
            used, spans = [0.0, 0.0], [0.0, 0.0]
            for step in range(4 * seconds):
                before, start = container.cpu_seconds(), time.monotonic()
                if step % 2:
                    time.sleep(0.23)  # no multiple of the time between two inserts
                else:
                    busy += searches.during(0.27)
                used[step % 2] += container.cpu_seconds() - before
                spans[step % 2] += time.monotonic() - start
            reached = (acknowledged.value - first) / (time.monotonic() - began)
        yield searches.recall(
            "afterwards", nearest(np.vstack([base, later[: acknowledged.value - len(base)]]), queries)
        )

    cores = used[1] / spans[1]
    busy_cpu = (used[0] - cores * spans[0]) / len(busy) * 1e3
    yield Finding("inserted", f"{reached:,.0f} rows/s", f"at least {0.95 * rate:,.0f}", reached >= 0.95 * rate)
    yield Finding("inserts and their indexes alone", f"{cores:.2f} cores")
    for what, cpu, taken in (("quiet", quiet_cpu, quiet), ("beside inserts", busy_cpu, busy)):
        median, p99 = np.quantile(taken, [0.5, 0.99])
        yield Finding(f"{what}: a search", f"{cpu:.3f} ms of CPU time, {median:.3f} ms elapsed, p99 {p99:.2f} ms")
    yield target("CPU time over the quiet one", busy_cpu / quiet_cpu, 3, "times")
    yield target("p99 over the quiet one", float(np.quantile(busy, 0.99) / np.quantile(quiet, 0.99)), 3, "times")


def stored(setup: Setup) -> tuple[int, np.ndarray, dict[int, tuple[Path, np.ndarray]]]:
    """Indexed rows of 768 dimensions, and their first tenth, each in a data folder. They are made only once.

    Returns the number of rows, the queries, and by their number of rows the folders with their exact answers.
    """
    rows = setup.rows or setup.size(50_000, 1_000_000)
    home, sizes = setup.kept / f"{rows}-{setup.index}", (rows // 10, rows)
    done = home / "answers.json"
    if not done.is_file():
        shutil.rmtree(home, ignore_errors=True)
        base, queries = vectors_of(setup, rows, 768)
        for size in sizes:
            with setup.container_in(home / str(size), AMPLE) as container:
                flush(container, fill(setup, container, base[:size]))
                container.server.stop(timeout=600)
        np.save(home / "queries.npy", queries)
        done.write_text(json.dumps([nearest(base[:size], queries).tolist() for size in sizes]))
    answers = zip(sizes, json.loads(done.read_text()), strict=True)
    return rows, np.load(home / "queries.npy"), {size: (home / str(size), np.array(truth)) for size, truth in answers}


@case
def ten_times_the_rows(setup: Setup) -> Iterator[Finding]:
    """A search of 1,000,000 rows over one of 100,000"""
    _, queries, folders = stored(setup)
    with contextlib.ExitStack() as stack:
        both = {}
        for size, (folder, truth) in folders.items():
            container = stack.enter_context(setup.container_in(folder, AMPLE))
            both[f"{size:,} x 768"] = searches = Searches(setup, container, queries)
            settle(container)
            segments = MilvusClient(container.uri).list_persistent_segments(NAME)
            yield Finding(f"{size:,} x 768: segments", str(len(segments)))
            yield searches.recall(f"{size:,} x 768", truth)
        ratio = in_turns(*both.values())
        for what, searches in both.items():
            yield searches.cost(what)
        yield target("CPU time of ten times the rows", ratio, 2, "times")


@case
def restart_with_many_rows(setup: Setup) -> Iterator[Finding]:
    """The first answer after a crash, with 1,000,000 flushed rows of 128 dimensions"""
    base = clients.vectors_of(9, setup.rows or 1_000_000, 128)
    key = len(base) - 17
    with setup.container(AMPLE) as container:
        with contextlib.closing(fill(setup, container, base)) as client:
            client.flush(NAME, timeout=600)
        container.crash()
        began = time.monotonic()
        container.start()
        found = MilvusClient(container.uri).search(NAME, [base[key]], limit=1)[0].ids
        yield at_most("from the start to the first answer", time.monotonic() - began, 5, "s")
        yield Finding("the row nearest to a stored vector", str(found), str([key]), found == [key])


def evict(folder: Path) -> None:
    """Drops the files from the page cache. Pages that stayed there would not count for a cgroup."""
    for path in folder.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@case
def beyond_memory(setup: Setup) -> Iterator[Finding]:
    """A search of 1,000,000 x 768 in a cgroup of 2 GiB, which holds the indexes but not the vectors (as root)"""
    rows, queries, folders = stored(setup)
    folder, truth = folders[rows]
    small = setup.container_mib or max(2_048 * rows // 1_000_000, 128)
    elapsed = []
    # One after the other, because two servers would share the page cache.
    for what, mib in (("in memory", AMPLE), (f"in {small:,} MiB", small)):
        if mib == small:
            evict(folder)
        with setup.container_in(folder, mib, cgroup=mib == small) as container:
            searches = Searches(setup, container, queries)
            searches.search()
            at_start = container.disk_bytes("read")
            settle(container)
            yield searches.recall(what, truth)
            before = container.disk_bytes("read")
            for _ in range(ROUNDS):
                searches.turn()
            per_search = (container.disk_bytes("read") - before) / (ROUNDS * TURN)
            yield searches.cost(what)
            elapsed.append(statistics.median(searches.elapsed))
    if not at_start:
        raise RuntimeError(f"nothing was read from a disk: {folder} must be on one, not in memory")
    files = sum(objects(container).values())
    yield Finding("read until the first answer", f"{at_start / 1e6:,.0f} MB; the objects have {files / 1e6:,.0f} MB")
    yield target("read per search", per_search / 1e6, 1, "MB")
    yield target("elapsed time over that in memory", elapsed[1] / elapsed[0], 3, "times")


def objects(container: Container) -> dict[Path, int]:
    """The files of the server's object store, with their sizes."""
    sizes = {}
    for path in (container.server.data_dir / "objects").rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            if path.is_file():
                sizes[path] = path.stat().st_size
    return sizes


@case
def replaced_rows(setup: Setup) -> Iterator[Finding]:
    """What 150 flushes write that each replace one of 100,000 rows"""
    base, others = vectors_of(setup, setup.rows or setup.size(10_000, 100_000), 128)
    flushes = 150
    with setup.container(AMPLE, coordinator__dead_rows_retention="2s") as container:
        client = fill(setup, container, base)
        flush(container, client)
        old, before = objects(container), container.disk_bytes("write")
        for number, key in enumerate(np.random.default_rng(5).permutation(len(base))[:flushes]):
            bulk.insert(client, NAME, int(key), others[number][None])
            client.flush(NAME, timeout=600)
        settle(container)
        new = sum(size for path, size in objects(container).items() if path not in old)
        yield Finding("rows", f"{len(base):,} x 128, {base.nbytes / MIB:,.0f} MiB of vectors")
        yield Finding(
            "written to the disk, in whole pages", f"{(container.disk_bytes('write') - before) / MIB:.1f} MiB"
        )
        yield target("written to the object store", new / MIB, 15, "MiB")
