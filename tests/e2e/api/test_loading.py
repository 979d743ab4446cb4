"""What is loaded in advance: `warmup`, `load_fields` and `Prewarm`."""

from pymilvus import DataType
from pymilvus.grpc_gen import milvus_pb2
from rest_client import rest as rest
from server import wait_until
from simple_collection import simple_rows


def _open_bytes(client, name):
    return [segment.mem_size for segment in client._get_connection().get_query_segment_info(name)]


def test_a_collection_without_warmup_is_opened_by_a_read_or_by_prewarm(client, simple):
    client.insert(simple, simple_rows(range(20)))
    client.flush(simple)
    client.alter_collection_properties(simple, {"warmup": "disable"})

    def load_again():
        client.release_collection(simple)
        client.load_collection(simple, load_fields=["id", "vector"])
        assert set(_open_bytes(client, simple)) == {0}

    load_again()
    assert client.query(simple, filter="n == 30", output_fields=["n"]) == [{"id": 3, "n": 30}]

    load_again()
    stub = client._get_connection()._stub
    task = stub.Prewarm(milvus_pb2.PrewarmRequest(collection_name=simple))
    assert task.status.code == 0, task.status.reason

    def describe(task_id):
        return stub.DescribePrewarmTask(milvus_pb2.DescribePrewarmTaskRequest(taskID=task_id))

    wait_until("the prewarm is complete", lambda: describe(task.taskID).state == milvus_pb2.PrewarmTaskStateCompleted)
    assert all(_open_bytes(client, simple))

    collection = task.taskID.split("-")[0]
    assert "are over" in describe(f"{collection}-1").error_message
    for made_up in ("", "soon", f"{collection}-{2**64 - 1}", "1-1"):
        assert "no such prewarm task" in describe(made_up).status.reason
    for fields, reason in (
        ({"ttl_seconds": -1}, "ttl_seconds"),
        ({"load_fields": ["nowhere"]}, "nowhere"),
        ({"namespace": "a"}, "has no namespaces"),
    ):
        assert reason in stub.Prewarm(milvus_pb2.PrewarmRequest(collection_name=simple, **fields)).status.reason


def test_rest_prewarms_a_collection(simple, rest):
    task = rest("collections/prewarm", collectionName=simple, loadFields=["id", "vector"], ttlSeconds=60)
    done = {"state": "PrewarmTaskStateCompleted", "progress": 100, "reason": ""}
    wait_until("the prewarm is complete", lambda: rest("collections/get_prewarm_state", **task) == done)
    assert "no such prewarm task" in rest.refused("collections/get_prewarm_state", taskId="1-1")[1]
    for fields, reason in (
        ({"ttlSeconds": -1}, "ttl_seconds"),
        ({"loadFields": ["nowhere"]}, "nowhere"),
        ({"namespace": "a"}, "has no namespaces"),
    ):
        assert reason in rest.refused("collections/prewarm", collectionName=simple, **fields)[1]


def test_a_refresh_keeps_the_loaded_partitions_and_fields(client, simple):
    client.release_collection(simple)
    client.create_partition(simple, "cold")
    # It has no index, so a load of all fields is refused.
    client.add_collection_field(simple, "spare", DataType.FLOAT_VECTOR, dim=2, nullable=True)
    client.load_partitions(simple, ["_default"], load_fields=["id", "vector"])
    client.refresh_load(simple)
    assert [client.get_load_state(simple, p)["state"].name for p in ("_default", "cold")] == ["Loaded", "NotLoad"]


def test_load_fields_may_name_the_dynamic_field(client, name):
    client.create_collection(name, dimension=2)
    client.load_collection(name, load_fields=["id", "vector", "$meta"])
