"""Every data type, with values for it and their forms in requests and answers."""

import base64
import json
from datetime import datetime

import ml_dtypes
import numpy as np
from pymilvus import DataType, MilvusClient

DIM = 8

#: The options of each type, and values in their JSON form. The last one is also a default, if the type can have one.
TYPES = {
    DataType.BOOL: ({}, [False, True]),
    DataType.INT8: ({}, [-128, 127, 0, -1]),
    DataType.INT16: ({}, [-32768, 0, 32767]),
    DataType.INT32: ({}, [-(2**31), 0, 2**31 - 1]),
    DataType.INT64: ({}, [-(2**63), 2**63 - 1, 0, 2**53 + 1]),
    DataType.FLOAT: ({}, [0.1, -3.4e38, 1.2e-38, 0.5]),
    DataType.DOUBLE: ({}, [-1.7e308, 5e-324, 1 / 7, 0.1]),
    DataType.VARCHAR: ({"max_length": 400}, ["", 'a, "b"\n', "x" * 400, "zwölf 漢字 🦀"]),
    DataType.TEXT: ({}, ["", "long " * 14_000, "short", 'a, "b"\n', "zwölf 漢字 🦀"]),
    DataType.TIMESTAMPTZ: (
        {},
        [
            "1969-12-31T23:59:59.999999Z",
            "9999-12-31T12:00:00Z",
            "2024-11-03T01:30:00-05:00",
            "2025-05-01T12:00:00+08:00",
        ],
    ),
    DataType.GEOMETRY: ({}, ["LINESTRING (0 0, 1.5 -2)", "POLYGON ((0 0, 4 0, 4 4, 0 0))", "POINT (13.4 52.5)"]),
    DataType.JSON: ({}, [{"a": 1}, [1, "two", None], 12.5, {"deep": {"er": [{}], "u": "é"}}, True]),
    DataType.FLOAT_VECTOR: ({"dim": DIM}, [[0.1] * DIM, [-3.0, 2.5] * 4]),
    DataType.FLOAT16_VECTOR: ({"dim": DIM}, [[0.5] * DIM, [-3.0, 2048.0] * 4]),
    DataType.BFLOAT16_VECTOR: ({"dim": DIM}, [[0.5] * DIM, [-3.0, 2.0**100] * 4]),
    DataType.INT8_VECTOR: ({"dim": DIM}, [[1] * DIM, [-128, 127] * 4]),
    DataType.BINARY_VECTOR: ({"dim": 2 * DIM}, [[0, 255], [129, 7]]),
    DataType.SPARSE_FLOAT_VECTOR: ({}, [{"0": 1.0}, {"7": 0.5, "4294967294": 3.0}]),
}
DENSE = {
    DataType.FLOAT_VECTOR: np.float32,
    DataType.FLOAT16_VECTOR: np.float16,
    DataType.BFLOAT16_VECTOR: ml_dtypes.bfloat16,
    DataType.INT8_VECTOR: np.int8,
    DataType.BINARY_VECTOR: np.uint8,
}
METRICS = {DataType.BINARY_VECTOR: "HAMMING", DataType.SPARSE_FLOAT_VECTOR: "IP"}
VECTORS = [kind for kind in TYPES if kind.name.endswith("VECTOR")]
#: What arrays and structs can hold, and what can have a default.
ELEMENTS = [kind for kind in TYPES if kind <= DataType.VARCHAR]
WITH_DEFAULT = [*ELEMENTS, DataType.TIMESTAMPTZ, DataType.GEOMETRY]


class Plain:
    """The values of a type."""

    def __init__(self, kind):
        self.kind, (self.options, self.values) = kind, TYPES[kind]

    def declare(self, schema, name, **more):
        schema.add_field(name, self.kind, **self.options, **more)

    def value(self, turn):
        return self.values[turn % len(self.values)]

    def sent(self, value):
        """The value as pymilvus takes it."""
        if self.kind == DataType.BINARY_VECTOR:
            return bytes(value)
        if self.kind == DataType.SPARSE_FLOAT_VECTOR:
            return self.normal(value)
        return np.array(value, DENSE[self.kind]) if self.kind in DENSE else value

    def normal(self, value):
        """The same for a value however pymilvus, REST or a file gives it."""
        if self.kind in DENSE:
            value = base64.b64decode(value) if isinstance(value, str) else value
            value = value[0] if isinstance(value[0], bytes) else value
            read = np.frombuffer if isinstance(value, bytes) else np.array
            return read(value, DENSE[self.kind]).tobytes()
        match self.kind:
            case DataType.SPARSE_FLOAT_VECTOR:
                return {int(index): weight for index, weight in value.items()}
            case DataType.FLOAT:
                return np.float32(value)
            case DataType.TIMESTAMPTZ:
                return datetime.fromisoformat(value)
            case DataType.JSON:
                return json.loads(value) if isinstance(value, str) else value
        return type(value), value


class Array:
    """Arrays of a type, with up to three elements."""

    def __init__(self, kind):
        self.element = Plain(kind)

    def declare(self, schema, name, **more):
        options = {"element_type": self.element.kind, "max_capacity": 3, **self.element.options}
        schema.add_field(name, DataType.ARRAY, **options, **more)

    def value(self, turn):
        return [self.element.value(turn + at) for at in range(turn % 4)]

    def sent(self, value):
        return value

    def normal(self, value):
        if isinstance(value, dict):
            [wrapped] = value["Data"].values()
            value = wrapped["data"]
        return [self.element.normal(element) for element in value]


class Structs:
    """Arrays of up to three structs, with a field of each of these types."""

    def __init__(self, *kinds):
        self.members = {kind.name.lower(): Plain(kind) for kind in kinds}

    def declare(self, schema, name, **more):
        struct = MilvusClient.create_struct_field_schema()
        for member, plain in self.members.items():
            plain.declare(struct, member)
        schema.add_field(
            name, DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct, max_capacity=3, **more
        )

    def value(self, turn):
        return [{name: plain.value(turn + at) for name, plain in self.members.items()} for at in range(turn % 4)]

    def sent(self, value):
        return [{name: plain.sent(struct[name]) for name, plain in self.members.items()} for struct in value]

    def normal(self, value):
        return [{name: plain.normal(struct[name]) for name, plain in self.members.items()} for struct in value]
