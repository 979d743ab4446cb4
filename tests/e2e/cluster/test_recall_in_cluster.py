"""All proxies give the same pages, and raise the effort of a collection together."""

import bulk
import numpy as np
import pytest
import query_kinds
from cluster import SEPARATE_ROLES, run_cluster
from pymilvus import MilvusClient
from query_kinds import GRAPH, LIMIT, LOW_TARGET, SHOP, effort, search
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def cluster(tmp_path, _servers):
    def schedule_often(cluster):
        for node in cluster.nodes:
            node.env |= {"HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "100ms"}

    with run_cluster(tmp_path, SEPARATE_ROLES, _servers, schedule_often) as running:
        yield running


def test_proxies_agree_on_pages_and_raise_the_effort_by_one_step(cluster):
    proxies = cluster.with_role("proxy")
    one, other = (MilvusClient(proxy.uri) for proxy in proxies)
    query_kinds.create(one, "c", GRAPH)
    hard = query_kinds.misjudged(one, "c")

    def pages(*clients):
        found = [search(it, "c", hard[:10], offset=n * LIMIT, **LOW_TARGET) for n, it in enumerate(clients)]
        return np.hstack(found).tolist()

    found = pages(one, other, one, other, one)
    assert found == pages(other, one, other, one, other)
    assert {len(set(keys)) for keys in found} == {5 * LIMIT}

    query_kinds.raise_effort([one, other], "c", hard)
    for client in (one, other):
        wait_until("the proxy has the effort", lambda client=client: effort(client, "c", SHOP.rows[0]) == 2)


def test_a_collection_that_is_searched_gets_a_denser_graph(cluster):
    client = MilvusClient(cluster.with_role("proxy")[0].uri)
    rows = np.random.default_rng(1).random((50_000, 4), np.float32)
    client.create_collection("c", 4, vector_field_name="v", metric_type="L2", enable_dynamic_field=False)
    bulk.insert(client, "c", 0, rows)
    client.flush("c")

    def served_by():
        return client.describe_index("c", "v").get("served_by", "")

    wait_until("the graph is built", lambda: served_by().startswith("HNSW (M 16, efConstruction 80"), 180)
    client.search("c", list(rows[:300]))
    wait_until("the graph is denser", lambda: "efConstruction 200" in served_by(), 180)
