"""Merges of full segments: into a large one, or into ranges of the clustering key."""

import numpy as np
import pytest
from expect import PARAMETER, refused
from indexes import wait_for_indexes
from pymilvus import DataType, MilvusClient
from server import wait_until

pytestmark = pytest.mark.process

#: A flush of this many rows is a full segment, and four of them need temporary files.
FLUSHED, DIM = 300, 1_024
VECTORS = np.random.default_rng(1).standard_normal((4 * FLUSHED, DIM), dtype=np.float32)
ENV = {"HOLDFAST_COORDINATOR__SEGMENT_BYTES": "2MiB", "HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"}


def fill(client, name, flushes, **day):
    """Each segment gets rows of all 100 days."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    schema.add_field("day", DataType.INT64, **day)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"M": 4, "efConstruction": 8})
    index.add_index("day", index_type="STL_SORT")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    for flush in flushes:
        ids = range(flush * FLUSHED, (flush + 1) * FLUSHED)
        client.insert(name, [{"id": i, "v": VECTORS[i], "day": i % 100} for i in ids])
        client.flush(name)


def wait_for_segments(client, name, rows):
    def are_served():
        return sorted(segment.num_rows for segment in client.list_loaded_segments(name)) == rows

    wait_until(f"segments of {rows} rows are served", are_served)


def searched(client, name, day):
    """The keys of a day, and the number of segments that have some."""
    hits = client.search(name, VECTORS[:1], f"day == {day}", limit=100, search_params={"params": {"explain": True}})[0]
    return sorted(hits.ids), sum(work["method"] != "skipped" for work in hits[0]["entity"]["$explain"])


def test_full_segments_become_one_or_are_divided_by_the_clustering_key(start_server):
    server = start_server(env=ENV)
    client = MilvusClient(server.uri)

    fill(client, "large", range(4))
    wait_for_segments(client, "large", [1_200])
    assert server.log.read_text().count("index of a merged segment built") == 2
    for row in client.get("large", ids=[0, 599, 1_199]):
        assert np.array_equal(row["v"], VECTORS[row["id"]])
    with refused(PARAMETER, "has no clustering key"):
        client.compact("large", is_clustering=True)

    fill(client, "days", range(3), is_clustering_key=True)
    wait_for_indexes(client, "days")
    assert searched(client, "days", 7) == (list(range(7, 900, 100)), 3)
    client.delete("days", ids=[107])
    job = client.compact("days", is_clustering=True)
    wait_until("the rows are divided", lambda: client.get_compaction_state(job) == "Completed")
    assert not client.describe_index("days", "v")["pending_index_rows"]
    wait_for_segments(client, "days", [450, 450])
    wait_until("one segment is searched", lambda: searched(client, "days", 7)[1] == 1)
    assert searched(client, "days", 7)[0] == [7, *range(207, 900, 100)]
    assert searched(client, "days", 99) == (list(range(99, 900, 100)), 1)
    assert client.query("days", output_fields=["count(*)"])[0]["count(*)"] == 899
