"""The collection, and calls that are encoded in advance, so that the client needs little of the machine."""

from __future__ import annotations

import itertools
import json
import select
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import http2
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from indexes import has_final_index
from pymilvus import DataType, MilvusClient
from pymilvus.client.utils import check_status
from pymilvus.grpc_gen import common_pb2, milvus_pb2
from server import wait_until

NAME = "rows"
HITS = 10
PATIENCE = 3_600


def create(client: MilvusClient, dim: int, shards: int = 2) -> None:
    """Creates and loads the collection. It generates keys, so an insert can be sent many times."""
    schema = client.create_schema(auto_id=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=dim)
    schema.add_field("title", DataType.VARCHAR, max_length=64)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="AUTOINDEX", metric_type="COSINE")
    client.create_collection(NAME, schema=schema, index_params=index, num_shards=shards)


def insert(client: MilvusClient, vectors: np.ndarray, partition: str = "") -> None:
    for first in range(0, len(vectors), 2_000):
        rows = [{"vector": v, "title": f"row {n}"} for n, v in enumerate(vectors[first : first + 2_000], first)]
        client.insert(NAME, rows, partition_name=partition)


def flush_and_index(client: MilvusClient) -> None:
    client.flush(NAME)
    wait_until("all is indexed", lambda: has_final_index(client, NAME, "vector"), PATIENCE)


def write_files(folder: Path, vectors: np.ndarray, count: int) -> list[str]:
    """Divides the rows among Parquet files, and returns their names."""
    names = [f"{number}.parquet" for number in range(count)]
    for name, part in zip(names, np.array_split(vectors, count), strict=True):
        pq.write_table(pa.table({"vector": list(part), "title": [name] * len(part)}), folder / name)
    return names


def import_files(uri: str, names: list[str]) -> None:
    """Runs one import to its end."""

    def call(route: str, request: dict[str, Any]) -> Any:
        url, headers = f"{uri}/v2/vectordb/jobs/import/{route}", {"Content-Type": "application/json"}
        with urllib.request.urlopen(urllib.request.Request(url, json.dumps(request).encode(), headers)) as response:
            answer = json.load(response)
        if answer["code"] or answer["data"].get("state") == "Failed":
            raise RuntimeError(f"the import has failed: {answer}")
        return answer["data"]

    job = call("create", {"collectionName": NAME, "files": [[name] for name in names]})
    wait_until("the import has ended", lambda: call("describe", job)["state"] == "Completed", PATIENCE)


@dataclass(frozen=True)
class Calls:
    """Calls of one method: as fast as `clients` get answers, or `rate` a second."""

    method: str
    requests: Iterator[bytes]
    check: Callable[[bytes], None]
    clients: int
    rate: float = 0


def searches(queries: np.ndarray, clients: int, strong: bool = False) -> Calls:
    def encode(vector: np.ndarray) -> bytes:
        group = common_pb2.PlaceholderGroup()
        group.placeholders.add(tag="$0", type=common_pb2.FloatVector, values=[vector.astype("<f4").tobytes()])
        request = milvus_pb2.SearchRequest(
            collection_name=NAME,
            placeholder_group=group.SerializeToString(),
            dsl_type=common_pb2.BoolExprV1,
            search_params=[{"key": "anns_field", "value": "vector"}, {"key": "topk", "value": str(HITS)}],
            output_fields=["title"],
            nq=1,
            consistency_level=common_pb2.Strong,
            use_default_consistency=not strong,
        )
        return http2.message(request.SerializeToString())

    def check(answer: bytes) -> None:
        found = milvus_pb2.SearchResults.FromString(answer)
        check_status(found.status)
        if len(found.results.scores) != HITS:
            raise RuntimeError(f"a search has {len(found.results.scores)} hits")

    return Calls("Search", itertools.cycle([encode(query) for query in queries]), check, clients)


def inserts(vectors: np.ndarray, clients: int, rate: float = 0, partition: str = "") -> Calls:
    """Inserts of one row each."""

    def encode(vector: np.ndarray) -> bytes:
        request = milvus_pb2.InsertRequest(collection_name=NAME, partition_name=partition, num_rows=1)
        column = {"dim": len(vector), "float_vector": {"data": vector.tolist()}}
        request.fields_data.add(field_name="vector", type=DataType.FLOAT_VECTOR, vectors=column)
        request.fields_data.add(field_name="title", type=DataType.VARCHAR, scalars={"string_data": {"data": ["new"]}})
        return http2.message(request.SerializeToString())

    def check(answer: bytes) -> None:
        check_status(milvus_pb2.MutationResult.FromString(answer).status)

    return Calls("Insert", itertools.cycle([encode(vector) for vector in vectors]), check, clients, rate)


def send(ports: list[int], seconds: float, *kinds: Calls) -> tuple[list[int], float]:
    """Sends calls for this long and awaits their answers. Returns the number of each kind, and the time taken."""
    with ExitStack() as stack:

        def connect(kind: Calls, client: int) -> http2.Connection:
            method = f"/milvus.proto.milvus.MilvusService/{kind.method}"
            return stack.enter_context(closing(http2.Connection(ports[client % len(ports)], method)))

        free = [[connect(kind, client) for client in range(kind.clients)] for kind in kinds]
        busy: dict[int, tuple[http2.Connection, int]] = {}
        sent, began = [0] * len(kinds), time.monotonic()
        pause = min((1 / kind.rate for kind in kinds if kind.rate), default=0.1)
        while (passed := time.monotonic() - began) < seconds or busy:
            if passed > seconds + 120:
                raise TimeoutError(f"{len(busy)} calls got no answer")
            for at, kind in enumerate(kinds):
                while free[at] and passed < seconds and (not kind.rate or sent[at] < kind.rate * passed):
                    connection = free[at].pop(0)
                    connection.send(next(kind.requests))
                    busy[connection.fileno()] = (connection, at)
                    sent[at] += 1
            for ready in select.select(busy, [], [], pause)[0]:
                connection, at = busy[ready]
                if (answer := connection.receive()) is not None:
                    kinds[at].check(answer)
                    del busy[ready]
                    free[at].append(connection)
        return sent, passed
