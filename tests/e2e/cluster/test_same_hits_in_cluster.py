"""Every proxy and replica gives the same hits, however the segments are divided among query-nodes."""

from functools import partial

import large_shard
import numpy as np
import pytest
import same_hits
from cluster import run_cluster
from pymilvus import MilvusClient
from same_hits import NAME
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

LAYOUT = (
    *(("log", zone, "log-node") for zone in (1, 2, 3)),
    ("control", 1, "coordinator,worker,stream-node"),
    *(("query", zone, "query-node") for zone in (1, 2, 3)),
    *(("proxy", zone, "proxy") for zone in (1, 2)),
)


@pytest.fixture
def run(tmp_path, _servers):
    """Runs a cluster whose nodes have these settings, during a `with` block."""

    def with_env(env):
        def prepare(cluster):
            for node in cluster.nodes:
                node.env |= env

        return run_cluster(tmp_path, LAYOUT, _servers, prepare)

    return with_env


def clients_of(cluster):
    return [MilvusClient(proxy.uri, dedicated=True) for proxy in cluster.with_role("proxy")]


def restart(cluster, nodes, env=None):
    for node in nodes:
        if node.running():
            node.kill9()
        node.env |= env or {}
    cluster.start_missing()


def load(client, replicas):
    client.release_collection(NAME)
    client.load_collection(NAME, replica_number=replicas)


def nodes_that_search(cluster, search):
    """The number of query-nodes that search segments during this call."""
    nodes = [node for node in cluster.with_role("query-node") if node.running()]

    def searched():
        return np.array([node.metric("holdfast_query_node_searched_segments_total") for node in nodes])

    before = searched()
    search()
    return np.count_nonzero(searched() - before)


def test_hits_are_the_same_with_any_proxy_replica_budget_and_number_of_nodes(run):
    with run(same_hits.ENV) as cluster:
        clients, queries = clients_of(cluster), cluster.with_role("query-node")
        same_hits.create(clients[0])
        load(clients[0], replicas=3)
        expected = same_hits.answers(clients[0])
        same_hits.check_hard(clients[0], expected)
        same_hits.call_as_others(clients[0])
        same_hits.check(clients, expected, "with whole replicas, after other callers", in_parts=True)

        load(clients[0], replicas=1)
        one_search = partial(same_hits.Search("v").run, clients[0], np.ones((1, 64)))
        wait_until("a search is divided", lambda: nodes_that_search(cluster, one_search) > 1)
        same_hits.check(clients, expected, "with one replica on three nodes")
        same_hits.check_pages(clients)

        queries[0].kill9()
        same_hits.check(clients, expected, "while a node fails")

        restart(cluster, [*queries[:2], *cluster.with_role("proxy")], same_hits.FRUGAL)
        clients = clients_of(cluster)
        same_hits.check(clients, expected, "after restarts, with little memory on two nodes")
        load(clients[0], replicas=2)
        same_hits.check(clients, expected, "with two replicas on three nodes")


def test_a_new_proxy_visits_the_same_segments_of_a_divided_shard_as_a_whole_replica(run):
    def search(client, **params):
        queries = large_shard.CENTRES[:40] + large_shard.CENTRES[40:80]
        return client.search(NAME, queries, search_params={"params": params})

    def hits(client):
        return [(it.ids, it.distances) for it in search(client, recall=0.5)]

    def segments(client):
        return {it["segment"] for it in search(client, explain=True, recall=1)[0][0]["entity"]["$explain"]}

    with run(large_shard.ENV) as cluster:
        client = clients_of(cluster)[0]
        large_shard.create(client)
        client.insert(NAME, [{"id": i, "v": vector} for i, vector in enumerate(large_shard.VECTORS)])
        large_shard.flush(client)
        client.alter_collection_properties(NAME, {large_shard.MERGES: "true"})
        wait_until("the shard is divided", lambda: len(segments(client)) > 30, 120)
        client.alter_collection_properties(NAME, {large_shard.MERGES: "false"})
        # A merge that has begun goes on, and its segments get indexes.
        seen = []

        def is_settled():
            seen.append((segments(client), client.describe_index(NAME, "v")["pending_index_rows"]))
            return seen[-4:] == [(seen[-1][0], 0)] * 4

        wait_until("the segments stay", is_settled, 120, interval=1)

        load(client, replicas=3)
        expected = hits(client)
        assert [ids for ids, _ in expected] != [it.ids for it in search(client, recall=1)]
        load(client, replicas=1)
        wait_until("a search is divided", lambda: nodes_that_search(cluster, lambda: segments(client)) == 3)
        restart(cluster, cluster.with_role("proxy"))
        for client in clients_of(cluster):
            assert hits(client) == expected
            assert hits(client) == expected
