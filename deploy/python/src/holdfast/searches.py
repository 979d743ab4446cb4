"""Searches for the rows of an array through a client of pymilvus, and returns arrays.

pymilvus makes an object of each number of a query and of each hit, which takes longer than the search does.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from holdfast import columns, encoding

if TYPE_CHECKING:
    from pymilvus import MilvusClient

# For each type as which query vectors are sent, its name in the protocol's `PlaceholderType`.
PLACEHOLDERS = {
    "FLOAT_VECTOR": "FloatVector",
    "INT8_VECTOR": "Int8Vector",
    "BINARY_VECTOR": "BinaryVector",
}
# For each simple type, NumPy's name for its values.
VALUES = {
    "BOOL": "bool",
    "INT8": "int8",
    "INT16": "int16",
    "INT32": "int32",
    "INT64": "int64",
    "FLOAT": "float32",
    "DOUBLE": "float64",
    "VARCHAR": "object",
    "TEXT": "object",
}


@dataclass(frozen=True)
class Hits:
    """The hits of a search. Each array has a row for each query vector, and its best hit first.

    If the query vectors differ in their numbers of hits, the arrays are masked beyond each one's last hit.
    """

    ids: Any
    distances: Any
    #: The values of each output field. A vector field has a third axis.
    fields: dict[str, Any]


def search(
    client: MilvusClient,
    collection: str,
    vectors: Any,
    *,
    limit: int = 10,
    filter: str = "",
    filter_params: Mapping[str, Any] | None = None,
    output_fields: Sequence[str] = (),
    anns_field: str = "",
    params: Mapping[str, Any] | None = None,
    partitions: Sequence[str] = (),
    namespace: str | None = None,
    consistency_level: str | None = None,
    timeout: float | None = None,
) -> Hits:
    """Find the nearest rows for each of these dense vectors.

    ``params`` has the further parameters of the search, such as ``{"recall": 0.95}``. A refusal of the server raises
    pymilvus's ``MilvusException``.
    """
    from pymilvus.client import ts_utils
    from pymilvus.grpc_gen import milvus_pb2

    if isinstance(output_fields, str) or isinstance(partitions, str):
        raise TypeError("output_fields and partitions are lists of names")
    handler, context = client._get_connection(), client._generate_call_context()
    matrix = _matrix(vectors)
    # The server rounds 32-bit floats to the type of a field of floats. Only the schema says what integers stand for.
    kind = "FLOAT_VECTOR"
    if matrix.dtype.kind in "biu":
        kind = _type_of_field(handler.describe_collection(collection, timeout=timeout, context=context), anns_field)
    kind, matrix = encoding.as_elements(kind, matrix, "the query vectors")

    consistency: dict[str, Any] = {"consistency_level": consistency_level}
    is_default = ts_utils.construct_guarantee_ts(collection, consistency, handler.server_address, context.get_db_name())
    request = milvus_pb2.SearchRequest(
        collection_name=collection,
        placeholder_group=_placeholders(kind, matrix),
        nq=len(matrix),
        dsl=filter,
        dsl_type=1,
        use_default_consistency=is_default,
        **consistency,
    )
    request.search_params.add(key="topk", value=str(limit))
    if anns_field:
        request.search_params.add(key="anns_field", value=anns_field)
    if params:
        request.search_params.add(key="params", value=json.dumps(dict(params), default=lambda it: it.tolist()))
    if filter_params:
        from pymilvus.client.prepare import Prepare

        for name, value in Prepare.prepare_expression_template(filter_params).items():
            request.expr_template_values[name].CopyFrom(value)
    if output_fields or partitions:
        request.output_fields.extend(output_fields)
        request.partition_names.extend(partitions)
    if namespace is not None:
        request.namespace = namespace
    return _hits(_with_retries()(handler, request, timeout=timeout, context=context))


def _matrix(vectors: Any) -> Any:
    matrix = columns.as_matrix(vectors)
    if matrix is None or matrix.ndim != 2 or not matrix.size:
        raise ValueError("the query vectors must be a matrix with a row for each: write [vector] for a single one")
    return matrix


def _type_of_field(schema: dict[str, Any], name: str) -> str:
    """Return the type of the dense vector field that has this name, or else of all of them."""
    fields = [field for field in schema["fields"] if field["name"] == name or not name]
    kinds = {field["type"].name for field in fields} & encoding.ELEMENTS.keys()
    if len(kinds) != 1:
        raise ValueError("anns_field must name a field of dense vectors")
    return str(kinds.pop())


def _placeholders(kind: str, matrix: Any) -> bytes:
    """Encode a ``PlaceholderGroup``. In protobuf, each vector is the tag of its field, its length, and its bytes."""
    data, size = matrix.tobytes(), matrix.shape[1] * matrix.itemsize
    head = b"\x1a" + encoding.varint(size)
    value = _placeholder_head(kind) + head + head.join([data[at : at + size] for at in range(0, len(data), size)])
    return b"\x0a" + encoding.varint(len(value)) + value


@functools.cache
def _placeholder_head(kind: str) -> bytes:
    from pymilvus.grpc_gen import common_pb2

    return bytes(common_pb2.PlaceholderValue(tag="$0", type=PLACEHOLDERS[kind]).SerializeToString())


@functools.cache
def _with_retries() -> Any:
    """Return a function that sends a search, and repeats it as pymilvus does."""
    from pymilvus.client.utils import check_status
    from pymilvus.decorators import retry_on_rpc_failure

    def search(handler: Any, request: Any, *, timeout: float | None, context: Any) -> Any:
        answer = handler._stub.Search(request, timeout=timeout, metadata=(("dbname", context.get_db_name()),))
        check_status(answer.status)
        return answer.results

    return retry_on_rpc_failure()(search)


def _hits(results: Any) -> Hits:
    import numpy as np

    counts = results.topks[:]
    width = max(counts)
    is_hit = None if min(counts) == width else np.arange(width) < np.array(counts)[:, None]

    def by_query(values: Any) -> Any:
        shape = (len(counts), width, *values.shape[1:])
        if is_hit is None:
            return values.reshape(shape)
        padded = np.ma.masked_all(shape, values.dtype)
        padded[is_hit] = values
        return padded

    keys = results.ids
    ids = np.array(keys.str_id.data[:], object) if keys.HasField("str_id") else np.array(keys.int_id.data, np.int64)
    fields = {name: by_query(values) for name, values in _fields(results).items()} if results.fields_data else {}
    return Hits(by_query(ids), by_query(np.array(results.scores, np.float32)), fields)


def _fields(results: Any) -> dict[str, Any]:
    """Return the values of each output field for all hits. pymilvus decodes those that have nulls or rarer types."""
    import numpy as np
    from pymilvus.client.search_result import SearchResult

    simple = {column.field_name: _simple_values(column) for column in results.fields_data}
    fields = {name: values for name, values in simple.items() if values is not None}
    if len(fields) < len(simple):
        rows = [dict(hit["entity"]) for hits in SearchResult(results) for hit in hits]
        asked = (name for name in results.output_fields if name != encoding.DYNAMIC)
        for name in dict.fromkeys([*asked, *(name for row in rows for name in row)]):
            if name not in fields:
                fields[name] = np.fromiter((row.get(name) for row in rows), object, len(rows))
    return fields


def _simple_values(column: Any) -> Any:
    """Convert a column of numbers, texts or 32-bit vectors that has no nulls. ``None`` for any other."""
    import numpy as np
    from pymilvus import DataType

    kind = DataType(column.type).name
    if not all(column.valid_data) or not all(column.scalars.valid_data) or not all(column.vectors.valid_data):
        return None
    if kind in VALUES:
        return np.array(getattr(column.scalars, encoding.LISTS[kind]).data[:], VALUES[kind])
    if kind == "FLOAT_VECTOR" and column.vectors.dim:
        return np.array(column.vectors.float_vector.data, np.float32).reshape(-1, column.vectors.dim)
    return None
