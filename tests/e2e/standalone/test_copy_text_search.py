"""`holdfast copy` of collections with keyword search."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from pymilvus.grpc_gen import milvus_pb2
from shell import Shell
from shell import shell as shell
from shell import write as write

pytestmark = pytest.mark.process

PETS = "id,kind,habit\n1,cats,sleeping\n2,dogs,barking\n"


@pytest.fixture
def old_lite(server):
    """The URI of a relay to the shared server that describes no functions, like milvus-lite 2.5."""

    class Relay(grpc.GenericRpcHandler):
        def service(self, call):
            def forward(request, _):
                answer = channel.unary_unary(call.method)(request)
                if call.method.endswith("DescribeCollection"):
                    described = milvus_pb2.DescribeCollectionResponse.FromString(answer)
                    described.schema.ClearField("functions")
                    answer = described.SerializeToString()
                return answer

            return grpc.unary_unary_rpc_method_handler(forward)

    with grpc.insecure_channel(server.grpc_address) as channel, ThreadPoolExecutor() as threads:
        relay = grpc.server(threads, [Relay()])
        uri = f"http://127.0.0.1:{relay.add_insecure_port('127.0.0.1:0')}"
        relay.start()
        yield uri
        relay.stop(None)


def test_a_function_that_the_source_hides_is_rebuilt_if_its_input_is_clear(shell, old_lite, start_server, write, name):
    target = Shell(start_server())
    shell("import", write(PETS), "--text", "kind", "--text", "habit")
    target.refused("copy", "--from", old_lite, "--collection", name)
    assert name not in target.text("status")
    shell("import", write(PETS), "--text", "kind", "--replace")
    target("copy", "--from", old_lite, "--collection", name)
    assert [hit["id"] for hit in target("search", name, "dogs")] == [2]


def test_an_analyzer_is_replaced(shell, start_server, write, name):
    shell("import", write(PETS), "--text", "habit")
    assert shell("search", name, "bark") == []
    target = Shell(start_server())
    target("copy", "--from", shell.server.uri, "--collection", name, "--analyzer", name + '.habit={"type": "english"}')
    assert [hit["id"] for hit in target("search", name, "bark")] == [2]
