"""Which rows a flush writes, into which segments, and which of those get an index."""

import bulk
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import DataType, MilvusClient
from server import wait_until

pytestmark = pytest.mark.process


def create(client, name="c", ef_construction=8, dim=4):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"efConstruction": ef_construction})
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")


def vectors(seed, rows, dim=4):
    return np.random.default_rng(seed).standard_normal((rows, dim), dtype=np.float32)


def indexed_rows(client, name="c"):
    wait_until("the index is built", lambda: not client.describe_index(name, "v")["pending_index_rows"], 120)
    return client.describe_index(name, "v")["indexed_rows"]


@pytest.mark.parametrize(
    ("retention", "is_iterated", "segments"), [("10m", False, 2), ("0s", True, 2), ("0s", False, 1)]
)
def test_replaced_rows_are_not_indexed_and_stored_only_if_a_read_can_see_them(
    start_server, retention, is_iterated, segments
):
    server = start_server(env={"HOLDFAST_COORDINATOR__DEAD_ROWS_RETENTION": retention})
    client = MilvusClient(server.uri)
    create(client)
    bulk.insert(client, "c", 0, vectors(0, 2_000))
    iterator = client.query_iterator("c", batch_size=2_000, output_fields=["v"]) if is_iterated else None
    for version in range(1, 6):
        bulk.insert(client, "c", 0, vectors(version, 2_000))
    # A later write, so that the last rows were replaced before the millisecond of the flush.
    client.delete("c", ids=[-1])
    client.flush("c")
    assert len(client.list_persistent_segments("c")) == segments
    assert indexed_rows(client) == 2_000
    server.kill9()
    server.start()
    rows = client.query("c", filter="id >= 0", output_fields=["v"])
    assert [row["v"] for row in rows] == vectors(5, 2_000).tolist()
    if iterator:
        assert [row["v"] for row in iterator.next()] == vectors(0, 2_000).tolist()


def test_rows_whose_index_would_not_fit_the_budget_are_flushed_as_several_segments(start_server):
    client = MilvusClient(start_server("--memory-budget", "64MiB").uri)
    create(client)
    for first in range(0, 100_000, 10_000):
        bulk.insert(client, "c", first, vectors(first, 10_000))
    client.flush("c")
    assert indexed_rows(client) == 100_000
    assert client.query("c", filter="", output_fields=["count(*)"])[0]["count(*)"] == 100_000


def test_a_small_index_does_not_wait_for_a_large_one(start_server):
    client = MilvusClient(start_server().uri)
    # This one would take many minutes.
    create(client, "large", ef_construction=60_000, dim=32)
    bulk.insert(client, "large", 0, vectors(1, 100_000, 32))
    client.flush("large")
    create(client)
    bulk.insert(client, "c", 0, vectors(2, 2_000))
    client.flush("c")
    assert indexed_rows(client) == 2_000
    assert client.describe_index("large", "v")["pending_index_rows"] == 100_000


def test_new_rows_get_their_index_without_a_flush(start_server):
    client = MilvusClient(start_server().uri)
    create(client, "few", dim=128)
    bulk.insert(client, "few", 0, vectors(1, 19_900, 128))
    create(client, ef_construction=1, dim=128)
    bulk.insert(client, "c", 0, vectors(2, 20_000, 128))
    wait_until("the rows are flushed", lambda: client.list_persistent_segments("c"), 120)
    assert indexed_rows(client) == 20_000
    wait_for_indexes(client, "c")
    assert client.list_persistent_segments("few") == []
