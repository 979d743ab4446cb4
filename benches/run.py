"""Measures a Holdfast binary end to end with pymilvus, and milvus-lite in the same run for comparison.

    pip install -r benches/requirements.txt
    cargo build --release
    python benches/run.py --bin target/release/holdfast --data FOLDER [--rows N]

The folder is that of examples/real_embeddings.py. Both servers run in their own processes on this machine and get the
same calls. Their measurements alternate (`--rounds`), so that load from other programs affects both. Trust the ratios
more than the absolute figures. Every figure is the median of the rounds.

A client is a process with its own connection that sends one request at a time, because threads of one Python
interpreter would wait for each other. Recall is compared with exact answers that are computed here.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import itertools
import json
import multiprocessing
import os
import platform
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
import pymilvus
from pymilvus import DataType, MilvusClient

PROJECT = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(PROJECT / "examples"), str(PROJECT / "tests" / "e2e")]

import real_embeddings as embeddings  # noqa: E402 - found by the line above
from server import Server, free_port, wait_until  # noqa: E402

COLLECTION = "bench"
BATCH = 1000
EFS = (64, 128)
#: Positions in the list from `embeddings.filters`: no filter, about 10 % and about 1 % of the rows.
FILTERS = (0, 2, 3)
#: milvus-lite ends connections of clients that ping it between calls, as pymilvus does by default.
NO_PINGS = {"grpc.keepalive_time_ms": 2**31 - 1, "grpc.keepalive_permit_without_calls": False}
INDEX = {"index_type": "HNSW", "metric_type": "COSINE", "params": {"M": 16, "efConstruction": 200}}


@dataclasses.dataclass(frozen=True)
class SearchCase:
    """A kind of search: its filter, its search width, and the true answers."""

    filter: str
    kept: float
    ef: int
    truth: np.ndarray = dataclasses.field(compare=False)


@dataclasses.dataclass
class RoundResult:
    """The results of one round of searches. Latencies are in seconds."""

    queries_per_second: float
    p50: float
    p99: float
    recall: float
    #: Processor time of the server per query.
    cpu: float


@dataclasses.dataclass
class Engine:
    """A server under test, with its measurements so far."""

    name: str
    uri: str
    pid: int
    #: Whether it has failed. Its measurements are incomplete then, and not reported.
    failed: bool = False
    seconds: dict[str, list[float]] = dataclasses.field(default_factory=dict)
    searched: dict[tuple[SearchCase, int], list[RoundResult]] = dataclasses.field(default_factory=dict)

    def record(self, what: str, seconds: float) -> None:
        """Records a duration."""
        self.seconds.setdefault(what, []).append(seconds)

    def cpu_seconds(self) -> float:
        """Processor time that the server has used. NaN where the system does not tell."""
        try:
            fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        except FileNotFoundError:
            return float("nan")
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


# ---- clients: what runs in their processes -------------------------------------------------------------


def connect(uri: str, **options: Any) -> MilvusClient:
    """A client that both servers accept for hours."""
    return MilvusClient(uri, grpc_options=NO_PINGS, **options)


def insert_rows(uri: str, collection: str, rows: list[dict[str, Any]]) -> tuple[float, float]:
    """Inserts in batches. Returns start and end, on the clock that all processes share."""
    client = connect(uri)
    client.has_collection(collection)  # connect before measuring
    began = time.perf_counter()
    for start in range(0, len(rows), BATCH):
        client.insert(collection, rows[start : start + BATCH])
    ended = time.perf_counter()
    client.close()
    return began, ended


def search_all(
    uri: str, collection: str, queries: np.ndarray, text: str, ef: int
) -> tuple[float, float, list[float], list[list[int]]]:
    """Searches for one query after the other. Returns start, end, latencies, and the keys that were found."""
    client = connect(uri)
    options = {
        "limit": embeddings.TOP_K,
        "filter": text,
        "search_params": {"params": {"ef": ef}},
        "consistency_level": "Bounded",
    }
    for query in queries[:5]:
        client.search(collection, [query], **options)
    latencies, found = [], []
    began = time.perf_counter()
    for query in queries:
        sent = time.perf_counter()
        hits = client.search(collection, [query], **options)[0]
        latencies.append(time.perf_counter() - sent)
        found.append([hit["id"] for hit in hits])
    ended = time.perf_counter()
    client.close()
    return began, ended, latencies, found


def ready(_: int) -> None:
    """Does nothing. A process that has answered has imported everything it needs."""


# ---- measurements --------------------------------------------------------------------------------------


def create(client: MilvusClient, data: embeddings.Input, collection: str) -> None:
    """Creates a collection without an index."""
    if client.has_collection(collection):
        client.drop_collection(collection)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("embedding", DataType.FLOAT_VECTOR, dim=data.base.shape[1])
    for name, kind in data.types.items():
        data_type, options = embeddings.field_of(kind)
        schema.add_field(name, data_type, nullable=True, **options)
    client.create_collection(collection, schema=schema, consistency_level="Strong")


def rows_of(data: embeddings.Input, start: int, end: int) -> list[dict[str, Any]]:
    """Rows in the form that pymilvus accepts."""
    return [
        {"id": i, "embedding": data.base[i], **{name: values[i] for name, values in data.columns.items()}}
        for i in range(start, end)
    ]


def count_rows(client: MilvusClient, collection: str) -> int:
    """The number of rows that a client sees."""
    answer = client.query(collection, filter="", output_fields=["count(*)"], consistency_level="Strong")
    return answer[0]["count(*)"]


def vector_index(client: MilvusClient, kind: str = "HNSW") -> Any:
    """The argument for `create_index`."""
    index = client.prepare_index_params()
    if kind == "HNSW":
        index.add_index("embedding", **INDEX)
    else:
        index.add_index("embedding", index_type=kind, metric_type=INDEX["metric_type"])
    return index


def measure_insert(engine: Engine, data: embeddings.Input, pool: ProcessPoolExecutor, clients: int) -> None:
    """Inserts all rows into a new collection with several clients at the same time, then counts them."""
    client = connect(engine.uri)
    collection = f"insert_{clients}"
    create(client, data, collection)
    bounds = [len(data.base) * i // clients for i in range(clients + 1)]
    parts = [rows_of(data, start, end) for start, end in itertools.pairwise(bounds)]
    before = engine.cpu_seconds()
    futures = [pool.submit(insert_rows, engine.uri, collection, part) for part in parts]
    spans = [f.result() for f in futures]
    engine.record(f"insert {clients}, processor", engine.cpu_seconds() - before)
    engine.record(f"insert {clients}", max(e for _, e in spans) - min(b for b, _ in spans))
    client.create_index(collection, vector_index(client, "FLAT"))
    client.load_collection(collection)
    seen = count_rows(client, collection)
    if seen != len(data.base):
        raise AssertionError(f"{engine.name} shows {seen} rows of {len(data.base)}")
    client.drop_collection(collection)
    client.close()


def fill(engine: Engine, data: embeddings.Input) -> None:
    """Creates the collection for searches: inserts, flushes, indexes and loads, with the time of each step."""
    client = connect(engine.uri)
    create(client, data, COLLECTION)
    for start in range(0, len(data.base), BATCH):
        client.insert(COLLECTION, rows_of(data, start, min(start + BATCH, len(data.base))))
    before, began = engine.cpu_seconds(), time.perf_counter()
    client.flush(COLLECTION)
    flushed = time.perf_counter()
    client.create_index(COLLECTION, vector_index(client))

    def built() -> bool:
        state = client.describe_index(COLLECTION, "embedding")
        return int(state.get("pending_index_rows", 0)) == 0

    wait_until("the index is built", built, timeout=3600, interval=0.1)
    client.load_collection(COLLECTION)
    engine.record("flush", flushed - began)
    engine.record("index and load", time.perf_counter() - flushed)
    engine.record("flush, index and load, processor", engine.cpu_seconds() - before)
    client.close()


def measure_search(
    engine: Engine, queries: np.ndarray, case: SearchCase, pool: ProcessPoolExecutor, clients: int
) -> None:
    """Sends all queries, divided among the clients."""
    before = engine.cpu_seconds()
    futures = [
        pool.submit(search_all, engine.uri, COLLECTION, part, case.filter, case.ef)
        for part in np.array_split(queries, clients)
    ]
    answers = [f.result() for f in futures]
    used = engine.cpu_seconds() - before
    spent = max(a[1] for a in answers) - min(a[0] for a in answers)
    latencies = np.array([x for a in answers for x in a[2]])
    found = [ids for a in answers for ids in a[3]]
    matched = [len(set(f) & set(t.tolist())) for f, t in zip(found, case.truth, strict=True)]
    engine.searched.setdefault((case, clients), []).append(
        RoundResult(
            len(queries) / spent,
            float(np.quantile(latencies, 0.5)),
            float(np.quantile(latencies, 0.99)),
            float(np.mean(matched)) / embeddings.TOP_K,
            used / len(queries),
        )
    )


# ---- servers -------------------------------------------------------------------------------------------


@contextlib.contextmanager
def holdfast(binary: Path, folder: Path) -> Iterator[Engine]:
    """Runs the Holdfast binary under test."""
    os.environ["HOLDFAST_BIN"] = str(binary)
    server = Server(folder / "holdfast", folder / "holdfast.log")
    server.start()
    try:
        yield Engine("holdfast", server.uri, server.process.pid)
    finally:
        server.stop()


@contextlib.contextmanager
def milvus_lite(folder: Path) -> Iterator[Engine]:
    """Runs milvus-lite in its own process."""
    port = free_port()
    log = folder / "milvus_lite.log"
    command = [sys.executable, "-m", "milvus_lite", "server", "--data-dir", str(folder / "lite")]
    command += ["--host", "127.0.0.1", "--port", str(port)]
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    uri = f"http://127.0.0.1:{port}"

    def answers() -> bool:
        if process.poll() is not None:
            raise RuntimeError(f"milvus-lite ended with {process.returncode}\n{log.read_text('utf-8', 'replace')}")
        try:
            connect(uri, timeout=1).close()
        except pymilvus.MilvusException:
            return False
        return True

    try:
        wait_until("milvus-lite answers", answers)
        yield Engine("milvus-lite", uri, process.pid)
    finally:
        process.terminate()
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(20)


# ---- the run -------------------------------------------------------------------------------------------


def attempt(engine: Engine, measure: Callable[..., None], *arguments: Any) -> None:
    """Measures an engine. If the peer fails, the run continues without it."""
    if engine.failed:
        return
    try:
        measure(engine, *arguments)
    except pymilvus.MilvusException as problem:
        if engine.name == "holdfast":
            raise
        engine.failed = True
        print(f"{engine.name} has failed and is left out: {problem}", file=sys.stderr, flush=True)


def first_rows(data: embeddings.Input, rows: int) -> embeddings.Input:
    """Only the first rows of the data."""
    columns = {name: values[:rows] for name, values in data.columns.items()}
    return embeddings.Input(data.base[:rows], data.queries, columns, data.types)


def only_columns(data: embeddings.Input, texts: list[str]) -> embeddings.Input:
    """Without the columns that no filter uses. They would be measured together with the vectors."""
    named = {text.split(" ", 1)[0] for text in texts if text}
    columns = {name: values for name, values in data.columns.items() if name in named}
    return embeddings.Input(data.base, data.queries, columns, {name: data.types[name] for name in columns})


def search_cases(data: embeddings.Input) -> list[SearchCase]:
    """Every kind of search, with its true answers."""
    candidates = embeddings.filters(data)
    return [
        SearchCase(text, float(mask.mean()), ef, truth)
        for text, mask in (candidates[place] for place in FILTERS)
        for truth in [embeddings.exact(data, mask)]
        for ef in EFS
    ]


def run(options: argparse.Namespace, say: Callable[[str], None] = print) -> dict[str, Any]:
    """Runs all measurements and returns the figures."""
    data = embeddings.load(options.data)
    data = first_rows(data, min(options.rows or len(data.base), len(data.base)))
    data.queries = data.queries[: options.queries]
    cases = search_cases(data)
    data = only_columns(data, [q.filter for q in cases])
    say(
        f"{len(data.base):,} rows of {data.base.shape[1]} dimensions with {', '.join(data.types)}; "
        f"{len(data.queries):,} queries a round, {options.rounds} rounds; "
        f"{INDEX['index_type']} {INDEX['params']}, {INDEX['metric_type']}"
    )
    say(f"{platform.machine()}, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f} before\n")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=options.scratch)))
        engines = [stack.enter_context(holdfast(options.bin, folder))]
        if not options.alone:
            engines.append(stack.enter_context(milvus_lite(folder)))
        spawn = multiprocessing.get_context("spawn")
        pool = stack.enter_context(ProcessPoolExecutor(options.clients, mp_context=spawn))
        list(pool.map(ready, range(options.clients)))
        # The order changes from round to round, so that neither server always finds the caches of the other.
        turns = [engines if n % 2 == 0 else engines[::-1] for n in range(options.rounds)]
        for turn in turns:
            for clients in (1, options.clients):
                for engine in turn:
                    attempt(engine, measure_insert, data, pool, clients)
        for engine in engines:
            attempt(engine, fill, data)
        for turn in turns:
            for case in cases:
                for clients in (1, options.clients):
                    for engine in turn:
                        attempt(engine, measure_search, data.queries, case, pool, clients)
    engines = [engine for engine in engines if not engine.failed]
    say(report(engines, cases, len(data.base), options.clients))
    return figures(engines)


def median_of(rounds: list[RoundResult]) -> RoundResult:
    """The median of each figure."""
    columns = zip(*(dataclasses.astuple(r) for r in rounds), strict=True)
    return RoundResult(*(statistics.median(c) for c in columns))


def report(engines: list[Engine], cases: list[SearchCase], rows: int, clients: int) -> str:
    """Two tables. A ratio above 1 means that Holdfast is that many times as fast."""
    names = [e.name for e in engines]
    out = [f"| | {' | '.join(names)} | ratio |", "|---|" + "---:|" * (len(names) + 1)]
    for n in (1, clients):
        rates = [rows / statistics.median(e.seconds[f"insert {n}"]) for e in engines]
        figures = " | ".join(f"{r:,.0f}" for r in rates)
        out.append(f"| insert, rows/s, clients: {n} | {figures} | {rates[0] / rates[-1]:.2f} |")
    processor = [f"insert {n}, processor" for n in (1, clients)]
    for what in (*processor, "flush", "index and load", "flush, index and load, processor"):
        spent = [statistics.median(e.seconds[what]) for e in engines]
        figures = " | ".join(f"{s:.2f}" for s in spent)
        out.append(f"| {what}, s | {figures} | {spent[-1] / spent[0]:.2f} |")
    out += [
        "",
        f"| filter | kept | ef | clients | server | recall@{embeddings.TOP_K} | queries/s | ratio | p50 ms | p99 ms | server CPU ms |",
        "|---|---:|---:|---:|---|---:|---:|---:|---:|---:|---:|",
    ]
    for case in cases:
        for n in (1, clients):
            base = median_of(engines[-1].searched[case, n]).queries_per_second
            for engine in engines:
                m = median_of(engine.searched[case, n])
                out.append(
                    f"| `{case.filter or 'none'}` | {case.kept:.1%} | {case.ef} | {n} | {engine.name} "
                    f"| {m.recall:.4f} | {m.queries_per_second:,.0f} | {m.queries_per_second / base:.2f} "
                    f"| {m.p50 * 1e3:.2f} | {m.p99 * 1e3:.2f} | {m.cpu * 1e3:.2f} |"
                )
    return "\n".join(out)


def figures(engines: list[Engine]) -> dict[str, Any]:
    """All rounds of all measurements, for a file."""
    return {
        e.name: {
            "seconds": e.seconds,
            "searches": [
                {
                    "filter": case.filter,
                    "kept": case.kept,
                    "ef": case.ef,
                    "clients": clients,
                    "rounds": [dataclasses.asdict(r) for r in rounds],
                }
                for (case, clients), rounds in e.searched.items()
            ],
        }
        for e in engines
    }


def positive(text: str) -> int:
    """A whole number above 0."""
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{number} is not above 0")
    return number


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--data", type=Path, default=embeddings.DEFAULT_FOLDER, help="folder with the three files")
    parser.add_argument("--rows", type=positive, help="store only the first rows")
    parser.add_argument("--queries", type=positive, default=300, help="searches of each kind, a round")
    parser.add_argument("--rounds", type=positive, default=3, help="times that everything is measured")
    parser.add_argument("--clients", type=positive, default=8, help="clients in the parallel measurements")
    parser.add_argument("--scratch", type=Path, help="where the servers keep their data (a temporary folder)")
    parser.add_argument("--alone", action="store_true", help="without the peer")
    parser.add_argument("--json", type=Path, help="write every figure to this file")
    options = parser.parse_args()
    if not options.bin.is_file():
        parser.error(f"--bin: {options.bin} is not a file")
    if not 2 <= options.clients <= options.queries:
        parser.error("--clients: one is measured anyway, and each needs a query: 2 up to --queries")
    try:
        measured = run(options)
    except embeddings.NoData as reason:
        print(reason, file=sys.stderr)
        return 2
    if options.json:
        options.json.write_text(json.dumps(measured, indent=1) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
