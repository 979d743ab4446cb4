"""Partitions by name, and partitions by key."""

import pytest
from expect import PARAMETER, PARTITION_NOT_FOUND, PARTITION_NOT_LOADED, refused
from pymilvus import AnnSearchRequest, DataType, MilvusException, RRFRanker
from simple_collection import simple_rows


def count(client, name, **options):
    return client.query(name, filter="", output_fields=["count(*)"], **options)[0]["count(*)"]


def test_rows_stay_in_their_partition(client, simple):
    client.create_partition(simple, "red")
    client.create_partition(simple, "blue")
    assert set(client.list_partitions(simple)) == {"_default", "red", "blue"}
    client.insert(simple, simple_rows(range(10)), partition_name="red")
    client.insert(simple, simple_rows(range(10, 25)), partition_name="blue")
    client.insert(simple, simple_rows(range(25, 27)))
    assert count(client, simple) == 27
    assert count(client, simple, partition_names=["red"]) == 10
    assert count(client, simple, partition_names=["blue"]) == 15
    assert count(client, simple, partition_names=["_default", "red"]) == 12
    hits = client.search(simple, [[12, 1, 0.5, -12]], limit=5, partition_names=["red"])[0]
    assert {h["id"] for h in hits} == {5, 6, 7, 8, 9}
    client.delete(simple, filter="id < 100", partition_name="red")
    assert count(client, simple) == 17
    assert count(client, simple, partition_names=["red"]) == 0


def test_an_upsert_into_another_partition_moves_the_row(client, simple):
    # Holdfast has one live row per key in a collection. Milvus would keep one row per partition.
    client.create_partition(simple, "red")
    client.create_partition(simple, "blue")
    client.insert(simple, simple_rows([1]), partition_name="red")
    client.upsert(simple, simple_rows([1]), partition_name="blue")
    assert count(client, simple, partition_names=["blue"]) == 1
    assert count(client, simple, partition_names=["red"]) == 0
    assert count(client, simple) == 1


def test_creating_and_dropping_partitions_is_idempotent(client, simple):
    for _ in range(2):
        client.create_partition(simple, "p")
    assert client.has_partition(simple, "p")
    client.release_partitions(simple, ["p"])
    for _ in range(2):
        client.drop_partition(simple, "p")
    assert not client.has_partition(simple, "p")


def test_dropping_a_partition_drops_its_rows_only(client, simple):
    client.create_partition(simple, "p")
    client.insert(simple, simple_rows(range(5)), partition_name="p")
    client.insert(simple, simple_rows(range(5, 8)))
    client.flush(simple)
    with refused(PARAMETER, "loaded|release"):
        client.drop_partition(simple, "p")
    client.release_partitions(simple, ["p"])
    client.drop_partition(simple, "p")
    assert sorted(r["id"] for r in client.query(simple, filter="id >= 0", output_fields=["id"])) == [5, 6, 7]
    client.create_partition(simple, "p")
    client.load_partitions(simple, ["p"])
    assert count(client, simple, partition_names=["p"]) == 0, "a partition that is created again starts empty"


def test_naming_the_only_partition_needs_no_load(client, simple):
    client.insert(simple, simple_rows(range(3)))
    client.release_collection(simple)
    client.delete(simple, filter="id in [1]", partition_name="_default")
    client.load_collection(simple)
    assert [r["id"] for r in client.query(simple, filter="id >= 0", output_fields=["id"])] == [0, 2]


def test_keys_are_deleted_in_one_partition_without_a_load(client, simple):
    client.create_partition(simple, "red")
    for first, is_flushed in [(0, True), (4, False)]:
        client.insert(simple, simple_rows([first, first + 1]))
        client.insert(simple, simple_rows([first + 2, first + 3]), partition_name="red")
        if is_flushed:
            client.flush(simple)
    # This row moves to the other partition.
    client.insert(simple, simple_rows([3]))
    client.release_collection(simple)
    client.delete(simple, filter="id in [0, 2, 3, 4, 6, 99]", partition_name="red")
    client.load_collection(simple)
    assert [r["id"] for r in client.query(simple, filter="id >= 0", output_fields=["id"])] == [0, 1, 3, 4, 5, 7]


def test_a_uuid_is_a_valid_partition_name(client, simple):
    uuid = "8c2f6f0e-51f3-4c8b-9d0e-2f6c1c5b7a10"
    client.create_partition(simple, uuid)
    client.insert(simple, simple_rows([1]), partition_name=uuid)
    assert count(client, simple, partition_names=[uuid]) == 1


