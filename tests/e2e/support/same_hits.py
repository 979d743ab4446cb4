"""A collection that is searched in every way, and seeded searches whose hits must be the same wherever they run.

The vectors are easy enough for graphs to be walked, and hard enough for searches to miss rows. Any change in how a
search runs then shows in its hits.
`HOLDFAST_HITS_SEED` chooses other rows and searches.
"""

from __future__ import annotations

import itertools
import json
import os
from dataclasses import dataclass, field, replace

import bulk
import numpy as np
from indexes import has_final_index
from pymilvus import DataType, MilvusClient
from server import wait_until

SEED = int(os.environ.get("HOLDFAST_HITS_SEED", "1"))
NAME = "c"
#: The index type of each field, its dimension, and the number of directions in which its vectors vary. `v` has a
#: graph in the largest segment, and no index in the others.
FIELDS = {"v": ("AUTOINDEX", 64, 10), "graph": ("HNSW", 48, 10), "lists": ("IVF_RABITQ", 64, 32)}
#: The rows of each segment. The last ones are not flushed.
BATCHES = (20_500, 5_000, 4_500, 4_200, 700, 1_500)
#: The rows of this segment are shifted, so that it has more than its share of the hits of queries that are shifted too.
SHIFTED, SHIFT = 2, 0.7
#: Otherwise a node's memory budget would also decide which indexes are built.
ENV = {"HOLDFAST_COORDINATOR__INDEX_MEMORY_BYTES": "1GiB", "HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "200ms"}
#: Settings for a node with one thread, no spare memory and little cache, which reads segments by ranges.
FRUGAL = {
    "HOLDFAST_CPU_THREADS": "1",
    "HOLDFAST_MEMORY_BUDGET": "64MiB",
    "HOLDFAST_QUERY_NODE__WARMUP": "disable",
    "HOLDFAST_STORE__CACHE_BYTES_MAX": "24MiB",
}
#: A column, a filter that all rows pass, a key of a document, and patterns that many and few rows match.
FILTERS = ("n < 300", "id >= 0", 'doc["page"] > 2', 't like "%7%"', 't like "%77%" and n > 100')
QUERIES = 12

Hits = list[tuple[int, float]]


@dataclass(frozen=True)
class Search:
    """A request, without its query vectors."""

    field: str
    limit: int = 10
    filter: str = ""
    params: dict = field(default_factory=dict)
    options: dict = field(default_factory=dict)

    def run(self, client: MilvusClient, queries: np.ndarray, offset: int = 0) -> list[Hits]:
        """The keys and scores of the hits of each query."""
        options = {"anns_field": self.field, "search_params": {"params": self.params}, "offset": offset}
        found = client.search(NAME, list(queries), self.filter, self.limit, **options, **self.options)
        return [list(zip(hits.ids, hits.distances, strict=True)) for hits in found]


def _searches() -> list[Search]:
    searches = []
    for name in FIELDS:
        searches += [Search(name), Search(name, 60), *(Search(name, it, params={"recall": 0.8}) for it in (10, 30))]
        searches += [Search(name, params={"ef": 16}), Search(name, filter=FILTERS[1], params={"ef": 16})]
        searches += [Search(name, filter=text, params={"recall": 0.8}) for text in FILTERS]
        # There are fewer pages than the limit asks for.
        searches.append(Search(name, params={"recall": 0.8}, options={"group_by_field": 'doc["page"]'}))
        searches.append(Search(name, 5, options={"group_by_field": "n", "group_size": 2}))
    return searches


SEARCHES = _searches()


def _vectors(random: np.random.Generator, name: str, count: int, shift: float | np.ndarray) -> np.ndarray:
    _, dim, directions = FIELDS[name]
    axes = np.random.default_rng(dim).standard_normal((directions, dim))
    weights = random.standard_normal((count, directions)) + shift
    return (weights @ axes + random.normal(0, 0.3, (count, dim))).astype("f")


def _queries(search: Search, salt: int) -> np.ndarray:
    shifts = np.resize([2 * SHIFT, 0, 0], (QUERIES, 1))
    return _vectors(np.random.default_rng([SEED, salt]), search.field, QUERIES, shifts)


def create(client: MilvusClient) -> None:
    """Stores the rows, and waits until the flushed ones are served with their indexes."""
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("n", DataType.INT64).add_field("t", DataType.VARCHAR, max_length=32)
    schema.add_field("doc", DataType.JSON)
    indexes = client.prepare_index_params()
    for name, (index_type, dim, _) in FIELDS.items():
        schema.add_field(name, DataType.FLOAT_VECTOR, dim=dim)
        params = {"M": 8, "efConstruction": 32} if index_type == "HNSW" else {}
        indexes.add_index(name, index_type=index_type, metric_type="L2", params=params)
    properties = {"collection.autocompaction.enabled": "false"}
    client.create_collection(
        NAME, schema=schema, index_params=indexes, consistency_level="Strong", properties=properties
    )
    random = np.random.default_rng(SEED)
    ends = list(itertools.accumulate(BATCHES, initial=0))
    for batch, (start, end) in enumerate(itertools.pairwise(ends)):
        if batch:
            client.flush(NAME)
        _insert(client, random, range(start, end), SHIFT if batch == SHIFTED else 0)
    # One segment keeps all its rows.
    client.delete(NAME, filter=f"id % 50 == 0 and not ({ends[1]} <= id < {ends[2]})")
    wait_until("all indexes are built", lambda: all(has_final_index(client, NAME, it) for it in FIELDS), 120)
    client.refresh_load(NAME)
    wait_until("all indexes are served", lambda: _indexed_segments(client) == {"v": 1, "graph": 4, "lists": 4}, 60)


def _insert(client: MilvusClient, random: np.random.Generator, keys: range, shift: float) -> None:
    vectors = {name: _vectors(random, name, len(keys), shift) for name in FIELDS}
    request = bulk.insert_request(NAME, keys, vectors.pop("v"))
    for name, values in vectors.items():
        column = request.fields_data.add()
        column.CopyFrom(bulk.insert_request(NAME, keys, values).fields_data[1])
        column.field_name = name

    def scalars(name: str, data_type: DataType):
        return request.fields_data.add(field_name=name, type=data_type).scalars

    numbers = random.integers(1_000, size=(3, len(keys))).tolist()
    scalars("n", DataType.INT64).long_data.data.extend(numbers[0])
    scalars("t", DataType.VARCHAR).string_data.data.extend(f"note {it}" for it in numbers[1])
    scalars("doc", DataType.JSON).json_data.data.extend(json.dumps({"page": it % 7}).encode() for it in numbers[2])
    bulk.send(client, request, timeout=120)


def _indexed_segments(client: MilvusClient) -> dict[str, int]:
    """For each field, the number of segments in which a search uses the kind of index that the field should have."""

    def count(name: str) -> int:
        options = {"anns_field": name, "search_params": {"params": {"explain": True, "ef": 4}}}
        work = client.search(NAME, [[0.1] * FIELDS[name][1]], limit=1, **options)[0][0]["entity"]["$explain"]
        assert [it["rows"] for it in work if it["state"] == "growing"] == [BATCHES[-1]]
        return sum(it["method"] == ("clustered lists" if name == "lists" else "graph") for it in work)

    return {name: count(name) for name in FIELDS}


def answers(client: MilvusClient) -> list[list[Hits]]:
    """The hits of all searches, each in one call."""
    return [search.run(client, _queries(search, at)) for at, search in enumerate(SEARCHES)]


def check_hard(client: MilvusClient, found: list[list[Hits]]) -> None:
    """Checks that the searches of each field miss some rows, and find most."""
    recalls: dict[str, list[float]] = {name: [] for name in FIELDS}
    for at, search in enumerate(SEARCHES):
        if not search.options:
            exact = replace(search, params={"recall": 1}).run(client, _queries(search, at))
            own = [_overlap(*pair) for pair in zip(found[at], exact, strict=True)]
            # Unless it is searched again, the shifted segment gives a shifted query only its share of the hits.
            assert search != Search(search.field, 60) or min(own) > 0.8, (search, own)
            recalls[search.field] += own
    assert all(0.7 < np.mean(it) < 0.999 for it in recalls.values()), {k: np.mean(it) for k, it in recalls.items()}


def check(clients: list[MilvusClient], expected: list[list[Hits]], when: str, in_parts: bool = False) -> None:
    """Repeats all searches in another order, taking turns among the clients, and compares their hits. `in_parts`
    divides the queries of each among several calls.
    """
    order = np.random.default_rng([SEED, *when.encode()]).permutation(len(SEARCHES))
    turns, differing = itertools.cycle(clients), []
    for at in order:
        search, queries = SEARCHES[at], _queries(SEARCHES[at], at)
        calls = np.split(queries, [1, 3]) if in_parts else [queries]
        if [hits for call in calls for hits in search.run(next(turns), call)] != expected[at]:
            differing.append(search)
    assert not differing, f"{when}, with seed {SEED}, {len(differing)} searches have other hits: {differing}"


def call_as_others(client: MilvusClient) -> None:
    """Searches often enough for a node to derive all that it can, and with queries that are easier than the seeded ones."""
    random = np.random.default_rng([SEED, 1, 1])
    for name in FIELDS:
        keys = random.integers(sum(BATCHES), size=150).tolist()
        stored = np.array([row[name] for row in client.get(NAME, keys, [name])], dtype="f")
        Search(name).run(client, stored)
        for text in ('doc["page"] == 1', 'doc["page"] < 5', *(f't like "%e {it}%"' for it in range(10))):
            Search(name, filter=text).run(client, stored[:1])
        Search(name, 10, options={"group_by_field": 'doc["page"]'}).run(client, stored[:8])


def check_pages(clients: list[MilvusClient]) -> None:
    """Compares pages, of which each comes from the next client, with one long search."""
    size, pages = 10, 4
    turns = itertools.cycle(clients)
    for name in FIELDS:
        for params, text in (({}, ""), ({}, FILTERS[3]), ({"ef": 64}, ""), ({"recall": 1}, FILTERS[0])):
            search = Search(name, size, text, params)
            queries = _queries(search, len(SEARCHES))
            found = [search.run(next(turns), queries, offset=page * size) for page in range(pages)]
            joined = [[hit for page in of_query for hit in page] for of_query in zip(*found, strict=True)]
            whole = replace(search, limit=size * pages).run(next(turns), queries)
            assert {len(dict(hits)) for hits in joined} == {size * pages}, f"a row is on two pages of {search}"
            assert np.mean([_overlap(*pair) for pair in zip(joined, whole, strict=True)]) > 0.85, search
            if params.get("recall") == 1:
                assert joined == whole, search


def _overlap(hits: Hits, others: Hits) -> float:
    return len(dict(hits).keys() & dict(others).keys()) / len(others)
