"""TextEmbedding functions: the server fills a vector field with the answers of a model server, which each test starts."""

from __future__ import annotations

import json
import urllib.request
from contextlib import closing

import pytest
from backups import moment
from embedding_server import create, embedding, vector
from embedding_server import models as models
from expect import PARAMETER, UNSUPPORTED, refused
from pymilvus import AnnSearchRequest, DataType, Function, FunctionType, MilvusClient, MilvusException, RRFRanker
from shell import Shell

pytestmark = pytest.mark.process


@pytest.fixture
def served(start_server, models):
    """A server with both providers, and a client."""
    env = {
        "HOLDFAST_MODELS__OPENAI_URL": f"{models.url}/v1",
        "HOLDFAST_MODELS__TEI_EMBEDDING_URL": models.url,
        "OPENAI_API_KEY": "secret",
    }
    server = start_server(env=env)
    with closing(MilvusClient(server.uri)) as client:
        yield server, client
    assert "secret" not in server.tail(1000)


def tei(**params) -> Function:
    return Function("dense", FunctionType.TEXTEMBEDDING, ["text"], ["vector"], params={"provider": "tei"} | params)


def vectors(client, name) -> dict[int, list[float]]:
    rows = client.query(name, "id >= 0", output_fields=["vector"])
    return {row["id"]: list(row["vector"]) for row in rows}


