"""Requests that can never succeed are not repeated: on most gRPC statuses clients repeat a call for minutes."""

import time
from types import SimpleNamespace

import grpc
import pytest
from pymilvus import MilvusClient, MilvusException, decorators

LIMITS = {"HOLDFAST_PROXY__MESSAGE_BYTES_MAX": "1000000", "HOLDFAST_PROXY__ANSWER_BYTES_MAX": "100000"}


def fail_instead_of_waiting(seconds):
    raise AssertionError(f"the client wants to wait {seconds} s and send the request again")


@pytest.mark.process
def test_too_large_a_request_or_answer_fails_at_once(start_server, monkeypatch):
    clock = SimpleNamespace(time=time.time, monotonic=time.monotonic, sleep=fail_instead_of_waiting)
    monkeypatch.setattr(decorators, "time", clock)
    client = MilvusClient(start_server(env=LIMITS).uri)
    client.create_collection("c", dimension=500, consistency_level="Strong")
    rows = [{"id": i, "vector": [float(i)] * 500} for i in range(1_000)]

    with pytest.raises(grpc.RpcError) as caught:
        client.insert("c", rows)
    assert caught.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
    assert "send fewer rows" in caught.value.details()

    client.insert("c", rows[:400])
    with pytest.raises(MilvusException, match="100000 bytes of one answer"):
        client.query("c", filter="id >= 0", output_fields=["vector"])
    assert len(client.query("c", filter="id < 40", output_fields=["vector"])) == 40
    client.close()
