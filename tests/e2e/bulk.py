"""Inserts many vectors quickly: pymilvus spends far more time on each row than the server does."""

import time

import numpy as np
from pymilvus import DataType, MilvusClient
from pymilvus.grpc_gen import milvus_pb2


def insert_request(collection: str, ids, vectors: np.ndarray) -> milvus_pb2.InsertRequest:
    """Rows of a collection with the fields `id` and `v`."""
    request = milvus_pb2.InsertRequest(collection_name=collection, num_rows=len(vectors))
    request.fields_data.add(field_name="id", type=DataType.INT64).scalars.long_data.data.extend(ids)
    column = request.fields_data.add(field_name="v", type=DataType.FLOAT_VECTOR).vectors
    column.dim = vectors.shape[1]
    floats = vectors.astype("<f4").tobytes()
    # Field 1 of FloatArray, packed; its length as a varint of five bytes.
    length = bytes(len(floats) >> 7 * i & 0x7F | (0x80 if i < 4 else 0) for i in range(5))
    column.float_vector.ParseFromString(b"\x0a" + length + floats)
    return request


def insert(
    client: MilvusClient, collection: str, first_id: int, vectors: np.ndarray, texts=(), timeout: float = 600
) -> None:
    """Stores rows with consecutive keys, and any `texts` as `t`. Tries again while the server has no memory."""
    request = insert_request(collection, range(first_id, first_id + len(vectors)), vectors)
    if texts:
        request.fields_data.add(field_name="t", type=DataType.VARCHAR).scalars.string_data.data.extend(texts)
    deadline = time.monotonic() + timeout
    while (status := client._get_connection()._stub.Insert(request, timeout=timeout).status).code:
        if "reason=memory" not in status.reason or time.monotonic() > deadline:
            raise RuntimeError(status.reason)
