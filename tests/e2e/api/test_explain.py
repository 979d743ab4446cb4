"""The search parameter `explain`."""

import re

import bulk
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import DataType, MilvusClient


def fill(client, name, index_type, dim=32, **params):
    """A collection with 6,000 indexed rows. Returns their vectors, and 20 more."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim)
    index = client.prepare_index_params()
    index.add_index("v", index_type=index_type, metric_type="L2", params=params)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    vectors = np.random.default_rng(1).standard_normal((6_020, dim), dtype=np.float32)
    bulk.insert(client, name, 0, vectors[:6_000])
    client.flush(name)
    wait_for_indexes(client, name)
    return vectors


def test_a_search_says_what_it_did_in_each_segment(client, name):
    vectors = fill(client, name, "HNSW", efConstruction=32)
    bulk.insert(client, name, 6_000, vectors[6_000:])

    def explain(text):
        asked = {"filter": text, "limit": 3, "output_fields": ["v"]}
        hits = client.search(name, [vectors[7]], search_params={"params": {"ef": 32, "explain": True}}, **asked)[0]
        plain = client.search(name, [vectors[7]], search_params={"params": {"ef": 32}}, **asked)[0]
        assert [(h["id"], h["entity"]["v"]) for h in hits] == [(h["id"], h["entity"]["v"]) for h in plain]
        assert "$explain" not in plain[0]["entity"]
        assert hits[1]["entity"]["$explain"] is None
        return {work["state"]: work for work in hits[0]["entity"]["$explain"]}

    for text, sealed, growing in (
        ("", ("graph", "8-bit codes", 6_000), ("exact scan", None, 20)),
        ("id % 10 == 0", ("code scan", "8-bit codes", 600), ("exact scan", None, 2)),
        ("id < 50", ("exact scan", None, 50), ("skipped", None, 0)),
    ):
        found = {state: (w["rows"], w["method"], w["variant"], w["rows_passed"]) for state, w in explain(text).items()}
        assert found == {"sealed": (6_000, *sealed), "growing": (20, *growing)}, text
    work = explain("")
    assert 64 < work["sealed"]["distances"] < 6_000
    assert work["sealed"]["microseconds"] > 0
    assert work["growing"]["distances"] == 20


@pytest.mark.parametrize(
    ("index_type", "effort"), [("AUTOINDEX", "ef"), ("IVF_SQ8", "nprobe"), ("DISKANN", "search_list")]
)
def test_other_index_types_name_the_graph_that_serves_them_and_keep_their_effort(client, name, index_type, effort):
    vectors = fill(client, name, index_type, layout="fast")
    described = client.describe_index(name, "v")
    width = 80 if index_type == "AUTOINDEX" else 200
    assert described["served_by"] == f"HNSW (M 16, efConstruction {width}, layout fast)"
    assert "served_by" not in client.describe_index(name, ""), "a listing shows what was asked for"
    # Tools copy a definition from its description.
    again = client.prepare_index_params()
    again.add_index("v", **{key: described[key] for key in ("index_type", "metric_type", "layout", "served_by")})
    client.create_index(name, again)

    def distances(**params):
        hits = client.search(name, [vectors[7]], search_params={"params": params | {"explain": True}})[0]
        return hits[0]["entity"]["$explain"][0]["distances"]

    assert distances(**{effort: 200}) > 1.5 * distances(ef=16)


@pytest.fixture
def own_server(start_server):
    """A server and its client. On a shared server, other tests could take the spare memory."""
    server = start_server(env={"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"})
    client = MilvusClient(server.uri)
    yield server, client
    client.close()


@pytest.mark.process
def test_filters_on_dynamic_keys_choose_their_methods_and_keep_their_hits(own_server):
    _, client = own_server
    name = "pages"
    vectors = np.random.default_rng(2).standard_normal((6_000, 8), dtype=np.float32)
    client.create_collection(name, 8, metric_type="L2", consistency_level="Strong")
    ids = np.arange(len(vectors))
    rows = [{"id": i, "vector": it, "user": i % 50, "page": i % 7, "x": float(it[0])} for i, it in enumerate(vectors)]
    client.insert(name, rows)
    client.flush(name)
    wait_for_indexes(client, name)
    query = vectors[vectors[:, 0].argmax()]
    nearest = np.argsort(((vectors - query) ** 2).sum(axis=1))

    def steps(text, passing):
        hits = client.search(name, [query], text, 5, search_params={"params": {"ef": 200, "explain": True}})[0]
        assert hits.ids == nearest[passing[nearest]][:5].tolist(), text
        (work,) = hits[0]["entity"]["$explain"]
        return [(re.search("user|page|x", step["condition"])[0], step["method"]) for step in work["filter"]]

    assert steps("user == 1", ids % 50 == 1) == [("user", "scan")]
    assert steps("user == 1", ids % 50 == 1) == [("user", "cache")]
    assert steps("user == 2", ids % 50 == 2) == [("user", "dictionary")]
    assert steps("page > 3", ids % 7 > 3) == [("page", "scan")]
    both = (ids % 7 > 2) & (ids % 50 == 3)
    assert steps("page > 2 and user == 3", both) == [("user", "dictionary"), ("page", "dictionary")]
    assert steps("user * 7 + page == 100", ids % 50 * 7 + ids % 7 == 100) == [("user", "dictionary")]
    for _ in range(2):
        assert steps("user + page > 20", ids % 50 + ids % 7 > 20) == [("user", "post-filter")]
    # Half of the rows pass, but none near the query.
    assert steps("x + page * 0 < 0", vectors[:, 0] < 0) == [("x", "scan")]
