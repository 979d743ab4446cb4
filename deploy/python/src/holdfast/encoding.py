"""Encodes whole columns into a request of the Milvus protocol.

pymilvus encodes row by row, and a vector number by number, which takes far longer than the server needs to store them.
Here it gets only the columns that have nulls or rarer types.
"""

from __future__ import annotations

import json
from typing import Any

from holdfast import columns

# For each type of dense vectors, NumPy's name for its elements.
ELEMENTS = {
    "FLOAT_VECTOR": "float32",
    "FLOAT16_VECTOR": "float16",
    "BFLOAT16_VECTOR": "bfloat16",
    "INT8_VECTOR": "int8",
    "BINARY_VECTOR": "uint8",
}
# For each simple type, the list that holds its values in a request.
LISTS = {
    "BOOL": "bool_data",
    "INT8": "int_data",
    "INT16": "int_data",
    "INT32": "int_data",
    "INT64": "long_data",
    "FLOAT": "float_data",
    "DOUBLE": "double_data",
    "VARCHAR": "string_data",
    "TEXT": "string_data",
}


def add_columns(request: Any, schema: dict[str, Any], data: dict[str, Any]) -> None:
    """Add columns to an insert or upsert, for a collection that pymilvus describes as ``schema``."""
    from pymilvus.client.prepare import Prepare

    fields = {field["name"]: field for field in schema["fields"]}
    structs = {struct["name"]: struct for struct in schema.get("struct_array_fields", [])}
    dynamic, others = {}, {}
    for name, column in data.items():
        kind = fields[name]["type"].name if name in fields else None
        if kind in ELEMENTS and (matrix := columns.as_matrix(column)) is not None:
            _add_vectors(request.fields_data.add(field_name=name), fields[name], matrix)
            continue
        values = columns.as_values(column)
        if kind in LISTS and not any(value is None for value in values):
            _add_scalars(request.fields_data.add(field_name=name), fields[name], values)
        elif kind or name in structs:
            others[name] = values
        elif schema["enable_dynamic_field"]:
            dynamic[name] = values
        else:
            raise ValueError(f"the collection has no field {name}, and no dynamic fields: leave that column out")
    if others:
        given_fields, given_structs = ([it[name] for name in others if name in it] for it in (fields, structs))
        encoded = Prepare._parse_row_request(type(request)(), given_fields, given_structs, False, _rows(others))
        request.fields_data.extend(encoded.fields_data)
    if dynamic:
        _add_dynamic(request.fields_data.add(field_name="$meta", is_dynamic=True), _rows(dynamic))


def _rows(data: dict[str, list[Any]]) -> list[dict[str, Any]]:
    return [dict(zip(data, values)) for values in zip(*data.values())]  # noqa: B905 - Python 3.9 has no `strict`


def _add_scalars(column: Any, field: dict[str, Any], values: list[Any]) -> None:
    column.type = field["type"]
    try:
        getattr(column.scalars, LISTS[field["type"].name]).data.extend(values)
    except (TypeError, ValueError) as error:
        raise ValueError(f"the field {field['name']} needs values of {field['type'].name}: {error}") from error


def _add_dynamic(column: Any, rows: list[dict[str, Any]]) -> None:
    from pymilvus import DataType

    def as_json(value: Any) -> Any:
        if not hasattr(value, "tolist"):
            raise TypeError(f"a dynamic field can't hold the {type(value).__name__} {value!r}: convert its column")
        return columns.as_values(value.reshape(1, *value.shape))[0]

    encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=as_json).encode
    column.type = DataType.JSON
    column.scalars.json_data.data.extend([encode(row).encode() for row in rows])


def _add_vectors(column: Any, field: dict[str, Any], matrix: Any) -> None:
    """Fill a column of a request with the bytes of a matrix."""
    from pymilvus import DataType

    name, kind, dim = field["name"], field["type"].name, int(field["params"]["dim"])
    width = dim // 8 if kind == "BINARY_VECTOR" else dim
    if matrix.shape[1:] != (width,):
        raise ValueError(f"a vector of {name} needs {width} elements, and these have the shape {matrix.shape[1:]}")
    if matrix.dtype.name != ELEMENTS[kind]:
        if matrix.dtype.kind not in "biuf" and matrix.dtype.name != "bfloat16":
            raise ValueError(f"the vectors of {name} need numbers, and these have {matrix.dtype}")
        if "FLOAT" in kind:
            # The server rounds 32-bit floats to the type of the field.
            kind = "FLOAT_VECTOR"
        elif (matrix.astype(ELEMENTS[kind]) != matrix).any():
            raise ValueError(f"the vectors of {name} have numbers that are not {ELEMENTS[kind]}")
    data = matrix.astype(ELEMENTS[kind], copy=False).tobytes()
    column.type, column.vectors.dim = DataType[kind], dim
    if kind == "FLOAT_VECTOR":
        # In protobuf, a list of floats is the tag of its field, its length in bytes, and those bytes.
        column.vectors.float_vector.ParseFromString(b"\x0a" + _varint(len(data)) + data)
    else:
        setattr(column.vectors, kind.lower(), data)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)
