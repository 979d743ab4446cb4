"""Encodes whole columns into a request of the Milvus protocol.

pymilvus encodes row by row, and a vector number by number, which takes far longer than the server needs to store them.
Here it gets only the columns that have nulls or rarer types.
"""

from __future__ import annotations

import json
import math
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
# The column in which an export has the dynamic keys of each row.
DYNAMIC = "$meta"


def check_names(schema: dict[str, Any], data: dict[str, Any]) -> None:
    """Refuse a column for which the collection has no place."""
    known = {field["name"] for field in (*schema["fields"], *schema.get("struct_array_fields", []))}
    for name in data:
        if name not in known and not schema["enable_dynamic_field"]:
            raise ValueError(f"the collection has no field {name}, and no dynamic fields: leave that column out")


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
        if kind in ("INT8", "INT16", "INT32", "INT64"):
            values = _as_integers(values, column)
        elif kind == "SPARSE_FLOAT_VECTOR":
            values = [_sparse(value) if isinstance(value, str) else value for value in values]
        has_nulls = any(value is None for value in values)
        if has_nulls and kind and _needs_values(fields[name]):
            raise ValueError("the value is missing, and the field is not nullable")
        if kind in LISTS and not has_nulls:
            _add_scalars(request.fields_data.add(field_name=name), fields[name], values)
        elif kind or name in structs:
            others[name] = values
        else:
            dynamic[name] = values
    if others:
        given_fields, given_structs = ([it[name] for name in others if name in it] for it in (fields, structs))
        encoded = Prepare._parse_row_request(type(request)(), given_fields, given_structs, False, _rows(others))
        request.fields_data.extend(encoded.fields_data)
    if dynamic:
        _add_dynamic(
            request.fields_data.add(field_name=DYNAMIC, is_dynamic=True), [_keys(row) for row in _rows(dynamic)]
        )


def _needs_values(field: dict[str, Any]) -> bool:
    """Whether a field refuses ``None``. JSON has a null of its own."""
    is_optional = field.get("nullable") or field.get("auto_id") or "default_value" in field
    return not is_optional and field["type"].name != "JSON"


def _rows(data: dict[str, list[Any]]) -> list[dict[str, Any]]:
    return [dict(zip(data, values)) for values in zip(*data.values())]  # noqa: B905 - Python 3.9 has no `strict`


def _as_integers(values: list[Any], column: Any) -> list[Any]:
    """Convert whole floats, with NaN for a gap. That is how pandas and NumPy hold integers of which some are missing."""
    # From here on, floats of the column's size lack some integers.
    exact_end = 2 ** {2: 11, 4: 24}.get(getattr(getattr(column, "dtype", None), "itemsize", 8), 53)

    def convert(value: float) -> int | None:
        if math.isnan(value):
            return None
        if not value.is_integer():
            raise ValueError(f"{value} is not a whole number")
        if abs(value) >= exact_end:
            raise ValueError(f"the float {value} may have lost digits: read its column as integers, with dtype='Int64'")
        return int(value)

    return [convert(value) if isinstance(value, float) else value for value in values]


def _sparse(text: str) -> dict[int, float]:
    """Read a sparse vector as an export has it, such as ``{"7": 0.5}``."""
    return {int(index): value for index, value in json.loads(text).items()}


def _keys(row: dict[str, Any]) -> dict[str, Any]:
    """Return the dynamic keys of a row: those in its ``$meta``, and its other values."""
    packed = row.pop(DYNAMIC, None)
    keys = json.loads(packed) if isinstance(packed, (str, bytes)) else packed
    if keys is None:
        return row
    if not isinstance(keys, dict):
        raise ValueError(f"{DYNAMIC} needs an object of dynamic keys, or its JSON text")
    if twice := keys.keys() & row.keys():
        raise ValueError(f"the key {min(twice)} is in {DYNAMIC}, and is a column too: leave one out")
    return keys | row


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
    kind, matrix = as_elements(kind, matrix, f"the vectors of {name}")
    data = matrix.tobytes()
    column.type, column.vectors.dim = DataType[kind], dim
    if kind == "FLOAT_VECTOR":
        # In protobuf, a list of floats is the tag of its field, its length in bytes, and those bytes.
        column.vectors.float_vector.ParseFromString(b"\x0a" + varint(len(data)) + data)
    else:
        setattr(column.vectors, kind.lower(), data)


def as_elements(kind: str, matrix: Any, subject: str) -> tuple[str, Any]:
    """Convert vectors for a field of this type. Return the type as which they are sent, and the converted matrix."""
    if matrix.dtype == "float32" and kind == "FLOAT_VECTOR":
        return kind, matrix
    if matrix.dtype.name != ELEMENTS[kind]:
        if matrix.dtype.kind not in "biuf" and matrix.dtype.name != "bfloat16":
            raise ValueError(f"{subject} need numbers, and these have {matrix.dtype}")
        if "FLOAT" in kind:
            # The server rounds 32-bit floats to the type of the field.
            kind = "FLOAT_VECTOR"
        elif (matrix.astype(ELEMENTS[kind]) != matrix).any():
            raise ValueError(f"{subject} have numbers that are not {ELEMENTS[kind]}")
    return kind, matrix.astype(ELEMENTS[kind], copy=False)


def varint(number: int) -> bytes:
    """Encode a length as protobuf does."""
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)
