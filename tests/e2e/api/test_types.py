"""Defaults, dynamic keys, generated keys and vectors come back unchanged. `test_all_types.py` has every type."""

import numpy as np
import pytest
from exact import DENSE
from pymilvus import DataType

ROWS = 40

DEFAULTED = [
    ("d_int8", DataType.INT8, {"default_value": -5}, -5),
    ("d_int64", DataType.INT64, {"default_value": 2**40}, 2**40),
    ("d_bool", DataType.BOOL, {"default_value": True}, True),
    ("d_float", DataType.FLOAT, {"default_value": 0.5}, 0.5),
    ("d_double", DataType.DOUBLE, {"default_value": 0.1}, 0.1),
    ("d_varchar", DataType.VARCHAR, {"default_value": "none given", "max_length": 20}, "none given"),
]


def test_missing_values_become_the_default_or_null(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    for field, kind, options, _ in DEFAULTED:
        schema.add_field(field, kind, **options)
    schema.add_field("nothing", DataType.INT32, nullable=True)
    schema.add_field("both", DataType.INT32, nullable=True, default_value=8)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    client.insert(name, {"id": 1, "v": [0, 0]})
    client.insert(name, {"id": 2, "v": [0, 0], **{f: None for f, *_ in DEFAULTED}, "nothing": None, "both": None})
    client.insert(name, {"id": 3, "v": [0, 0], "d_int8": 1, "nothing": 2, "both": 3, "d_varchar": ""})
    for stage in ("growing", "flushed"):
        rows = {r["id"]: r for r in client.query(name, filter="id > 0", output_fields=["*"])}
        for key in (1, 2):
            for field, _, _, want in DEFAULTED:
                assert repr(rows[key][field]) == repr(want), (stage, key, field, rows[key][field])
            assert rows[key]["nothing"] is None and rows[key]["both"] == 8, stage
        assert (rows[3]["d_int8"], rows[3]["nothing"], rows[3]["both"], rows[3]["d_varchar"]) == (1, 2, 3, "")
        client.flush(name)


def test_dynamic_keys_keep_their_json_types(client, name):
    client.create_collection(name, dimension=2, metric_type="L2", consistency_level="Strong")
    extras = [
        {"i": 1, "f": 1.5, "s": "text", "b": True, "n": None, "l": [1, "a"], "o": {"k": [1]}},
        {"i": 2**53 + 1, "ключ": "unicode key"},
        {},
    ]
    client.insert(name, [{"id": i, "vector": [i, 0], **e} for i, e in enumerate(extras)])
    for _ in range(2):
        rows = {r["id"]: r for r in client.query(name, filter="id >= 0", output_fields=["*"])}
        for i, e in enumerate(extras):
            assert {k: v for k, v in rows[i].items() if k not in ("id", "vector")} == e
        some = {r["id"]: r for r in client.query(name, filter="id >= 0", output_fields=["i", "s"])}
        assert some[0] == {"id": 0, "i": 1, "s": "text"}
        assert some[1] == {"id": 1, "i": 2**53 + 1}
        hit = client.search(name, [[0, 0]], limit=1, output_fields=["o"])[0][0]
        assert hit["entity"] == {"o": {"k": [1]}}
        client.flush(name)


def test_the_server_generates_string_keys_too(client, name):
    schema = client.create_schema(auto_id=True)
    schema.add_field("id", DataType.VARCHAR, is_primary=True, max_length=64)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    keys = client.insert(name, [{"v": [i, 0]} for i in range(3)])["ids"]
    assert len(set(keys)) == 3 and all(isinstance(k, str) for k in keys)
    assert [h["id"] for h in client.search(name, ids=[keys[1]], limit=1)[0]] == [keys[1]]
    with pytest.raises(Exception, match="(?i)auto.?id|id"):
        client.insert(name, {"id": "mine", "v": [9, 9]})
    client.alter_collection_properties(name, {"allow_insert_auto_id": "true"})
    client.insert(name, {"id": "mine", "v": [9, 9]})
    assert [float(x) for x in client.get(name, "mine")[0]["v"]] == [9, 9]
    # The keys that the server would generate next.
    [last] = client.insert(name, {"v": [0, 0]})["ids"]
    given = [str(int(last) + step) for step in range(1, 100)]
    client.insert(name, [{"id": key, "v": [7, 7]} for key in given])
    client.alter_collection_properties(name, {"auto_id.floor": "0"})
    floor = int(client.describe_collection(name)["properties"]["auto_id.floor"])
    assert int(client.insert(name, {"v": [0, 0]})["ids"][0]) >= floor > int(given[-1])


@pytest.mark.parametrize("nullable", [False, True], ids=["required", "nullable"])
@pytest.mark.parametrize("kind", DENSE, ids=lambda k: k.name)
def test_dense_vectors_are_returned_bit_for_bit(client, name, kind, nullable):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", getattr(DataType, kind.name), dim=kind.dim, nullable=nullable)
    index = client.prepare_index_params()
    index.add_index("v", index_type="AUTOINDEX", metric_type=kind.metrics[0])
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    base = kind.make(np.random.default_rng(5), ROWS)
    null = {i for i in range(ROWS) if nullable and i % 3 == 1}
    client.insert(name, [{"id": i, "v": None if i in null else kind.send(base[i])} for i in range(ROWS)])
    for stage in ("growing", "flushed"):
        rows = client.query(name, filter="id >= 0", output_fields=["id", "v"])
        assert len(rows) == ROWS
        for r in rows:
            if r["id"] in null:
                assert r["v"] is None, (stage, r)
            else:
                assert kind.read(r["v"]).tobytes() == base[r["id"]].tobytes(), (stage, r["id"])
        hits = client.search(name, [kind.send(base[0])], limit=ROWS, output_fields=["v"])[0]
        assert len(hits) == ROWS - len(null), f"{stage}: a row without a vector must not be a hit"
        for h in hits:
            assert kind.read(h["entity"]["v"]).tobytes() == base[h["id"]].tobytes(), stage
        client.flush(name)


@pytest.mark.parametrize("nullable", [False, True], ids=["required", "nullable"])
def test_sparse_vectors_are_returned_unchanged(client, name, nullable):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.SPARSE_FLOAT_VECTOR, nullable=nullable)
    index = client.prepare_index_params()
    index.add_index("v", index_type="SPARSE_INVERTED_INDEX", metric_type="IP")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    sent = {
        0: {0: 1.0},
        1: {5: 0.25, 2: 0.5},
        2: {2**32 - 2: 3.0, 7: 1e-30},
        3: {i: float(i) for i in range(1, 1000, 3)},
    }
    if nullable:
        sent[4] = None
    client.insert(name, [{"id": i, "v": v} for i, v in sent.items()])
    for stage in ("growing", "flushed"):
        rows = {r["id"]: r["v"] for r in client.query(name, filter="id >= 0", output_fields=["v"])}
        for i, v in sent.items():
            want = None if v is None else {k: float(np.float32(x)) for k, x in v.items()}
            assert rows[i] == want, (stage, i)
        client.flush(name)


