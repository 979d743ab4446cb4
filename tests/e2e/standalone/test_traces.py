"""Traces: what a collector receives about a call, and what the server does without a collector."""

import re
from concurrent import futures

import grpc
import pytest
from collector import Collector
from pymilvus import MilvusClient
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from server import free_port, wait_until

pytestmark = pytest.mark.process

TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = "b7ad6b7169203331"


def test_a_call_is_part_of_the_clients_trace_down_to_the_nodes(start_server):
    collector = Collector()
    server = grpc.server(futures.ThreadPoolExecutor(2), handlers=[collector])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    env = {"HOLDFAST_TRACE__ENDPOINT": f"http://127.0.0.1:{port}", "HOLDFAST_TRACE__SAMPLE": "0"}
    holdfast = start_server(env=env)
    client = MilvusClient(holdfast.uri)
    client.create_collection("c", dimension=4)
    client.insert("c", [{"id": 1, "vector": [1, 2, 3, 4]}])
    client.close()
    with grpc.insecure_channel(holdfast.grpc_address) as channel:
        count = milvus_pb2.QueryRequest(collection_name="c", output_fields=["count(*)"])
        metadata = [("traceparent", f"00-{TRACE}-{PARENT}-01")]
        answer = milvus_pb2_grpc.MilvusServiceStub(channel).Query(count, metadata=metadata)
        assert answer.status.code == 0, answer.status
    holdfast.stop()
    spans = b""
    while not collector.batches.empty():
        spans += collector.batches.get()
    server.stop(None)
    assert bytes.fromhex(PARENT) in spans, "the span of the client must be the parent"
    for name in (b"milvus.proto.milvus.MilvusService/Query", b"stream-node: count", b"query-node: count"):
        assert name in spans, name
    assert spans.count(bytes.fromhex(TRACE)) >= 3, "all spans must be in the client's trace"
    assert b"MilvusService/Insert" not in spans, "calls without a trace must not be recorded"


def test_an_unreachable_collector_is_logged_once_and_does_no_harm(start_server):
    env = {"HOLDFAST_TRACE__ENDPOINT": f"http://127.0.0.1:{free_port()}", "HOLDFAST_TRACE__SAMPLE": "1"}
    # Milliseconds between two batches; five seconds by default.
    holdfast = start_server(env=env | {"OTEL_BSP_SCHEDULE_DELAY": "200"})
    client = MilvusClient(holdfast.uri)

    def failed_twice():
        assert client.list_collections() == []
        metrics = holdfast.get("/metrics")[1]
        failed = re.search(r'holdfast_runtime_trace_exports_total{result="failed"} (\d+)', metrics)
        return failed and int(failed[1]) >= 2

    wait_until("two batches are lost", failed_twice, timeout=60)
    client.close()
    assert holdfast.log.read_text().count("spans can't be exported") == 1
