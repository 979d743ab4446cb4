"""Updates through several proxies, while the owner of their channel fails."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from cluster import ALL_ROLES, run_cluster
from products import Products
from pymilvus import MilvusClient
from rest_rows import call
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]


def test_updates_meet_other_proxies_and_a_failover(tmp_path, request, holdfast):
    with run_cluster(tmp_path, ALL_ROLES, request.getfixturevalue("_servers"), patient=False) as cluster:
        owner = cluster.owner()
        first, second = (node for node in cluster.nodes if node is not owner)
        with closing(MilvusClient(first.uri, dedicated=True)) as client:
            products = Products(second, client, "products", indexed=True, num_shards=2)
            products.put(range(600))
            client.flush("products")
            products.change(15)
            products.check()

            key = min(products.rows)
            products.update(id=[key], set={"stock": 150})

            def buy(node) -> int:
                with closing(MilvusClient(node.uri, dedicated=True)) as own:
                    request = {"ids": key, "filter": "stock > 0", "increment": {"stock": -1}}
                    return sum(holdfast.update(own, "products", **request).rows for _ in range(50))

            def stock() -> int:
                return call(first, "entities/get", collectionName="products", id=key)[0]["stock"]

            with ThreadPoolExecutor(4) as pool:
                bought = pool.map(buy, [first, second] * 2)
                wait_until("some are sold", lambda: stock() < 130)
                owner.kill9()
                assert sum(bought) == 150
            products.rows[key]["stock"] = 0
            products.change(10)
            products.check()
            client.flush("products")
            products.check()
