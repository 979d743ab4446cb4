"""A collection with namespaces, and for each tenant a twin: a collection of its own with the same rows."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import Any

from pymilvus import (
    AnnSearchRequest,
    DataType,
    Function,
    FunctionScore,
    FunctionType,
    LexicalHighlighter,
    MilvusClient,
    RRFRanker,
)
from pymilvus.client.embedding_list import EmbeddingList
from pymilvus.client.search_aggregation import SearchAggregation, TopHits
from pymilvus.function_chain import FunctionChain, FunctionChainStage, col

SHARED = "shared"
#: The number of keys of each tenant. All use the same keys, and one name is a prefix of another.
TENANTS = {"a": 30, "ab": 20, "größer/1": 400}
LARGE = "größer/1"
#: With these settings, only the large tenant gets its own segments and indexes.
SETTINGS = {
    "HOLDFAST_COORDINATOR__SEGMENT_BYTES": "1MiB",
    "HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "150",
    "HOLDFAST_COORDINATOR__SMALL_SEGMENTS_MIN": "2",
}
DIM = 48
WORDS = ["ash", "birch", "cedar", "elm", "fir", "oak", "pine", "yew"]
METRICS = {"dense": "L2", "maybe": "IP", "sparse": "IP", "terms": "BM25", "s[one]": "L2", "s[all]": "MAX_SIM_IP"}


def plain(value: Any) -> Any:
    """An answer as lists and dictionaries."""
    if isinstance(value, Mapping):
        return {key: plain(value[key]) for key in value}
    if hasattr(value, "__len__") and not isinstance(value, str | bytes):
        return [plain(item) for item in value]
    return value


def check_same(found: Any, expected: Any, path: str) -> None:
    """Compares two answers. Scores may differ in their last digits, because sums have no fixed order."""
    if isinstance(expected, dict | list) and type(found) is type(expected) and len(found) == len(expected):
        for key in expected if isinstance(expected, dict) else range(len(expected)):
            check_same(found[key], expected[key], f"{path}/{key}")
    elif isinstance(expected, float):
        assert abs(found - expected) <= 1e-5 * max(1.0, abs(expected)), path
    else:
        assert found == expected, path


def first_pages(iterator: Any) -> list[Any]:
    """The first three pages of an iterator."""
    pages = [plain(iterator.next()) for _ in range(3)]
    iterator.close()
    return pages


class Twins:
    """Makes the same random changes in each namespace and in its twin, and compares what they answer."""

    def __init__(self, client: MilvusClient, seed: int, key_type: DataType, *, spreads: bool = False) -> None:
        self.client = client
        self.rng = random.Random(seed)
        self.key_type = key_type
        self.twins = {tenant: f"twin_{number}" for number, tenant in enumerate(TENANTS)}
        self._create(SHARED, num_shards=2, properties={"namespace.sharding.enabled": str(not spreads).lower()})
        for tenant, twin in self.twins.items():
            self._create(twin)
            self._both(tenant, "insert", data=[self._row(tenant, number) for number in range(TENANTS[tenant])])
        # Neighbours without a twin make sure that each shard has several namespaces.
        for number in range(6):
            client.insert(SHARED, [self._row("a", key) for key in range(5)], namespace=f"neighbour {number}")

    def _create(self, name: str, **options: Any) -> None:
        schema = self.client.create_schema(enable_dynamic_field=True, enable_namespace=name == SHARED)
        length = {"max_length": 12} if self.key_type == DataType.VARCHAR else {}
        schema.add_field("id", self.key_type, is_primary=True, **length)
        schema.add_field("dense", DataType.FLOAT_VECTOR, dim=DIM)
        schema.add_field("maybe", DataType.FLOAT_VECTOR, dim=2, nullable=True)
        schema.add_field("sparse", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_field("text", DataType.VARCHAR, max_length=400, enable_analyzer=True, enable_match=True)
        schema.add_field("n", DataType.INT64)
        schema.add_field("json", DataType.JSON, nullable=True)
        struct = self.client.create_struct_field_schema().add_field("page", DataType.INT64)
        struct.add_field("one", DataType.FLOAT_VECTOR, dim=2).add_field("all", DataType.FLOAT_VECTOR, dim=2)
        schema.add_field("s", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct, max_capacity=4)
        schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["terms"]))
        index = self.client.prepare_index_params()
        for field, metric in METRICS.items():
            index.add_index(field, index_type="AUTOINDEX", metric_type=metric)
        index.add_index("n", index_type="INVERTED")
        self.client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", **options)

    def _key(self, number: int) -> int | str:
        return (number - 5) * 7 if self.key_type == DataType.INT64 else f"k{number}"

    def _vector(self, dim: int) -> list[float]:
        """Small whole numbers, so that distances do not depend on the order of a sum."""
        return [float(self.rng.randrange(-200, 200)) for _ in range(dim)]

    def _row(self, tenant: str, number: int) -> dict[str, Any]:
        rng = self.rng
        elements = range(rng.randint(1, 3))
        return {
            "id": self._key(number),
            "dense": self._vector(DIM),
            "maybe": self._vector(2) if rng.random() < 0.7 else None,
            "sparse": {term: float(rng.randint(1, 999_999)) for term in rng.sample(range(8), 3)},
            # Tenants use different words, so statistics of the whole collection would give other scores.
            "text": " ".join(rng.choices(WORDS[: 3 + len(tenant)], k=rng.randint(1, 30))),
            "n": rng.randrange(6),
            "json": {"size": rng.randrange(10)} if rng.random() < 0.8 else None,
            "s": [{"page": rng.randrange(4), "one": self._vector(2), "all": self._vector(2)} for _ in elements],
            "owner": tenant,
        }

    def _both(self, tenant: str, call: str, **request: Any) -> None:
        send = getattr(self.client, call)
        found = send(SHARED, partition_name=tenant, **request)
        check_same(plain(found), plain(send(self.twins[tenant], **request)), f"{tenant}/{call}")

    def change(self) -> None:
        """Replaces, updates and deletes some rows of each tenant. The row with number 0 always stays."""
        for tenant, keys in TENANTS.items():
            numbers = self.rng.sample(range(1, keys), 12)
            some = [self._key(number) for number in numbers]
            self._both(tenant, "upsert", data=[self._row(tenant, number) for number in numbers[:6]])
            self._both(tenant, "upsert", data=[{"id": key, "n": 5} for key in some[:2]], partial_update=True)
            self._both(tenant, "delete", ids=some[5:8])
            doomed = f"json['size'] == {self.rng.randrange(10)} and n < 3 and id != {self._key(0)!r}"
            self._both(tenant, "delete", filter=doomed)

    def compare(self, stage: str) -> None:
        """Checks that each namespace answers as its twin does. All get the same requests, as a cache would see them."""
        queries = self._vector(DIM), self._vector(2)
        for tenant, twin in self.twins.items():
            expected = self._answers(twin, *queries)
            assert all(expected.values()), "an empty answer shows nothing"
            check_same(self._answers(SHARED, *queries, namespace=tenant), expected, f"{stage}/{tenant}")
            rough = self.client.search(SHARED, [queries[0]], "", 5, ["owner"], anns_field="dense", namespace=tenant)
            assert [hit["owner"] for hit in rough[0]] == [tenant] * 5

    def _answers(self, name: str, dense: list[float], short: list[float], **where: Any) -> dict[str, Any]:
        client = self.client
        exact = {"params": {"recall": 1}}

        def search(field: str, query: Any, **options: Any) -> Any:
            options = {"limit": 6, "search_params": exact} | options
            return client.search(name, query and [query], anns_field=field, **options, **where)

        def hits(field: str, query: Any, **options: Any) -> Any:
            return plain(search(field, query, **options)[0])

        def query(text: str, fields: list[str], **options: Any) -> Any:
            return plain(client.query(name, text, fields, **options, **where))

        nearest = hits("dense", dense, output_fields=["*"])
        ring = {"params": {"recall": 1, "radius": nearest[4]["distance"], "range_filter": nearest[1]["distance"]}}
        weights = {"reranker": "boost", "filter": "n > 2", "weight": 0.5, "random_score": {"seed": 3, "field": "id"}}
        boost = FunctionScore([Function("boost", FunctionType.RERANK, [], params=weights)])
        by_key = FunctionChain(FunctionChainStage.L2_RERANK).sort(col("id"))
        marks = LexicalHighlighter(highlight_search_text=True)
        keys = [self._key(number) for number in range(0, 40, 3)]
        # Texts often have equal scores, and a limit may cut between any of them. So all rows of a few keys are compared.
        few = f"id in {keys}"
        both = [AnnSearchRequest([dense], "dense", exact, 8), AnnSearchRequest(["ash"], "terms", {}, len(keys), few)]
        buckets = search("dense", dense, search_aggregation=SearchAggregation(["n"], size=2, top_hits=TopHits(size=1)))
        elements = "element_filter(s, $[page] > 0)"
        return {
            "dense": nearest,
            "filter": hits("dense", dense, filter="json['size'] > 3 or n == 1", offset=1),
            "range": hits("dense", dense, search_params=ring),
            "groups": hits("dense", dense, group_by_field="n", group_size=2, strict_group_size=True),
            "by ids": hits("dense", None, ids=keys[:1]),
            "boost": hits("dense", dense, ranker=boost),
            "chain": hits("dense", dense, function_chains=[by_key]),
            "buckets": [[bucket.count, [hit.pk for hit in bucket.hits]] for bucket in buckets.agg_buckets[0]],
            "nullable": hits("maybe", short, output_fields=["maybe"]),
            "sparse": hits("sparse", {1: 1.0, 4: 2.0}),
            "text": hits("terms", "birch fir", filter=few, limit=len(keys), highlighter=marks),
            "text scores": [hit["distance"] for hit in hits("terms", "ash elm")],
            "elements": hits("s[one]", short, filter=elements),
            "lists": hits("s[all]", EmbeddingList([short, dense[:2]])),
            "hybrid": plain(client.hybrid_search(name, both, RRFRanker(), 6, ["owner"], **where)[0]),
            "get": plain(client.get(name, keys, ["owner", "n", "s"], **where)),
            "query": query(f"text_match(text, 'elm') and id > {keys[0]!r}", ["json"], limit=8, offset=1),
            "count": query("", ["count(*)"]) + query("maybe is null", ["count(*)"]),
            "order": query("", ["n"], order_by_fields=["n:desc"], limit=9),
            "aggregates": query("", ["n", "count(*)", "max(id)"], group_by_fields=["n"]),
            "sample": len(query("random_sample(0.3)", ["id"])),
            "query iterator": first_pages(client.query_iterator(name, 4, output_fields=["owner"], **where)),
            "element iterator": first_pages(client.query_iterator(name, 3, filter=elements, **where)),
            "search iterator": first_pages(
                client.search_iterator(name, [dense], 3, anns_field="dense", search_params=exact, **where)
            ),
        }