def test_a_missing_partition_is_named(client, simple):
    for call in (
        lambda: client.insert(simple, simple_rows([1]), partition_name="nope"),
        lambda: client.query(simple, filter="id >= 0", partition_names=["nope"]),
        lambda: client.search(simple, [[1, 1, 1, 1]], partition_names=["nope"]),
        lambda: client.get_partition_stats(simple, "nope"),
        lambda: client.load_partitions(simple, ["nope"]),
    ):
        with refused(PARTITION_NOT_FOUND, "nope"):
            call()
    with refused(PARTITION_NOT_FOUND, "partition name nope not found"):
        client.search(simple, [[1, 1, 1, 1]], partition_names=["nope"])


def test_the_default_partition_cannot_be_dropped(client, simple):
    with pytest.raises(MilvusException, match="(?i)default partition"):
        client.drop_partition(simple, "_default")


def test_partitions_are_released_and_loaded_by_name(client, simple):
    client.create_partition(simple, "a")
    client.create_partition(simple, "b")
    client.insert(simple, simple_rows(range(4)), partition_name="a")
    client.insert(simple, simple_rows(range(4, 6)), partition_name="b")
    client.release_collection(simple)
    client.load_partitions(simple, ["a"])
    assert client.get_load_state(simple, "a")["state"].name == "Loaded"
    assert client.get_load_state(simple, "b")["state"].name == "NotLoad"
    assert count(client, simple, partition_names=["a"]) == 4
    with pytest.raises(MilvusException, match="(?i)not loaded"):
        client.query(simple, filter="id >= 0", partition_names=["b"])
    client.load_collection(simple)
    assert count(client, simple) == 6


def loaded(client, name, partition):
    return client.get_load_state(name, partition)["state"].name


def test_a_new_partition_in_a_loaded_collection_is_loaded(client, simple):
    client.create_partition(simple, "old")
    client.insert(simple, simple_rows(range(5)))
    client.release_partitions(simple, ["old"])
    client.create_partition(simple, "new")
    assert (loaded(client, simple, "old"), loaded(client, simple, "new")) == ("NotLoad", "Loaded")
    client.upsert(simple, simple_rows([1, 7]), partition_name="new")
    assert count(client, simple) == 6
    assert count(client, simple, partition_names=["new"]) == 2
    # After it was released, dropped and created again, it is a new partition.
    client.drop_partition(simple, "old")
    client.create_partition(simple, "old")
    assert loaded(client, simple, "old") == "Loaded"
    client.upsert(simple, simple_rows([2]), partition_name="old")
    assert count(client, simple) == 6


def test_a_new_partition_is_not_loaded_where_only_some_are(client, simple):
    client.create_partition(simple, "a")
    client.release_collection(simple)
    client.load_partitions(simple, ["a"])
    client.create_partition(simple, "b")
    assert (loaded(client, simple, "a"), loaded(client, simple, "b")) == ("Loaded", "NotLoad")


def test_a_visible_row_is_not_moved_into_a_released_partition(client, simple):
    client.create_partition(simple, "there")
    client.insert(simple, simple_rows([1, 2]))
    client.release_partitions(simple, ["there"])
    for write in (client.upsert, client.insert):
        with refused(PARTITION_NOT_LOADED, "there.*key 2 .*load"):
            write(simple, simple_rows([2, 3]), partition_name="there")
    client.insert(simple, simple_rows([3, 4]), partition_name="there")
    assert count(client, simple) == 2
    client.load_partitions(simple, ["there"])
    client.upsert(simple, simple_rows([2]), partition_name="there")
    assert count(client, simple) == 4
    assert count(client, simple, partition_names=["there"]) == 3


def test_partition_statistics_count_flushed_rows(client, simple):
    client.create_partition(simple, "a")
    client.insert(simple, simple_rows(range(40)), partition_name="a")
    client.flush(simple)
    assert client.get_partition_stats(simple, "a")["row_count"] == 40
    assert client.get_partition_stats(simple, "_default")["row_count"] == 0


