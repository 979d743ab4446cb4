"""Many small collections: what one costs, and what a restart costs."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise
from pathlib import Path

import clients
from container import MIB, Container, settled
from pymilvus import MilvusClient, MilvusException
from pymilvus.client.utils import check_status
from pymilvus.grpc_gen import milvus_pb2, schema_pb2
from setup import Finding, Setup, at_most, case, memory, target, wait

ROWS = 8


def add_many(client: MilvusClient, total: int, first: int = 0, flush: bool = False) -> None:
    """Adds loaded collections of a few rows until there are `total`."""
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(partial(_add, client, flush=flush), range(first, total)))


def _add(client: MilvusClient, number: int, flush: bool = False) -> None:
    """Adds one, without the half second that pymilvus sleeps after `create_index`."""
    name, stub = f"t{number}", client._get_connection()._stub
    fields = [
        {"name": "id", "data_type": "Int64", "is_primary_key": True},
        {"name": "v", "data_type": "FloatVector", "type_params": [{"key": "dim", "value": str(clients.DIM)}]},
    ]
    schema = schema_pb2.CollectionSchema(name=name, fields=fields).SerializeToString()
    index = [{"key": "index_type", "value": "HNSW"}, {"key": "metric_type", "value": "L2"}]
    check_status(stub.CreateCollection(milvus_pb2.CreateCollectionRequest(collection_name=name, schema=schema)))
    check_status(
        stub.CreateIndex(milvus_pb2.CreateIndexRequest(collection_name=name, field_name="v", extra_params=index))
    )
    check_status(stub.LoadCollection(milvus_pb2.LoadCollectionRequest(collection_name=name)))
    clients.fill(client, name, ROWS, clients.DIM)
    if flush:
        check_status(stub.Flush(milvus_pb2.FlushRequest(collection_names=[name])).status)


def _count(client: MilvusClient, number: int, timeout: float) -> int:
    """The rows of a collection."""
    return int(client.query(f"t{number}", filter="", output_fields=["count(*)"], timeout=timeout)[0]["count(*)"])


def _cost(container: Container, times: int, call: Callable[[int], object]) -> float:
    """The median CPU time of the server for one call, in milliseconds."""
    clock = [container.cpu_seconds()]
    for number in range(times):
        call(number)
        clock.append(container.cpu_seconds())
    return statistics.median(after - before for before, after in pairwise(clock)) * 1e3


def _costs(client: MilvusClient, container: Container, first: int, times: int) -> dict[str, float]:
    query = [clients.rows_of(0, 1, clients.DIM)[0]["v"]]
    rows = clients.rows_of(10**9, ROWS, clients.DIM)
    return {
        "create, index, load and first insert": _cost(container, times, lambda n: _add(client, first + n)),
        "insert": _cost(container, times, lambda n: client.insert(f"t{first + n}", rows)),
        "search": _cost(container, times, lambda n: client.search(f"t{first + n}", query, limit=5)),
    }


@case
def many_collections(setup: Setup) -> Iterator[Finding]:
    """What a collection costs the server among many others, and what a restart takes"""
    total, times = setup.collections or setup.size(300, 10_000), setup.size(50, 100)
    with setup.container(4_096) as container:
        client = MilvusClient(container.uri)
        few = _costs(client, container, 0, times)
        used, before = container.used(), container.cpu_seconds()
        add_many(client, total, first=times)
        per_collection = (container.used() - used) / (total - times)
        average = (container.cpu_seconds() - before) / (total - times) * 1e3
        yield Finding("CPU time per collection on the way, background work included", f"{average:.2f} ms")
        many = _costs(client, container, total, times)
        for what, cost in many.items():
            value = f"{cost:.2f} ms, {cost / few[what]:.1f} times that of the first"
            yield Finding(f"CPU time, {what}", value, "2 times", cost <= 2 * few[what])
        yield at_most("memory per collection", per_collection / 1024, 64, "KiB")
        # Once a minute the server compacts the mirror of its definitions. The first time, that is work for all these.
        time.sleep(setup.size(0, 80))
        before = container.cpu_seconds()
        time.sleep(idle := setup.size(5, 60))
        yield at_most("busy when idle", (container.cpu_seconds() - before) / idle * 100, 2, "% of a core")
        yield memory(container)
        yield from _restart(container, total, setup.size(60, 600))
        yield memory(container)


@case
def idle_collections(setup: Setup) -> Iterator[Finding]:
    """Loaded collections that are flushed and not in use: memory, a restart, and the limits of the kernel"""
    total = setup.collections or setup.size(300, 100_000)
    # A small run keeps the same share of them open as a full one does by default.
    active = {"query_node__active_collections_max": str(total // 24)} if total < 100_000 else {}
    with setup.container(16_384, None, **active) as container:
        client = MilvusClient(container.uri)
        empty = container.used()
        began = time.monotonic()
        add_many(client, total, flush=True)
        yield Finding("creating, filling and flushing them", f"{time.monotonic() - began:,.0f} s")
        client.close()
        container.crash()
        began = time.monotonic()
        container.start(600)
        client = MilvusClient(container.uri)
        # The oldest collection is an idle one.
        counts = [_count(client, 0, 600)]
        yield target("restart, until an idle collection has answered", time.monotonic() - began, 10, "s")
        used = settled(container, setup.size(5, 60)) - empty
        yield target("memory per collection after that, beyond an empty server's", used / total / 1024, 5, "KiB")
        wakes = []
        for number in range(1, total // 2, max(1, total // 200)):
            began = time.monotonic()
            counts.append(_count(client, number, 600))
            wakes.append(time.monotonic() - began)
        yield Finding("first read of an idle collection, median", f"{statistics.median(wakes) * 1e3:.1f} ms")
        wrong = sum(count != ROWS for count in counts)
        yield Finding("idle collections with a wrong number of rows", f"{wrong:,}", "0", not wrong)
        yield from _restart(container, total, 600)
        process = Path(f"/proc/{container.server.process.pid}")
        yield at_most("memory maps", len((process / "maps").read_text().splitlines()), 65_530 / 2, "maps")
        yield at_most("open files", len(list((process / "fd").iterdir())), 1_024 / 2, "files")
        yield at_most("memory per collection", container.used() / total / 1024, setup.size(256, 64), "KiB")
        yield memory(container)


@case
def restart_beside_fresh_rows(setup: Setup) -> Iterator[Finding]:
    """A restart with many collections, and a large one that is not flushed"""
    total, rows, dim = setup.size(40, 300), setup.size(10_000, 66_000), 768
    # Nothing is flushed by itself: the log has all rows.
    with setup.container(setup.size(512, 4_096)) as container:
        client = MilvusClient(container.uri)
        add_many(client, total)
        clients.create(client, "large", dim)
        clients.fill(client, "large", rows, dim, 1_000)
        client.close()
        yield from _restart(container, total, setup.size(120, 600))
        yield memory(container)


def _restart(container: Container, total: int, timeout: float) -> Iterator[Finding]:
    container.crash()
    container.peak = 0
    began = time.monotonic()
    try:
        container.start(timeout)
    except Exception as failure:  # noqa: BLE001 - whatever ends a start is the finding
        yield Finding("restart", str(failure).splitlines()[0], "answers", False)
        return
    client = MilvusClient(container.uri, timeout=timeout)

    def answers(number: int) -> bool:
        try:
            return _count(client, number, 5) >= ROWS
        except MilvusException:
            return False

    def unanswered(numbers: range) -> int:
        left = list(numbers)

        def all_answer() -> bool:
            while left and answers(left[-1]):
                left.pop()
            return not left or container.was_killed

        wait("the collections answer", all_answer, timeout)
        return len(left)

    # Asking all of them would measure the client.
    unanswered(range(total - 1, -1, -max(1, total // 100)))
    took = time.monotonic() - began
    yield at_most(f"restart with {total:,} collections, until a sample answers", took, 5 * max(1, total / 10_000), "s")
    left = unanswered(range(0, total, max(1, total // 2_000)))
    yield Finding("collections of a larger sample that do not answer", f"{left:,}", "0", not left)
    yield Finding("peak after the restart", f"{container.peak / MIB:,.0f} MiB")
