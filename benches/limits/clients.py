"""Clients in their own processes: probes, which measure how long small requests take, and load."""

from __future__ import annotations

import contextlib
import logging
import multiprocessing
import os
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import grpc
import numpy as np
from pymilvus import DataType, MilvusClient, MilvusException

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/e2e/support"))

import bulk

SPAWN = multiprocessing.get_context("spawn")
SMALL = "small"
DIM = 32
#: Seconds between two requests of a probe.
PAUSE = 0.005
#: What pymilvus raises for a request that is refused or times out.
FAILURES = (MilvusException, grpc.RpcError)

# Refusals are part of the cases, and the client would log each with a traceback.
logging.getLogger("pymilvus").setLevel(logging.CRITICAL + 1)


def create(client: MilvusClient, name: str, dim: int, index: str | None = "FLAT", **options: Any) -> None:
    """Creates a collection with the fields `id`, `v` and, if `text` is given, `t` with this maximum length."""
    text = options.pop("text", None)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim)
    if text:
        schema.add_field("t", DataType.VARCHAR, max_length=text)
    client.create_collection(name, schema=schema, consistency_level="Strong", **options)
    if index:
        client.create_index(name, index_of(client, index))
        client.load_collection(name)


def index_of(client: MilvusClient, kind: str = "HNSW", ef_construction: int = 200) -> Any:
    """The argument for `create_index`."""
    index = client.prepare_index_params()
    params = {"M": 16, "efConstruction": ef_construction} if kind == "HNSW" else {}
    index.add_index("v", index_type=kind, metric_type="L2", params=params)
    return index


def vectors_of(seed: int, count: int, dim: int) -> np.ndarray:
    """Random vectors."""
    return np.random.default_rng(seed).standard_normal((count, dim), dtype=np.float32)


def rows_of(start: int, count: int, dim: int) -> list[dict[str, Any]]:
    """Rows with random vectors."""
    vectors = vectors_of(start, count, dim)
    return [{"id": start + i, "v": vectors[i]} for i in range(count)]


def fill(
    client: MilvusClient, name: str, rows: int, dim: int, batch: int = 2_000, text: str = "", first: int = 0
) -> None:
    """Inserts rows. Waits while the server has no memory for them."""
    for start in range(0, rows, batch):
        vectors = vectors_of(start, min(batch, rows - start), dim)
        bulk.insert(client, name, first + start, vectors, [text] * len(vectors) if text else [])


# ---- what runs in the processes ------------------------------------------------------------------------


def _probe(uri: str, kind: str, ready: Any, ended: Any, answers: Any) -> None:
    client = MilvusClient(uri)
    rows = rows_of(1_000_000, 8, DIM)
    query = [rows[0]["v"]]
    taken, number = [], 0

    def insert() -> None:
        nonlocal number
        number += 8
        for i, row in enumerate(rows):
            row["id"] = 1_000_000 + number + i
        client.insert(SMALL, rows, timeout=30)

    def search() -> None:
        client.search(SMALL, query, limit=10, timeout=30)

    call = {"insert": insert, "search": search}[kind]
    for _ in range(20):
        call()
    ready.set()
    while not ended.is_set():
        began = time.monotonic()
        # A request that is refused or times out counts with the time it took.
        with contextlib.suppress(*FAILURES):
            call()
        taken.append((began, time.monotonic() - began))
        time.sleep(PAUSE)
    answers.put((kind, taken))


def _insert_forever(uri: str, name: str, dim: int, number: int, batch: int, ended: Any) -> None:
    # Such a client would run on another machine. Here it must not take the cores from the probes.
    os.nice(19)
    client = MilvusClient(uri)
    rows = rows_of(number * 1_000_000_000, batch, dim)
    while not ended.is_set():
        with contextlib.suppress(*FAILURES):
            client.insert(name, rows, timeout=60)
        for row in rows:
            row["id"] += batch


def _query_forever(uri: str, name: str, terms: int, timeout: float, ended: Any) -> None:
    client = MilvusClient(uri)
    text = " or ".join(f't like "%z{i}%"' for i in range(terms))
    while not ended.is_set():
        with contextlib.suppress(*FAILURES):
            client.query(name, filter=text, output_fields=["id"], limit=10, timeout=timeout)


@contextlib.contextmanager
def processes(*calls: tuple[Any, ...]) -> Iterator[None]:
    """Runs functions in processes. The last argument of each is an event that tells it to end."""
    ended = SPAWN.Event()
    running = [SPAWN.Process(target=call, args=(*arguments, ended), daemon=True) for call, *arguments in calls]
    for process in running:
        process.start()
    try:
        yield
        if not all(process.is_alive() for process in running):
            raise RuntimeError("a client ended early, so the server had less load than the case says")
    finally:
        ended.set()
        for process in running:
            process.join(120)
            if process.is_alive():
                process.kill()


def inserting(uri: str, name: str, dim: int, clients: int, batch: int) -> AbstractContextManager[None]:
    """Clients that insert large batches, one after the other."""
    return processes(*((_insert_forever, uri, name, dim, 1 + n, batch) for n in range(clients)))


def querying(uri: str, name: str, terms: int, clients: int, timeout: float) -> AbstractContextManager[None]:
    """Clients that send a filter of this many `like` terms again and again, and give up after `timeout` seconds."""
    return processes(*((_query_forever, uri, name, terms, timeout) for _ in range(clients)))


class Probes:
    """One client that inserts 8 rows at a time, and one that searches, each with its own connection.

    Both use the collection `small`, which is created here. They run until the end of the `with` block. After that,
    `quantile` says how long requests took that were sent in a span of time.
    """

    def __init__(self, uri: str):
        client = MilvusClient(uri)
        create(client, SMALL, DIM)
        fill(client, SMALL, 1_000, DIM)
        client.close()
        self._ended = SPAWN.Event()
        self._answers = SPAWN.Queue()
        self._ready = [SPAWN.Event(), SPAWN.Event()]
        self._processes = [
            SPAWN.Process(target=_probe, args=(uri, kind, ready, self._ended, self._answers), daemon=True)
            for kind, ready in zip(("insert", "search"), self._ready, strict=True)
        ]
        self.taken: dict[str, list[tuple[float, float]]] = {}

    def __enter__(self) -> Probes:
        for process in self._processes:
            process.start()
        for ready, process in zip(self._ready, self._processes, strict=True):
            while not ready.wait(0.1):
                if not process.is_alive():
                    raise RuntimeError("a probe ended before its first answers")
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        for _process in self._processes:
            with contextlib.suppress(Exception):
                kind, taken = self._answers.get(timeout=130)
                self.taken[kind] = taken
        for process in self._processes:
            process.join(5)
            if process.is_alive():
                process.kill()

    def quantile(self, kind: str, span: tuple[float, float], share: float) -> float:
        """Seconds within which this share of the requests was answered."""
        taken = [t for began, t in self.taken.get(kind, []) if span[0] <= began < span[1]]
        return float(np.quantile(taken, share)) if taken else float("inf")
