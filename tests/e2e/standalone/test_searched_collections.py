"""What a collection with `AUTOINDEX` gets once it is searched: fewer and denser graphs, which are walked by blocks."""

import bulk
import numpy as np
import pytest
from backups import Operator
from pymilvus import MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

TIMEOUT = 180
RNG = np.random.default_rng(1)
VECTORS = (RNG.standard_normal((53_000, 10)) @ RNG.standard_normal((10, 16))).astype(np.float32)
ROWS, QUERIES = VECTORS[:52_000], VECTORS[52_000:]
WITH_BLOCKS, WITHOUT_BLOCKS = "1-bit codes", "8-bit codes"
LENT, BLOCK_BYTES = "holdfast_runtime_memory_lent_bytes", len(ROWS) * 1_024


def fill(server, *ends):
    """A collection with a segment up to each of these rows, and their graphs."""
    client = MilvusClient(server.uri)
    client.create_collection("c", dimension=16, vector_field_name="v", metric_type="L2", enable_dynamic_field=False)
    for first, end in zip((0, *ends), ends, strict=False):
        bulk.insert(client, "c", first, ROWS[first:end])
        client.flush("c")
    graphs = "HNSW (M 16, efConstruction 80, layout compact)"
    wait_until("the graphs are built", lambda: served_by(client) == graphs and not is_indexing(server), TIMEOUT)
    wait_until("the graphs serve", lambda: walks(client) == [WITHOUT_BLOCKS] * len(ends), TIMEOUT)
    return client


def served_by(client):
    return client.describe_index("c", "v")["served_by"]


def is_indexing(server):
    return "indexing" in Operator(server, None).run("status")


def search(client, queries, **params):
    return client.search("c", list(queries), limit=10, search_params={"params": params})


def walks(client):
    """By which codes each segment is searched."""
    return [work.get("variant") for work in search(client, QUERIES[:1], explain=True)[0][0]["entity"]["$explain"]]


def recall(client, queries, rows):
    best = np.argpartition((rows**2).sum(axis=1) - 2 * queries @ rows.T, 9)[:, :10]
    return np.mean([np.isin(true, hits.ids) for hits, true in zip(search(client, queries), best, strict=True)])


def test_a_shard_that_rests_and_is_searched_gets_one_denser_graph_whose_hits_need_no_memory(start_server):
    server = start_server(env={"HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "100ms"})
    client = fill(server, 47_000, 52_000)
    assert server.metric(LENT) == 0

    def is_refined():
        search(client, QUERIES[RNG.integers(0, len(QUERIES), 20)])
        return served_by(client).startswith("HNSW (M 16, efConstruction 200, layout derived) for 52000 rows, because")

    wait_until("the shard is refined", is_refined, TIMEOUT)
    assert served_by(client).endswith("because the collection is searched, and its rows rest")
    wait_until("the new graph serves", lambda: walks(client) == [WITH_BLOCKS], TIMEOUT)
    assert server.metric(LENT) == BLOCK_BYTES
    assert recall(client, QUERIES[:200], ROWS) >= 0.97
    assert not is_indexing(server)

    def answers():
        queries = [*QUERIES[:30], *(ROWS[:30] + ROWS[30:60])]
        found = [search(client, queries, **params) for params in ({}, {"recall": 0.5}, {"ef": 10})]
        return [(hits.ids, hits.distances) for each in found for hits in each]

    expected = answers()
    # With the smaller budget, the coordinator would soon have the graph built again without blocks.
    for budget, lent in (("1GiB", BLOCK_BYTES), ("64MiB", 0)):
        server.stop()
        server.env |= {"HOLDFAST_MEMORY_BUDGET": budget, "HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "1h"}
        client = MilvusClient(server.start().uri, dedicated=True)
        client.load_collection("c")
        wait_until("the blocks are derived if they fit", lambda lent=lent: server.metric(LENT) == lent, TIMEOUT)
        assert answers() == expected and walks(client) == [WITH_BLOCKS] and server.metric(LENT) == lent
