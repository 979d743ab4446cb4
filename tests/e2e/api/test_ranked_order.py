"""Boosts and offsets give the rows that the same formula gives over all rows."""

import math

import pytest
from expect import UNSUPPORTED, refused
from pymilvus import AnnSearchRequest, DataType, Function, FunctionScore, FunctionType, RRFRanker

ROWS = [{"id": i, "v": [1 - i / 200, 0], "n": None if i % 4 == 1 else i % 7} for i in range(120)]
#: Filters, and the rows that pass them.
PASSES = {
    "id < 5": lambda row: row["id"] < 5,
    "id < 100": lambda row: row["id"] < 100,
    "n >= 0": lambda row: row["n"] is not None,
    "n == 3": lambda row: row["n"] == 3,
    "id % 10 == 9": lambda row: row["id"] % 10 == 9,
}


def fill(client, name, metric):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("n", DataType.INT64, nullable=True)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type=metric)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    client.insert(name, ROWS)


@pytest.mark.parametrize("metric", ["IP", "L2"])
def test_boosts_give_the_best_of_all_rows(client, name, metric):
    fill(client, name, metric)
    queries = [[2, 0], [-1, 0]]
    for mode, boosts in [
        ("multiply", {"id < 5": 0.1}),
        ("multiply", {"id < 100": 3}),
        ("multiply", {"n >= 0": 0.2}),
        ("multiply", {"n == 3": 1.5, "id % 10 == 9": 1.5}),
        ("multiply", {"id < 100": 0.5, "n == 3": 0.7, "id % 10 == 9": 4}),
        ("sum", {"id < 5": -1, "n >= 0": 0.31}),
    ]:
        params = [{"reranker": "boost", "filter": text, "weight": weight} for text, weight in boosts.items()]
        functions = [Function("f", FunctionType.RERANK, [], params=p) for p in params]
        ranker = FunctionScore(functions, params={"boost_mode": mode, "function_mode": mode})
        found = client.search(name, queries, limit=3, offset=1, ranker=ranker)
        for [x, _], hits in zip(queries, found, strict=True):
            scores = {}
            for row in ROWS:
                score = x * row["v"][0] if metric == "IP" else (x - row["v"][0]) ** 2
                weights = [weight for text, weight in boosts.items() if PASSES[text](row)]
                scores[row["id"]] = (math.prod if mode == "multiply" else sum)([score, *weights])
            best = sorted(scores.values(), reverse=metric == "IP")[1:4]
            assert [hit["distance"] for hit in hits] == pytest.approx(best, abs=1e-5), boosts
            assert [scores[hit["id"]] for hit in hits] == pytest.approx(best, abs=1e-5), boosts


def test_each_offset_of_a_hybrid_search_counts_once(client, name):
    fill(client, name, "IP")

    def ids(param, **options):
        requests = [AnnSearchRequest([[1, 0]], "v", param, limit=10)]
        return [hit["id"] for hit in client.hybrid_search(name, requests, RRFRanker(), limit=3, **options)[0]]

    assert ids({"offset": 20}) == [20, 21, 22]
    assert ids({}, offset=4) == [4, 5, 6]
    assert ids({"params": {"offset": 4}}, offset=4) == [8, 9, 10]


def test_the_options_of_a_ranker_work_in_any_case_or_are_refused(client, name):
    fill(client, name, "IP")

    def best_score(**params):
        requests = [AnnSearchRequest([[1, 0]], "v", {}, limit=1)]
        ranker = Function("f", FunctionType.RERANK, [], params=params)
        return client.hybrid_search(name, requests, ranker, limit=1)[0][0]["distance"]

    assert best_score(reranker="rrf", K=3) == 0.25
    with refused(UNSUPPORTED, "truncate_prompt_tokens"):
        best_score(reranker="model", provider="vllm", queries=["q"], truncate_prompt_tokens=8)