def test_one_collection_holds_every_kind_of_vector(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    index = client.prepare_index_params()
    for kind in DENSE[:3]:
        schema.add_field(kind.name.lower(), getattr(DataType, kind.name), dim=kind.dim)
        index.add_index(kind.name.lower(), index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 64})
    schema.add_field("words", DataType.SPARSE_FLOAT_VECTOR)
    index.add_index("words", index_type="SPARSE_INVERTED_INDEX", metric_type="IP")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rng = np.random.default_rng(6)
    bases = {k.name.lower(): k.make(rng, 100) for k in DENSE[:3]}
    client.insert(
        name,
        [
            {
                "id": i,
                "words": {i: 1.0, 1000: 0.5},
                **{k.name.lower(): k.send(bases[k.name.lower()][i]) for k in DENSE[:3]},
            }
            for i in range(100)
        ],
    )
    for _ in range(2):
        for kind in DENSE[:3]:
            field = kind.name.lower()
            for probe in (0, 42, 99):
                hit = client.search(name, [kind.send(bases[field][probe])], anns_field=field, limit=1)[0][0]
                assert hit["id"] == probe
        assert client.search(name, [{77: 1.0}], anns_field="words", limit=5)[0][0]["id"] == 77
        with pytest.raises(Exception, match="(?i)anns_field|vector field"):
            client.search(name, [kind.send(bases[field][0])])
        client.flush(name)
