"""Which graph of the default model a function gets. The two graphs here give the word "cat" different vectors."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from embedding_server import create
from model_hub import MODEL, WORDS, write_model
from model_hub import hub as hub
from pymilvus import Function, FunctionType, MilvusClient, MilvusException
from server import Server
from shell import Shell
from shell import write as write

pytestmark = pytest.mark.process

DEFAULT = "Xenova/all-MiniLM-L6-v2"
GRAPH_8 = "onnx/model_quantized.onnx"
CAT = {8: [0, 1, 0], 32: [1, 0, 0]}


def local(**params: str) -> Function:
    return Function("dense", FunctionType.TEXTEMBEDDING, ["text"], ["vector"], params={"provider": "local"} | params)


def bits_of(client: MilvusClient, name: str, field: str = "vector") -> int:
    """The bits with which a collection embeds a new row."""
    client.upsert(name, {"id": 1, "text": "cat"})
    vector = client.get(name, 1, [field], consistency_level="Strong")[0][field]
    return next(bits for bits, expected in CAT.items() if vector == expected)


def bits_of_new(server: Server, name: str, **params: str) -> int:
    with closing(MilvusClient(server.uri, dedicated=True)) as client:
        create(client, name, local(**params), 3)
        return bits_of(client, name)


@pytest.fixture
def published(hub, tmp_path: Path) -> Path:
    """The folder of the hub with both graphs of the default model."""
    folder = tmp_path / "hub" / DEFAULT / "resolve/main"
    write_model(folder, WORDS | {"cat": CAT[8]})
    (folder / "onnx/model.onnx").rename(folder / GRAPH_8)
    write_model(folder)
    hub.env["HOLDFAST_MODELS__LOCAL"] = f'["{DEFAULT}", "{MODEL}"]'
    return folder


@pytest.fixture
def server(start_server, hub, published: Path) -> Server:
    return start_server(env=hub.env)


@pytest.fixture
def client(server: Server) -> Iterator[MilvusClient]:
    with closing(MilvusClient(server.uri, dedicated=True)) as client:
        yield client


def test_a_new_function_gets_8_bits_unless_it_asks_for_32(start_server, server, client, hub, tmp_path) -> None:
    assert bits_of_new(server, "usual") == 8
    assert not any(path.endswith("/model.onnx") for path in hub.asked)
    assert bits_of_new(server, "full", bits="32") == 32
    params = {it: dict(client.describe_collection(it)["functions"][1]["params"]) for it in ("usual", "full")}
    # Release 0.6.0 refuses a function with any other parameter.
    assert set(params["usual"]) == set(params["full"]) == {"provider", "model_name", "model_hash"}
    for wrong, reason in [
        ({"bits": "16"}, "neither 8 nor 32"),
        ({"bits": "8", "model_name": MODEL}, f"only {DEFAULT} runs with 8"),
        (params["full"] | {"bits": "8"}, "model_hash names other files"),
    ]:
        with pytest.raises(MilvusException, match=reason):
            create(client, "wrong", local(**wrong), 3)

    # As for `holdfast copy`, the hash is all that another server gets.
    other = start_server(env=hub.env, data_dir=tmp_path / "other")
    assert bits_of_new(other, "full", **params["full"]) == 32
    assert bits_of_new(other, "usual", **params["usual"]) == 8

    hub.asked.clear()
    shutil.rmtree(server.data_dir / "models")
    server.restart()
    assert (bits_of_new(server, "usual"), bits_of_new(server, "full"), bits_of_new(server, "later")) == (8, 32, 8)
    assert hub.asked == []


def test_a_field_keeps_32_bits_when_its_function_is_defined_again(server, client) -> None:
    assert (bits_of_new(server, "old", bits="32"), bits_of_new(server, "new")) == (32, 8)
    assert bits_of_new(server, "old") == 32
    client.alter_collection_function("old", "dense", local(max_client_batch_size="4"))
    assert bits_of(client, "old") == 32
    client.drop_collection_function("old", "dense")
    client.add_collection_function("old", local())
    assert bits_of(client, "old") == 32
    with pytest.raises(MilvusException, match="can't be compared"):
        client.alter_collection_function("old", "dense", local(bits="8"))


def test_commands_change_the_bits_only_when_they_are_asked_to(server, client, write, name) -> None:
    shell, file = Shell(server), write("id,text\n1,cat\n2,car\n")

    def bits_after(*words: object) -> int:
        shell(*words)
        return bits_of(client, name, "text_embedding")

    assert bits_after("import", file, "--embed", "text", "--model-param", "bits=32") == 32
    assert bits_after("import", file, "--sync", "--embed", "text") == 32
    assert bits_after("import", file, "--replace", "--embed", "text") == 32
    assert bits_after("models", "change", name, "--model", DEFAULT) == 32
    for _ in range(2):
        assert bits_after("models", "change", name, "--model-param", "bits=8") == 8
    assert "bits" not in client.describe_collection(name)["functions"][0]["params"]
    assert bits_after("models", "switch", name) == 32
    assert bits_after("import", file, "--replace", "--embed", "text", "--model-param", "bits=8") == 8


def test_a_mirror_without_8_bits_serves_all_who_do_not_ask_for_them(server, published) -> None:
    (published / GRAPH_8).unlink()
    assert bits_of_new(server, "usual") == 32
    assert "not available with 8 bits" in server.tail(1000)
    with pytest.raises(MilvusException, match=f"the hub has no {GRAPH_8}"):
        bits_of_new(server, "asked", bits="8")


def test_the_folder_of_an_operator_decides_without_the_hub(server, hub, published) -> None:
    write_model(folder := server.data_dir / "models" / DEFAULT)
    assert bits_of_new(server, "first") == 32
    shutil.copy(published / GRAPH_8, folder / GRAPH_8)
    server.restart()
    assert (bits_of_new(server, "first"), bits_of_new(server, "second")) == (32, 8)
    assert hub.asked == []


def test_an_earlier_download_is_used_while_the_hub_does_not_answer(start_server, hub, published) -> None:
    server = start_server(env=hub.env)
    assert bits_of_new(server, "old", bits="32") == 32
    server.stop()
    hub.answers.clear()
    impatient = start_server(env=hub.env | {"HOLDFAST_MODELS__TIMEOUT": "200ms"}, data_dir=server.data_dir)
    assert bits_of_new(impatient, "meanwhile") == 32
    assert "takes longer than models.timeout" in impatient.tail(1000)
    impatient.stop()
    hub.answers.set()
    assert bits_of_new(server.start(), "later") == 8
