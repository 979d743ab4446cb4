"""The default local model with its real files, which the server downloads from Hugging Face."""

import csv
import hashlib
from contextlib import closing

import numpy as np
import numpy.typing as npt
import pytest
from embedding_server import create
from pymilvus import Function, FunctionType, MilvusClient
from server import PROJECT
from shell import Shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

#: The `model_hash` that release 0.6.0 gives the default model.
HASH_32 = "72f9c47006da5a2018310eb84ee5f33faea26371359ea6901547d5c4fb7605a6"
#: The weights of this file are within ±64, so processors without VNNI multiply them exactly too. If the hub
#: gets another file, check that again.
SHA256_8 = "afdb6f1a0e45b715d0bb9b11772f032c399babd23bfc31fed1c170afc848bdb1"


def test_search_by_meaning_needs_nothing_else(start_server):
    shell = Shell(start_server())
    shell("import", PROJECT / "examples/faq.csv", "--embed", "answer")
    for query, word in [("I forgot my login", "reset"), ("I want my money back", "refund")]:
        assert word in shell("search", "faq", query)[0]["entity"]["answer"]


def embed(client: MilvusClient, name: str, batches: list[list[str]], **params: str) -> npt.NDArray[np.float32]:
    """Creates a collection, inserts each batch with one call, and returns the vectors in the order of the texts."""
    params = {"provider": "local"} | params
    create(client, name, Function("dense", FunctionType.TEXTEMBEDDING, ["text"], ["vector"], params=params), 384)
    texts = sorted(text for batch in batches for text in batch)
    for batch in batches:
        client.insert(name, [{"id": texts.index(text), "text": text} for text in batch])
    rows = sorted(client.query(name, "id >= 0", ["vector"]), key=lambda row: row["id"])
    return np.array([row["vector"] for row in rows], np.float32)


def test_8_bits_give_nearly_the_vectors_of_32_in_any_batch(start_server) -> None:
    with (PROJECT / "examples/faq.csv").open() as file:
        texts = [row["answer"] for row in csv.DictReader(file)]
    texts += ["no", "Größe 向量 🙂", "a much longer text " * 30]
    server = start_server()
    with closing(MilvusClient(server.uri, dedicated=True)) as client:
        together = embed(client, "together", [texts])
        [graph] = server.data_dir.glob("models/**/*.onnx")
        assert hashlib.sha256(graph.read_bytes()).hexdigest() == SHA256_8
        assert np.array_equal(together, embed(client, "alone", [[text] for text in texts]))
        assert np.array_equal(together, embed(client, "mixed", [texts[::-2], texts[-2::-2]], bits="8"))

        full = embed(client, "full", [texts], bits="32")
        assert client.describe_collection("full")["functions"][1]["params"]["model_hash"] == HASH_32
        assert 0.97 < (together * full).sum(axis=1).min() < 0.9999
        [[hit]] = client.search("together", ["I want my money back"], anns_field="vector", limit=1)
        assert "refund" in sorted(texts)[hit["id"]]
