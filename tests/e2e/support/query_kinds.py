"""A collection of two tenants, kinds of queries that differ in how hard they are, and their exact answers."""

from __future__ import annotations

import re

import bulk
import numpy as np
from indexes import wait_for_indexes
from pymilvus import DataType
from server import wait_until

DIM, LIMIT = 48, 10
GRAPH, LISTS = ("HNSW", {"efConstruction": 100}), ("IVF_FLAT", {})
#: The options of a search whose target an index misses for many single queries.
LOW_TARGET = {"search_params": {"params": {"recall": 0.9}}}


class Tenant:
    """Rows like embeddings: from some topics, each of which varies in so many directions. More are harder."""

    def __init__(self, first_key: int, rows: int, directions: int):
        random = np.random.default_rng(directions)
        self._centres = random.standard_normal((6, DIM))
        self._axes = random.standard_normal((6, directions, DIM)) / directions**0.5
        self.first_key, self.rows = first_key, self.draw(random, rows)

    def draw(self, random: np.random.Generator, count: int) -> np.ndarray:
        """New vectors of the same topics."""
        topics = random.integers(len(self._centres), size=count)
        weights = random.standard_normal((count, self._axes.shape[1]))
        return (self._centres[topics] + np.einsum("nd,ndx->nx", weights, self._axes[topics])).astype("f")

    def stored(self, random: np.random.Generator, count: int, mean_of: int = 1) -> np.ndarray:
        """Rows, or means of rows."""
        return self.rows[random.integers(len(self.rows), size=(count, mean_of))].mean(axis=1)

    def recalls(self, queries: np.ndarray, found: list[list[int]]) -> np.ndarray:
        """The recall of each query, given the keys of its hits."""
        squares, recalls = (self.rows**2).sum(axis=1), []
        for start in range(0, len(queries), 500):
            best = np.argpartition(squares - 2 * queries[start : start + 500] @ self.rows.T, LIMIT)[:, :LIMIT]
            pairs = zip(best + self.first_key, found[start : start + 500], strict=True)
            recalls += [len({*true} & {*keys}) / LIMIT for true, keys in pairs]
        return np.array(recalls)


TENANTS = {"shop": Tenant(0, 12_000, 12), "lab": Tenant(12_000, 8_000, 40)}
SHOP, LAB = TENANTS.values()
#: The tenant of each kind, and a function that draws so many of its queries.
KINDS = {
    "one query": ("shop", lambda _, count: np.tile(SHOP.rows[0], (count, 1))),
    "one query with noise": ("shop", lambda random, count: SHOP.rows[1] + random.normal(0, 1e-3, (count, DIM))),
    "stored rows": ("shop", SHOP.stored),
    "new vectors": ("shop", SHOP.draw),
    "means of rows": ("shop", lambda random, count: SHOP.stored(random, count, 5)),
    "harder tenant": ("lab", LAB.draw),
}


def create(client, name: str, index: tuple[str, dict], shared: bool = False, flushes: int = 1) -> None:
    """Stores the rows of both tenants, and waits for their index. Each has a partition, unless they have a `shared` one.
    Only `merge` joins the segments of several `flushes`.
    """
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    params = client.prepare_index_params()
    params.add_index("v", index_type=index[0], metric_type="L2", params=index[1])
    properties = {"collection.autocompaction.enabled": "false"}
    client.create_collection(name, schema=schema, index_params=params, properties=properties)
    for partition in () if shared else TENANTS:
        client.create_partition(name, partition)
    for flush in range(flushes):
        for partition, tenant in TENANTS.items():
            keys = range(tenant.first_key, tenant.first_key + len(tenant.rows))
            request = bulk.insert_request(name, keys[flush::flushes], tenant.rows[flush::flushes])
            request.partition_name = "" if shared else partition
            bulk.send(client, request, timeout=600)
        client.flush(name)
    wait_for_indexes(client, name)


def merge(client, name: str) -> None:
    """Merges the segments of each partition, and waits until the new ones are searched with their index."""

    def served() -> set[int]:
        return {segment.segmentID for segment in client._get_connection().get_query_segment_info(name)}

    before = served()
    client.compact(name)
    wait_until("the segments are merged", lambda: before.isdisjoint(served()), timeout=180)
    wait_for_indexes(client, name)


def scope(tenant: str, shared: bool = False) -> tuple[list[str], str]:
    """The partitions and the filter that select the rows of a tenant."""
    first = TENANTS[tenant].first_key
    return ([], f"{first} <= id < {first + len(TENANTS[tenant].rows)}") if shared else ([tenant], "")


def search(client, name: str, queries: np.ndarray, within=(["shop"], ""), **options) -> list[list[int]]:
    """The keys of the hits of each query `within` a `scope`."""
    partitions, text = within
    return [hits.ids for hits in client.search(name, list(queries), text, LIMIT, partition_names=partitions, **options)]


def effort(client, name: str, query: np.ndarray) -> float:
    """The effort that a query of the tenant `shop` gets."""
    params = {"params": {"explain": True}}
    hits = client.search(name, [query], limit=LIMIT, partition_names=["shop"], search_params=params)[0]
    return hits[0]["entity"]["$explain"][0]["effort"]


def metric(server, name: str, series: str) -> float | None:
    """The value of `holdfast_collection_SERIES` for a collection's searches with a target."""
    lines = re.findall(rf"^holdfast_collection_{series}{{(.*)}} (\S+)$", server.get("/metrics")[1], re.M)
    return next((float(value) for labels, value in lines if f'"{name}"' in labels and "fixed" not in labels), None)


def misjudged(client, name: str) -> np.ndarray:
    """Different queries whose mean recall is far below the `LOW_TARGET`: the worst tenth of some means of two rows."""
    queries = SHOP.stored(np.random.default_rng(2), 4_000, 2)
    # Live recall does not measure searches with `ignore_growing`.
    found = search(client, name, queries, ignore_growing=True, **LOW_TARGET)
    recalls = SHOP.recalls(queries, found)
    worst = np.argsort(recalls)[:400]
    assert recalls[worst].mean() < 0.83
    return queries[worst]


def raise_effort(clients, name: str, queries: np.ndarray) -> None:
    """Has each client send the `misjudged` queries until the collection has an effort, which must be the next step."""

    def raised() -> str | None:
        for client in clients:
            search(client, name, queries, **LOW_TARGET)
        return clients[0].describe_collection(name)["properties"].get("search.effort")

    assert wait_until("the effort is raised", raised, timeout=300) == "2"
