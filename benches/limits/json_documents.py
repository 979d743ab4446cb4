"""Whether filters on unusual dynamic fields stay right, and within the memory budget."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

import clients
from container import MIB, Container
from pymilvus import MilvusClient
from setup import Finding, Setup, case, memory

NAME = "documents"
#: The memory of the container, in MiB. The server's budget is half of it.
CONTAINER_MIB = 1_024
KEYS_PER_ROW = 20
VALUE_BYTES = 60_000
#: A filter is repeated with this many constants, so that the server tries to build dictionaries for it.
CALLS = 20
#: More keys are filtered than a segment keeps dictionaries for.
DISTINCT_CALLS = 80


def _load(container: Container, rows: int, batch: int, fields_of: Callable[[int], dict[str, Any]]) -> MilvusClient:
    """Stores rows in a default collection. The last batch stays unflushed."""
    client = MilvusClient(container.uri)
    client.create_collection(NAME, dimension=clients.DIM, consistency_level="Strong")
    for first in range(0, rows, batch):
        if first + batch >= rows:
            client.flush(NAME, timeout=600)
        vectors = enumerate(clients.vectors_of(first, batch, clients.DIM), first)
        client.insert(NAME, [{"id": key, "vector": vector, **fields_of(key)} for key, vector in vectors])
    return client


def _finds_rows(
    container: Container, client: MilvusClient, what: str, keys: range, filter_of: Callable[[int], str]
) -> Finding:
    """Sends a query for each key, with a filter that only the row with that key passes."""
    began, times, wrong = container.cpu_seconds(), [], 0
    for key in keys:
        sent = time.monotonic()
        wrong += [row["id"] for row in client.query(NAME, filter_of(key), ["id"])] != [key]
        times.append(time.monotonic() - sent)
    cpu = (container.cpu_seconds() - began) / len(keys)
    value = (
        f"{wrong} wrong answers; {cpu * 1e3:,.1f} ms of CPU time a query, the slowest took {max(times) * 1e3:,.0f} ms"
    )
    return Finding(what, value, "no wrong answer", not wrong)


@case
def distinct_keys(setup: Setup) -> Iterator[Finding]:
    """Filters on rows that have 1,000,000 distinct dynamic keys in all"""
    rows = setup.rows or 50_000

    def fields_of(key: int) -> dict[str, Any]:
        return {"number": key} | {f"key_{key}_{place}": place for place in range(KEYS_PER_ROW)}

    with setup.container(CONTAINER_MIB) as container:
        client = _load(container, rows, 1_000, fields_of)
        yield Finding("rows", f"{rows:,}, each with {KEYS_PER_ROW} keys of its own")
        keys = range(rows - 1, 0, -(rows // DISTINCT_CALLS))
        yield _finds_rows(container, client, "a new key each time", keys, lambda key: f"key_{key}_3 == 3")
        yield _finds_rows(container, client, "a key of all rows", keys, lambda key: f"number == {key}")
        yield memory(container)


@case
def long_values(setup: Setup) -> Iterator[Finding]:
    """Filters on a dynamic key whose values are near the limit for a JSON field, and exceed the budget together"""
    rows = setup.rows or setup.size(10_000, 40_000)

    def text_of(key: int) -> str:
        return f"{key}:".ljust(VALUE_BYTES, "x")

    with setup.container(CONTAINER_MIB) as container:
        client = _load(container, rows, 100, lambda key: {"number": key, "text": text_of(key)})
        yield Finding("rows", f"{rows:,}, with {rows * VALUE_BYTES / MIB:,.0f} MiB of texts")
        keys = range(rows - 1, 0, -(rows // CALLS))
        yield _finds_rows(container, client, "the long key", keys, lambda key: f'text like "{key}:%"')
        yield _finds_rows(container, client, "a short key beside it", keys, lambda key: f"number == {key}")
        yield memory(container)
