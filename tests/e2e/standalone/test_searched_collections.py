"""What a collection with `AUTOINDEX` gets once it is searched: blocks in memory, and fewer and denser graphs."""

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


def search(client, queries, offset=0, **params):
    return client.search("c", list(queries), limit=10, offset=offset, search_params={"params": params})


def walks(client):
    """By which codes each segment is searched."""
    return [work.get("variant") for work in search(client, QUERIES[:1], explain=True)[0][0]["entity"]["$explain"]]


def recall(client, queries, rows):
    best = np.argpartition((rows**2).sum(axis=1) - 2 * queries @ rows.T, 9)[:, :10]
    return np.mean([np.isin(true, hits.ids) for hits, true in zip(search(client, queries), best, strict=True)])


def test_pages_fit_together_although_blocks_arrive_or_go_in_between(start_server):
    server = start_server()
    client = fill(server, 20_000)
    assert server.metric("holdfast_runtime_memory_lent_bytes") == 0
    queries = ROWS[:80] + ROWS[80:160]
    pages = [search(client, queries, offset, recall=0.5) for offset in (0, 10)]
    assert walks(client) == [WITHOUT_BLOCKS]

    def has_blocks():
        search(client, QUERIES[:50], ef=10)
        return walks(client) == [WITH_BLOCKS]

    wait_until("the blocks are derived", has_blocks, TIMEOUT)
    assert server.metric("holdfast_runtime_memory_lent_bytes") == 20_000 * 1_024
    pages += [search(client, queries, offset, recall=0.5) for offset in (20, 30)]
    assert {len({key for page in pages for key in page[query].ids}) for query in range(len(queries))} == {40}
    assert recall(client, QUERIES[:200], ROWS[:20_000]) >= 0.97

    queries = ROWS[160:240] + ROWS[240:320]
    pages = [search(client, queries, recall=0.5)]
    client.release_collection("c")
    wait_until("the blocks are freed", lambda: server.metric("holdfast_runtime_memory_lent_bytes") == 0, TIMEOUT)
    client.load_collection("c")
    assert walks(client) == [WITHOUT_BLOCKS]
    pages += [search(client, queries, offset, recall=0.5) for offset in (10, 20)]
    assert {len({key for page in pages for key in page[query].ids}) for query in range(len(queries))} == {30}


def test_a_shard_that_rests_and_is_searched_gets_one_denser_graph(start_server):
    server = start_server(env={"HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "100ms"})
    client = fill(server, 47_000, 52_000)

    def is_refined():
        search(client, QUERIES[RNG.integers(0, len(QUERIES), 20)])
        return served_by(client).startswith("HNSW (M 16, efConstruction 200, layout compact) for 52000 rows, because")

    wait_until("the shard is refined", is_refined, TIMEOUT)
    assert served_by(client).endswith("because the collection is searched, and its rows rest")
    wait_until("the new graph has blocks", lambda: is_refined() and walks(client) == [WITH_BLOCKS], TIMEOUT)
    assert recall(client, QUERIES[:200], ROWS) >= 0.97
    assert not is_indexing(server)
