"""What a search costs when the bucket has the only full copy, and when there are ten million rows."""

from __future__ import annotations

import contextlib
import dataclasses
import re
import shutil
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import clients
import numpy as np
from container import MIB, Container
from growth import AMPLE, LIMIT, NAME, QUERIES, RECALL_MIN, ROUNDS, TURN, Searches, evict, fill, flush, settle
from pymilvus import MilvusClient
from setup import Finding, Setup, case, memory, target

# isort: split
import bulk
import sets
from companion import Companion
from figures import record
from s3 import ACCESS_KEY, BUCKET, SECRET_KEY
from server import free_port

#: Seconds that the bucket takes for a request: turbopuffer's median for S3.
DELAY = 0.063
#: One row in this many passes the filter.
ONE_IN = 100
#: Rows that are generated at a time. A multiple of `ONE_IN`.
CHUNK = 50_000


def generate(rows: int, dim: int) -> Iterator[np.ndarray]:
    """The queries, then the rows in chunks. They are clusters as in `sets.synthetic`, but never all in memory."""
    random = np.random.default_rng(7)
    clusters = sets.Clusters(random, rows, dim)
    for count in (QUERIES, *(min(CHUNK, rows - first) for first in range(0, rows, CHUNK))):
        members = clusters.members(count)
        inner = np.zeros((count, 64), np.float32)
        np.put_along_axis(inner, clusters.directions[members], clusters.offsets(count), 1)
        noise = 0.2 * random.standard_normal((count, dim), np.float32)
        vectors = 0.5 * clusters.centres[members] + inner @ clusters.shared + noise
        yield vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def insert(client: MilvusClient, first: int, vectors: np.ndarray) -> None:
    """Inserts a chunk, whose keys begin at `first`."""
    for at in range(0, len(vectors), 1_000):
        bulk.insert(client, NAME, first + at, vectors[at : at + 1_000])


class Nearest:
    """The exact answers of some queries among the rows so far."""

    def __init__(self, queries: np.ndarray):
        self._queries = queries
        self._scores = np.empty((len(queries), 0), np.float32)
        self.keys = np.empty((len(queries), 0), np.int64)

    def add(self, keys: np.ndarray, vectors: np.ndarray) -> None:
        """Compares further rows."""
        scores = np.hstack([self._scores, self._queries @ vectors.T])
        both = np.hstack([self.keys, np.broadcast_to(keys, (len(scores), len(keys)))])
        best = np.argpartition(scores, -LIMIT)[:, -LIMIT:]
        self._scores, self.keys = np.take_along_axis(scores, best, 1), np.take_along_axis(both, best, 1)


@dataclasses.dataclass
class Stored:
    """Indexed rows in the data folder of a standalone server."""

    folder: Path
    queries: np.ndarray
    #: The exact answers of the first turn, among all rows and among those that pass the filter.
    truth: np.ndarray
    filtered: np.ndarray
    #: Size of the vectors.
    mib: int


