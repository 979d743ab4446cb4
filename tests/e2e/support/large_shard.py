"""A collection `c` whose few rows make a large shard, because settings keep its segments tiny."""

from typing import Any

import numpy as np
from pymilvus import DataType, MilvusClient
from pymilvus.grpc_gen import milvus_pb2

DIM, FLUSHED, FLUSHES, SUBJECTS = 64, 200, 40, 100
ROWS = FLUSHED * FLUSHES
RANDOM = np.random.default_rng(5)
CENTRES = RANDOM.standard_normal((SUBJECTS, DIM), dtype=np.float32)
VECTORS = CENTRES[np.arange(ROWS) % SUBJECTS] + RANDOM.standard_normal((ROWS, DIM), dtype=np.float32)
#: Each flush is about one full segment.
ENV = {
    "HOLDFAST_COORDINATOR__SEGMENT_BYTES": "64KiB",
    "HOLDFAST_COORDINATOR__LARGE_SEGMENT_BYTES": "0",
    "HOLDFAST_COORDINATOR__UNDIVIDED_SEGMENTS_MAX": "16",
    "HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "150",
    "HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "100ms",
}
MERGES = "collection.autocompaction.enabled"


def create(client: MilvusClient, **options: Any) -> None:
    """Creates and loads the collection, without automatic merges."""
    schema = client.create_schema(**options)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM, nullable=True)
    index = client.prepare_index_params()
    index.add_index("v", index_type="IVF_RABITQ", metric_type="L2")
    client.create_collection(
        "c", schema=schema, index_params=index, consistency_level="Strong", properties={MERGES: "false"}
    )


def stub(client: MilvusClient) -> Any:
    """The gRPC stub of a client."""
    return client._get_connection()._stub


def flush(client: MilvusClient) -> None:
    """Flushes the rows, without the polling of pymilvus."""
    assert not stub(client).Flush(milvus_pb2.FlushRequest(collection_names=["c"])).status.code


def exact(query: np.ndarray, ids: np.ndarray, limit: int = 10) -> list[int]:
    """The nearest of the rows with these keys."""
    return ids[np.argsort(((VECTORS[ids] - query) ** 2).sum(1))[:limit]].tolist()
