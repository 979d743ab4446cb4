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
    column.float_vector.ParseFromString(_float_array(vectors))
    return request


def _float_array(vectors: np.ndarray) -> bytes:
    floats = vectors.astype("<f4").tobytes()
    # Field 1 of FloatArray, packed; its length as a varint of five bytes.
    length = bytes(len(floats) >> 7 * i & 0x7F | (0x80 if i < 4 else 0) for i in range(5))
    return b"\x0a" + length + floats


def insert(
    client: MilvusClient, collection: str, first_id: int, vectors: np.ndarray, texts=(), timeout: float = 600
) -> None:
    """Stores rows with consecutive keys, and any `texts` as `t`. Tries again while the server has no memory."""
    request = insert_request(collection, range(first_id, first_id + len(vectors)), vectors)
    if texts:
        request.fields_data.add(field_name="t", type=DataType.VARCHAR).scalars.string_data.data.extend(texts)
    send(client, request, timeout)


def replace(client: MilvusClient, collection: str, ids, vectors: np.ndarray, timeout: float = 600) -> None:
    """Like `insert`, with any keys. The rows replace those that have them."""
    send(client, insert_request(collection, ids, vectors), timeout)


def insert_lists(client: MilvusClient, collection: str, first_id: int, lists, timeout: float = 600) -> None:
    """Like `insert`, for a collection with `id` and an array of structs `s` whose only field is the vector `v`."""
    request = milvus_pb2.InsertRequest(collection_name=collection, num_rows=len(lists))
    ids = request.fields_data.add(field_name="id", type=DataType.INT64).scalars.long_data
    ids.data.extend(range(first_id, first_id + len(lists)))
    struct = request.fields_data.add(field_name="s", type=DataType._ARRAY_OF_STRUCT).struct_arrays
    column = struct.fields.add(field_name="v", type=DataType._ARRAY_OF_VECTOR).vectors
    column.dim = column.vector_array.dim = lists[0].shape[1]
    column.vector_array.element_type = DataType.FLOAT_VECTOR
    for vectors in lists:
        column.vector_array.data.add(dim=column.dim).float_vector.ParseFromString(_float_array(vectors))
    send(client, request, timeout)


def send(client: MilvusClient, request: milvus_pb2.InsertRequest, timeout: float) -> None:
    """Sends an insert, and tries again while the server has no memory."""
    deadline = time.monotonic() + timeout
    while (status := client._get_connection()._stub.Insert(request, timeout=timeout).status).code:
        if "reason=memory" not in status.reason or time.monotonic() > deadline:
            raise RuntimeError(status.reason)
