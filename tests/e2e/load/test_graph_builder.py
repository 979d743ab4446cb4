"""What builds the graphs of HNSW indexes is a setting of the server. Searches find as much in the graphs of either."""

import numpy as np
import pytest
from exact import best, recall, scores
from pymilvus import DataType, MilvusClient
from server import StartFailed

pytestmark = pytest.mark.process

ROWS, DIM, LIMIT = 8_000, 32, 10
#: How much the recall of the two may differ.
BOUND = 0.05


def clustered(rng, centres, rows):
    return (centres[rng.integers(0, len(centres), rows)] + rng.uniform(-0.6, 0.6, (rows, DIM))).astype(np.float32)


def make(client, name, base):
    """A collection of these rows whose only segment has a graph."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    client.create_collection(name, schema=schema)
    for first in range(0, ROWS, 2_000):
        client.insert(name, [{"id": i, "v": base[i]} for i in range(first, first + 2_000)])
    client.flush(name)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"M": 16, "efConstruction": 100})
    client.create_index(name, index)
    client.load_collection(name)


def found(client, name, queries):
    hits = client.search(name, list(queries), limit=LIMIT, search_params={"params": {"ef": LIMIT}})
    return [[hit["id"] for hit in one] for one in hits]


def test_both_builders_have_the_same_recall_and_the_log_names_them(start_server):
    rng = np.random.default_rng(21)
    centres = rng.uniform(-1, 1, (100, DIM))
    base, queries = clustered(rng, centres, ROWS), clustered(rng, centres, 200)
    truth = [best(scores(base, query, "L2"), "L2", LIMIT).tolist() for query in queries]
    measured, answers = {}, {}
    for builder in ("holdfast", "hnsw_rs"):
        server = start_server(name=builder, env={"HOLDFAST_WORKER__GRAPH_BUILDER": builder})
        client = MilvusClient(server.uri)
        make(client, "c", base)
        answers[builder] = found(client, "c", queries)
        measured[builder] = recall(answers[builder], truth)
        client.close()
        log = server.log.read_text()
        assert f'graph_builder="{builder}"' in log, server.tail()
        assert "hnsw_rs::" not in log, "the crate's own messages are not for operators"
    # A search that compares all rows would find everything.
    assert all(0.75 < part < 1 for part in measured.values()), measured
    assert abs(measured["holdfast"] - measured["hnsw_rs"]) <= BOUND, measured
    # An index stays when the setting changes.
    server.env.clear()
    client = MilvusClient(server.restart().uri)
    client.load_collection("c")
    assert found(client, "c", queries) == answers["hnsw_rs"]
    client.close()


def test_an_unknown_builder_is_refused_at_the_start(start_server):
    server = start_server(ready=False, env={"HOLDFAST_WORKER__GRAPH_BUILDER": "hnswlib"})
    with pytest.raises(StartFailed, match='`holdfast` or `hnsw_rs`.* "worker.graph_builder" in `HOLDFAST_`'):
        server.start()
