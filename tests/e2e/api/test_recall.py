"""Recall targets, and the recall that the server measures."""

import re

import bulk
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import AnnSearchRequest, DataType, MilvusException, RRFRanker
from server import wait_until

RNG = np.random.default_rng(1)
#: Rows in 100 clusters, and then queries like them.
VECTORS = (RNG.normal(size=(100, 48))[RNG.integers(0, 100, 12_300)] + 0.6 * RNG.normal(size=(12_300, 48))).astype("f")
ROWS, OWN = VECTORS[:12_000], VECTORS[12_000:]
#: The hits of these queries are in several clusters.
MEANS, PAIRS = (ROWS[RNG.integers(0, len(ROWS), (300, count))].mean(axis=1) for count in (5, 2))


def fill(client, name, rows, index_type, metric="L2", **params):
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=rows.shape[1])
    index = client.prepare_index_params()
    index.add_index("v", index_type=index_type, metric_type=metric, params=params)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    bulk.insert(client, name, 0, rows)
    client.flush(name)
    wait_for_indexes(client, name)
    wait_until("the index is searched", lambda: work(client, name, rows[:1])["method"] != "exact scan")


def search(client, name, queries, text="", **params):
    return client.search(name, list(queries), filter=text, limit=10, search_params={"params": params})


def work(client, name, queries, **params):
    return max(
        search(client, name, queries, explain=True, **params)[0][0]["entity"]["$explain"], key=lambda w: w["rows"]
    )


def recalls(answers, distances):
    best = np.argpartition(distances, 9)[:, :10]
    return np.array([np.isin(hits.ids, true).sum() / 10 for hits, true in zip(answers, best, strict=True)])


def l2(queries, rows=ROWS):
    return (rows.astype("d") ** 2).sum(axis=1) - 2 * queries.astype("d") @ rows.T


@pytest.fixture(scope="module")
def graph(shared_client, module_collection):
    fill(shared_client, module_collection, ROWS, "HNSW", efConstruction=64)
    return module_collection


@pytest.mark.parametrize(("index_type", "params"), [("HNSW", {"M": 8, "layout": "fast"}), ("IVF_RABITQ", {})])
def test_targets_hold_from_the_first_query_also_for_queries_unlike_the_rows(client, name, index_type, params):
    fill(client, name, ROWS, index_type, **params)
    # The bounds allow for chance: a small index has few samples, and graphs differ from build to build.
    for queries in (MEANS, OWN):
        distances = l2(queries)
        assert recalls(search(client, name, queries), distances).mean() >= 0.93
        assert recalls(search(client, name, queries, recall=0.999), distances).mean() >= 0.97
        assert recalls(search(client, name, queries, "id < 8000"), distances[:, :8_000]).mean() >= 0.93


def test_the_parameter_comes_before_level_and_the_property_and_ef_before_all(client, graph):
    def distances(**params):
        return work(client, graph, MEANS[:10], **params)["distances"]

    low, usual = distances(recall=0.7), distances()
    assert low < usual == distances(recall=0.98) == distances(level=5) == distances(level=0)
    assert distances(level=1) == distances(recall=0.9) < distances(level=10)
    assert distances(recall=0.7, level=10) == low
    assert distances(ef=20, recall=1) == distances(ef=20)
    assert work(client, graph, MEANS[:1], recall=1)["method"] == "exact scan"
    client.alter_collection_properties(graph, {"search.recall": 0.7})
    assert (distances(), distances(level=5)) == (low, usual)
    client.drop_collection_properties(graph, ["search.recall"])


def test_impossible_targets_are_refused(client, graph):
    for key, value in (("recall", 0), ("recall", 95), ("recall", "NaN"), ("recall", "high"), ("level", "high")):
        with pytest.raises(MilvusException, match=f"param '{key}'"):
            search(client, graph, OWN[:1], **{key: value})
    with pytest.raises(MilvusException, match="above 0, and at most 1"):
        client.alter_collection_properties(graph, {"search.recall": 95})


def test_a_search_returns_its_recall_on_request(client, graph):
    queries, params = PAIRS[:30], {"ef": 10, "enable_recall_calculation": True}
    answers = search(client, graph, queries, **params)
    true = recalls(answers, l2(queries))
    assert list(answers.recalls) == pytest.approx(true) and true.mean() < 1
    hybrid = client.hybrid_search(graph, [AnnSearchRequest(list(queries), "v", {"params": params}, 10)], RRFRanker())
    assert list(hybrid.recalls) == pytest.approx(true)
    assert search(client, graph, queries[:1]).recalls is None


@pytest.mark.process
def test_a_repeated_query_with_a_fixed_effort_is_measured_once(server, client, name):
    def metric(ending, effort):
        lines = re.findall(rf"^holdfast_collection_recall{ending}{{(.*)}} (\S+)$", server.get("/metrics")[1], re.M)
        return next((float(value) for of, value in lines if f'"{name}"' in of and f'"{effort}"' in of), None)

    fill(client, name, ROWS, "HNSW", efConstruction=100)
    assert metric("", "fixed") is None
    found = recalls(search(client, name, PAIRS[:10], recall=0.7), l2(PAIRS[:10]))
    same = np.tile(PAIRS[found.argmin()], (1_000, 1))
    true = recalls(search(client, name, same, ef=10)[:1], l2(same[:1]))[0]
    wait_until("a fixed effort is measured", lambda: metric("_samples_total", "fixed"))
    assert metric("", "fixed") == pytest.approx(true, abs=1e-4) and true < 1
    assert metric("_samples_total", "fixed") == 1


