"""Whether the memory budget holds, and whether work always comes to an end within it."""

from __future__ import annotations

import time
from collections.abc import Iterator

import clients
import unread
from container import MIB, Container, settled
from pymilvus import MilvusClient, MilvusException
from setup import Finding, Setup, at_most, case, memory, wait

TEXT = 65_000


def _fill_texts(client: MilvusClient, rows: int) -> None:
    clients.create(client, "texts", 8, text=65_535)
    clients.fill(client, "texts", rows, 8, 500, text="x" * TEXT)
    client.flush("texts", timeout=600)


@case
def large_answers(setup: Setup) -> Iterator[Finding]:
    """Queries whose answers are large: each is answered or refused, and the process lives"""
    rows = setup.size(4_000, 16_384)
    with setup.container(1_024) as container:
        client = MilvusClient(container.uri)
        _fill_texts(client, rows)
        for limit in (500, 2_000, 4_000, 16_384):
            if limit > rows:
                continue
            began = time.monotonic()
            try:
                found = client.query("texts", filter="id >= 0", limit=limit, output_fields=["t"], timeout=60)
                outcome = f"answered, {sum(len(row['t']) for row in found) / MIB:.0f} MiB"
            except MilvusException as refusal:
                outcome = f"refused: {refusal.message[:90]}"
            took = time.monotonic() - began
            yield Finding(f"limit={limit}", f"{outcome}; {took:.1f} s", "", container.server.running())
            if container.was_killed:
                break
        yield memory(container)


@case
def unread_answers(setup: Setup) -> Iterator[Finding]:
    """Clients that ask for large answers and read nothing"""
    connections = setup.size(20, 50)
    with setup.container(1_024) as container:
        client = MilvusClient(container.uri)
        _fill_texts(client, 500)
        # What the allocator keeps from filling the collection is not held for answers.
        before = container.used() - container.accounted()
        held = unread.queries(container.server.grpc_port, "texts", 500, connections)
        time.sleep(setup.size(3, 10))
        if not container.was_killed:
            # The answers take 31 MiB each. What is held for them must be in the budget.
            unaccounted = container.used() - container.accounted() - before
            yield at_most(
                "memory for answers that is not accounted for", unaccounted / MIB, container.budget / MIB / 2, "MiB"
            )
            began = time.monotonic()
            client.query("texts", ids=[1], output_fields=["id"], timeout=60)
            yield at_most("a get by id of another client", (time.monotonic() - began) * 1e3, 200, "ms")
        for connection in held:
            connection.close()
        yield memory(container)


@case
def large_segments(setup: Setup) -> Iterator[Finding]:
    """Indexes of segments that are large in proportion to the budget"""
    short = [(100_000, 8, 128), (20_000, 128, 128)]
    full = [(300_000, 8, 512), (1_000_000, 8, 512), (2_000_000, 32, 4_096), (344_000, 768, 512)]
    for rows, dim, budget in short if setup.short else full:
        with setup.container(max(1_024, 2 * budget), budget) as container:
            client = MilvusClient(container.uri)
            clients.create(client, "large", dim, index=None)
            clients.fill(client, "large", rows, dim)
            client.flush("large", timeout=600)
            # efConstruction decides the time of a build, not its memory.
            client.create_index("large", clients.index_of(client, ef_construction=16), timeout=5, sync=False)
            yield _index_comes(client, container, f"{rows:,} rows x {dim}", setup.size(120, 1_800))
            yield memory(container)


def _index_comes(client: MilvusClient, container: Container, what: str, timeout: float) -> Finding:
    state = {}

    def done() -> bool:
        state.update(client.describe_index("large", "v"))
        return state["pending_index_rows"] == 0 or state["state"] == "Failed" or not container.server.running()

    took = wait("the index", done, timeout, 0.5)
    rows = f"{state['indexed_rows']:,} of {state['total_rows']:,} rows"
    return Finding(
        f"index over {what}",
        f"{rows} after {took or timeout:.0f} s",
        "all",
        state["indexed_rows"] == state["total_rows"],
    )


@case
def upserts(setup: Setup) -> Iterator[Finding]:
    """Rows that are replaced again and again"""
    rows, dim, times = 2_000, 128, setup.size(20, 100)
    with setup.container(2_048) as container:
        client = MilvusClient(container.uri)
        clients.create(client, "large", dim, "HNSW")
        for _ in range(times):
            clients.fill(client, "large", rows, dim)
        client.flush("large", timeout=600)
        total = client.describe_index("large", "v")["total_rows"]
        # Each flush writes the rows that are live at that moment.
        yield at_most(f"rows to index, of {rows * times:,} written", total, 5 * rows, "rows")
        client.drop_collection("large")
        time.sleep(2)
        before = container.cpu_seconds()
        time.sleep(2)
        yield at_most(
            "cores busy after the collection was dropped", (container.cpu_seconds() - before) / 2, 0.2, "cores"
        )
        yield memory(container)


@case
def freed_memory(setup: Setup) -> Iterator[Finding]:
    """Memory that the process keeps after everything was dropped"""
    rows, dim = setup.size(20_000, 250_000), 256
    with setup.container(4_096) as container:
        client = MilvusClient(container.uri)
        # The buffers of the log are counted from the start, and filled later.
        empty, buffers = settled(container, 1), container.accounted()
        for number in range(3):
            name = f"c{number}"
            clients.create(client, name, dim, "HNSW")
            clients.fill(client, name, rows if number else rows // 2, dim, 1_000)
            client.flush(name, timeout=600)
            for start in range(20):
                client.search(name, [clients.rows_of(start, 1, dim)[0]["v"]], limit=100)
        peak = container.peak
        for name in client.list_collections():
            client.drop_collection(name)
        # Dropped rows stay readable for a moment.
        wait("the accounted memory is free", lambda: container.accounted() < buffers + MIB, 120, 0.5)
        kept = settled(container, 15) - empty
        yield Finding("peak before", f"{peak / MIB:,.0f} MiB")
        yield Finding("accounted for", f"{container.accounted() / MIB:,.1f} MiB")
        yield at_most("kept", kept / MIB, buffers / MIB + 32, "MiB")
        yield memory(container)
