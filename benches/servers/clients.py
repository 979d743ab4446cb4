"""The same operations in the Milvus protocol, in SQL and for Redis.

`search` goes through the usual Python client of each server. `encode`, `connect` and `decode` are for the throughput,
where the client must cost as little as possible.
"""

from __future__ import annotations

import abc
import json
import socket
import sys
from pathlib import Path
from typing import Any

import hiredis
import http2
import numpy as np
import psycopg
import redis
from pgvector import Vector
from pgvector.psycopg import register_vector
from psycopg import pq
from pymilvus import DataType, MilvusClient
from pymilvus.client.utils import check_status
from pymilvus.grpc_gen import common_pb2, milvus_pb2
from workload import EF_CONSTRUCTION, TAGS, TEXT_BYTES, M, Search, fields_of

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/e2e/support"))

import bulk
from indexes import has_final_index
from server import wait_until

NAME = "bench"
#: The same rows without an index.
FLAT = "bench_flat"
#: Seconds that building an index may take.
PATIENCE = 4 * 3_600
#: In place of an `ef`: compare all rows that pass the filter.
EXACT = 0
#: The mode in which the server chooses the effort for a recall.
TARGET = "recall target"


class Client(abc.ABC):
    """What is asked of every engine."""

    #: The cases that it has no call for.
    lacks: tuple[str, ...] = ()
    #: Its ways to search one index. The cheapest that reaches the recall is measured.
    modes: tuple[str, ...] = ("",)
    mode = ""
    #: Whether `use` accepts `EXACT` for a search with a filter.
    has_exact = False
    #: What the mode `TARGET` asks for.
    recall = 1.0
    #: Whether `ef` is a number of lists, which may be below the limit.
    has_lists = False
    #: Whether a filter may leave it with too few hits, which then only lowers its recall.
    may_return_fewer = False
    _ef = 0

    def takes_part(self, case: str) -> bool:
        return case not in self.lacks

    def use(self, ef: int) -> None:
        self._ef = ef

    @abc.abstractmethod
    def close(self) -> None: ...

    @abc.abstractmethod
    def create(self, rows: int, dim: int) -> None: ...

    @abc.abstractmethod
    def insert(self, first: int, vectors: np.ndarray) -> None: ...

    @abc.abstractmethod
    def index(self, params: dict[str, Any]) -> None: ...

    @abc.abstractmethod
    def load(self) -> int:
        """Makes the rows searchable, and counts them."""

    @abc.abstractmethod
    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]: ...


