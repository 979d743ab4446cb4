"""A collection in a cluster, its rows, and a way to pause a node."""

import os
import signal
from contextlib import contextmanager

import grpc
from pymilvus import DataType, MilvusException

DIM = 8
#: The gRPC status of a call whose deadline has passed.
NO_ANSWER = (MilvusException, grpc.RpcError)


def create(client, name):
    """Creates a loaded collection over both channels, with an HNSW index and Strong reads."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIM)
    schema.add_field("n", DataType.INT64)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 64})
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", num_shards=2)


def rows(ids):
    """Rows for a collection of `create`."""
    return [{"id": i, "vector": [float(i)] * DIM, "n": i * 10} for i in ids]


def count(client, name, **options):
    """The number of rows that a Strong read sees."""
    return client.query(name, filter="", output_fields=["count(*)"], **options)[0]["count(*)"]


@contextmanager
def paused(node):
    """Pauses a process."""
    os.kill(node.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(node.process.pid, signal.SIGCONT)
