"""A `FloatVector` field with `stored_as` stores 16 bits, and clients send and receive 32-bit floats."""

import base64
from contextlib import closing

import numpy as np
import pytest
from expect import PARAMETER, refused
from pymilvus import AnnSearchRequest, DataType, MilvusClient, RRFRanker
from rest_client import Rest
from rest_client import rest as rest
from rounded import (
    DIM,
    VECTORS,
    check_collection,
    check_rows,
    create,
    is_rounded,
    rounded,
    rows_of,
    schema_of,
    wide_schema,
)


def pages(iterator) -> list:
    with closing(iterator):
        return [one for page in iter(lambda: list(iterator.next()), []) for one in page]


def test_every_read_returns_the_rounded_floats(client: MilvusClient, rest: Rest, name: str) -> None:
    create(client, name)
    create(client, name)
    client.insert(name, rows_of(range(20)))
    client.flush(name)
    client.insert(name, rows_of(range(20, 28)))
    in_base64 = {"id": 29, "v": base64.b64encode(VECTORS[29].tobytes()).decode()}
    rest("entities/insert", collectionName=name, data=[*rows_of([28]), in_base64])
    keys, query = range(30), VECTORS[3].tolist()

    check_collection(client, name, keys)
    check_rows(client.get(name, [3, 25]), [3, 25])
    check_rows(pages(client.query_iterator(name, batch_size=7, output_fields=["v"])), keys)
    check_rows(rest("entities/query", collectionName=name, filter="id >= 0"), keys)
    check_rows(rest("entities/search", collectionName=name, data=[query], limit=99, outputFields=["v"]), keys)
    [described] = [it for it in rest("collections/describe", collectionName=name)["fields"] if it["name"] == "v"]
    assert described["type"] == "FloatVector" and {"key": "stored_as", "value": "float16"} in described["params"]

    distances = ((rounded(VECTORS[:30]) - rounded(VECTORS[3])) ** 2).sum(axis=1)
    for hits in (
        client.search(name, [query], limit=99, output_fields=["v"])[0],
        client.search(name, ids=[3], anns_field="v", limit=99, output_fields=["v"])[0],
        pages(client.search_iterator(name, [query], batch_size=7, output_fields=["v"])),
    ):
        check_rows(hits, keys)
        assert [hit["id"] for hit in hits] == np.argsort(distances).tolist()
        assert [hit["distance"] for hit in hits] == pytest.approx(np.sort(distances), rel=1e-5)
    request = AnnSearchRequest([query], "v", {}, 99)
    check_rows(client.hybrid_search(name, [request], RRFRanker(), limit=99, output_fields=["v"])[0], keys)


def test_upserts_round_new_vectors_and_keep_stored_ones(client: MilvusClient, name: str) -> None:
    create(client, name)
    client.insert(name, [{"id": key, "v": [1.0] * DIM} for key in (0, 1)] + rows_of([2, 3]))
    client.flush(name)
    client.upsert(name, rows_of([0]))
    client.upsert(name, [{"id": 1, "v": VECTORS[1]}], partial_update=True)
    client.upsert(name, [{"id": 2, "n": -1}], partial_update=True)
    client.upsert(name, list(client.get(name, [3])))
    check_collection(client, name, range(4))


def test_an_added_field_is_rounded_and_may_be_null(client: MilvusClient, rest: Rest, name: str) -> None:
    create(client, name)
    client.insert(name, rows_of([0]))
    client.flush(name)
    params = {"dim": DIM, "stored_as": "float16"}
    field = {"fieldName": "added", "dataType": "FloatVector", "nullable": True, "elementTypeParams": params}
    rest("collections/fields/add", collectionName=name, schema=field)
    rows = [row | {"added": row["v"] if row["id"] % 2 else None} for row in rows_of(range(1, 5))]
    rest("entities/insert", collectionName=name, data=rows)
    assert is_rounded(client, name, "added")
    found = client.query(name, "id >= 0", ["added"])
    assert [row["id"] for row in found if row["added"] is None] == [0, 2, 4]
    check_rows([row for row in found if row["added"] is not None], [1, 3], "added")


@pytest.mark.parametrize(
    ("value", "cause"),
    [(-65520.0, "value -65520 does not fit into float16, which ends at ±65504"), (1e-9, "rounds all its values to 0")],
)
def test_a_vector_that_does_not_fit_is_refused(client: MilvusClient, name: str, value: float, cause: str) -> None:
    create(client, name)
    unfit, message = [0.0] * (DIM - 1) + [value], f"{cause}.*: scale the vectors, or use a field without stored_as"
    for write in (client.insert, client.upsert):
        with refused(PARAMETER, rf"{message}\[field=v\]\[row number=1\]"):
            write(name, [*rows_of([0]), {"id": 1, "n": 1, "v": unfit}])
    with refused(PARAMETER, rf"{message}\[field=v\]\[query=0\]"):
        client.search(name, [unfit])
    check_collection(client, name, [])

    client.insert(name, [{"id": 0, "v": [0.0] * DIM}, {"id": 1, "v": [65519.0, 1e-9] * (DIM // 2)}])
    assert [list(row["v"][:2]) for row in client.get(name, [0, 1])] == [[0, 0], [65504, 0]]


def test_the_parameter_is_only_for_new_plain_float_vectors(client: MilvusClient, name: str) -> None:
    with refused(PARAMETER, 'stored_as must be `float16`, not "bfloat16"'):
        client.create_collection(name, schema=schema_of(stored_as="bfloat16"))
    with refused(PARAMETER, "stored_as is for FloatVector, not for Float16Vector"):
        client.create_collection(name, schema=schema_of(kind=DataType.FLOAT16_VECTOR))
    struct = client.create_struct_field_schema().add_field("part", DataType.FLOAT_VECTOR, dim=DIM)
    schema = schema_of()
    schema.add_field("parts", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct, max_capacity=2)
    schema.struct_fields[0].fields[0].params["stored_as"] = "float16"
    with refused(PARAMETER, "stored_as is not for the vectors of a struct: declare them as Float16Vector"):
        client.create_collection(name, schema=schema)

    client.create_collection(name, schema=wide_schema())
    with refused(PARAMETER, "stored_as can't be altered.*: add a new field"):
        client.alter_collection_field(name, "v", {"stored_as": "float16"})
    with refused(PARAMETER, "different"):
        create(client, name)
    assert not is_rounded(client, name)