def stored(setup: Setup, rows: int, dim: int) -> Stored:
    """Rows with an IVF index, unless another one was asked for. They are made only once."""
    setup = dataclasses.replace(setup, index="IVF_RABITQ" if setup.index == "AUTOINDEX" else setup.index)
    home = setup.kept / f"{rows}x{dim}-{setup.index}"
    done = home / "answers.npz"
    if not done.is_file():
        shutil.rmtree(home, ignore_errors=True)
        chunks = generate(rows, dim)
        queries = next(chunks)
        truth, filtered = Nearest(queries[:TURN]), Nearest(queries[:TURN])
        # The archive would take as much space again.
        with setup.container_in(home, AMPLE, stream_node__archive="false") as container:
            client = fill(setup, container, queries[:0])
            for first, vectors in zip(range(0, rows, CHUNK), chunks, strict=True):
                insert(client, first, vectors)
                keys = np.arange(first, first + len(vectors))
                truth.add(keys, vectors)
                filtered.add(keys[::ONE_IN], vectors[::ONE_IN])
            flush(container, client)
            container.server.stop(timeout=600)
        np.savez(done, queries=queries, truth=truth.keys, filtered=filtered.keys)
    with np.load(done) as saved:
        return Stored(home, saved["queries"], saved["truth"], saved["filtered"], rows * dim * 4 // MIB)


def from_bucket(setup: Setup, data: Stored, memory_mib: int, cache_mib: int) -> AbstractContextManager[Container]:
    """A server with an empty cache, whose objects are in a bucket that delays each request."""
    settings = {"stream_node__archive": "false", "store__cache_bytes_max": str(cache_mib * MIB)}
    return on_bucket(setup.container_in(data.folder, memory_mib, setup.cgroup, **settings), DELAY)


@contextlib.contextmanager
def on_bucket(container: Container, delay: float) -> Iterator[Container]:
    """Starts the container with an empty cache, and serves its folder of objects to it as a bucket."""
    folder = container.server.data_dir
    port, bucket = free_port(), Companion("the bucket", folder.with_name("bucket.log"))
    program, endpoint = Path(__file__).with_name("folder_bucket.py"), f"http://127.0.0.1:{port}"
    command = [sys.executable, str(program), str(folder / "objects"), str(port), str(delay)]
    container.server.env |= {
        "HOLDFAST_STORE__KIND": "s3",
        "HOLDFAST_STORE__S3__BUCKET": BUCKET,
        "HOLDFAST_STORE__S3__ENDPOINT": endpoint,
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
    }
    shutil.rmtree(folder / "cache", ignore_errors=True)
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder / "cache", ignore_errors=True)
        stack.callback(bucket.stop)
        bucket.launch(command, f"{endpoint}/{BUCKET}?list-type=2&prefix=none/")
        yield stack.enter_context(container)


def fetched(container: Container) -> np.ndarray:
    """The requests for files and blocks so far, and the MB that they have returned."""
    text = container.metrics()

    def total(series: str) -> float:
        return sum(map(float, re.findall(rf"^holdfast_storage_{series} (\S+)$", text, re.MULTILINE)))

    requests = total(r'operations_total\{[^}]*operation="(?:fetch|get_range)"[^}]*\}')
    return np.array([requests, total(r"fetched_bytes_total\{[^}]*\}") / 1e6])


def filtered_recall(setup: Setup, container: Container, data: Stored) -> Finding:
    """Recall if one row in a hundred passes a filter."""
    client, params = MilvusClient(container.uri), {"params": setup.search_params}
    answers = client.search(NAME, data.queries[:TURN], f"id % {ONE_IN} == 0", LIMIT, search_params=params, timeout=600)
    found = sum(len(set(hits.ids) & set(best)) for hits, best in zip(answers, data.filtered.tolist(), strict=True))
    recall = found / data.filtered.size
    return Finding(f"1 % pass: recall@{LIMIT}", f"{recall:.3f}", f"at least {RECALL_MIN}", recall >= RECALL_MIN)


