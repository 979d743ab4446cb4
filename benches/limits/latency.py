"""How long small requests take while the server is busy with something large."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import clients
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from container import Container
from pymilvus import MilvusClient
from pymilvus.bulk_writer import bulk_import, get_import_progress
from setup import Finding, Setup, at_most, case, memory, wait

#: A small request may take this many times as long as on a quiet server.
RATIO_MAX = 5.0
#: Below this, differences are those of the machine.
LEAST_SECONDS = 0.004

Work = Callable[[MilvusClient, Container], None]


def beside(setup: Setup, prepare: Work, work: Work, is_background: bool = True, **settings: str) -> Iterator[Finding]:
    """Measures small inserts and searches on a quiet server and while `work` runs. The limit is for background work."""
    with setup.container(4_096, None, **settings) as container:
        client = MilvusClient(container.uri)
        prepare(client, container)
        with clients.Probes(container.uri) as probes:
            began = time.monotonic()
            time.sleep(setup.size(3, 15))
            quiet = (began, time.monotonic())
            work(client, container)
            busy = (quiet[1], time.monotonic())
        yield Finding("busy for", f"{busy[1] - busy[0]:.1f} s")
        for kind in ("insert", "search"):
            before, after = (probes.quantile(kind, span, 0.99) for span in (quiet, busy))
            slowest = probes.quantile(kind, busy, 1.0)
            ratio = after / max(before, LEAST_SECONDS)
            value = f"{after * 1e3:.1f} ms, {ratio:.1f} times the quiet {before * 1e3:.1f} ms; at most {slowest * 1e3:.0f} ms"
            limit = f"{RATIO_MAX:.0f} times" if is_background else ""
            yield Finding(f"p99 of a small {kind}", value, limit, ratio <= RATIO_MAX or not is_background)
        yield memory(container)


@case
def index_build(setup: Setup) -> Iterator[Finding]:
    """Small requests while an HNSW index is built"""
    rows, dim = setup.size(30_000, 60_000), 128

    def prepare(client: MilvusClient, _: Container) -> None:
        clients.create(client, "large", dim, index=None)
        clients.fill(client, "large", rows, dim)
        client.flush("large", timeout=600)

    def work(client: MilvusClient, _: Container) -> None:
        client.create_index("large", clients.index_of(client), timeout=3_600)
        wait("the index", lambda: client.describe_index("large", "v")["pending_index_rows"] == 0, 3_600)

    yield from beside(setup, prepare, work)


@case
def merge(setup: Setup) -> Iterator[Finding]:
    """Small requests while segments are merged"""
    rows, dim, parts = setup.size(20_000, 100_000), 128, 5

    def prepare(client: MilvusClient, _: Container) -> None:
        properties = {"collection.autocompaction.enabled": "false"}
        clients.create(client, "large", dim, properties=properties)
        for part in range(parts):
            clients.fill(client, "large", rows, dim, first=part * rows)
            client.flush("large", timeout=600)

    def work(client: MilvusClient, _: Container) -> None:
        job = client.compact("large")
        wait("the merge", lambda: client.get_compaction_state(job) == "Completed", 3_600)

    yield from beside(setup, prepare, work)


def write_parquet(folder: Path, rows: int, dim: int) -> None:
    """Writes `rows.parquet`."""
    folder.mkdir(parents=True)
    vectors = pa.FixedSizeListArray.from_arrays(clients.vectors_of(0, rows, dim).ravel(), dim)
    table = pa.table({"id": np.arange(rows), "v": vectors.cast(pa.list_(pa.float32()))})
    pq.write_table(table, folder / "rows.parquet", use_dictionary=False, compression="none")


def import_parquet(_: MilvusClient, container: Container) -> None:
    """Imports `rows.parquet` into the collection `large`."""
    job = bulk_import(container.uri, "large", files=[["rows.parquet"]]).json()["data"]["jobId"]

    def is_done() -> bool:
        progress = get_import_progress(container.uri, job).json()["data"]
        if progress["state"] == "Failed":
            raise RuntimeError(progress["reason"])
        return progress["state"] == "Completed"

    wait("the import", is_done, 3_600)


@case
def imports(setup: Setup) -> Iterator[Finding]:
    """Small requests while a Parquet file is imported"""
    dim, folder = 768, setup.folder / "imports"
    write_parquet(folder, setup.size(20_000, 300_000), dim)

    def prepare(client: MilvusClient, _: Container) -> None:
        clients.create(client, "large", dim)

    yield from beside(setup, prepare, import_parquet, import__location=str(folder))


@case
def import_rate(setup: Setup) -> Iterator[Finding]:
    """A Parquet file is imported and flushed: as segments directly, and through the log"""
    rows, dim, folder = setup.rows or setup.size(10_000, 300_000), 768, setup.folder / "imports"
    write_parquet(folder, rows, dim)
    for way, least in (("directly", 1), ("through the log", 2**62)):
        settings = {"import__location": str(folder), "import__direct_bytes_min": str(least)}
        with setup.container(8_192, None, **settings) as container:
            client, server = MilvusClient(container.uri), container.server
            clients.create(client, "large", dim, index=None)
            began, spent = time.monotonic(), server.cpu_seconds()
            import_parquet(client, container)
            client.flush("large")
            seconds, spent = time.monotonic() - began, server.cpu_seconds() - spent
            stored = client.get_collection_stats("large")["row_count"]
            yield Finding(f"{way}, rows stored", f"{stored:,}", f"{rows:,}", stored == rows)
            yield Finding(f"{way}, rate", f"{rows / seconds:,.0f} rows/s")
            yield Finding(f"{way}, CPU time", f"{spent / rows * 1e6:,.1f} us per row")
            yield memory(container)
        shutil.rmtree(server.data_dir)


@case
def large_inserts(setup: Setup) -> Iterator[Finding]:
    """Small requests while other clients insert batches of 15 MB, behind which small ones wait in the log"""
    dim = 768

    def prepare(client: MilvusClient, _: Container) -> None:
        clients.create(client, "large", dim)

    def work(_: MilvusClient, container: Container) -> None:
        with clients.inserting(container.uri, "large", dim, clients=2, batch=5_000):
            time.sleep(setup.size(8, 60))

    yield from beside(setup, prepare, work, is_background=False)


@case
def slow_filters(setup: Setup) -> Iterator[Finding]:
    """Small requests while other clients send filters that take seconds, and give up after one"""
    rows, after = 20_000, []

    def prepare(client: MilvusClient, _: Container) -> None:
        clients.create(client, "large", 8, text=64)
        for start in range(0, rows, 5_000):
            batch = clients.rows_of(start, 5_000, 8)
            client.insert("large", [{**row, "t": f"a text without that letter {row['id']}"} for row in batch])

    def work(_: MilvusClient, container: Container) -> None:
        with clients.querying(container.uri, "large", setup.size(2_000, 20_000), clients=4, timeout=1):
            time.sleep(setup.size(8, 30))
        time.sleep(0.5)
        before = container.cpu_seconds()
        time.sleep(2)
        after.append((container.cpu_seconds() - before) / 2)

    yield from beside(setup, prepare, work)
    yield at_most("cores busy after the clients have gone", after[0], 0.5, "cores")
