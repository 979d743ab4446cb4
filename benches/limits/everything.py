"""All loads at the same time."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import clients
import unread
from pymilvus import MilvusClient
from setup import Finding, Setup, case, memory
from tenants import add_many


@case
def everything_at_once(setup: Setup) -> Iterator[Finding]:
    """Imports, upserts, index builds, merges, slow filters, large and unread answers and many collections for ten minutes"""
    with setup.container(2_048) as container, contextlib.ExitStack() as stack:
        client = MilvusClient(container.uri)
        clients.create(client, "large", 256, "HNSW")
        clients.create(client, "texts", 8, text=65_535)
        probes = stack.enter_context(clients.Probes(container.uri))
        for number in range(200):
            row = clients.rows_of(number, 1, 8)[0]
            client.insert("texts", [{**row, "t": "x" * 65_000}])
        clients.create(client, "replaced", 128, "HNSW")
        add_many(client, setup.size(100, 2_000))
        for connection in unread.queries(container.server.grpc_port, "texts", 200, connections=20):
            stack.callback(connection.close)
        stack.enter_context(clients.inserting(container.uri, "large", 256, clients=2, batch=2_000))
        stack.enter_context(clients.querying(container.uri, "texts", 5_000, clients=2, timeout=1))
        began, calls, failures = time.monotonic(), 0, []
        while time.monotonic() - began < setup.size(30, 600) and container.server.running():
            calls += 1
            try:
                name = f"n{calls}"
                clients.create(client, name, 32, "HNSW")
                client.insert(name, clients.rows_of(0, 200, 32), timeout=60)
                client.query("texts", filter="id >= 0", limit=200, output_fields=["t"], timeout=60)
                client.flush(name, timeout=60)
                clients.fill(client, "replaced", 2_000, 128)
                client.compact("large")
                client.drop_collection(name)
            except clients.FAILURES as failure:
                failures.append(str(failure))
        span = (began, time.monotonic())
    yield Finding("rounds of create, insert, query, flush, compact, drop", f"{calls}, {len(failures)} failed")
    for message in sorted(set(failures))[:5]:
        yield Finding("failure", message[:120])
    for kind in ("insert", "search"):
        yield Finding(f"p99 of a small {kind}", f"{probes.quantile(kind, span, 0.99) * 1e3:,.0f} ms")
    yield memory(container)
