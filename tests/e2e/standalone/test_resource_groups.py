"""Resource groups: which query-nodes serve which collections. Each test has its own server, which has one node."""

import pytest
from expect import (
    COLLECTION_NOT_LOADED,
    NODE_NOT_FOUND,
    PARAMETER,
    RESOURCE_GROUP_EXISTS,
    RESOURCE_GROUP_ILLEGAL,
    RESOURCE_GROUP_LACKS_NODES,
    RESOURCE_GROUP_NOT_FOUND,
    refused,
)
from pymilvus import MilvusClient, connections, utility
from pymilvus.grpc_gen.rg_pb2 import ResourceGroupConfig, ResourceGroupLimit, ResourceGroupTransfer
from simple_collection import simple_rows

pytestmark = pytest.mark.process

DEFAULT = "__default_resource_group"


def group_config(requests, limits, **more):
    return ResourceGroupConfig(
        requests=ResourceGroupLimit(node_num=requests), limits=ResourceGroupLimit(node_num=limits), **more
    )


def count(client):
    return client.query("c", filter="", output_fields=["count(*)"])[0]["count(*)"]


@pytest.fixture
def own_client(start_server):
    """A client of a server with a collection `c` of 10 flushed rows."""
    client = MilvusClient(start_server().uri)
    client.create_collection("c", dimension=4, consistency_level="Strong")
    client.insert("c", [{"id": row["id"], "vector": row["vector"]} for row in simple_rows(range(10))])
    client.flush("c")
    yield client
    client.close()


def test_the_default_group_has_the_node_and_the_collections(own_client):
    assert own_client.list_resource_groups() == [DEFAULT]
    described = own_client.describe_resource_group(DEFAULT)
    assert described.num_available_node == 1 and dict(described.num_loaded_replica) == {"c": 1}
    assert [node.node_id for node in described.nodes] == [1]
    with refused(PARAMETER, "some replicas still loaded"):
        own_client.drop_resource_group(DEFAULT)
    own_client.release_collection("c")
    with refused(PARAMETER, "not deletable"):
        own_client.drop_resource_group(DEFAULT)
    with refused(RESOURCE_GROUP_NOT_FOUND, "resource group not found"):
        own_client.describe_resource_group("none")
    with refused(RESOURCE_GROUP_NOT_FOUND, "resource group not found"):
        own_client.transfer_replica("none", DEFAULT, "c", 1)
    with refused(PARAMETER, "Invalid resource group name"):
        own_client.create_resource_group("a b")
    own_client.drop_resource_group("none")


def test_a_group_takes_the_node_and_gives_it_back(own_client):
    own_client.create_resource_group("g")
    assert own_client.describe_resource_group("g").num_available_node == 0
    own_client.release_collection("c")
    own_client.create_resource_group("g")
    with refused(RESOURCE_GROUP_EXISTS, "already exist"):
        own_client.create_resource_group("g", config=group_config(0, 1))
    with refused(RESOURCE_GROUP_ILLEGAL, "limits node num should not less than"):
        own_client.update_resource_groups({"g": group_config(1, 0)})
    with refused(RESOURCE_GROUP_LACKS_NODES, "resource group node not enough"):
        own_client.load_collection("c", resource_groups=["g"])
    back = [ResourceGroupTransfer(resource_group=DEFAULT)]
    own_client.update_resource_groups({"g": group_config(1, 1, transfer_from=back, transfer_to=back)})
    described = own_client.describe_resource_group("g")
    assert (described.capacity, described.num_available_node) == (1, 1)
    assert own_client.describe_resource_group(DEFAULT).num_available_node == 0
    own_client.load_collection("c", resource_groups=["g"])
    (replica,) = own_client.describe_replica("c")
    assert replica.resource_group == "g" and replica.group_nodes == (1,)
    assert count(own_client) == 10

    # Without a node in its own group, the collection is served by the node of the default group.
    own_client.update_resource_groups({"g": group_config(0, 0)})
    (replica,) = own_client.describe_replica("c")
    assert dict(replica.num_outbound_node) == {DEFAULT: 1}
    assert count(own_client) == 10
    with refused(PARAMETER, "some replicas still loaded in resource group"):
        own_client.drop_resource_group("g")
    own_client.transfer_replica("g", DEFAULT, "c", 1)
    (replica,) = own_client.describe_replica("c")
    assert replica.resource_group == DEFAULT and not replica.num_outbound_node
    own_client.drop_resource_group("g")
    assert own_client.list_resource_groups() == [DEFAULT]


def test_the_only_node_keeps_its_segments(start_server):
    server = start_server()
    client = MilvusClient(server.uri)
    client.create_collection("c", dimension=4)
    connections.connect("only", uri=server.uri)
    with refused(PARAMETER, "no destination query node other than source"):
        utility.load_balance("c", 1, using="only")
    with refused(NODE_NOT_FOUND, "source node not found in any replica"):
        utility.load_balance("c", 2, [1], using="only")
    client.release_collection("c")
    with refused(COLLECTION_NOT_LOADED, "collection not loaded"):
        utility.load_balance("c", 1, using="only")
    connections.disconnect("only")


def test_groups_survive_a_restart(start_server):
    server = start_server()
    client = MilvusClient(server.uri)
    client.create_resource_group("g", config=group_config(0, 3))
    server.restart()
    client = MilvusClient(server.uri)
    assert client.describe_resource_group("g").config.limits.node_num == 3
