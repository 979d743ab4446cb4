"""Requests that are small for what they ask: they stay within the memory budget, and stop with their client."""

import contextlib
import json
import re
import socket
import time
from pathlib import Path

import grpc
import pytest
from channel import open_channel
from pymilvus import DataType, MilvusClient, MilvusException
from pymilvus.client.prepare import Prepare
from pymilvus.client.search_aggregation import SearchAggregation
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from rest_client import Rest
from server import Server, wait_until

pytestmark = pytest.mark.process

BUDGET = 256 << 20
ROWS = 140


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    """A server with a small budget. Its collection `c` has long texts and documents; `i` has the texts in an index."""
    folder = tmp_path_factory.mktemp("costly")
    server = Server(folder / "data", folder / "log", "--memory-budget", "256MiB").start()
    client = MilvusClient(server.uri)
    for name in "ci":
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
        schema.add_field("t", DataType.VARCHAR, max_length=65_535)
        schema.add_field("j", DataType.JSON, nullable=True)
        index = client.prepare_index_params()
        index.add_index("v", index_type="FLAT", metric_type="L2")
        if name == "i":
            index.add_index("t", index_type="INVERTED")
        client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [{"id": i, "v": [i, 0], "t": f"{i}" + "a" * 60_000} for i in range(ROWS)]
    client.insert("i", rows)
    client.flush("i")
    # pymilvus takes long over such documents, and each takes 2 MB once it is parsed.
    document = '{"l":[' + "[[[[[[[[0]]]]]]]]," * 1_000 + "0]}"
    with contextlib.closing(Rest(server.uri)) as rest:
        rest("entities/insert", collectionName="c", data=[row | {"j": document} for row in rows])
    yield server, client
    client.close()
    server.kill9()


@contextlib.contextmanager
def within_budget(server):
    """The block must not make the process grow by more than its budget."""
    process = Path(f"/proc/{server.process.pid}")
    (process / "clear_refs").write_text("5")
    before = server.resident_bytes()
    yield
    peak = int(re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1]) << 10
    assert peak - before < BUDGET


def search_all(client, **options):
    return client.search("c", [[0, 0]], limit=ROWS, **options)


#: Each asks for 64 copies of every text, which is twice the budget.
REPEATS = {
    "aggregates": lambda c: c.query("c", "", [f"max({' ' * n}t)" for n in range(64)], group_by_fields=["id"]),
    "rows": lambda c: c.query("c", "", ["id"], order_by_fields=["t"] * 64, limit=ROWS),
    "hits": lambda c: search_all(c, order_by_fields="t," * 64),
    "buckets": lambda c: search_all(
        c,
        search_aggregation=SearchAggregation(
            fields=["id"], size=ROWS, metrics={f"m{n}": {"max": "t"} for n in range(64)}
        ),
    ),
}


@pytest.mark.parametrize("what", REPEATS)
def test_the_copies_of_a_repeated_field_are_counted(small, what):
    server, client = small
    with within_budget(server), pytest.raises(MilvusException, match="memory_budget"):
        REPEATS[what](client)


def test_hits_are_grouped_by_a_repeated_field_once(small):
    server, client = small
    with within_budget(server):
        assert len(search_all(client, group_by_fields=["t"] * 64)[0]) == ROWS


def search_with_zeros(count):
    request = Prepare.search_requests_with_expr("c", "v", {}, 1, data=[[0.0, 0.0]])
    [params] = [pair for pair in request.search_params if pair.key == "params"]
    params.value = '{"a":[' + "0," * count + "0]}"
    return "Search", request


def query(expr):
    return milvus_pb2.QueryRequest(collection_name="c", expr=expr, output_fields=["count(*)"])


def template_of_booleans():
    request = query("j in {x}")
    request.expr_template_values["x"].array_val.bool_data.data.extend([True] * 8_000_000)
    return "Query", request


def template_of_json():
    request = query("json_contains_any(j, {x})")
    request.expr_template_values["x"].array_val.json_data.data.append(b"[" + b"0," * 5_000_000 + b"0]")
    return "Query", request


def repeated_template():
    request = query(" or ".join(["json_contains_any(j['none'], {x})"] * 200))
    request.expr_template_values["x"].array_val.long_data.data.extend(range(100_000))
    return "Query", request


TOO_LARGE = {
    "metrics": lambda: ("GetMetrics", milvus_pb2.GetMetricsRequest(request='{"a":[' + "0," * 5_000_000 + "0]}")),
    "parameters": lambda: search_with_zeros(8_000_000),
    "parameters that fit the budget as text": lambda: search_with_zeros(4_000_000),
    "conditions": lambda: ("Query", query("j||" * 700_000 + "j")),
    "pattern": lambda: ("Query", query("t like '" + "%a" * 2_000_000 + "'")),
    "booleans": template_of_booleans,
    "json": template_of_json,
    "repeated template": repeated_template,
}


@pytest.mark.parametrize("what", TOO_LARGE)
def test_what_would_be_parsed_into_too_much_is_refused(small, what):
    server, _ = small
    call, request = TOO_LARGE[what]()
    with open_channel(server.uri) as channel, within_budget(server):
        status = getattr(milvus_pb2_grpc.MilvusServiceStub(channel), call)(request, timeout=60).status
    assert re.search("raise memory_budget|at most|metric_type not found", status.reason), status.reason[:300]


def test_long_documents_and_many_values_take_little_memory_and_time(small):
    server, client = small
    with within_budget(server):
        found = client.query(
            "c", "json_contains_any(j['l'], {x})", ["count(*)"], 60, filter_params={"x": [*range(1, 50_000)]}
        )
    assert found[0]["count(*)"] == 0


#: Minutes of work over the rows of either collection.
SLOW = " or ".join(f't like "%{"a_" * 15_000}{letter}%"' for letter in "bcdefghijk")


def wait_until_idle(server):
    """Waits for half a second in which the server computes next to nothing."""
    seen = [time.monotonic(), server.cpu_seconds()]

    def is_idle():
        now, used = time.monotonic(), server.cpu_seconds()
        if used - seen[1] > 0.03:
            seen[:] = now, used
        return now - seen[0] > 0.5

    wait_until("the server has stopped computing", is_idle)


@pytest.mark.parametrize("name", "ci")
def test_a_slow_pattern_stops_at_the_deadline(small, name):
    server, client = small
    wait_until("the index is built", lambda: client.describe_index("i", "t")["indexed_rows"] == ROWS)
    with pytest.raises((MilvusException, grpc.RpcError), match=r"(?i)deadline|time"):
        client.search(name, [[0, 0]], filter=SLOW, timeout=1)
    wait_until_idle(server)


def test_a_slow_pattern_stops_when_a_rest_client_leaves(small):
    server, _ = small
    body = json.dumps({"collectionName": "c", "filter": SLOW})
    host, port = server.grpc_address.rsplit(":", 1)
    before = server.cpu_seconds()
    with socket.create_connection((host, int(port))) as connection:
        head = f"POST /v2/vectordb/entities/query HTTP/1.1\r\nHost: h\r\nContent-Length: {len(body)}\r\n\r\n"
        connection.sendall((head + body).encode())
        wait_until("the server computes", lambda: server.cpu_seconds() > before + 0.7)
    wait_until_idle(server)
