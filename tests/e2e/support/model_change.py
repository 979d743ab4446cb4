"""A collection of numbered texts, whose model changes from `vowels` to `digits`."""

import collections
import threading

import pytest
from embedding_server import embedding, vector
from pymilvus import DataType, MilvusClient
from shell import Shell


def text_of(key: int) -> str:
    """A text that only its own row has the vector of, under both models."""
    return f"{'a' * (key % 40 + 1)}{'e' * (key // 40)} {'1' * (key % 40)}{'2' * (key // 40)}"


def rows_of(keys) -> list[dict]:
    return [{"id": key, "text": text_of(key)} for key in keys]


def create_texts(client, name, keys, **options):
    """Creates a collection with one vector field, so that searches need not name it."""
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=1000)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=5)
    schema.add_function(embedding())
    index = client.prepare_index_params()
    index.add_index("vector", index_type="AUTOINDEX", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", **options)
    if keys:
        client.insert(name, rows_of(keys))


def stored(client, name, model, field="vector", **options) -> dict[int, str]:
    """The text of each row, which must have that text's vector under `model`."""
    rows = client.query(name, "id >= 0", output_fields=["text", field], **options)
    assert [list(row[field]) for row in rows] == [vector(row["text"], model) for row in rows]
    return {row["id"]: row["text"] for row in rows}


class Calls:
    """Counts the texts of each model, and can hold back the answer of one call."""

    def __init__(self, models):
        self.texts = collections.defaultdict(collections.Counter)
        self.is_held, self.go_on = threading.Event(), threading.Event()
        self.holds = lambda _model, _texts: False
        self.lock = threading.Lock()
        models.before_answer = self.before_answer

    def before_answer(self, model, texts):
        with self.lock:
            self.texts[model].update(text for text in texts if text != "check")
            is_held = self.holds(model, texts) and not self.is_held.is_set()
            if is_held:
                self.is_held.set()
        if is_held:
            self.go_on.wait(120)

    def hold(self, model, text):
        """Holds back the next call of `model` that has this text."""
        self.is_held.clear()
        self.go_on.clear()
        self.holds = lambda asked, texts: asked == model and text in texts


@pytest.fixture
def calls(models):
    calls = Calls(models)
    yield calls
    calls.go_on.set()


@pytest.fixture
def session(start_server, models):
    """A shell and a client of a server that has the mock model server."""
    server = start_server(env={"HOLDFAST_MODELS__OPENAI_URL": f"{models.url}/v1"})
    client = MilvusClient(server.uri)
    yield Shell(server), client
    client.close()
