"""Searches in the vectors of arrays of structs: by element, and by lists with MAX_SIM."""

import contextlib
import re

import bulk
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import AnnSearchRequest, DataType, MilvusException, RRFRanker, WeightedRanker
from pymilvus.client.embedding_list import EmbeddingList
from rest_client import Rest
from server import wait_until

DIM = 8
RANDOM = np.random.default_rng(36)
QUERY = RANDOM.standard_normal((5, DIM), dtype=np.float32)
#: The vectors of each key. Some rows have none.
LISTS = {key: RANDOM.standard_normal((key % 5, DIM), dtype=np.float32) for key in range(90)}
EFFORT = {"HNSW": {"efConstruction": 48}}
DELETED = [3, 4, 88]
LIVE = {key: vectors for key, vectors in LISTS.items() if key not in DELETED}


def create(client, name, vectors, indexes, scalars=(), **options):
    """A collection with the struct `s`. `vectors` has the type and dimension of its vector fields, by name."""
    struct = client.create_struct_field_schema()
    for field, (data_type, dim) in vectors.items():
        struct.add_field(field, data_type, dim=dim)
    for field in scalars:
        struct.add_field(field, DataType.INT64)
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("s", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct, max_capacity=64)
    index = client.prepare_index_params()
    for field, (index_type, metric) in indexes.items():
        index.add_index(f"s[{field}]", index_type=index_type, metric_type=metric, params=EFFORT.get(index_type, {}))
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", **options)


@pytest.fixture(scope="module")
def docs(shared_client, module_collection):
    """`LIVE` in two shards, partly flushed. The fields `ip`, `l2` and `sim` have the same vectors; `n` counts them."""
    client, name = shared_client, module_collection
    indexes = {"ip": ("HNSW", "IP"), "l2": ("IVF_FLAT", "L2"), "sim": ("HNSW", "MAX_SIM_IP")}
    create(client, name, dict.fromkeys(indexes, (DataType.FLOAT_VECTOR, DIM)), indexes, ["n"], num_shards=2)
    rows = [
        {"id": key, "s": [dict.fromkeys(indexes, vector.tolist()) | {"n": n} for n, vector in enumerate(vectors)]}
        for key, vectors in LISTS.items()
    ]
    client.insert(name, rows[:60])
    client.flush(name)
    client.insert(name, rows[60:80])
    client.insert(name, rows[80:])
    client.delete(name, ids=DELETED)
    return name


def products(query, passes=lambda key, n: True):
    """(key, position, inner product) of the elements, best first."""
    found = [(key, n, float(v @ query)) for key, vs in LIVE.items() for n, v in enumerate(vs) if passes(key, n)]
    return sorted(found, key=lambda hit: -hit[2])


def assert_hits(hits, expected):
    assert [(hit["id"], hit.get("offset")) for hit in hits] == [(key, n) for key, n, _ in expected]
    assert [hit["distance"] for hit in hits] == pytest.approx([score for *_, score in expected], abs=1e-4)


def max_sim(lists, query, similarities=lambda q, vs: q @ vs.T):
    """(key, None, score) of the rows that have vectors, the largest score first."""
    found = [(key, None, float(similarities(query, vs).max(axis=1).sum())) for key, vs in lists.items() if len(vs)]
    return sorted(found, key=lambda hit: -hit[2])


def test_hits_by_element_follow_filters_offsets_and_ranges(client, docs):
    def search(**options):
        return client.search(docs, [QUERY[0]], anns_field="s[ip]", **options)[0]

    everything = products(QUERY[0])
    assert_hits(search(limit=1_000), everything)
    assert_hits(search(limit=7, offset=5), everything[5:12])
    assert_hits(search(limit=30, filter="id > 20"), products(QUERY[0], lambda key, _: key > 20)[:30])
    passing = products(QUERY[0], lambda key, n: key > 20 and n >= 2)
    assert_hits(search(limit=30, filter="id > 20 && element_filter(s, $[n] >= 2)"), passing[:30])
    ring = {"params": {"radius": 0.5, "range_filter": 2.0}}
    assert_hits(search(limit=1_000, search_params=ring), [hit for hit in everything if 0.5 < hit[2] <= 2.0])


def test_elements_are_grouped_by_their_key_and_iterated(client, docs):
    everything = products(QUERY[1])
    keys = list(dict.fromkeys(key for key, *_ in everything))[:6]
    for size in (1, 2):
        options = {"group_by_field": "id", "group_size": size, "strict_group_size": True}
        hits = client.search(docs, [QUERY[1]], anns_field="s[ip]", limit=6, **options)[0]
        assert_hits(hits, [hit for key in keys for hit in [hit for hit in everything if hit[0] == key][:size]])
    pages = client.search_iterator(docs, [QUERY[1].tolist()], anns_field="s[ip]", batch_size=50)
    found = []
    while page := pages.next():
        found += list(page)
    assert_hits(found, everything)


