"""All pages of a search are cut from one order, which depends only on the rows and the request."""

import itertools

import bulk
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import (
    AnnSearchRequest,
    DataType,
    Function,
    FunctionScore,
    FunctionType,
    RRFRanker,
)
from pymilvus.client.embedding_list import EmbeddingList
from pymilvus.function_chain import FunctionChain, FunctionChainStage, col, fn

RNG = np.random.default_rng(1)
ROWS, QUERIES = RNG.normal(size=(6_000, 32)).astype("f"), list(RNG.normal(size=(8, 32)).astype("f"))
LIMIT, END = 6, 60


def sparse(entries):
    return {int(at): RNG.random() for at in RNG.choice(60, entries, replace=False)}


@pytest.fixture(scope="module")
def poor(shared_client, module_collection):
    """A collection whose graphs miss many rows."""
    client, name = shared_client, module_collection
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("kind", DataType.INT64).add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=32).add_field("w", DataType.FLOAT_VECTOR, dim=32)
    part = client.create_struct_field_schema().add_field("v", DataType.FLOAT_VECTOR, dim=32)
    schema.add_field("parts", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=part, max_capacity=2)
    index, graph = client.prepare_index_params(), {"M": 4, "efConstruction": 16}
    index.add_index("v", "HNSW", metric_type="L2", params=graph)
    index.add_index("w", "IVF_FLAT", metric_type="L2", params={"nlist": 128})
    index.add_index("parts[v]", "HNSW", metric_type="MAX_SIM_IP", params=graph)
    index.add_index("terms", "SPARSE_INVERTED_INDEX", metric_type="IP")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [
        {"id": key, "kind": key // 3, "terms": sparse(5), "v": v, "w": v, "parts": [{"v": v}, {"v": v[::-1].copy()}]}
        for key, v in enumerate(ROWS)
    ]
    client.insert(name, rows)
    client.flush(name)
    wait_for_indexes(client, name)
    return name


def of(field="v", data=QUERIES, **params):
    return {"data": data, "anns_field": field, "search_params": {"params": params}}


BOOST = Function("f", FunctionType.RERANK, [], params={"reranker": "boost", "filter": "id % 2 == 0", "weight": 0.9})
RESCORING = FunctionChain(FunctionChainStage.L0_RERANK).map(
    "$score", fn.num_combine(col("$score"), col("$id"), mode="weighted", weights=[1, 0.01])
)
SEARCHES = {
    "target": of("w", recall=0.5),
    "ef": of(ef=8),
    "nprobe": of("w", nprobe=1),
    "groups": of(ef=8) | {"group_by_field": "kind"},
    "boost": of(ef=8) | {"ranker": FunctionScore([BOOST])},
    "rescoring": of(recall=1) | {"function_chains": RESCORING},
    "max_sim": of("parts[v]", [EmbeddingList(QUERIES[n : n + 2]) for n in range(6)], ef=8, max_sim_candidates=8),
    "sparse": of("terms", [sparse(12) for _ in range(8)], drop_ratio_search=0.6),
}


@pytest.mark.parametrize("kind", SEARCHES)
def test_a_row_has_one_place_whichever_offset_asks_for_it(client, poor, kind):
    def page(offset):
        return [hits.ids for hits in client.search(poor, limit=LIMIT, offset=offset, **SEARCHES[kind])]

    order = np.hstack([page(offset) for offset in range(END - LIMIT, -1, -LIMIT)][::-1])
    assert {len(set(keys)) for keys in order} == {END}
    for offset in (1, 5, 21, 50):
        assert page(offset) == order[:, offset : offset + LIMIT].tolist(), offset


def test_a_ranker_sees_the_rows_of_one_page(client, poor):
    params = {"reranker": "decay", "function": "exp", "origin": 0, "scale": 1_000}
    decay = Function("f", FunctionType.RERANK, ["kind"], params=params)

    def pages(**options):
        found = (client.search(poor, limit=LIMIT, offset=at, **of(ef=8), **options) for at in range(0, END, LIMIT))
        return [[set(hits.ids) for hits in page] for page in found]

    ranked = pages(ranker=decay)
    assert ranked == pages()
    assert {len(set.union(*of_query)) for of_query in zip(*ranked, strict=True)} == {END}


def test_all_pages_together_have_every_row_once(client, poor):
    search = of("w", QUERIES[:1], nprobe=1)
    pages = [client.search(poor, limit=100, offset=at, **search)[0].ids for at in range(0, 6_100, 100)]
    assert sorted(itertools.chain(*pages)) == list(range(len(ROWS)))


def test_the_offset_of_a_hybrid_search_changes_none_of_its_searches(client, poor):
    def hits(limit, offset):
        requests = [AnnSearchRequest(QUERIES, field, {"params": {"ef": 8, "nprobe": 1}}, 40) for field in "vw"]
        return [it.ids for it in client.hybrid_search(poor, requests, RRFRanker(), limit, offset=offset)]

    assert np.hstack([hits(8, offset) for offset in range(0, 40, 8)]).tolist() == hits(40, 0)


def test_the_hits_of_an_iterator_do_not_depend_on_what_the_proxy_has_read_ahead(client, poor):
    def iterator(query):
        return client.search_iterator(poor, batch_size=20, **of("w", [query], nprobe=1))

    def read(pages, count):
        return [key for _ in range(count) for key in pages.next().ids()]

    alone = [read(iterator(query), 12) for query in QUERIES]
    assert {len(set(keys)) for keys in alone} == {240}
    iterators = [iterator(query) for query in QUERIES]
    begun = [read(pages, 3) for pages in iterators]
    # The proxy remembers fewer iterators than these.
    for query in RNG.normal(size=(300, 32)).astype("f"):
        iterator(query).close()
    assert [keys + read(pages, 9) for keys, pages in zip(begun, iterators, strict=True)] == alone


@pytest.mark.parametrize("params", [{}, {"recall": 1}], ids=["target", "exact"])
def test_an_iterator_goes_on_beyond_the_rows_that_it_reads_ahead(client, name, params):
    client.create_collection(name, 2, vector_field_name="v", metric_type="IP", consistency_level="Strong")
    bulk.insert(client, name, 0, np.array([[-key, 0] for key in range(40_000)], "f"))
    client.flush(name)
    pages = client.search_iterator(name, [[1, 0]], batch_size=3_000, search_params={"params": params})
    found = []
    while page := pages.next():
        found += page.ids()
    assert found == sorted(set(found)) and len(found) >= 39_800


@pytest.mark.parametrize("params", [{}, {"recall": 1}], ids=["target", "exact"])
def test_a_reader_who_begins_after_a_write_sees_every_row_once(client, name, params):
    client.create_collection(name, 2, vector_field_name="v", metric_type="L2", consistency_level="Strong")

    def page(offset):
        return client.search(name, [[-1, 0]], limit=10, offset=offset, search_params={"params": params})[0].ids

    # Seven rows share each place, so ties cross the ends of pages.
    places = {key: key // 7 for key in range(100)}
    client.insert(name, [{"id": key, "v": [places[key], 0]} for key in RNG.permutation(100).tolist()])
    assert 3 in page(0)
    places[3] = 2.5
    client.upsert(name, {"id": 3, "v": [places[3], 0]})
    found = [key for offset in range(0, 110, 10) for key in page(offset)]
    assert sorted(found) == list(range(100))
    assert [places[key] for key in found] == sorted(places.values())


@pytest.mark.parametrize("options", [{}, {"group_by_field": "kind"}], ids=["rows", "groups"])
def test_the_pages_of_a_text_without_a_field_equal_one_long_search(client, name, options):
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True).add_field("kind", DataType.INT64)
    index = client.prepare_index_params()
    for field in ("title", "body"):
        schema.add_field(field, DataType.VARCHAR, max_length=1_000, enable_analyzer=True)
        schema.add_field(f"{field}_terms", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_function(Function(field, FunctionType.BM25, field, f"{field}_terms"))
        index.add_index(f"{field}_terms", "SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")

    def text():
        return "pump " * RNG.integers(1, 10) + "valve " * RNG.integers(1, 60)

    client.insert(name, [{"id": key, "kind": key // 2, "title": text(), "body": text()} for key in range(900)])

    def hits(limit, offset=0):
        found = client.search(name, ["pump"], limit=limit, offset=offset, **options)[0]
        return list(zip(found.ids, found.distances, strict=True))

    whole = hits(1_000)
    keys, scores = zip(*whole, strict=True)
    assert len(set(keys)) == len(keys) == (450 if options else 900)
    assert list(scores) == sorted(scores, reverse=True)
    assert [hit for offset in range(0, 460, 20) for hit in hits(20, offset)] == whole[:460]
    assert hits(17, 91) == whole[91:108]