@case
def cold_search(setup: Setup) -> Iterator[Finding]:
    """The first search of 1,000,000 x 768 with an empty cache, from a bucket with 63 ms per request; then warm"""
    data = stored(setup, setup.rows or setup.size(20_000, 1_000_000), 768)
    # Too small for all files, so that they are read by ranges.
    cache_mib, samples = max(data.mib * 3 // 4, 8), []
    for number in range(setup.size(2, 9)):
        with from_bucket(setup, data, AMPLE, cache_mib) as container:
            searches = Searches(setup, container, data.queries[number:])
            samples.append([searches.search()[0], *fetched(container)])
    elapsed, requests, megabytes = np.median(samples, axis=0)
    for what, value in (("elapsed ms", elapsed), ("requests", requests), ("MB", megabytes)):
        record(f"cold, {what}", value)
    yield target("cold: median", elapsed, 500, "ms")
    yield target("cold: fetched since the start", megabytes, 32, "MB")
    yield Finding("cold: requests since the start", f"{requests:,.0f}")
    with from_bucket(setup, data, AMPLE, cache_mib) as container:
        # As many as surely fit into the cache.
        count = min(max(cache_mib // 16, 1), TURN)
        searches = Searches(setup, container, data.queries[:count])
        yield searches.recall("warming", data.truth[:count])
        before = fetched(container)
        yield Finding("warming: a search", "{:,.1f} requests, {:,.2f} MB".format(*before / count))
        for _ in range(ROUNDS):
            searches.turn()
        requests, megabytes = (fetched(container) - before) / (ROUNDS * TURN)
        warm = (("elapsed ms", statistics.median(searches.elapsed)), ("requests", requests), ("MB", megabytes))
        for what, value in warm:
            record(f"warm, {what}", value)
        yield Finding("warm: requests", f"{requests * ROUNDS * TURN:,.0f}")
        yield searches.cost("warm")
        yield target("warm: CPU time", statistics.median(searches.cpu), 4, "ms")
        yield filtered_recall(setup, container, data)


@case
def clustered_build(setup: Setup) -> Iterator[Finding]:
    """How many flushed rows of 768 dimensions get an IVF index in a second of the server's CPU time"""
    rows, rates = setup.rows or setup.size(20_000, 170_000), []
    with setup.container(AMPLE, stream_node__archive="false") as container:
        client = MilvusClient(container.uri)
        clients.create(client, NAME, 768, index=None)
        chunks = generate(rows, 768)
        next(chunks)
        for first, vectors in zip(range(0, rows, CHUNK), chunks, strict=True):
            insert(client, first, vectors)
        client.flush(NAME, timeout=3_600)
        settle(container)
        yield Finding("rows", f"{rows:,}, segments: {len(client.list_persistent_segments(NAME))}")
        index = client.prepare_index_params()
        index.add_index("v", index_type="IVF_RABITQ", metric_type="COSINE")
        for _ in range(3):
            before = container.cpu_seconds()
            client.create_index(NAME, index, timeout=3_600)
            rates.append(rows / (container.cpu_seconds() - before))
            client.drop_index(NAME, "v")
    rate = statistics.median(rates)
    yield Finding("built", f"{rate:,.0f} rows/s", "at least 20,000 rows/s", rate >= 20_000, is_target=True)


def ten_million(setup: Setup) -> tuple[Stored, int]:
    """The rows, and the MiB of memory or cache that they get: 2,048 for ten million."""
    rows = setup.rows or setup.size(50_000, 10_000_000)
    return stored(setup, rows, 384), setup.container_mib or max(2_048 * rows // 10_000_000, 16)


@case
def ten_million_on_disk(setup: Setup) -> Iterator[Finding]:
    """Searches of 10,000,000 x 384 on the local disk, in a cgroup of 2 GiB (as root)"""
    data, mib = ten_million(setup)
    evict(data.folder)
    with setup.container_in(data.folder, max(mib, 256), cgroup=True, stream_node__archive="false") as container:
        searches = Searches(setup, container, data.queries)
        settle(container)
        yield searches.recall("all rows", data.truth)
        taken = [searches.search()[0] for _ in range(ROUNDS * TURN)]
        yield Finding("median", f"{statistics.median(taken):.1f} ms")
        yield target("p99", float(np.quantile(taken, 0.99)), 30, "ms")
        yield filtered_recall(setup, container, data)
    yield memory(container)


@case
def ten_million_in_bucket(setup: Setup) -> Iterator[Finding]:
    """Searches of 10,000,000 x 384 through 2 GiB of cache, from a bucket with 63 ms per request"""
    data, mib = ten_million(setup)
    with from_bucket(setup, data, 2_048, mib) as container:
        began = time.monotonic()
        searches = Searches(setup, container, data.queries)
        yield target("loaded after the start", time.monotonic() - began, 2, "s")
        yield Finding("the first search", f"{searches.search()[0]:,.0f} ms")
        yield searches.recall("all rows", data.truth)
        # No query is sent twice. A search that fails ends the case.
        before, count = fetched(container), setup.size(50, ROUNDS * TURN)
        taken = [searches.search()[0] for _ in range(count)]
        yield target("median", statistics.median(taken), 200, "ms")
        yield Finding("p99", f"{np.quantile(taken, 0.99):,.0f} ms")
        yield Finding("a search", "{:,.1f} requests, {:,.2f} MB".format(*(fetched(container) - before) / count))
        yield filtered_recall(setup, container, data)
        used = sum(path.stat().st_blocks * 512 for path in (data.folder / "data" / "cache").iterdir()) / MIB
        # The file system's own data are not counted by the server.
        yield Finding("the cache on disk", f"{used:,.0f} MiB", f"{mib:,} MiB and 1 %", used <= 1.01 * mib)
    yield memory(container)
