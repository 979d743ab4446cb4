"""Embeddings from the servers of llama.cpp and Ollama, and reranking by llama.cpp, with small real models."""

import json
import os
import re
import shutil
import subprocess
import urllib.request
from pathlib import Path

import numpy as np
import pytest
from companion import Companion
from environments import FOLDER, environment
from pymilvus import DataType, Function, FunctionType, MilvusClient
from server import PROJECT, free_port
from shell import Shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

FAQ = PROJECT / "examples/faq.csv"
#: The server's default local model, in other files.
EMBEDDER = "sentence-transformers/all-MiniLM-L6-v2"
RERANKER = "cross-encoder/ms-marco-MiniLM-L6-v2"


def program(name: str) -> str:
    return shutil.which(name) or pytest.skip(f"needs {name}: run `scripts/test release models`")


def converted(model: str, folder: Path) -> Path:
    file = folder / "model.gguf"
    subprocess.run([environment("gguf.txt"), FOLDER / "to_gguf.py", model, file], check=True)
    return file


def run_llama(folder: Path, model: str, task: str):
    command, port = program("llama-server"), free_port()
    server = Companion("llama.cpp", folder / "log")
    flags = ["--model", str(converted(model, folder)), task, "--port", str(port), "--threads", "1"]
    try:
        server.launch([command, *flags], f"http://127.0.0.1:{port}/health")
        yield f"http://127.0.0.1:{port}/v1"
    finally:
        server.stop()


@pytest.fixture(scope="module")
def llama(tmp_path_factory):
    yield from run_llama(tmp_path_factory.mktemp("llama"), EMBEDDER, "--embeddings")


@pytest.fixture
def reranker(tmp_path):
    yield from run_llama(tmp_path, RERANKER, "--reranking")


@pytest.fixture(scope="module")
def ollama(tmp_path_factory):
    command, folder, address = program("ollama"), tmp_path_factory.mktemp("ollama"), f"127.0.0.1:{free_port()}"
    variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "OLLAMA_HOST": address, "OLLAMA_NO_CLOUD": "1"}
    (folder / "Modelfile").write_text(f"FROM {converted(EMBEDDER, folder)}\nPARAMETER num_thread 1\n")
    server = Companion("Ollama", folder / "log")
    server.launch([command, "serve"], f"http://{address}", environment=variables)
    try:
        subprocess.run([command, "create", "mini"], cwd=folder, env=variables, capture_output=True, check=True)
        yield f"http://{address}/v1"
    finally:
        # Each model runs in a child process, which a kill would leave behind.
        server.process.terminate()
        server.process.wait(60)


@pytest.fixture
def texts(tmp_path) -> Path:
    """A file in which the row with the key 527, which is in line 29, has more than 512 tokens."""
    lines = [f"{500 + i},{'many more words ' * (300 if i == 27 else 1)}{i}\n" for i in range(40)]
    (tmp_path / "texts.csv").write_text("id,text\n" + "".join(lines))
    return tmp_path / "texts.csv"


def vectors(server, collection: str) -> np.ndarray:
    client = MilvusClient(server.uri, dedicated=True)
    (field,) = [each["name"] for each in client.describe_collection(collection)["fields"] if "dim" in each["params"]]
    rows = client.query(collection, limit=100, output_fields=["answer", field], consistency_level="Strong")
    found = np.array([row[field] for row in sorted(rows, key=lambda row: row["answer"])])
    client.close()
    return found / np.linalg.norm(found, axis=1, keepdims=True)


@pytest.mark.parametrize("kind", ["llama", "ollama"])
def test_each_row_gets_the_vector_that_the_local_model_gives_it(start_server, request, kind):
    url = request.getfixturevalue(kind)
    remote, local = start_server(env={"HOLDFAST_MODELS__OPENAI_URL": url}), start_server(name="local")
    Shell(remote)("import", FAQ, "--embed", "answer", "--model", "mini")
    assert "refund" in Shell(remote)("search", "faq", "I want my money back")[0]["entity"]["answer"]
    Shell(local)("import", FAQ, "--embed", "answer", "--model-param", "bits=32")
    assert (vectors(remote, "faq") * vectors(local, "faq")).sum(axis=1).min() > 0.99


def test_a_text_that_is_too_long_for_llama_cpp_ends_the_import_and_is_named(start_server, llama, texts):
    shell = Shell(start_server(env={"HOLDFAST_MODELS__OPENAI_URL": llama}))
    refusal = shell.refused("import", texts, "--embed", "text", "--model", "mini")
    assert re.search(r"\b(527|(row|line) 2[789])\b", refusal) and "too large" in refusal, refusal


def test_ollama_truncates_a_long_text(start_server, ollama, texts):
    shell = Shell(start_server(env={"HOLDFAST_MODELS__OPENAI_URL": ollama}))
    shell("import", texts, "--embed", "text", "--model", "mini")
    assert shell.text("query", "texts", "--count") == "40\n"


def test_llama_cpp_reranks_with_the_protocol_of_vllm(start_server, reranker):
    server = start_server(env={"HOLDFAST_MODELS__VLLM_URL": reranker})
    client = MilvusClient(server.uri, dedicated=True)
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2).add_field("text", DataType.VARCHAR, max_length=99)
    index = client.prepare_index_params("vector", metric_type="L2")
    client.create_collection("notes", schema=schema, index_params=index, consistency_level="Strong")
    notes = ["Cats sleep for most of the day.", "Paris is the capital of France.", "Bread needs flour and water."]
    client.insert("notes", [{"id": i, "vector": [i, 0], "text": text} for i, text in enumerate(notes)])
    question = "What is the capital of France?"
    asked = json.dumps({"query": question, "documents": notes}).encode()
    with urllib.request.urlopen(f"{reranker}/rerank", asked) as answer:
        ranked = sorted(json.load(answer)["results"], key=lambda result: -result["relevance_score"])
    params = {"reranker": "model", "provider": "vllm", "queries": [question]}
    ranker = Function("relevant", FunctionType.RERANK, ["text"], params=params)
    (hits,) = client.search("notes", [[0, 0]], limit=3, ranker=ranker)
    assert hits[0]["id"] == 1
    assert [hit["id"] for hit in hits] == [result["index"] for result in ranked]
    assert [hit["distance"] for hit in hits] == pytest.approx([each["relevance_score"] for each in ranked], abs=0.01)
    client.close()
