"""Gives the server in HOLDFAST_BIN everyday work, so that an instrumented build records which code is hot.

    train_profile.py FOLDER

`scripts/package` runs this. Servers that load and index rows write their counts to FOLDER/loads, and those that answer
single calls to FOLDER/calls. The script gives the calls more weight, or the loops of index builds would be the only
code that counts as hot.
"""

from __future__ import annotations

import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import holdfast
import numpy as np
from pymilvus import DataType, Function, FunctionType, MilvusClient
from training_cluster import cluster

#: Enough rows for IVF lists and a graph.
ROWS = 25_000
QUERIES = 500
#: The layouts of graphs differ between these dimensions.
METRICS_BY_DIMENSION = {128: "L2", 384: "COSINE"}
INDEX_WAIT_SECONDS = 3_600


class Collection:
    """A collection for searches by vectors and by words, with its rows and queries."""

    def __init__(self, dim: int, rows: int = ROWS) -> None:
        self.name, self.dim = f"rows_{dim}", dim
        random = np.random.default_rng(dim)
        # Like embeddings, these vectors vary most in a few directions.
        vectors = random.normal(size=(rows + QUERIES, 24)) @ random.normal(size=(24, dim))
        vectors = (vectors + random.normal(size=vectors.shape)).astype(np.float32)
        self.vectors, self.queries = vectors[:rows], vectors[rows:]
        self.texts = [" ".join(f"w{word}" for word in words) for words in random.zipf(1.3, (rows, 40)) % 10_000]

    def create(self, client: MilvusClient) -> None:
        """Creates the collection with its indexes."""
        schema = client.create_schema(enable_dynamic_field=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=self.dim)
        schema.add_field("user", DataType.INT64)
        schema.add_field("text", DataType.VARCHAR, max_length=1_000, enable_analyzer=True)
        schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_function(Function("words", FunctionType.BM25, ["text"], ["terms"]))
        indexes = client.prepare_index_params()
        indexes.add_index("vector", "AUTOINDEX", metric_type=METRICS_BY_DIMENSION[self.dim])
        indexes.add_index("terms", "SPARSE_INVERTED_INDEX", metric_type="BM25")
        client.create_collection(self.name, schema=schema, index_params=indexes)

    def load(self, client: MilvusClient) -> None:
        """Fills a new collection, searches the fresh rows, and waits until they have their final index."""
        self.create(client)
        keys = np.arange(len(self.vectors))
        columns = {"id": keys, "vector": self.vectors, "user": keys % 200, "text": self.texts, "day": keys % 1_000}
        holdfast.insert(client, self.name, columns)
        for query in self.queries:
            client.search(self.name, [query], anns_field="vector")
        client.flush(self.name)
        deadline = time.monotonic() + INDEX_WAIT_SECONDS
        while True:
            index = client.describe_index(self.name, "vector")
            if not index["pending_index_rows"] and "wait" not in index["served_by"]:
                return
            if time.monotonic() > deadline:
                raise SystemExit(f"the index was not built: {index}")
            time.sleep(1)

    def read(self, client: MilvusClient) -> None:
        """Searches and queries as applications do: mostly with one vector in a call."""
        name, by_vector = self.name, {"anns_field": "vector"}
        for number, query in enumerate(self.queries):
            for _ in range(3):
                client.search(name, [query], **by_vector)
                client.search(name, [query], output_fields=["user", "text"], **by_vector)
                client.search(name, [query], search_params={"params": {"ef": 32}}, **by_vector)
            client.search(name, [query], f"user == {number % 200}", output_fields=["text"], **by_vector)
            client.search(name, [query], f"day > {2 * number}", 100, ["text", "day"], **by_vector)
            client.search(name, [self.texts[number][:20]], anns_field="terms")
            client.query(name, f"day == {number}", ["text"])
        for batch in np.split(self.queries, QUERIES // 100):
            client.search(name, batch, **by_vector)

    def write(self, client: MilvusClient) -> None:
        """Changes one row in each call, and searches between the writes."""
        for number, query in enumerate(self.queries):
            row = {"id": number, "vector": query, "user": 0, "text": self.texts[number]}
            client.upsert(self.name, row)
            client.insert(self.name, row | {"id": len(self.vectors) + number})
            client.delete(self.name, [len(self.vectors) - 1 - number])
            client.search(self.name, [query], anns_field="vector")


def counts_into(folder: Path) -> dict[str, str]:
    """The environment of an instrumented server that adds its counts to those in this folder when it stops."""
    return {"LLVM_PROFILE_FILE": str(folder / "%m.profraw")}


def train_standalone(folder: str, counts: Path) -> None:
    """Loads the collections in one run of a standalone server, and calls them in another."""
    collections = [Collection(dim) for dim in METRICS_BY_DIMENSION]
    with holdfast.Server(folder, counts_into(counts / "loads")) as server, closing(MilvusClient(server.uri)) as client:
        for collection in collections:
            collection.load(client)
    with holdfast.Server(folder, counts_into(counts / "calls")) as server, closing(MilvusClient(server.uri)) as client:
        for collection in collections:
            client.load_collection(collection.name)
            collection.read(client)
            collection.write(client)


def train_cluster(folder: str, counts: Path) -> None:
    """Calls a cluster. It has few rows, because its one run counts as calls."""
    collection = Collection(384, rows=2_000)
    with cluster(Path(folder), counts_into(counts / "calls")) as uri, closing(MilvusClient(uri)) as client:
        collection.load(client)
        collection.read(client)
        collection.write(client)


def main() -> None:
    for train in (train_standalone, train_cluster):
        with tempfile.TemporaryDirectory() as folder:
            train(folder, Path(sys.argv[1]).absolute())


if __name__ == "__main__":
    main()
