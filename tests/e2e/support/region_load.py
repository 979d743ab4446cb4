"""Clients that write during a drill of two regions, and the ledger of what they were told is stored."""

from __future__ import annotations

import hashlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import grpc
import numpy as np
from channel import open_channel
from pymilvus import DataType, MilvusClient, MilvusException
from pymilvus.grpc_gen import common_pb2, milvus_pb2, milvus_pb2_grpc, schema_pb2
from regions import TIMEOUT, Site

COLLECTION = "ledger"
DIM = 128
ROW_BYTES = 8 + 4 * DIM
PAGE_ROWS = 16_384


@dataclass(frozen=True)
class Write:
    """An acknowledged write. Its times are monotonic."""

    site: Site
    keys: range
    began: float
    ended: float


def vectors(keys: range) -> np.ndarray:
    """The vectors of a write. They lie near a space of few dimensions, as embeddings do."""
    basis = np.random.default_rng(0).standard_normal((12, DIM), dtype=np.float32)
    return np.einsum("rb,bd->rd", np.random.default_rng(keys.start).standard_normal((len(keys), 12), np.float32), basis)


def insert_request(keys: range) -> milvus_pb2.InsertRequest:
    """What pymilvus would send, in a fraction of its time."""
    request = milvus_pb2.InsertRequest(collection_name=COLLECTION, num_rows=len(keys))
    request.fields_data.add(field_name="id", type=schema_pb2.Int64).scalars.long_data.data.extend(keys)
    column = request.fields_data.add(field_name="vector", type=schema_pb2.FloatVector).vectors
    column.dim = DIM
    # Packed floats are encoded like one string of bytes.
    packed = schema_pb2.BytesArray(data=[vectors(keys).tobytes()]).SerializeToString()
    column.float_vector.ParseFromString(packed)
    return request


def login_of(site: Site) -> list[tuple[str, str]]:
    """The metadata with which a call logs in."""
    return [("authorization", f"Bearer {site.login}")] if site.login else []