@pytest.fixture
def tenants(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("tenant", DataType.VARCHAR, max_length=32, is_partition_key=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, num_partitions=8, consistency_level="Strong")
    rows = [{"id": i, "tenant": f"t{i % 20}", "v": [float(i), 0.0]} for i in range(400)]
    client.insert(name, rows)
    return name, rows


def test_a_partition_key_spreads_rows_and_answers_per_tenant(client, tenants):
    name, _ = tenants
    assert client.describe_collection(name)["num_partitions"] == 8
    assert len(client.list_partitions(name)) == 8
    hits = client.search(name, [[100, 0]], limit=10, filter='tenant == "t3"', output_fields=["tenant"])[0]
    assert [h["id"] for h in hits][:2] == [103, 83]
    assert {h["entity"]["tenant"] for h in hits} == {"t3"}
    rows = client.query(name, filter='tenant in ["t1", "t2"]', output_fields=["id"])
    assert {r["id"] for r in rows} == {i for i in range(400) if i % 20 in (1, 2)}
    assert count(client, name) == 400


def test_a_filter_on_the_partition_key_reads_only_the_partitions_of_its_values(client, tenants):
    name, rows = tenants
    for state in ("growing", "sealed"):
        if state == "sealed":
            client.flush(name)
            client.refresh_load(name)

        def segments(expression):
            hits = client.search(name, [[1, 0]], filter=expression, search_params={"params": {"explain": True}})
            return len(hits[0][0]["entity"]["$explain"])

        assert segments("") > 4
        assert segments('tenant == "t3" and id > 5') == 1
        assert segments('tenant in ["t1", "t2"] or tenant == "t3"') <= 3
        for expression, passes in [
            *((f'tenant == "t{t}"', lambda i, t=t: i % 20 == t) for t in range(0, 20, 3)),
            ('tenant == "t1" or id < 5', lambda i: i % 20 == 1 or i < 5),
            ('tenant not in ["t1"] and id < 30', lambda i: i % 20 != 1 and i < 30),
            ("tenant in []", lambda _: False),
        ]:
            expected = [row["id"] for row in rows if passes(row["id"])]
            assert [r["id"] for r in client.query(name, filter=expression, output_fields=["id"])] == expected, state
            assert client.query(name, filter=expression, output_fields=["count(*)"])[0]["count(*)"] == len(expected)
            assert [h["id"] for h in client.search(name, [[-1, 0]], limit=50, filter=expression)[0]] == expected


def test_a_collection_with_a_partition_key_accepts_no_partition_names(client, tenants):
    name, rows = tenants
    with refused(PARAMETER, "partition key"):
        client.search(name, [[1, 0]], partition_names=["_default_0"])
    with pytest.raises(MilvusException, match="(?i)partition key"):
        client.insert(name, rows[:1], partition_name="_default_0")
    with refused(65535, "partition key"):
        client.create_partition(name, "mine")


def test_with_isolation_a_search_must_name_exactly_one_tenant(client, tenants):
    name, _ = tenants
    with refused(PARAMETER, "already has a vector index"):
        client.alter_collection_properties(name, {"partitionkey.isolation": True})
    client.release_collection(name)
    client.drop_index(name, "v")
    client.alter_collection_properties(name, {"partitionkey.isolation": True})
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_index(name, index)
    client.load_collection(name)

    def search(expression):
        return client.search(name, [[100, 0]], limit=20, filter=expression, output_fields=["tenant"])[0]

    assert {h["entity"]["tenant"] for h in search('tenant == "t3" and id > 5')} == {"t3"}
    for expression, pattern in [
        ("", "partition key not found in expr"),
        ("id > 5", "partition key not found in expr"),
        ('tenant in ["t1", "t2"]', "partition key isolation does not support IN"),
        ('tenant == "t1" or id > 5', "partition key isolation does not support OR"),
    ]:
        with refused(PARAMETER, pattern):
            search(expression)
        part = AnnSearchRequest([[100, 0]], "v", {}, 5, expr=expression)
        with refused(PARAMETER, pattern):
            client.hybrid_search(name, [part, part], RRFRanker(), limit=5)
    assert count(client, name) == 400, "isolation does not apply to queries"
    client.alter_collection_properties(name, {"partitionkey.isolation": False})
    assert len({h["entity"]["tenant"] for h in search("")}) > 1


def test_isolation_needs_a_partition_key(client, simple):
    with refused(PARAMETER, "no partition key field is set"):
        client.alter_collection_properties(simple, {"partitionkey.isolation": True})


def test_an_upsert_that_changes_the_tenant_leaves_one_row(client, tenants):
    # The partition follows the key field, but the primary key stays unique in the collection.
    name, _ = tenants
    client.upsert(name, {"id": 5, "tenant": "t19", "v": [5.0, 0.0]})
    assert [r["tenant"] for r in client.query(name, filter="id == 5", output_fields=["tenant"])] == ["t19"]
    assert count(client, name) == 400