def test_rows_and_queries_get_their_vectors(served, models):
    _, client = served
    create(client, "c", embedding(), text=DataType.TEXT)
    (function,) = [f for f in client.describe_collection("c")["functions"] if f["name"] == "dense"]
    assert function["params"] == {"provider": "openai", "model_name": "vowels"}
    assert models.seen.pop() == ("/v1/embeddings", "Bearer secret", ["check"])

    texts = {i: "aeiou"[i % 5] * (i // 5 + 1) for i in range(300)}
    client.insert("c", [{"id": i, "text": text} for i, text in texts.items()])
    assert sorted(len(texts) for _, _, texts in models.seen) == [44, 128, 128]
    client.flush("c")
    assert vectors(client, "c") == {i: vector(text) for i, text in texts.items()}

    client.upsert("c", [{"id": 0, "text": "banana"}])
    client.upsert("c", [{"id": 1, "text": "queue"}], partial_update=True)
    models.seen.clear()
    client.upsert("c", [{"id": 2, "n": 7}], partial_update=True)
    assert not models.seen, "its text did not change"
    found = vectors(client, "c")
    assert [found[i] for i in range(3)] == [vector("banana"), vector("queue"), vector(texts[2])]

    hits = client.search("c", ["ananas", "queue"], anns_field="vector", limit=1, output_fields=["*"])
    assert [(hit["id"], hit["distance"]) for (hit,) in hits] == [(0, 0.0), (1, 0.0)]
    assert list(hits[0][0]["vector"]) == vector("banana")
    by_vector = client.search("c", [vector("queue")], anns_field="vector", limit=1)
    assert by_vector[0][0]["id"] == 1
    both = [
        AnnSearchRequest(["banana"], "vector", {"metric_type": "L2"}, 5),
        AnnSearchRequest(["banana"], "terms", {"metric_type": "BM25"}, 5),
    ]
    assert client.hybrid_search("c", both, RRFRanker(), limit=1)[0][0]["id"] == 0


def test_a_server_that_does_not_answer_leaves_nothing_behind(served, models):
    _, client = served
    create(client, "c", tei())
    client.insert("c", [{"id": 1, "text": "one"}])
    models.busy = True
    for write in (client.insert, client.upsert):
        with pytest.raises(MilvusException, match="function dense: model server .* answers 503"):
            write("c", [{"id": 1, "text": "other"}, {"id": 2, "text": "two"}], timeout=60)
    models.busy = False
    with refused(PARAMETER, "row 1 has none"):
        client.insert("c", [{"id": 3, "text": "three"}, {"id": 4, "text": ""}])
    models.shutdown()
    models.server_close()
    with pytest.raises(MilvusException, match="function dense: model server .* can't be reached"):
        client.insert("c", [{"id": 5, "text": "five"}], timeout=60)
    assert vectors(client, "c") == {1: vector("one")}


def test_wrong_models_are_refused_before_there_is_a_collection(served, models):
    _, client = served
    for function, dim, code, expect in [
        (embedding(), 4, PARAMETER, "5 dimensions, but the output field has 4"),
        (embedding(dim=7), 5, PARAMETER, "dim: 7"),
        (embedding(endpoint="http://127.0.0.1:1"), 5, PARAMETER, "only the server that the operator configured"),
        (embedding(api_key="k"), 5, PARAMETER, "api_key: leave it out"),
        (embedding(provider="cohere"), 5, UNSUPPORTED, "cohere"),
    ]:
        with refused(code, expect):
            create(client, "c", function, dim)
    assert not client.has_collection("c")
    seen = len(models.seen)
    create(client, "c", embedding(), 4, properties={"disable_func_runtime_check": "true"})
    assert len(models.seen) == seen, "the check was turned off"
    with refused(PARAMETER, "5 dimensions, but the output field has 4"):
        client.insert("c", [{"id": 1, "text": "a"}])
    assert vectors(client, "c") == {}


def test_functions_are_added_changed_and_dropped_alone(served, models):
    _, client = served
    create(client, "c", None)
    own = [9.0] * 5
    client.insert("c", [{"id": 1, "text": "aaa", "vector": own}])
    client.add_collection_function("c", embedding())
    client.insert("c", [{"id": 2, "text": "eee"}])
    with refused(PARAMETER, "duplicate function name"):
        client.add_collection_function("c", embedding())
    with refused(PARAMETER, "the same output"):
        client.add_collection_function("c", embedding("other"))
    client.alter_collection_function("c", "dense", embedding(max_client_batch_size=1, search_prompt="iii "))
    client.insert("c", [{"id": 3, "text": "iii"}])
    assert client.search("c", ["x"], anns_field="vector", limit=1)[0].ids == [3]
    client.drop_collection_function("c", "dense")
    client.drop_collection_function("c", "dense")
    assert [f["name"] for f in client.describe_collection("c")["functions"]] == ["words"]
    client.insert("c", [{"id": 4, "text": "uuu", "vector": own}])
    assert vectors(client, "c") == {1: own, 2: vector("eee"), 3: vector("iii"), 4: own}
    with refused(PARAMETER, "function dense not found"):
        client.alter_collection_function("c", "dense", tei())


def test_a_field_never_gets_the_vectors_of_a_second_model(served):
    server, client = served
    create(client, "c", embedding())
    client.insert("c", [{"id": 1, "text": "aaa"}])
    then = moment()
    for other in (embedding(model_name="other"), embedding(ingestion_prompt="oo "), tei()):
        with refused(PARAMETER, 'one model .*"vowels".*holdfast models change'):
            client.alter_collection_function("c", "dense", other)
    client.drop_collection_function("c", "dense")
    with refused(PARAMETER, "holdfast models change"):
        client.add_collection_function("c", tei())
    client.add_collection_function("c", embedding())

    client.delete("c", [1])
    client.flush("c")
    client.alter_collection_function("c", "dense", embedding(ingestion_prompt="oo "))
    client.insert("c", [{"id": 2, "text": "eee"}])
    restore = ("restore", "rows", "c", "--filter", "id == 1", "--at", then)
    assert "another embedding model for field vector" in Shell(server).refused(*restore)
    assert vectors(client, "c") == {2: vector("oo eee")}


def test_rest_searches_by_text(served, models):
    server, client = served
    create(client, "c", embedding())
    client.insert("c", [{"id": i, "text": text} for i, text in enumerate(["banana", "queue"])])

    def search(data):
        request = {"collectionName": "c", "annsField": "vector", "data": data, "limit": 1}
        url = f"{server.uri}/v2/vectordb/entities/search"
        body = json.dumps(request).encode()
        with urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"})) as answer:
            return [hit["id"] for hit in json.load(answer)["data"]]

    assert search(["queue"]) == search([vector("queue")]) == [1]


def test_data_survives_a_kill_and_needs_no_model_server(served, models):
    server, client = served
    create(client, "c", embedding())
    client.insert("c", [{"id": 1, "text": "banana"}])
    models.busy = True
    server.kill9()
    server.start()
    with closing(MilvusClient(server.uri)) as client:
        assert vectors(client, "c") == {1: vector("banana")}
