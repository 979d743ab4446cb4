"""The Python package: searches that take and return arrays."""

import numpy as np
import pytest
from pymilvus import DataType, MilvusException

pytestmark = pytest.mark.process

VECTORS = np.array([[n, 1, 0, n % 3] for n in range(20)], np.float32)


def create(client, name, kind=DataType.FLOAT_VECTOR, key=DataType.INT64, dim=4, metric="L2"):
    schema, index = client.create_schema(enable_dynamic_field=True), client.prepare_index_params()
    schema.add_field("id", key, is_primary=True, **({"max_length": 8} if key == DataType.VARCHAR else {}))
    schema.add_field("v", kind, dim=dim)
    schema.add_field("year", DataType.INT16, nullable=True)
    schema.add_field("title", DataType.VARCHAR, max_length=8, default_value="none")
    schema.add_field("doc", DataType.JSON, nullable=True)
    index.add_index("v", "AUTOINDEX", metric_type=metric)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")


@pytest.mark.parametrize("key", [DataType.INT64, DataType.VARCHAR])
def test_the_arrays_have_the_hits_and_fields_of_pymilvus(holdfast, client, name, key):
    create(client, name, key=key)
    rows = [
        {"id": n - 1 if key == DataType.INT64 else f"é{n}", "v": vector, "title": f"t{n}", "doc": {"a": [n]}}
        | ({"year": n, "colour": "red"} if n % 2 else {})
        for n, vector in enumerate(VECTORS)
    ]
    client.insert(name, rows)
    fields = ["v", "year", "title", "doc", "colour"]
    options = {"limit": 3, "filter": "title != {t}", "filter_params": {"t": "t1"}, "output_fields": fields}

    found = holdfast.search(client, name, VECTORS[:2] + 0.25, params={"offset": np.int64(1)}, **options)

    expected = client.search(name, VECTORS[:2] + 0.25, offset=1, **options)
    assert found.ids.tolist() == [hits.ids for hits in expected]
    assert found.distances.tolist() == [hits.distances for hits in expected]
    assert (found.fields["v"].shape, found.fields["v"].dtype) == ((2, 3, 4), np.float32)
    for field in fields:
        assert found.fields[field].tolist() == [[hit["entity"].get(field) for hit in hits] for hits in expected]


def test_query_vectors_with_fewer_hits_are_masked(holdfast, client, name):
    create(client, name)
    assert holdfast.search(client, name, VECTORS[:2]).ids.shape == (2, 0)
    holdfast.insert(client, name, {"id": np.arange(20), "v": VECTORS})

    found = holdfast.search(client, name, [[0, 1, 0, 0.0], [-50, 0, 0, 0]], params={"radius": 3}, output_fields=["v"])

    assert found.ids.tolist() == [[0, 1], [None, None]]
    assert found.distances.tolist() == [[0, 2], [None, None]]
    assert found.fields["v"].tolist() == [VECTORS[:2].tolist(), [[None] * 4] * 2]


@pytest.mark.parametrize(
    ("kind", "dim", "metric", "elements"),
    [
        (DataType.FLOAT_VECTOR, 4, "L2", np.uint8),
        (DataType.FLOAT_VECTOR, 4, "L2", ">f8"),
        (DataType.FLOAT16_VECTOR, 4, "L2", np.float16),
        (DataType.BFLOAT16_VECTOR, 4, "L2", np.int32),
        (DataType.INT8_VECTOR, 4, "L2", np.int64),
        (DataType.BINARY_VECTOR, 32, "HAMMING", np.uint8),
    ],
)
def test_the_field_decides_what_the_elements_mean(holdfast, client, name, kind, dim, metric, elements):
    create(client, name, kind, dim=dim, metric=metric)
    vectors = np.asfortranarray(VECTORS.astype(elements))
    holdfast.insert(client, name, {"id": np.arange(20), "v": vectors})
    found = holdfast.search(client, name, vectors[::7], limit=1)
    assert (found.ids.tolist(), found.distances.tolist()) == ([[0], [7], [14]], [[0]] * 3)


def test_partitions_and_refusals(holdfast, client, name):
    create(client, name)
    client.create_partition(name, "late")
    holdfast.insert(client, name, {"id": np.arange(10), "v": VECTORS[:10]})
    holdfast.insert(client, name, {"id": np.arange(10, 20), "v": VECTORS[10:]}, partition="late")
    assert holdfast.search(client, name, VECTORS[:1], limit=1, partitions=["late"]).ids.tolist() == [[10]]
    with pytest.raises(ValueError, match=r"write \[vector\]"):
        holdfast.search(client, name, VECTORS[0])
    with pytest.raises(MilvusException, match="dimension"):
        holdfast.search(client, name, VECTORS[:, :3])
    with pytest.raises(MilvusException, match='mean "radius"'):
        holdfast.search(client, name, VECTORS, params={"radious": 1})
