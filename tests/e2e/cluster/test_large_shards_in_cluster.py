"""A search of a divided shard ranks all its segments together, wherever they are."""

import numpy as np
import pytest
from cluster import ALL_ROLES, run_cluster, share_folder
from large_shard import CENTRES, ENV, MERGES, ROWS, VECTORS, create, exact, flush
from pymilvus import MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(480)]


@pytest.fixture
def cluster(tmp_path, _servers):
    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env |= ENV

    with run_cluster(tmp_path, ALL_ROLES, _servers, prepare) as running:
        yield running


def test_a_search_asks_only_the_nodes_of_near_segments(cluster):
    client = MilvusClient(cluster.nodes[0].uri)
    create(client)
    client.insert("c", [{"id": i, "v": VECTORS[i]} for i in range(ROWS)])
    flush(client)
    client.alter_collection_properties("c", {MERGES: "true"})

    def search(queries, filter="", **params):
        return client.search("c", queries, filter, search_params={"params": params})

    def visited(**params):
        return {it["segment"] for it in search(CENTRES[:1], explain=True, **params)[0][0]["entity"]["$explain"]}

    def reads():
        return np.array([node.metric("holdfast_query_node_reads_total") for node in cluster.nodes])

    def nodes_asked(query, **params):
        before = reads()
        search([query], **params)
        return np.count_nonzero(reads() - before)

    def check(filter, ids):
        found = zip(CENTRES[:20], search(CENTRES[:20], filter), strict=True)
        assert np.mean([len(set(hits.ids) & set(exact(query, ids))) for query, hits in found]) >= 9.7

    wait_until("the shard is divided", lambda: len(visited(recall=1)) > 30, 120)
    wait_until("all nodes have segments", lambda: nodes_asked(CENTRES[0], recall=1) == 3)
    wait_until("a node is left out", lambda: any(nodes_asked(query, recall=0.5) < 3 for query in CENTRES[:20]))
    assert len(visited()) < len(visited(recall=1)) / 2
    client.delete("c", filter="id % 7 == 0")
    live = np.flatnonzero(np.arange(ROWS) % 7)
    check("", live)
    check("id % 97 == 0", live[live % 97 == 0])

    # A segment that is not placed is always visited.
    client.insert("c", [{"id": -1, "v": CENTRES[50]}])
    flush(client)
    assert search(CENTRES[49:51])[1].ids[0] == -1

    owners = {cluster.owner(channel).name for channel in range(2)}
    min(cluster.nodes[1:], key=lambda node: node.name in owners).kill9()
    check("", live)
