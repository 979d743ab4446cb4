"""One use of every call that changes something, each with a read that shows the change."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from every_call import WAIT, index, rows, start_import
from pymilvus import DataType, FieldSchema, Function, FunctionType, MilvusClient, Prepare
from pymilvus.grpc_gen import milvus_pb2
from server import wait_until

#: Calls that change nothing begin with one of these words.
READS = ("Get", "List", "Describe", "BatchDescribe", "Show", "Has", "Select", "Check", "Compute")
OTHER_READS = {"Connect", "Dummy", "AllocTimestamp", "Search", "HybridSearch", "Query", "RunAnalyzer", "BackupRBAC"}
#: Calls about what each site has for itself: its nodes, and its role.
OF_ONE_SITE = {
    "CreateResourceGroup",
    "DropResourceGroup",
    "UpdateResourceGroups",
    "TransferNode",
    "TransferReplica",
    "LoadBalance",
    "Prewarm",
    "UpdateReplicateConfiguration",
}
#: The file that `Import` reads.
IMPORTED = "rows.json"


@dataclass(frozen=True)
class Change:
    """A use of a call. It may depend on the changes before it."""

    call: str
    make: Callable[[MilvusClient], object]
    #: Returns something else after the change than before.
    read: Callable[[MilvusClient], object]
    #: Whether the change shows only when files, a job or a load have followed.
    takes_time: bool = False


def changes() -> list[Change]:
    """All changes, in an order that works on an empty server."""
    pins = []

    def create(client, name):
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
        schema.add_field("text", DataType.VARCHAR, max_length=99)
        client.create_collection(name, schema=schema, num_shards=2, properties={"disable_func_runtime_check": "true"})

    def embedding(**params):
        return Function("dense", FunctionType.TEXTEMBEDDING, ["text"], ["vector"], params={"provider": "tei"} | params)

    def definition(client):
        return client.describe_collection("c")

    def content(client):
        return client.query("c", "id >= 0", output_fields=["text"], consistency_level="Strong", **WAIT)[:]

    def segments(client):
        return sorted(segment.segment_id for segment in client.list_persistent_segments("c"))

    def index_properties(client):
        return [client.describe_index("c", name).get("mmap.enabled") for name in client.list_indexes("c")]

    def load_state(client):
        return client.get_load_state("c", "_default")["state"]

    def insert_and(keys, then):
        return lambda client: (client.insert("c", rows(keys)), then(client))

    def update(client):
        # pymilvus lacks this call. The fixture `holdfast` lets the package be found.
        import holdfast

        holdfast.update(client, "c", filter="id > 5", set={"text": "updated"})

    def run_import(client):
        wait_until("the import is done", start_import(client, "c", IMPORTED), timeout=60)

    def restore_snapshot(client):
        job = client.restore_snapshot("s", "c", "restored")
        wait_until("it is restored", lambda: client.get_restore_snapshot_state(job).state.endswith("Completed"), 60)

    def add_field(client):
        # pymilvus makes this call only to servers without AlterCollectionSchema.
        request = Prepare.add_collection_field_request("c", FieldSchema("n", DataType.INT64, nullable=True))
        assert client._get_connection()._stub.AddCollectionField(request).code == 0

    def add_struct(client):
        struct = client.create_struct_field_schema().add_field("n", DataType.INT64)
        client.add_collection_struct_field("c", "parts", struct, max_capacity=2, nullable=True)

    def restore_role(client):
        request = milvus_pb2.RestoreRBACMetaRequest(RBAC_meta={"roles": [{"name": "restored"}]})
        assert client._get_connection()._stub.RestoreRBAC(request).code == 0

    def create_namespace(client):
        schema = client.create_schema(enable_namespace=True).add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
        client.create_collection("tenants", schema=schema, index_params=index(client), **WAIT)
        request = milvus_pb2.CreateNamespaceRequest(collection_name="tenants", namespace_name="a")
        assert client._get_connection()._stub.CreateNamespace(request).status.code == 0
        client.insert("tenants", {"id": 1, "vector": [1, 2]}, namespace="a")

    def drop_namespace(client):
        request = milvus_pb2.DropNamespaceRequest(collection_name="tenants", namespace_name="a")
        assert client._get_connection()._stub.DropNamespace(request).status.code == 0

    def namespaces(client):
        return client.list_partitions("tenants", **WAIT) if client.has_collection("tenants") else []

    def is_pinned(_):
        return bool(pins)

    def collections(client):
        return sorted(client.list_collections())

    def aliases(client):
        return client.list_aliases("c")["aliases"]

    def role(client):
        return client.describe_role("r")

    def user(client):
        return client.describe_user("u")

    def partitions(client):
        return client.list_partitions("c")

    def snapshots(client):
        return client.list_snapshots("c")

    def file_resources(client):
        return [resource.name for resource in client.list_file_resources()]

    client = MilvusClient
    return [
        Change("CreateDatabase", lambda c: c.create_database("d"), client.list_databases),
        Change("AlterDatabase", lambda c: c.alter_database_properties("d", {"a": "b"}), lambda c: c.describe_database("d")),
        Change("DropDatabase", lambda c: c.drop_database("d"), client.list_databases),
        Change("CreateCollection", lambda c: (create(c, "c"), create(c, "other")), collections),
        Change("RenameCollection", lambda c: c.rename_collection("other", "renamed"), collections),
        Change("CreateAlias", lambda c: c.create_alias("renamed", "a"), lambda c: c.list_aliases("renamed")),
        Change("AlterAlias", lambda c: c.alter_alias("c", "a"), aliases),
        Change("DropAlias", lambda c: c.drop_alias("a"), aliases),
        Change("DropCollection", lambda c: c.drop_collection("renamed"), collections),
        Change("AlterCollection", lambda c: c.alter_collection_properties("c", {"a": "b"}), definition),
        Change("AlterCollectionField", lambda c: c.alter_collection_field("c", "text", {"max_length": 200}), definition),
        Change("AddCollectionField", add_field, definition),
        Change("AddCollectionStructField", add_struct, definition),
        Change("AlterCollectionSchema", lambda c: c.drop_collection_field("c", "n"), definition),
        Change("AddCollectionFunction", lambda c: c.add_collection_function("c", embedding()), definition),
        Change("AlterCollectionFunction", lambda c: c.alter_collection_function("c", "dense", embedding(ingestion_prompt="a")), definition),
        Change("DropCollectionFunction", lambda c: c.drop_collection_function("c", "dense"), definition),
        Change("CreatePartition", lambda c: c.create_partition("c", "p"), partitions),
        Change("DropPartition", lambda c: c.drop_partition("c", "p"), partitions),
        Change("CreateIndex", lambda c: c.create_index("c", index(c)), index_properties),
        Change("AlterIndex", lambda c: c.alter_index_properties("c", "vector", {"mmap.enabled": True}), index_properties),
        Change("LoadPartitions", lambda c: c.load_partitions("c", ["_default"], **WAIT), load_state, takes_time=True),
        Change("ReleasePartitions", lambda c: c.release_partitions("c", ["_default"]), load_state),
        Change("LoadCollection", lambda c: c.load_collection("c", **WAIT), load_state, takes_time=True),
        Change("Insert", lambda c: c.insert("c", rows(range(8))), content),
        Change("Upsert", lambda c: c.upsert("c", [{"id": 1, "text": "new"}], partial_update=True), content),
        Change("Update", update, content),
        Change("Delete", lambda c: c.delete("c", filter="id == 2"), content),
        Change("Flush", lambda c: c.flush("c", **WAIT), segments, takes_time=True),
        Change("FlushAll", insert_and(range(8, 16), lambda c: c.flush_all(**WAIT)), segments, takes_time=True),
        Change("ManualCompaction", lambda c: c.compact("c"), segments, takes_time=True),
        Change("Import", run_import, content),
        Change("CreateSnapshot", lambda c: c.create_snapshot("s", "c"), snapshots),
        Change("RestoreSnapshot", restore_snapshot, collections, takes_time=True),
        Change("PinSnapshotData", lambda c: pins.append(c.pin_snapshot_data("s", "c")), is_pinned),
        Change("UnpinSnapshotData", lambda c: c.unpin_snapshot_data(pins.pop()), is_pinned),
        Change("DropSnapshot", lambda c: c.drop_snapshot("s", "c"), snapshots),
        Change("TruncateCollection", lambda c: c.truncate_collection("c"), content),
        Change("ReleaseCollection", lambda c: c.release_collection("c"), load_state),
        Change("DropIndex", lambda c: c.drop_index("c", "vector"), index_properties),
        Change("CreateNamespace", create_namespace, namespaces),
        Change("DropNamespace", drop_namespace, namespaces),
        Change("AddFileResource", lambda c: c.add_file_resource("f", IMPORTED), file_resources),
        Change("RemoveFileResource", lambda c: c.remove_file_resource("f"), file_resources),
        Change("CreateCredential", lambda c: c.create_user("u", "a-password"), client.list_users),
        Change("UpdateCredential", lambda c: c.update_user("u", "a description"), user),
        Change("CreateRole", lambda c: c.create_role("r"), client.list_roles),
        Change("AlterRole", lambda c: c.alter_role("r", "a description"), role),
        Change("OperateUserRole", lambda c: c.grant_role("u", "r"), user),
        Change("OperatePrivilege", lambda c: c.grant_privilege("r", "Collection", "Search", "c"), role),
        Change("OperatePrivilegeV2", lambda c: c.grant_privilege_v2("r", "Query", "c"), role),
        Change("CreatePrivilegeGroup", lambda c: c.create_privilege_group("g"), client.list_privilege_groups),
        Change("OperatePrivilegeGroup", lambda c: c.add_privileges_to_group("g", ["Query"]), client.list_privilege_groups),
        Change("DropPrivilegeGroup", lambda c: c.drop_privilege_group("g"), client.list_privilege_groups),
        Change("DeleteCredential", lambda c: c.drop_user("u"), client.list_users),
        Change("DropRole", lambda c: c.drop_role("r", force_drop=True), client.list_roles),
        Change("RestoreRBAC", restore_role, client.list_roles),
    ]  # fmt: skip