class Milvus(Client):
    """A client of Milvus or Holdfast."""

    def __init__(self, port: int):
        self._port = port
        self._client = MilvusClient(f"http://127.0.0.1:{port}")
        self._stub = self._client._get_connection()._stub

    def close(self) -> None:
        self._client.close()

    def create(self, rows: int, dim: int) -> None:
        schema = self._client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim)
        schema.add_field("tag", DataType.INT64)
        schema.add_field("text", DataType.VARCHAR, max_length=TEXT_BYTES)
        self._client.create_collection(NAME, schema=schema)

    def add_flat(self, vectors: np.ndarray) -> None:
        """Stores the rows once more, for exact searches."""
        client = self._client
        schema, indexes = client.create_schema(), client.prepare_index_params()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=vectors.shape[1])
        client.create_collection(FLAT, schema=schema)
        for first in range(0, len(vectors), 1_000):
            bulk.insert(client, FLAT, first, vectors[first : first + 1_000])
        client.flush(FLAT)
        indexes.add_index("v", index_type="FLAT", metric_type="IP")
        client.create_index(FLAT, indexes)
        client.load_collection(FLAT, timeout=600)

    def insert(self, first: int, vectors: np.ndarray) -> None:
        keys = range(first, first + len(vectors))
        request = bulk.insert_request(NAME, keys, vectors)
        tags = request.fields_data.add(field_name="tag", type=DataType.INT64)
        tags.scalars.long_data.data.extend(key % TAGS for key in keys)
        texts = request.fields_data.add(field_name="text", type=DataType.VARCHAR)
        texts.scalars.string_data.data.extend(fields_of(key)["text"] for key in keys)
        check_status(self._stub.Insert(request, timeout=600).status)

    def index(self, params: dict[str, Any]) -> None:
        """Flushes and merges the rows, and indexes both fields."""
        client = self._client
        client.flush(NAME)
        indexes = client.prepare_index_params()
        indexes.add_index("v", index_name="v", metric_type="IP", **params)
        indexes.add_index("tag", index_name="tag", index_type="STL_SORT")
        client.create_index(NAME, indexes)

        def is_indexed() -> bool:
            return all(has_final_index(client, NAME, name) for name in ("v", "tag"))

        wait_until("the indexes are built", is_indexed, PATIENCE, 0.5)
        segments = self._stub.GetPersistentSegmentInfo(milvus_pb2.GetPersistentSegmentInfoRequest(collectionName=NAME))
        check_status(segments.status)
        if len(segments.infos) == 1:  # Milvus would rewrite it, and build its index again
            return
        collection = client.describe_collection(NAME)["collection_id"]
        merge = self._stub.ManualCompaction(milvus_pb2.ManualCompactionRequest(collectionID=collection))
        check_status(merge.status)
        wait_until(
            "segments are merged", lambda: client.get_compaction_state(merge.compactionID) == "Completed", PATIENCE, 0.5
        )
        wait_until("the merged segments are indexed", is_indexed, PATIENCE, 0.5)

    def load(self) -> int:
        self._client.load_collection(NAME, timeout=600)
        return self._client.query(NAME, "", ["count(*)"], consistency_level="Strong", timeout=600)[0]["count(*)"]

    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]:
        found = self._client.search(
            FLAT if search.is_exact else NAME,
            list(vectors),
            filter=search.filter(query),
            limit=search.limit,
            output_fields=["v"] if search.with_vectors else ["tag", "text"] if search.with_fields else [],
            search_params={"metric_type": "IP", "params": {} if search.is_exact else self._effort()},
            anns_field="v",
            consistency_level="Strong" if search.is_strong else "Bounded",
        )
        return [list(hits.ids) for hits in found]

    def _effort(self) -> dict[str, float]:
        return {"recall": self.recall} if self.mode == TARGET else {"ef": self._ef}

    def ping(self) -> None:
        self._client.get_server_version()

    def encode(self, vector: np.ndarray, limit: int = 10, condition: str = "") -> bytes:
        group = common_pb2.PlaceholderGroup()
        group.placeholders.add(tag="$0", type=common_pb2.FloatVector, values=[vector.astype("<f4").tobytes()])
        params = {"anns_field": "v", "topk": str(limit), "metric_type": "IP", "params": json.dumps(self._effort())}
        request = milvus_pb2.SearchRequest(
            collection_name=NAME,
            placeholder_group=group.SerializeToString(),
            dsl=condition,
            dsl_type=common_pb2.BoolExprV1,
            search_params=[{"key": key, "value": value} for key, value in params.items()],
            nq=1,
            consistency_level=common_pb2.Bounded,
            # What pymilvus sends for a bounded read.
            guarantee_timestamp=2,
        )
        return http2.message(request.SerializeToString())

    def connect(self, method: str = "Search") -> http2.Connection:
        return http2.Connection(self._port, f"/milvus.proto.milvus.MilvusService/{method}")

    def decode(self, answer: Any) -> list[int]:
        results = milvus_pb2.SearchResults.FromString(answer)
        check_status(results.status)
        return list(results.results.ids.int_id.data)


class Postgres(Client):
    """A client of PostgreSQL with pgvector. Its statements are prepared, and vectors travel in binary."""

    lacks = ("batch", "exact")
    has_exact = True

    def __init__(self, port: int):
        self._address = f"host=127.0.0.1 port={port} user=bench dbname=postgres"
        self._db = psycopg.connect(self._address, autocommit=True, prepare_threshold=0)
        self._db.prepared_max = 1_000
        self._db.execute("CREATE EXTENSION IF NOT EXISTS vector")
        register_vector(self._db)

    def close(self) -> None:
        self._db.close()

    def create(self, rows: int, dim: int) -> None:
        self._db.execute(f"CREATE TABLE {NAME} (id bigint PRIMARY KEY, v vector({dim}), tag bigint, text text)")
        self._db.execute(f"ALTER TABLE {NAME} ALTER v SET STORAGE PLAIN")

    def insert(self, first: int, vectors: np.ndarray) -> None:
        with self._db.cursor().copy(f"COPY {NAME} FROM STDIN (FORMAT BINARY)") as copy:
            copy.set_types(["int8", "vector", "int8", "text"])
            for key, vector in enumerate(vectors, first):
                copy.write_row((key, vector, *fields_of(key).values()))

    def index(self, params: dict[str, Any]) -> None:
        """Indexes both columns."""
        with_params = f"m = {M}, ef_construction = {EF_CONSTRUCTION}"
        self._db.execute(f"CREATE INDEX ON {NAME} USING hnsw (v vector_ip_ops) WITH ({with_params})")
        self._db.execute(f"CREATE INDEX ON {NAME} (tag)")
        self._db.execute(f"VACUUM ANALYZE {NAME}")

    def load(self) -> int:
        """Counts the rows."""
        return self._db.execute(f"SELECT count(*) FROM {NAME}").fetchall()[0][0]

    def use(self, ef: int) -> None:
        self._ef = ef
        if ef != EXACT:
            self._db.execute(f"SET hnsw.ef_search = {ef}")

    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]:
        statement = _select(search, query, "%b", self._ef)
        return [[row[0] for row in self._db.execute(statement, (vectors[0],), binary=True).fetchall()]]

    def ping(self) -> None:
        self._db.execute("SELECT 1").fetchall()

    def encode(self, vector: np.ndarray) -> bytes:
        return Vector(vector).to_binary()

    def connect(self) -> Statement:
        return Statement(f"{self._address} options=-chnsw.ef_search={self._ef}", _select(Search(), 0, "$1", self._ef))

    def decode(self, answer: Any) -> list[int]:
        return [int.from_bytes(answer.get_value(row, 0)) for row in range(answer.ntuples)]