def test_the_effort_of_a_collection_widens_all_searches_that_fix_none(client, graph):
    def efforts_and_distances():
        works = [work(client, graph, OWN[:20], **params) for params in ({"recall": 0.97}, {"ef": 20})]
        return [(it["effort"], it["distances"]) for it in works]

    (effort, distances), fixed = efforts_and_distances()
    assert (effort, fixed[0]) == (1, None)
    same_target = [hits.ids for hits in search(client, graph, OWN[:20], recall=0.99)]
    client.alter_collection_properties(graph, {"search.effort": 2})
    try:
        (effort, wider), still_fixed = efforts_and_distances()
        assert (effort, still_fixed) == (2, fixed) and wider > distances
        assert [hits.ids for hits in search(client, graph, OWN[:20], recall=0.97)] == same_target
    finally:
        client.drop_collection_properties(graph, ["search.effort"])


def test_lists_with_long_rows_do_not_displace_the_list_of_the_query(client, name):
    rows = ROWS.copy()
    rows[::150] *= 5
    fill(client, name, rows, "DISKANN", "IP")
    assert recalls(search(client, name, OWN, nprobe=12), -OWN @ rows.T).mean() >= 0.95
    assert recalls(search(client, name, OWN), -OWN @ rows.T).mean() >= 0.95


@pytest.mark.parametrize(("index_type", "params"), [("HNSW", {"efConstruction": 64}), ("IVF_RABITQ", {})])
def test_the_target_holds_for_inner_products_with_queries_that_point_away(client, name, index_type, params):
    # With more dimensions, so small a graph would be scanned for any hard query.
    rows = (ROWS[:, :16] + 1) * np.random.default_rng(2).lognormal(0, 0.3, (len(ROWS), 1)).astype("f")
    fill(client, name, rows, index_type, "IP", **params)
    for queries in (OWN[:100, :16] - 1, OWN[:100, :16]):
        assert recalls(search(client, name, queries), -queries @ rows.T).mean() >= 0.97


def test_pages_by_offset_repeat_no_row_and_show_what_an_earlier_page_has_missed(client, name):
    fill(client, name, ROWS, "HNSW", M=8, efConstruction=32)
    queries, params = PAIRS[:16], {"params": {"recall": 0.7}}
    pages = [client.search(name, list(queries), limit=10, offset=10 * page, search_params=params) for page in range(6)]
    shown = [[key for page in pages for key in page[query].ids] for query in range(len(queries))]
    assert {len(set(keys)) for keys in shown} == {60}
    best = np.argsort(l2(queries))[:, :10]
    on_any_page = np.mean([np.isin(true, keys) for true, keys in zip(best, shown, strict=True)])
    assert on_any_page > recalls(pages[0], l2(queries)).mean()


def test_the_pages_of_an_iterator_have_the_nearest_rows_that_pass(client, name):
    fill(client, name, ROWS, "HNSW", efConstruction=64)
    found = 0
    for query, distances in zip(OWN[:10], l2(OWN[:10], ROWS[:9_000]), strict=True):
        # The last pages have too many rows before them for the method of the first ones.
        pages = client.search_iterator(name, [query], batch_size=50, filter="id < 9000", limit=500)
        keys = [key for _ in range(10) for key in pages.next().ids()]
        assert len(set(keys)) == 500 and max(keys) < 9_000
        found += np.isin(keys, np.argsort(distances)[:500]).sum()
    assert found >= 0.98 * 5_000


def test_iterators_with_one_vector_and_different_filters_keep_their_own_hits(client, graph):
    order = np.argsort(l2(OWN[:1])[0])
    exact = {"params": {"recall": 1}}
    first = client.search_iterator(graph, [OWN[0]], batch_size=10, limit=120, search_params=exact)
    found = {1: first.next().ids(), 2: []}
    # The hits that this one finds ahead would pass the other's filter too.
    second = client.search_iterator(graph, [OWN[0]], 10, "id % 2 == 0", limit=110, search_params=exact)
    for _ in range(11):
        found[2] += second.next().ids()
        found[1] += first.next().ids()
    assert found == {1: list(order[:120]), 2: list(order[order % 2 == 0][:110])}


@pytest.mark.parametrize("lower_bound", [{}, {"range_filter": 0}], ids=["radius", "both"])
def test_a_range_with_fewer_rows_than_the_limit_is_found_without_comparing_all_rows(client, graph, lower_bound):
    def search_range(query, rows):
        distances = np.sort(((ROWS - query) ** 2).sum(axis=1))
        params = {"radius": float(distances[rows - 1 : rows + 1].mean()), "explain": True} | lower_bound
        return client.search(graph, [query], limit=1_000, search_params={"params": params})[0]

    answers = [search_range(query, 10) for query in OWN[:10]]
    assert max(map(len, answers)) == 10
    assert recalls(answers, l2(OWN[:10])).mean() >= 0.95
    assert np.median([sum(part["distances"] for part in hits[0]["$explain"]) for hits in answers]) < len(ROWS) / 2
    assert 290 <= len(search_range(OWN[0], 300)) <= 300
