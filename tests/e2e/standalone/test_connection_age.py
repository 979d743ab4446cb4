"""With `proxy.connection_age_max`, clients connect again and no call fails."""

import json
from contextlib import closing

import grpc
import pytest
import requests
from pymilvus import MilvusClient
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from server import run_holdfast, wait_until

pytestmark = pytest.mark.process


def test_clients_move_to_new_connections_and_commands_keep_theirs(start_server, tmp_path):
    audit = tmp_path / "audit.log"
    env = {"PROXY__CONNECTION_AGE_MAX": "1ns", "AUDIT__FILE": str(audit), "AUDIT__READS": "true"}
    server = start_server(env={f"HOLDFAST_{key}": value for key, value in env.items()})

    def addresses(collection: str) -> set[str]:
        lines = map(json.loads, audit.read_text().split("\n")[:-1])
        return {line["peer"] for line in lines if (line["call"], line.get("collection")) == ("Query", collection)}

    with closing(MilvusClient(server.uri)) as client:
        client.create_collection("c", dimension=2)
        client.insert("c", [{"id": 1, "vector": [1.0, 2.0]}])
    done = run_holdfast("export", "c", "--to", str(tmp_path / "c.jsonl"), "--server", server.grpc_address)
    assert done.returncode == 0, done.stderr

    # Without pymilvus, which would repeat a failed call.
    with grpc.insecure_channel(server.grpc_address) as channel:
        stub, request = milvus_pb2_grpc.MilvusServiceStub(channel), milvus_pb2.QueryRequest(collection_name="other")
        wait_until("it has used five connections", lambda: stub.Query(request) and len(addresses("other")) >= 5)
    answer = requests.post(f"{server.uri}/v2/vectordb/collections/list", json={}, timeout=60)
    assert (answer.json()["data"], answer.headers["Connection"]) == (["c"], "close")
    assert server.stop() == 0
    assert len(addresses("c")) == 1