def test_max_sim_ranks_rows(client, docs):
    queries = [QUERY, QUERY[:1]]
    answers = client.search(docs, [EmbeddingList(query) for query in queries], anns_field="s[sim]", limit=100)
    for query, hits in zip(queries, answers, strict=True):
        assert_hits(hits, max_sim(LIVE, query))
    hits = client.search(docs, [EmbeddingList(QUERY)], "id % 2 == 1", anns_field="s[sim]", limit=5, offset=2)[0]
    assert_hits(hits, [hit for hit in max_sim(LIVE, QUERY) if hit[0] % 2][2:7])


def test_max_sim_of_the_other_types_and_metrics(client, name):
    random = np.random.default_rng(1)
    small = {key: random.integers(-99, 99, (1 + key % 3, DIM), dtype=np.int8) for key in range(12)}
    query = random.integers(-99, 99, (4, DIM), dtype=np.int8)

    def cosines(q, vs):
        q, vs = q.astype(float), vs.astype(float)
        return q @ vs.T / np.outer(np.linalg.norm(q, axis=1), np.linalg.norm(vs, axis=1))

    def squares(q, vs):
        return -((q[:, None].astype(float) - vs) ** 2).sum(axis=2)

    def bits(q, vs):
        return -np.unpackbits((q[:, None] ^ vs).view(np.uint8), axis=2).sum(axis=2, dtype=int)

    types = {"h": (DataType.FLOAT16_VECTOR, DIM), "i": (DataType.INT8_VECTOR, DIM), "b": (DataType.BINARY_VECTOR, 64)}
    create(client, name, types, {"h": ("AUTOINDEX", ""), "i": ("HNSW", "MAX_SIM_L2"), "b": ("HNSW", "MAX_SIM_HAMMING")})
    assert client.describe_index(name, "s[h]")["metric_type"] == "MAX_SIM_COSINE"
    elements = {key: [{"h": v.astype(np.float16), "i": v, "b": v.tobytes()} for v in vs] for key, vs in small.items()}
    client.insert(name, [{"id": key, "s": each} for key, each in elements.items()])
    for field, given, similarities, sign in [
        ("h", query.astype(np.float16), cosines, 1),
        ("i", query, squares, -1),
        ("b", query.view(np.uint8), bits, -1),
    ]:
        hits = client.search(name, [EmbeddingList(given, dtype=given.dtype)], anns_field=f"s[{field}]", limit=12)[0]
        assert_hits(hits, [(key, None, sign * score) for key, _, score in max_sim(small, query, similarities)])


def by_element(field, query, limit=20, **collapse):
    params = {"element_scope": {"collapse": collapse}} if collapse else {}
    return AnnSearchRequest([query.tolist()], f"s[{field}]", {"params": params}, limit)


def by_list(**params):
    return AnnSearchRequest([EmbeddingList(QUERY)], "s[sim]", {"params": params}, 100)


def test_a_hybrid_search_in_one_struct_ranks_elements(client, docs):
    searches = [by_element("ip", query, 1_000) for query in QUERY[:2]]
    hits = client.hybrid_search(docs, searches, WeightedRanker(1, 0.5, norm_score=False), limit=30)[0]
    assert_hits(hits, products(QUERY[0] + 0.5 * QUERY[1])[:30])


@pytest.mark.parametrize(
    ("collapse", "combine"),
    [
        ({}, max),
        ({"strategy": "sum"}, sum),
        ({"strategy": "avg"}, np.mean),
        ({"strategy": "topk_sum", "topk": 2}, lambda scores: sum(scores[:2])),
        ({"strategy": "topk_avg", "topk": 2}, lambda scores: np.mean(scores[:2])),
    ],
)
def test_any_other_hybrid_search_collapses_elements_into_rows(client, docs, collapse, combine):
    searches = [by_element("ip", QUERY[0], 120, **collapse), by_list()]
    hits = client.hybrid_search(docs, searches, WeightedRanker(1, 1, norm_score=False), limit=15)[0]
    found = products(QUERY[0])[:120]
    scores = {key: combine([score for of, _, score in found if of == key]) for key, *_ in found}
    expected = [(key, None, score + scores.get(key, 0)) for key, _, score in max_sim(LIVE, QUERY)]
    assert_hits(hits, sorted(expected, key=lambda hit: -hit[2])[:15])


