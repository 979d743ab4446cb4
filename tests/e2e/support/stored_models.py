"""The last part of the data in `tests/released/`: a collection whose model was changing when its server was killed.

Searches use a local model, whose files only the object store has. The new model is on a model server.
"""

import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from embedding_server import embedding, serve_models
from model_hub import MODEL, serve_hub
from pymilvus import DataType, MilvusClient
from server import Server, find_binary, run_holdfast, wait_until

NAME = "changing"
ROWS = 700
#: The job's first batch, which is all that has vectors of the new model.
EMBEDDED = 512
WORDS = ("cat", "kitten", "car")


def text(key: int) -> str:
    """The text of a row. The local model reads its word, and the new model counts its digits."""
    return f"{WORDS[key % 3]} {key}"


def environment(models) -> dict[str, str]:
    """The settings of a server that has both models. Its hub is the model server, which has no files."""
    return {
        "HOLDFAST_MODELS__LOCAL": json.dumps([MODEL]),
        "HOLDFAST_MODELS__HUB_URL": models.url,
        "HOLDFAST_MODELS__OPENAI_URL": f"{models.url}/v1",
    }


@contextmanager
def stalling_models(folder: Path) -> Iterator[dict[str, str]]:
    """Yields the settings of a hub with the local model, and of a model server that stalls after the first batch."""
    answered, ended = set(), threading.Event()

    def stall(_model, texts):
        answered.update(text for text in texts if text.split()[0] in WORDS)
        if len(answered) > EMBEDDED:
            ended.wait()

    with serve_hub(folder) as hub, serve_models() as models:
        models.before_answer = stall
        try:
            yield environment(models) | hub.env
        finally:
            ended.set()


def missing_rows(server: Server) -> list[int]:
    """For each model of the collection, the number of rows that lack its vector."""
    done = run_holdfast("models", "status", NAME, "--json", "--server", server.grpc_address)
    assert done.returncode == 0, done.stderr
    return [model["missing_rows"] for model in json.loads(done.stdout)]


def store(server: Server) -> None:
    """Stores the collection on a server with `stalling_models`, and begins the change."""
    with closing(MilvusClient(server.uri)) as client:
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("text", DataType.VARCHAR, max_length=100)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=3)
        schema.add_function(embedding(provider="local", model_name=MODEL))
        index = client.prepare_index_params()
        index.add_index("vector", index_type="AUTOINDEX", metric_type="L2")
        client.create_collection(NAME, schema=schema, index_params=index, consistency_level="Strong")
        client.insert(NAME, [{"id": key, "text": text(key)} for key in range(ROWS)])
        client.flush(NAME)
    change = ("models", "change", NAME, "--provider=openai", "--model=digits", "--no-switch")
    with subprocess.Popen([find_binary(), *change, "--server", server.grpc_address], env={}) as command:
        try:
            wait_until("the first batch is embedded", lambda: missing_rows(server) == [0, ROWS - EMBEDDED])
        finally:
            command.kill()
