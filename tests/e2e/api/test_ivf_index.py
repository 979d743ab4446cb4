"""The IVF index, which serves the IVF types, SCANN and DISKANN."""

import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import DataType
from server import wait_until

ROWS, DIM = 6_000, 72
RNG = np.random.default_rng(1)
#: Rows, and then queries. They have 8 intrinsic dimensions.
VECTORS = (RNG.standard_normal((ROWS + 20, 8)) @ RNG.standard_normal((8, DIM))).astype(np.float32)
QUERIES = VECTORS[ROWS:]
IDS = np.arange(ROWS)
#: Every tenth row has no vector, and the first hundred are deleted.
LIVE = (IDS % 10 != 3) & (IDS >= 100)


def define(client, index_type, **params):
    index = client.prepare_index_params()
    index.add_index("v", index_type=index_type, metric_type="L2", params=params)
    return index


@pytest.fixture(scope="module")
def filled(shared_client, module_collection):
    """One segment that was merged from two."""
    client, name = shared_client, module_collection
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM, nullable=True)
    schema.add_field("group", DataType.INT64)
    index = define(client, "IVF_SQ8", nlist=64)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [{"id": i, "v": None if i % 10 == 3 else VECTORS[i], "group": i % 50} for i in range(ROWS)]
    for part in (rows[: ROWS // 2], rows[ROWS // 2 :]):
        client.insert(name, part)
        client.flush(name)
    wait_for_indexes(client, name)

    def is_merged():
        job = client.compact(name)
        wait_until("the merge is done", lambda: client.get_compaction_state(job) == "Completed")
        return len(client._get_connection().get_query_segment_info(name)) == 1

    wait_until("one segment is served", is_merged)
    wait_for_indexes(client, name)
    wait_until("the merged segment is searched", lambda: explain(client, name)["rows"] == ROWS)
    client.delete(name, ids=list(range(100)))
    return name


def explain(client, name, **params):
    hits = client.search(name, QUERIES[:1], search_params={"params": params | {"explain": True}})[0]
    return max(hits[0]["entity"]["$explain"], key=lambda work: work["rows"])


def exact(query, passes=True):
    """The keys of the passing rows, nearest first, and the distance to each row."""
    distances = ((VECTORS[:ROWS] - query) ** 2).sum(axis=1)
    order = np.argsort(distances)
    return order[(LIVE & passes)[order]].tolist(), distances


def recall(client, name, text="", passes=True, **params):
    found = 0
    answers = client.search(name, QUERIES, filter=text, limit=10, search_params={"params": params})
    for query, hits in zip(QUERIES, answers, strict=True):
        order, distances = exact(query, passes)
        keys = [hit["id"] for hit in hits]
        assert len(keys) == 10 and set(keys) <= set(order)
        assert [hit["distance"] for hit in hits] == pytest.approx(distances[keys], rel=1e-4)
        found += len(set(keys) & set(order[:10]))
    return found / (10 * len(QUERIES))


def test_nprobe_trades_recall_for_work(client, filled):
    assert client.describe_index(filled, "v")["served_by"] == "IVF_RABITQ (nlist 64, refine true)"
    assert explain(client, filled)["method"] == "clustered lists"
    work = [explain(client, filled, **params)["distances"] for params in ({"nprobe": 1}, {}, {"nprobe": 64})]
    assert work[0] < ROWS / 4 and work[0] < work[1] <= work[2]
    assert recall(client, filled) >= 0.95
    assert recall(client, filled, nprobe=64) == 1


def test_filters_keep_recall_with_the_smallest_nprobe(client, filled):
    assert recall(client, filled, "id % 30 == 0", IDS % 30 == 0, nprobe=1) >= 0.9
    assert recall(client, filled, "id % 30 == 0", IDS % 30 == 0) >= 0.98


def test_ranges_groups_and_iterators(client, filled):
    order, distances = exact(QUERIES[0])
    near, far = (float(distances[order[i : i + 2]].mean()) for i in (4, 29))
    params = {"params": {"range_filter": near, "radius": far, "nprobe": 64}}
    assert [hit["id"] for hit in client.search(filled, QUERIES[:1], limit=100, search_params=params)[0]] == order[5:30]

    hits = client.search(
        filled, QUERIES[:1], limit=20, group_by_field="group", search_params={"params": {"level": 10}}
    )[0]
    assert [hit["id"] % 50 for hit in hits] == list(dict.fromkeys(key % 50 for key in order))[:20]

    pages, keys = client.search_iterator(filled, QUERIES[:1], batch_size=200, limit=1_000), []
    while page := pages.next():
        keys += [hit["id"] for hit in page]
    assert len(set(keys)) == 1_000 and len(set(keys) & set(order[:1_000])) >= 980
