"""Rankers of a search: decay, boosts and function chains, compared with the same formulas in Python."""

from __future__ import annotations

import json
import math
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from expect import PARAMETER, UNSUPPORTED, refused
from pymilvus import (
    AnnSearchRequest,
    DataType,
    Function,
    FunctionScore,
    FunctionType,
    MilvusClient,
    RRFRanker,
)
from pymilvus.client.prepare import Prepare
from pymilvus.function_chain import FunctionChain, FunctionChainStage, col, fn

ROWS = 300


def angle(i: int) -> float:
    return i * 0.01


@pytest.fixture(scope="module")
def filled(shared_client, module_collection):
    """Vectors with a growing angle to (1, 0), so that row i is the i-th best. Half of the rows are flushed."""
    client, name = shared_client, module_collection
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("far", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("year", DataType.INT32, nullable=True)
    schema.add_field("kind", DataType.VARCHAR, max_length=10)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="COSINE")
    index.add_index("far", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [
        {
            "id": i,
            "v": [math.cos(angle(i)), math.sin(angle(i))],
            "far": [float(i), 0.0],
            "year": None if i == 3 else 2000 + i % 20,
            "kind": "rare" if i % 50 == 49 else "common",
        }
        for i in range(ROWS)
    ]
    client.insert(name, rows[::2])
    client.flush(name)
    client.insert(name, rows[1::2])
    return name


def ranker(fields=(), **params) -> Function:
    return Function("f", FunctionType.RERANK, list(fields), params=params)


def search(client, name, limit=10, **options):
    hits = client.search(name, [[1.0, 0.0]], anns_field="v", limit=limit, output_fields=["year"], **options)[0]
    return [hit["id"] for hit in hits], [hit["distance"] for hit in hits]


def factor(function: str, year: int | None, scale: float, decay: float) -> float:
    """Row 3 has no year, which counts as infinitely far away."""
    if year is None:
        return decay if function == "linear" else 0.0
    steps = abs(year - 2010) / scale
    return {
        "gauss": decay ** (steps**2),
        "exp": decay**steps,
        "linear": max(decay, 1 - (1 - decay) * steps),
    }[function]


@pytest.mark.parametrize("function", ["gauss", "exp", "linear"])
def test_decay_multiplies_the_scores_of_the_best_hits(client, filled, function):
    ids, scores = search(
        client, filled, ranker=ranker(["year"], reranker="decay", function=function, origin=2010, scale=5, decay=0.3)
    )
    want = {i: math.cos(angle(i)) * factor(function, None if i == 3 else 2000 + i % 20, 5, 0.3) for i in range(10)}
    order = sorted(want, key=lambda i: (-want[i], i))
    assert scores == pytest.approx([want[i] for i in order], abs=1e-5)
    assert [want[i] for i in ids] == pytest.approx([want[i] for i in order], abs=1e-5)


def test_a_boost_finds_rows_that_would_not_be_among_the_best(client, filled):
    boost = ranker(reranker="boost", filter="kind == 'rare'", weight=2)
    ids, scores = search(client, filled, limit=4, ranker=boost)
    want = {i: math.cos(angle(i)) * (2 if i % 50 == 49 else 1) for i in range(ROWS)}
    order = sorted(want, key=lambda i: (-want[i], i))[:4]
    assert ids == order
    assert ids[:2] == [49, 99]
    assert scores == pytest.approx([want[i] for i in order], abs=1e-5)


def test_boosts_are_combined_as_asked(client, filled):
    functions = [
        ranker(reranker="boost", filter="id < 2", weight=0.25),
        ranker(reranker="boost", filter="id == 1", weight=0.5),
    ]
    for mode, weight in (("sum", 0.75), ("multiply", 0.125)):
        score = FunctionScore(functions, params={"boost_mode": "sum", "function_mode": mode})
        ids, scores = search(client, filled, limit=3, ranker=score)
        want = {0: 1.25, 1: math.cos(angle(1)) + weight, 2: math.cos(angle(2))}
        assert ids == sorted(want, key=lambda i: -want[i])
        assert scores == pytest.approx([want[i] for i in ids], abs=1e-5)


def test_random_scores_follow_from_the_seed(client, filled):
    def order(seed):
        return search(client, filled, ranker=ranker(reranker="boost", weight=1, random_score={"seed": seed}))[0]

    assert order(1) == order(1)
    assert order(1) != order(2)


def test_a_chain_computes_sorts_and_limits(client, filled):
    chain = (
        FunctionChain(FunctionChainStage.L2_RERANK)
        .map("fresh", fn.decay(col("year"), function="linear", origin=2019, scale=20))
        .map("$score", fn.num_combine(col("$score"), col("fresh"), mode="weighted", weights=[0.5, 2.0]))
        .map("$score", fn.round_decimal(col("$score"), decimal=3))
        .sort(col("$score"), desc=True, tie_break_col=col("$id"))
        .limit(3, offset=1)
    )
    ids, scores = search(client, filled, limit=15, function_chains=chain)
    years = {i: None if i == 3 else 2000 + i % 20 for i in range(15)}
    fresh = {i: 0.5 if y is None else max(0.5, 1 - 0.5 * (2019 - y) / 20) for i, y in years.items()}
    want = {i: round(0.5 * math.cos(angle(i)) + 2 * fresh[i], 3) for i in years}
    assert ids == sorted(want, key=lambda i: (-want[i], i))[1:4]
    assert scores == pytest.approx([want[i] for i in ids], abs=2e-3)


def test_pages_of_a_ranked_search_have_each_row_once(client, filled):
    decay = ranker(["year"], reranker="decay", function="exp", origin=2019, scale=2)
    pages = [search(client, filled, limit=3, offset=offset, ranker=decay)[0] for offset in (0, 3, 6)]
    assert pages == [[2, 1, 0], [5, 4, 3], [8, 7, 6]]
    chain = FunctionChain(FunctionChainStage.L2_RERANK).sort("year", desc=True).limit(2)
    assert search(client, filled, limit=3, offset=6, function_chains=chain)[0] == [8, 7]


def test_a_chain_orders_the_hits_of_groups(client, filled):
    chain = FunctionChain(FunctionChainStage.L2_RERANK).sort("$id", desc=True)
    groups = {"group_by_field": "kind", "group_size": 2, "strict_group_size": True}
    assert search(client, filled, limit=2, function_chains=chain, **groups)[0] == [99, 49, 1, 0]


def test_a_chain_of_the_first_stage_changes_the_scores_that_order_the_hits(client, filled):
    first = FunctionChain(FunctionChainStage.L0_RERANK).map(
        "$score", fn.num_combine(col("$score"), col("$id"), mode="weighted", weights=[1, 5.5])
    )

    def hits(chains):
        found = client.search(filled, [[0.0, 0.0]], anns_field="far", limit=5, function_chains=chains)[0]
        return [(hit["id"], hit["distance"]) for hit in found]

    # The distance of row i is i², and the chain sees it negated.
    expected = sorted(((i, i * i - 5.5 * i) for i in range(5)), key=lambda hit: hit[1])
    assert hits(first) == expected
    assert hits([FunctionChain(FunctionChainStage.L2_RERANK).limit(2), first]) == expected[:2]
    with refused(PARAMETER, "appears more than once"):
        hits([first, first])


def test_one_search_of_a_hybrid_search_takes_a_boost(client, filled):
    # The hybrid search of pymilvus has no argument for it.
    boost = ranker(reranker="boost", filter="kind == 'rare'", weight=2)
    boosted = Prepare.search_requests_with_expr(filled, "v", {}, 2, data=[[1.0, 0.0]], ranker=boost)
    request = Prepare.hybrid_search_request_with_ranker(filled, [boosted], RRFRanker(), 2)
    assert client._get_connection()._stub.HybridSearch(request).results.ids.int_id.data == [49, 99]


def test_a_hybrid_search_takes_a_decay(client, filled):
    requests = [
        AnnSearchRequest([[1.0, 0.0]], "v", {"metric_type": "COSINE"}, 20),
        AnnSearchRequest([[5.0, 0.0]], "far", {"metric_type": "L2"}, 20),
    ]
    decay = ranker(["year"], reranker="decay", function="exp", origin=2005, scale=1, score_mode="max")
    hits = client.hybrid_search(filled, requests, decay, limit=3)[0]
    assert hits[0]["id"] == 5
    assert hits[0]["distance"] == pytest.approx(1.0, abs=1e-5)
    assert client.hybrid_search(filled, requests, RRFRanker(), limit=3)[0][0]["id"] < 10


def test_what_is_not_built_or_wrong_is_refused(client, filled):
    with refused(UNSUPPORTED, "model server"):
        search(client, filled, ranker=ranker(["kind"], reranker="model", provider="tei", queries=["x"]))
    with refused(PARAMETER, "decay reads numbers"):
        search(client, filled, ranker=ranker(["kind"], reranker="decay", function="exp", origin=1, scale=1))
    with refused(PARAMETER, "scale: 0 is not greater"):
        search(client, filled, ranker=ranker(["year"], reranker="decay", function="exp", origin=1, scale=0))
    with refused(PARAMETER, "weight: a boost needs it"):
        search(client, filled, ranker=ranker(reranker="boost"))
    with refused(UNSUPPORTED, "L0"):
        search(client, filled, function_chains=FunctionChain(FunctionChainStage.L0_RERANK).sort("$score"))
    with refused(PARAMETER, "neither a field"):
        search(client, filled, function_chains=FunctionChain(FunctionChainStage.L2_RERANK).sort("absent"))


class ModelServer(BaseHTTPRequestHandler):
    """Speaks the protocol of Text Embeddings Inference. Longer texts are more relevant."""

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.seen.append((self.path, self.headers["Authorization"], request["query"]))
        scores = [{"index": i, "score": len(text)} for i, text in enumerate(request["texts"])]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(scores[::-1]).encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def model_server():
    with HTTPServer(("127.0.0.1", 0), ModelServer) as server:
        server.seen = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.process
def test_a_model_server_ranks_texts(start_server, model_server):
    url = f"http://127.0.0.1:{model_server.server_port}"
    server = start_server(env={"HOLDFAST_MODELS__TEI_URL": url, "TEI_API_KEY": "secret"})
    with closing(MilvusClient(server.uri)) as client:
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
        schema.add_field("text", DataType.VARCHAR, max_length=100)
        index = client.prepare_index_params()
        index.add_index("v", index_type="FLAT", metric_type="L2")
        client.create_collection("texts", schema=schema, index_params=index, consistency_level="Strong")
        client.insert("texts", [{"id": i, "v": [float(i), 0.0], "text": "x" * (i * 7 % 50)} for i in range(50)])

        def search(**options):
            hits = client.search("texts", [[0.0, 0.0], [10.4, 0.0]], anns_field="v", limit=4, **options)
            return [[(hit["id"], hit["distance"]) for hit in one] for one in hits]

        params = {"reranker": "model", "provider": "tei", "queries": ["a", "b"]}
        want = [[(3, 21.0), (2, 14.0), (1, 7.0), (0, 0.0)], [(12, 34.0), (11, 27.0), (10, 20.0), (9, 13.0)]]
        assert search(ranker=ranker(["text"], **params)) == want
        assert search(ranker=ranker(["text"], **params, endpoint=url)) == want
        assert model_server.seen == [("/rerank", "Bearer secret", query) for query in "abab"]
        chain = FunctionChain(FunctionChainStage.L2_RERANK)
        chain = chain.map("$score", fn.rerank_model(col("text"), queries=["a", "b"], provider="tei"))
        assert search(function_chains=chain.sort(col("$score"))) == want
        with refused(PARAMETER, "only the server that the operator configured"):
            search(ranker=ranker(["text"], **params, endpoint="http://127.0.0.1:1"))
        with refused(PARAMETER, "1 texts, but the search has 2 queries"):
            search(ranker=ranker(["text"], **{**params, "queries": ["a"]}))
    assert "secret" not in server.tail(1000)