def _select(search: Search, query: int, vector: str, ef: int) -> str:
    # The filter's numbers are in the text, so that a prepared plan knows how many rows pass.
    where = f"WHERE {search.filter(query)}" if search.percent < 100 else ""
    columns = "id, v" if search.with_vectors else "id, tag, text" if search.with_fields else "id"
    # The graph cannot order by a sum.
    order = f"(v <#> {vector}) + 0" if ef == EXACT else f"v <#> {vector}"
    return f"SELECT {columns} FROM {NAME} {where} ORDER BY {order} LIMIT {search.limit}"


class Statement:
    """A connection with one prepared statement, straight through libpq."""

    def __init__(self, address: str, text: str):
        self._db = pq.PGconn.connect(address.encode())
        self._result: Any = None
        if self._db.prepare(b"", text.encode()).status != pq.ExecStatus.COMMAND_OK:
            raise ConnectionError(self._db.get_error_message())

    def fileno(self) -> int:
        return self._db.socket

    def close(self) -> None:
        self._db.finish()

    def send(self, request: bytes) -> None:
        self._db.send_query_prepared(b"", [request], [pq.Format.BINARY], pq.Format.BINARY)

    def receive(self) -> Any:
        """Reads what has arrived. Returns the answer if that completes it."""
        self._db.consume_input()
        while not self._db.is_busy():
            result = self._db.get_result()
            if result is None:
                answer, self._result = self._result, None
                return answer
            if result.status != pq.ExecStatus.TUPLES_OK:
                raise ConnectionError(result.get_error_message())
            self._result = result
        return None


class Redis(Client):
    """A client of Redis's vector sets. They keep only 8-bit codes, so scores are approximate. A batch is a pipeline."""

    lacks = ("exact", "vectors", "strong")
    may_return_fewer = True

    def __init__(self, port: int):
        self._port = port
        self._db = redis.Connection(host="127.0.0.1", port=port, protocol=2, socket_timeout=PATIENCE)

    def close(self) -> None:
        self._db.disconnect()

    def create(self, rows: int, dim: int) -> None:
        """The first insert creates the set."""

    def insert(self, first: int, vectors: np.ndarray) -> None:
        graph = ("Q8", "M", M, "EF", EF_CONSTRUCTION)
        rows = ((vector.tobytes(), key, json.dumps(fields_of(key))) for key, vector in enumerate(vectors, first))
        self._ask(*(("VADD", NAME, "FP32", vector, key, *graph, "SETATTR", fields) for vector, key, fields in rows))

    def index(self, params: dict[str, Any]) -> None:
        """Inserts have built the graph. This saves it."""
        self._ask(("SAVE",))

    def load(self) -> int:
        return self._ask(("VCARD", NAME))[0]

    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]:
        # Handing a search to a thread costs more CPU time.
        more: list[Any] = ["NOTHREAD", *(["WITHATTRIBS"] if search.with_fields else [])]
        if search.percent < 100:
            visits = 2 * self._ef * 100 // search.percent
            more += ["FILTER", search.filter(query).replace("tag", ".tag"), "FILTER-EF", visits]
        found = self._ask(*((*self._command(vector, search.limit), *more) for vector in vectors))
        return [list(map(int, hits[:: 3 if search.with_fields else 2])) for hits in found]

    def ping(self) -> None:
        self._ask(("PING",))

    def encode(self, vector: np.ndarray) -> bytes:
        """With threads, so that it can use all cores."""
        return hiredis.pack_command(self._command(vector, 10))

    def connect(self) -> RedisConnection:
        return RedisConnection(self._port)

    def decode(self, answer: Any) -> list[int]:
        return list(map(int, answer[::2]))

    def _command(self, vector: np.ndarray, limit: int) -> tuple[Any, ...]:
        return ("VSIM", NAME, "FP32", vector.tobytes(), "WITHSCORES", "COUNT", limit, "EF", self._ef)

    def _ask(self, *commands: tuple[Any, ...]) -> list[Any]:
        self._db.send_packed_command(self._db.pack_commands(commands))
        return [self._db.read_response() for _ in commands]


class RedisConnection:
    """A connection for commands that are encoded already."""

    def __init__(self, port: int):
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._reader = hiredis.Reader()

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def send(self, request: bytes) -> None:
        self._socket.sendall(request)

    def receive(self) -> Any:
        """Reads what has arrived. Returns the answer if that completes it."""
        if not (arrived := self._socket.recv(65_536)):
            raise ConnectionError("the server has closed the connection")
        self._reader.feed(arrived)
        if isinstance(answer := self._reader.gets(), Exception):
            raise answer
        return None if answer is False else answer


#: The client of a server.
Remote = Milvus | Postgres | Redis