def test_refusals_name_their_cause(client, docs):
    vector, lists = [QUERY[0].tolist()], [EmbeddingList(QUERY)]
    for field, data, options, cause in [
        ("sim", vector, {}, "requires embedding list search"),
        ("ip", lists, {}, "does not support embedding list search"),
        ("sim", [EmbeddingList(QUERY[:, :5])], {}, "dimension mismatch"),
        ("sim", lists, {"search_params": {"metric_type": "MAX_SIM_L2"}}, "metric type not match"),
        ("sim", lists, {"search_params": {"params": {"radius": 1}}}, "range search is not supported"),
        ("sim", lists, {"search_params": {"params": {"retrieval_ann_ratio": 0}}}, "not greater than 0"),
        ("sim", lists, {"group_by_field": "id"}, "group by is not supported"),
        ("sim", lists, {"filter": "element_filter(s, $[n] > 0)"}, "only supported for element-level search"),
        ("ip", None, {"ids": [1]}, "not supported for search by IDs"),
    ]:
        with pytest.raises(MilvusException, match=cause):
            client.search(docs, data, anns_field=f"s[{field}]", **options)
    for first, second, cause in [
        (by_element("ip", QUERY[0], strategy="max"), by_element("l2", QUERY[0]), "not allowed for same-struct"),
        (by_element("l2", QUERY[0], strategy="sum"), by_list(), "positively related metrics"),
        (by_element("ip", QUERY[0], strategy="topk_sum"), by_list(), "topk is required"),
        (by_element("ip", QUERY[0], strategy="max", topk=2), by_list(), "only valid for topk strategies"),
        (by_element("ip", QUERY[0], strategy="median"), by_list(), "strategy: median"),
        (by_element("ip", QUERY[0]), by_list(element_scope={"collapse": {"strategy": "max"}}), "only supported for el"),
        (by_element("ip", QUERY[0]), by_list(radius=1), "range search is not supported"),
    ]:
        with pytest.raises(MilvusException, match=cause):
            client.hybrid_search(docs, [first, second], RRFRanker(), limit=5)


def test_rest_searches_by_element_and_by_list(server, docs):
    def request(field, data):
        return {"collectionName": docs, "annsField": f"s[{field}]", "data": data, "limit": 4}

    with contextlib.closing(Rest(server.uri)) as rest:
        assert_hits(rest("entities/search", **request("ip", [QUERY[0].tolist()])), products(QUERY[0])[:4])
        assert_hits(rest("entities/search", **request("sim", [QUERY.tolist()])), max_sim(LIVE, QUERY)[:4])
        # Together they have as many numbers as one vector.
        assert "dim mismatch" in rest.refused("entities/search", **request("sim", [[[1.0] * 3, [1.0] * 5]]))[1]


@pytest.mark.parametrize(("index_type", "method"), [("HNSW", "graph"), ("IVF_FLAT", "clustered lists")])
def test_an_index_finds_the_rows_that_max_sim_scores(client, name, index_type, method):
    random = np.random.default_rng(2)
    words = random.standard_normal((6_000, 16), dtype=np.float32)
    texts = random.integers(len(words), size=(1_200, 10))
    # Five texts each begin with the same four words.
    texts[:, :4] = texts[::5, :4].repeat(5, axis=0)
    vectors = words[texts] + 0.1 * random.standard_normal((*texts.shape, 16), dtype=np.float32)
    create(client, name, {"v": (DataType.FLOAT_VECTOR, 16)}, {"v": (index_type, "MAX_SIM_L2")})
    bulk.insert_lists(client, name, 0, vectors)
    client.flush(name)
    wait_for_indexes(client, name)
    client.delete(name, ids=[0])
    params = {"params": {"ef": 8, "retrieval_ann_ratio": 1, "explain": True}}
    found = 0
    for source in range(0, 50, 5):
        query = words[texts[source, :4]].repeat(4, axis=0)
        distances = ((query[:, None, None] - vectors) ** 2).sum(axis=3).min(axis=2).sum(axis=0)
        hits = client.search(name, [EmbeddingList(query)], limit=5, search_params=params)[0]
        keys = [hit["id"] for hit in hits]
        assert len(keys) == 5 and 0 not in keys
        assert [hit["distance"] for hit in hits] == pytest.approx(distances[keys].tolist(), rel=1e-4)
        is_indexed = [segment["method"] for segment in hits[0]["entity"]["$explain"]] == [method]
        found += is_indexed * len(set(keys) & set((1 + np.argsort(distances[1:])[:5]).tolist()))
    assert found >= 40


@pytest.mark.process
def test_max_sim_finds_the_rows_with_most_frequent_words_and_is_measured(server, client, name):
    random = np.random.default_rng(3)
    words = random.standard_normal((40, 16), dtype=np.float32)

    def texts(count, length):
        noise = random.standard_normal((count, length, 16), dtype=np.float32)
        return words[random.integers(len(words), size=(count, length))] + 0.1 * noise

    # Each word has hundreds of equally near vectors, far more than a query vector retrieves.
    vectors, queries = texts(3_000, 10), texts(20, 8)
    create(client, name, {"v": (DataType.FLOAT_VECTOR, 16)}, {"v": ("IVF_FLAT", "MAX_SIM_L2")})
    bulk.insert_lists(client, name, 0, vectors)
    client.flush(name)
    wait_for_indexes(client, name)

    def search(**params):
        lists = [EmbeddingList(query) for query in queries]
        return client.search(name, lists, limit=5, search_params={"params": params})

    def recall(**params):
        return np.mean(search(ef=16, enable_recall_calculation=True, **params).recalls)

    def measured():
        recall(max_sim_candidates=20)
        return re.search(rf'^holdfast_collection_recall{{.*"{name}".*}} (\S+)$', server.get("/metrics")[1], re.M)

    # A fixed number of candidates never begins again, which shows what the neighbours alone find.
    wait_until("the index is searched", lambda: recall(max_sim_candidates=20) < 0.5)
    assert recall() >= 0.95
    wait_until("the recall is measured", lambda: (found := measured()) and float(found[1]) < 0.9)
