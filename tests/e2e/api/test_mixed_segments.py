"""Segments with rows of several partitions of a partition key."""

import json
from contextlib import closing

import numpy as np
import pytest
from backups import Operator, moment
from pymilvus import DataType, MilvusClient
from server import wait_until

TENANTS = 20


def create(client, name, partitions, dim=2, **properties):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("tenant", DataType.VARCHAR, max_length=8, is_partition_key=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"M": 4, "efConstruction": 8})
    options = {"num_partitions": partitions, "consistency_level": "Strong", "properties": properties}
    client.create_collection(name, schema=schema, index_params=index, **options)


def write(client, name, ids, tenant=None, dim=2) -> dict[int, str]:
    """Upserts rows, and returns their tenants."""
    tenants = {i: tenant or f"t{i % TENANTS}" for i in ids}
    rows = [{"id": i, "tenant": t, "v": np.full(dim, i, dtype=np.float32)} for i, t in tenants.items()]
    client.upsert(name, rows)
    return tenants


def check(client, name, tenants: dict[int, str]) -> None:
    """A read of some tenants leaves out segments by their partitions, and must find all their rows."""
    assert {row["id"]: row["tenant"] for row in client.query(name, "id >= 0", ["tenant"])} == tenants
    for named in (["t1"], ["t2"], ["t7"], ["new"], ["t3", "t11", "absent"]):
        expected = sorted(i for i, tenant in tenants.items() if tenant in named)
        condition = f"tenant in {json.dumps(named)}"
        assert [row["id"] for row in client.query(name, condition, ["id"])] == expected, named


def flushed(client, name) -> list[int]:
    return sorted(segment.num_rows for segment in client.list_persistent_segments(name))


def searched(client, name, condition="", dim=2) -> int:
    """The number of segments that a search visits."""
    hits = client.search(name, [[0] * dim], condition, search_params={"params": {"explain": True}})[0]
    return len(hits[0]["entity"]["$explain"])


def partition_rows(client, name) -> list[int]:
    return [client.get_partition_stats(name, partition)["row_count"] for partition in client.list_partitions(name)]


def test_a_flush_writes_one_segment_and_every_path_finds_the_rows_of_a_tenant(server, client, name):
    create(client, name, 8)
    before = write(client, name, range(100))
    in_memory = partition_rows(client, name)
    client.flush(name)
    assert flushed(client, name) == [100]
    assert partition_rows(client, name) == in_memory and max(in_memory) < 50
    wait_until("one segment is searched", lambda: searched(client, name) == 1)
    check(client, name, before)

    then = moment()
    client.delete(name, filter='tenant == "t2"')
    after = {i: tenant for i, tenant in before.items() if tenant != "t2"}
    after |= write(client, name, [1, 7, 27], "new") | write(client, name, range(100, 110))
    check(client, name, after)
    client.flush(name)
    assert flushed(client, name) == [13, 100]
    job = client.compact(name)
    wait_until("the segments are merged", lambda: client.get_compaction_state(job) == "Completed")
    assert len(flushed(client, name)) == 1
    assert sum(partition_rows(client, name)) == len(after)
    check(client, name, after)
    assert client.search(name, [[0, 0]], 'tenant == "new"')[0].ids == [1, 7, 27]

    # A branch, whose partitions have other ids.
    check(client, f"{name}@{then}", before)
    restored = Operator(server, None).run("restore", "rows", name, "--filter", "id < 100", "--at", then, "--json")
    assert json.loads(restored)["rows"] == {"deleted": 5, "changed": 3, "unchanged": 92}
    check(client, name, after | before)


def test_a_replay_mixes_partitions_as_a_flush_does(server, client, name):
    create(client, name, 8)
    tenants = write(client, name, range(100))
    client.drop_collection(name)
    Operator(server, None).run("restore", "dropped", name)
    assert flushed(client, name) == [100]
    check(client, name, tenants)


def test_with_isolation_each_partition_keeps_its_segments(client, name):
    create(client, name, 4, **{"partitionkey.isolation": True})
    write(client, name, range(100))
    client.flush(name)
    assert len(flushed(client, name)) == 4


@pytest.mark.process
def test_partitions_are_mixed_once_isolation_ends_and_divided_as_they_grow(start_server):
    env = {"HOLDFAST_COORDINATOR__SEGMENT_BYTES": "1MiB", "HOLDFAST_STREAM_NODE__EARLY_FLUSH_BYTES": "1MiB"}
    env["HOLDFAST_STREAM_NODE__EARLY_FLUSH_DELAY"] = "100ms"
    server = start_server(env=env)
    with closing(MilvusClient(server.uri)) as client:
        create(client, "old", 4, **{"partitionkey.isolation": True})
        tenants = write(client, "old", range(100))
        client.flush("old")
        assert len(flushed(client, "old")) == 4
        client.alter_collection_properties("old", {"partitionkey.isolation": False})
        client.compact("old")
        wait_until("the partitions are merged", lambda: flushed(client, "old") == [100])
        wait_until("one segment is searched", lambda: searched(client, "old") == 1)
        check(client, "old", tenants)

        # Too few rows for an early flush of a segment for each partition.
        create(client, "fresh", 64, dim=60)
        write(client, "fresh", range(5_000), dim=60)
        wait_until("the rows are flushed by themselves", lambda: flushed(client, "fresh") == [5_000])
        client.drop_collection("fresh")

        # Each flush is a full segment. Four of them are divided into the quarters of the partitions.
        create(client, "large", 16, dim=1_024)
        tenants = {}
        for first in range(0, 800, 200):
            tenants |= write(client, "large", range(first, first + 200), dim=1_024)
            client.flush("large")
        wait_until("a tenant is in one segment", lambda: searched(client, "large", 'tenant == "t1"', 1_024) == 1)
        assert len(flushed(client, "large")) <= 4
        check(client, "large", tenants)
