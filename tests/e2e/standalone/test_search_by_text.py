"""A text without a field is searched by keywords and by meaning, by clients and by `holdfast search`."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from embedding_server import create, embedding, serve_models, vector
from expect import PARAMETER, UNSUPPORTED, refused
from pymilvus import (
    AnnSearchRequest,
    DataType,
    Function,
    FunctionScore,
    FunctionType,
    LexicalHighlighter,
    MilvusClient,
    RRFRanker,
    WeightedRanker,
)
from rest_client import Rest
from server import PROJECT, Server, run_holdfast
from shell import Shell

pytestmark = pytest.mark.process

#: For "cat", row 1 is best by keywords and row 2 by meaning. Row 3 is second in both.
TEXTS = {1: "cat cat uuuuuuuu", 2: "hat", 3: "cat a e", 4: "oooo ae", 5: "iiiiiiiiii"}
BEST = [3, 1, 2, 4, 5]


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory, _servers: list[Server]) -> Iterator[Server]:
    with serve_models() as models:
        env = {"HOLDFAST_MODELS__OPENAI_URL": f"{models.url}/v1"}
        folder = tmp_path_factory.mktemp("by_text")
        server = Server(folder / "data", folder / "log", env=env).start()
        _servers.append(server)
        yield server
        _servers.remove(server)
        server.stop()


@pytest.fixture(scope="module")
def pets(served: Server) -> Iterator[MilvusClient]:
    with closing(MilvusClient(served.uri)) as client:
        create(client, "pets", embedding())
        client.insert("pets", [{"id": key, "text": text, "n": key % 2} for key, text in TEXTS.items()])
        yield client


def keys(hits: Any) -> list[int]:
    return [hit["id"] for hit in hits]


def scored(lists: Any) -> list[list[tuple[int, float]]]:
    return [[(hit["id"], hit["distance"]) for hit in hits] for hits in lists]


def both(texts: list[str]) -> list[AnnSearchRequest]:
    return [AnnSearchRequest(texts, field, {}, limit=100) for field in ("vector", "terms")]


def test_every_way_gives_the_hits_of_the_hybrid_search(served: Server, pets: MilvusClient) -> None:
    expected = scored(pets.hybrid_search("pets", both(["cat", "hat"]), RRFRanker(), limit=4))
    assert [key for key, _ in expected[0]] == BEST[:4]
    assert scored(pets.search("pets", ["cat", "hat"], limit=4)) == expected
    assert scored(pets.search("pets", ["cat", "hat"], limit=4, anns_field="*")) == expected
    assert keys(pets.search("pets", ["cat"], limit=1)[0]) == BEST[:1]
    assert keys(Shell(served)("search", "pets", "cat")) == BEST
    with closing(Rest(served.uri)) as rest:
        assert keys(rest("entities/search", collectionName="pets", data=["cat"])) == BEST
        assert "anns_field" in rest.refused("entities/search", collectionName="pets", data=[vector("cat")])[1]


def test_node_searches_without_a_field(served: Server, pets: MilvusClient) -> None:
    command = ["node", "search_by_text.js", served.uri, "pets", "cat"]
    done = subprocess.run(command, cwd=PROJECT / "tests/node", capture_output=True, text=True, timeout=100, check=False)
    assert done.stdout.split() == [str(key) for key in BEST[:3]], done.stderr


def test_the_options_of_a_search_apply(served: Server, pets: MilvusClient) -> None:
    def found(**options: Any) -> Any:
        return pets.search("pets", ["cat"], **options)[0]

    assert keys(found(filter="n == {n}", filter_params={"n": 0})) == [2, 4]
    assert keys(found(limit=2, offset=1)) == BEST[1:3]
    assert keys(found(group_by_field="n")) == keys(Shell(served)("search", "pets", "cat", "--group-by", "n")) == [3, 2]
    assert keys(found(search_params={"params": {"ef": 10, "drop_ratio_search": 0}})) == BEST
    assert found(round_decimal=2)[0]["distance"] == pytest.approx(0.03)
    assert found(output_fields=["text"])[0]["entity"]["text"] == TEXTS[3]
    marked = found(highlighter=LexicalHighlighter(highlight_search_text=True))
    assert [hit["highlight"]["text"]["fragments"] for hit in (marked[0], marked[2])] == [["<em>cat</em> a e"], []]

    def ranker(**params: Any) -> Function:
        return Function(params["reranker"], FunctionType.RERANK, [], params=params)

    weighted = ranker(reranker="weighted", weights=[1.0, 0.1], norm_score=True)
    expected = pets.hybrid_search("pets", both(["cat"]), WeightedRanker(1.0, 0.1))
    assert scored([found(ranker=weighted)]) == scored(expected)
    boost = ranker(reranker="boost", filter="id == 5", weight=0.001)
    assert keys(found(ranker=FunctionScore([boost, ranker(reranker="rrf")]))) == [3, 1, 2, 5, 4]


def test_what_needs_one_field_is_refused_with_the_remedy(pets: MilvusClient) -> None:
    for params in ({"metric_type": "BM25"}, {"params": {"radius": 1}}, {"params": {"explain": True}}):
        with refused(PARAMETER, "one field, but this text is searched in vector and terms: name one"):
            pets.search("pets", ["cat"], search_params=params)
    with refused(PARAMETER, "multiple anns_fields"):
        pets.search("pets", [vector("cat")])
    with refused(PARAMETER, "for a vector, name its field"):
        pets.search("pets", [vector("cat")], anns_field="*")
    local = {"reranker": "model", "provider": "local", "queries": ["cat"]}
    with refused(UNSUPPORTED, "is not supported for ranking: run the model on a server"):
        pets.search("pets", ["cat"], ranker=Function("model", FunctionType.RERANK, ["text"], params=local))


def test_a_text_skips_the_fields_that_take_only_vectors(pets: MilvusClient) -> None:
    create(pets, "own", None)
    pets.insert("own", [{"id": key, "text": text, "vector": vector(text)} for key, text in TEXTS.items()])
    assert scored(pets.search("own", ["cat"])) == scored(pets.search("own", ["cat"], anns_field="terms"))


def test_added_embeddings_leave_the_default_field_to_clients(
    served: Server, pets: MilvusClient, tmp_path: Path
) -> None:
    shell = Shell(served)
    (file := tmp_path / "later.csv").write_text("id,text\n" + "".join(f"{key},{text}\n" for key, text in TEXTS.items()))
    shell("import", file, "--text", "text")
    shell("models", "change", "later", "--text", "text", "--provider", "openai", "--model", "vowels")
    assert keys(pets.search("later", ["cat"])[0]) == [1, 3]
    everywhere = keys(pets.search("later", ["cat"], anns_field="*")[0])
    assert sorted(everywhere) == sorted(TEXTS)
    assert keys(shell("search", "later", "cat")) == everywhere
    with closing(Rest(served.uri)) as rest:
        assert keys(rest("entities/search", collectionName="later", data=["cat"], annsField="*")) == everywhere


def test_hits_fit_the_terminal(served: Server, pets: MilvusClient) -> None:
    create(pets, "long", embedding())
    text = "A first line.\n\nThe second has a \x1b[31m cat. " + "環境変数" * 20 + " and so on" * 5
    pets.insert("long", [{"id": 1, "text": text}])
    words = ["search", "long", "cat", "--server", served.grpc_address]
    assert "A first line. The second" in run_holdfast(*words).stdout
    shown = run_holdfast(*words, env={"COLUMNS": "50"}).stdout
    assert max(len(line.encode("shift_jis")) for line in shown.splitlines()) in range(45, 51)
    assert "".join(shown.split()).endswith("環境変数" * 20 + "andsoon" * 5)
    assert "null" not in shown and "\x1b" not in shown


def test_models_are_compared_by_the_paths_of_documents(served: Server, pets: MilvusClient, tmp_path: Path) -> None:
    schema = pets.create_schema(auto_id=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    for name in ("path", "text"):
        schema.add_field(name, DataType.VARCHAR, max_length=100)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=5)
    schema.add_function(embedding())
    index = pets.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    pets.create_collection("files", schema=schema, index_params=index)
    pets.insert("files", [{"path": 'ä "1".md', "text": "aaa 1"}, {"path": "e.md", "text": "eee 2"}])
    shell = Shell(served)
    shell("models", "change", "files", "--model", "digits", "--no-switch")

    def compare(lines: str, *flags: str) -> tuple[list[tuple[int, int]], list[str]]:
        (file := tmp_path / "queries.tsv").write_text(lines)
        answer = shell("models", "compare", "files", "--queries", file, "--limit", 1, *flags)
        return [(it["found"], it["judged"]) for it in answer["models"]], answer["unknown_answers"]

    assert compare('aaa 2\tä "1".md\neee 2\te.md\nooo\tgone.md\n') == ([(2, 2), (1, 2)], ["gone.md"])
    assert compare("aaa 2\taaa 1\n", "--answers-in", "text") == ([(1, 1), (0, 1)], [])
