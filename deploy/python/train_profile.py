"""Gives the server in HOLDFAST_BIN everyday work, so that an instrumented build records which code is hot.

`scripts/package --pgo` runs this. The compiler optimises for size whatever is not reached here.
"""

from __future__ import annotations

import tempfile
import time

import holdfast
import numpy as np
from pymilvus import DataType, Function, FunctionType, MilvusClient

#: Enough rows for IVF lists and a graph.
ROWS, QUERIES = 25_000, 300
#: The layouts of graphs differ between these.
DIMENSIONS = (128, 384)
INDEX_WAIT_SECONDS = 3_600


def create(client: MilvusClient, name: str, dim: int) -> None:
    """Creates a collection for searches by vectors and by words."""
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=dim)
    schema.add_field("text", DataType.VARCHAR, max_length=1_000, enable_analyzer=True)
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("words", FunctionType.BM25, ["text"], ["terms"]))
    indexes = client.prepare_index_params()
    indexes.add_index("vector", "AUTOINDEX", metric_type="COSINE" if dim > 128 else "L2")
    indexes.add_index("terms", "SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.create_collection(name, schema=schema, index_params=indexes)


def wait_for_graph(client: MilvusClient, name: str) -> None:
    """Flushes the rows, and waits until they have their final index."""
    client.flush(name)
    deadline = time.monotonic() + INDEX_WAIT_SECONDS
    while (index := client.describe_index(name, "vector"))["pending_index_rows"] or "wait" in index["served_by"]:
        if time.monotonic() > deadline:
            raise SystemExit(f"the index was not built: {index}")
        time.sleep(1)


def train(client: MilvusClient, dim: int) -> None:
    """Fills a collection, and reads it before and after it is indexed."""
    name, random = f"rows_{dim}", np.random.default_rng(dim)
    # Like embeddings, these vectors vary in only a few directions.
    vectors = (random.normal(size=(ROWS + QUERIES, 16)) @ random.normal(size=(16, dim))).astype(np.float32)
    texts = [" ".join(f"w{word}" for word in words) for words in random.zipf(1.3, (ROWS, 20)) % 10_000]
    keys, queries = np.arange(ROWS), vectors[ROWS:]
    create(client, name, dim)
    holdfast.insert(client, name, {"id": keys, "vector": vectors[:ROWS], "text": texts, "day": keys % 1_000})
    for query in queries:
        client.search(name, [query], anns_field="vector")
    wait_for_graph(client, name)
    client.search(name, queries, anns_field="vector")
    for number, query in enumerate(queries):
        for _ in range(3):
            client.search(name, [query], anns_field="vector")
        client.search(name, [query], f"day > {3 * number}", 100, ["text", "day"], anns_field="vector")
        client.search(name, [texts[number][:20]], anns_field="terms")
        client.query(name, f"day == {number}", ["text"])
        client.upsert(name, {"id": number, "vector": query, "text": texts[number]})
        client.delete(name, [ROWS - 1 - number])


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, holdfast.Server(folder) as server:
        client = MilvusClient(server.uri)
        for dim in DIMENSIONS:
            train(client, dim)
        client.close()


if __name__ == "__main__":
    main()
