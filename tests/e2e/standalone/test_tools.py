"""What tools show of a standalone server: the times that Attu computes, and `holdfast status`."""

import json
import time
from datetime import datetime

import grpc
import pytest
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from server import free_port, run_holdfast, wait_until

pytestmark = pytest.mark.process


def test_times_are_in_the_units_that_tools_expect(start_server):
    before = time.time() - 1
    server = start_server()
    with grpc.insecure_channel(server.grpc_address) as channel:
        stub = milvus_pb2_grpc.MilvusServiceStub(channel)
        stub.CreateDatabase(milvus_pb2.CreateDatabaseRequest(db_name="shop"))
        listed = stub.ListDatabases(milvus_pb2.ListDatabasesRequest())
        described = stub.DescribeDatabase(milvus_pb2.DescribeDatabaseRequest(db_name="shop"))
        graph = stub.GetMetrics(milvus_pb2.GetMetricsRequest(request='{"metric_type": "system_info"}'))
    created = [*listed.created_timestamp, described.created_timestamp]
    started = [
        datetime.fromisoformat(node["infos"]["created_time"]) for node in json.loads(graph.response)["nodes_info"]
    ]
    for seconds in [ns / 1e9 for ns in created] + [moment.timestamp() for moment in started]:
        assert before < seconds < time.time() + 1


def test_status_has_all_rows_of_every_collection(server, client, new_name):
    name = new_name()
    client.create_collection(name, dimension=2)
    client.insert(name, [{"id": n, "vector": [n, 1.0]} for n in range(5)])
    client.flush(name)
    client.insert(name, [{"id": n, "vector": [n, 1.0]} for n in range(5, 8)])
    client.release_collection(name)
    direct = ("--etcd", f"http://127.0.0.1:{free_port()}", "--http-address", f"127.0.0.1:{server.http_port}", "status")
    for words in (direct, ("status", "--server", server.uri)):

        def has_all_rows(words=words):
            done = run_holdfast("ctl", *words, "--json", timeout=60)
            assert done.returncode == 0, done.stderr
            return [c["rows"] for c in json.loads(done.stdout)["collections"] if c["name"] == name] == [8]

        wait_until("the status has flushed and unflushed rows", has_all_rows)
    refused = run_holdfast("ctl", "rebalance", "--server", server.uri)
    assert "--server is only for `status`" in refused.stderr
    client.drop_collection(name)


def test_status_shows_a_standalone_server(server, client, new_name):
    name = new_name()
    client.create_collection(name, dimension=2)
    nowhere, address = f"http://127.0.0.1:{free_port()}", f"127.0.0.1:{server.http_port}"
    done = run_holdfast("ctl", "--http-address", address, "--json", "status", "--etcd", nowhere, timeout=60)
    assert done.returncode == 0, done.stderr
    status = json.loads(done.stdout)
    assert [(node["roles"], node["state"]) for node in status["nodes"]] == [(["standalone"], "ok")]
    assert name in [collection["name"] for collection in status["collections"]]
    client.drop_collection(name)