class Ledger:
    """Writes to the sites, and remembers the outcomes. Only `with_pymilvus` may send a write twice."""

    def __init__(self, sites: list[Site]):
        self.writes: list[Write] = []
        #: The keys of writes that failed, which may or may not be stored, and the error.
        self.failures: list[tuple[range, str]] = []
        self._next_key, self._lock = 0, threading.Lock()
        options = {
            "max_receive_message_length": -1,
            "initial_reconnect_backoff_ms": 100,
            "max_reconnect_backoff_ms": 100,
        }
        self._services = {site: milvus_pb2_grpc.MilvusServiceStub(open_channel(site.uri, **options)) for site in sites}

    def create(self, primary: Site) -> None:
        """Creates the collection, with two shards and the default index."""
        client = primary.client()
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIM)
        index = client.prepare_index_params()
        index.add_index("vector", index_type="AUTOINDEX", metric_type="L2")
        client.create_collection(COLLECTION, schema=schema, index_params=index, num_shards=2)

    def write(self, site: Site, rows: int, timeout: float = TIMEOUT) -> Write | None:
        """Inserts new rows. Returns nothing if that fails."""
        keys = self._new_keys(rows)
        request = insert_request(keys)

        def send():
            status = self._services[site].Insert(request, timeout=timeout, metadata=login_of(site)).status
            if status.code:
                raise MilvusException(status.code, status.reason)

        return self._record(site, keys, send)

    def with_pymilvus(self, site: Site, rows: int) -> Callable[[], None]:
        """A step that inserts new rows with pymilvus, and reads them back in its session."""
        client = site.client()

        def step():
            keys = self._new_keys(rows)
            data = [{"id": key, "vector": vector} for key, vector in zip(keys, vectors(keys), strict=True)]
            if self._record(site, keys, lambda: client.insert(COLLECTION, data, timeout=TIMEOUT)):
                found = client.get(COLLECTION, list(keys), ["id"], consistency_level="Session", timeout=TIMEOUT)
                assert len(found) == rows, f"{site.name} does not show a client its own write"

        return step

    def delete_oldest(self, client: MilvusClient, keep: int) -> None:
        """Deletes whole writes until about this many rows are left. Nobody may write meanwhile."""
        self.writes = [write for write in self.writes if write.keys.stop > self._next_key - keep]
        first = min(write.keys.start for write in self.writes)
        self.failures = [(keys, why) for keys, why in self.failures if keys.start >= first]
        client.delete(COLLECTION, filter=f"id < {first}", consistency_level="Strong", timeout=TIMEOUT)

    def shows(self, site: Site, key: int) -> bool:
        """Whether a read that waits for nothing finds a row."""
        answer = self._query(site, f"id == {key}", common_pb2.Eventually, ["id"])
        return any(field.scalars.long_data.data for field in answer)

    def content(self, site: Site, collection: str = COLLECTION) -> tuple[set[int], str]:
        """All keys of a site, and a hash of all its rows."""
        keys: list[int] = []
        digest = hashlib.sha256()
        while True:
            page = self._query(
                site, f"id > {keys[-1] if keys else -1}", common_pb2.Strong, ["id", "vector"], collection
            )
            found = [key for field in page for key in field.scalars.long_data.data]
            if not found:
                return set(keys), digest.hexdigest()
            keys += found
            for field in sorted(page, key=lambda field: field.field_name):
                digest.update(field.SerializeToString())

    def lost(self, site: Site) -> list[Write]:
        """The acknowledged writes of which a site lacks a row."""
        keys, _ = self.content(site)
        return [write for write in self.writes if not keys.issuperset(write.keys)]

    def check(self, first: Site, second: Site) -> int:
        """Fails unless both sites have the same rows: all that were acknowledged, and none that was never sent.
        Returns their number.
        """
        (keys, digest), (_, other) = self.content(first), self.content(second)
        acknowledged = set(itertools.chain.from_iterable(write.keys for write in self.writes))
        assert keys >= acknowledged, f"{first.name} lacks {len(acknowledged - keys)} acknowledged rows"
        assert keys - acknowledged <= {key for failed, _ in self.failures for key in failed}, "rows that nobody wrote"
        assert digest == other, "the sites have different rows"
        second.region("verify")
        return len(keys)

    def _new_keys(self, rows: int) -> range:
        with self._lock:
            self._next_key += rows
            return range(self._next_key - rows, self._next_key)

    def _record(self, site: Site, keys: range, send: Callable[[], object]) -> Write | None:
        began = time.monotonic()
        try:
            send()
        except (grpc.RpcError, MilvusException) as error:
            self.failures.append((keys, f"{site.name}: {error}"))
            return None
        write = Write(site, keys, began, time.monotonic())
        self.writes.append(write)
        return write

    def _query(self, site: Site, condition: str, level: int, fields: list[str], collection: str = COLLECTION):
        request = milvus_pb2.QueryRequest(
            collection_name=collection,
            expr=condition,
            output_fields=fields,
            consistency_level=level,
            query_params=[{"key": "limit", "value": str(PAGE_ROWS)}],
        )
        answer = self._services[site].Query(request, timeout=TIMEOUT, metadata=login_of(site))
        assert answer.status.code == 0, f"{site.name}: {answer.status.reason}"
        return answer.fields_data


@contextmanager
def repeating(*steps: tuple[float, Callable[[], object]]) -> Iterator[None]:
    """Repeats each step at its interval in a thread of its own, during the block. The first error is raised after it."""
    stop, errors = threading.Event(), []

    def repeat(interval, step):
        due = time.monotonic()
        try:
            while not stop.wait(max(0.0, due - time.monotonic())):
                step()
                # It makes up for a short delay, but not for an outage.
                due = max(due + interval, time.monotonic() - 0.2)
        except Exception as error:  # noqa: BLE001
            errors.append(error)

    threads = [threading.Thread(target=repeat, args=step) for step in steps]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    if errors:
        raise errors[0]
