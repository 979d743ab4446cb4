"""A field that is newer than the server is counted and logged, or refused."""

import grpc
import pytest
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc

pytestmark = pytest.mark.process


@pytest.mark.parametrize(("refuses", "code"), [("false", 0), ("true", 3000)])
def test_an_unknown_field_is_not_dropped_in_silence(start_server, refuses, code):
    server = start_server(env={"HOLDFAST_PROXY__REFUSE_UNKNOWN_FIELDS": refuses})
    request = milvus_pb2.HasCollectionRequest(collection_name="books", time_stamp=1)
    with grpc.insecure_channel(server.grpc_address) as channel:
        ask = milvus_pb2_grpc.MilvusServiceStub(channel).HasCollection
        assert ask(request).status.code == 0
        # Field 15 with the number 1.
        request.base.MergeFromString(b"\x78\x01")
        assert [ask(request).status.code for _ in range(2)] == [code, code]
    assert server.metric("holdfast_unknown_fields_total", message="MsgBase") == 2
    assert server.tail().count("a field that this version does not know") == (code == 0)
