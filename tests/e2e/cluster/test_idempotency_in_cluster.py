"""An idempotency key counts once through any proxy, and after a take-over."""

from contextlib import closing

import pytest
from cluster import run_cluster
from idempotency import ROWS, create, inserted, key, stored
from pymilvus import MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]


@pytest.fixture
def cluster(tmp_path, _servers):
    with run_cluster(tmp_path, tuple(("node", zone, "all") for zone in (1, 2, 3)), _servers) as running:
        yield running


@pytest.mark.slow
def test_a_key_holds_through_another_proxy_and_after_a_take_over(cluster):
    owner = cluster.owner(0)
    other = next(node for node in cluster.nodes if node is not owner)
    with closing(MilvusClient(owner.uri)) as first, closing(MilvusClient(other.uri)) as second:
        create(first, "c", auto_id=True, shards=4)
        ids = first.insert("c", ROWS, **key("a"))["ids"]
        first.flush("c")
        assert second.insert("c", ROWS, **key("a"))["ids"] == ids
        owner.kill9()
        wait_until("another node takes over", lambda: cluster.owner(0) is not owner, 120)
        assert second.insert("c", ROWS, **key("a"))["ids"] == ids
        assert stored(second, "c") == inserted(ids)
