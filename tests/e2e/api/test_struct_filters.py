"""Filters on arrays of structs, compared with a Python evaluation of the same rows.

Seeded random filters run over a collection of two shards, with flushed and indexed rows and rows in memory.
"""

import operator
import random

import pytest
from expect import PARAMETER
from indexes import wait_for_indexes
from pymilvus import DataType, MilvusException
from rest_client import Rest

ROWS = 90
WORDS = ["red", "rose", "blue", "", "ünï"]
COMPARISONS = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def make_rows():
    rng = random.Random(36)

    def element():
        return {
            "n": rng.randrange(8),
            "x": rng.randrange(8) / 2,
            "w": rng.choice(WORDS),
            "b": rng.random() < 0.5,
            "v": [rng.random(), rng.random()],
        }

    def array():
        length = rng.choice([None, 0, 1, 2, 3, 3, 5, 70])
        return None if length is None else [element() for _ in range(length)]

    return [{"id": i, "vector": [float(i), 0.0], "s": array()} for i in range(ROWS)]


DATA = make_rows()


def comparison(rng, name):
    """A random condition on one field of an element: its text, and the same in Python."""
    field = rng.choice("nxwb")
    at = name(field)
    value = {"n": rng.randrange(8), "x": rng.randrange(8) / 2, "w": rng.choice(WORDS), "b": rng.random() < 0.5}[field]
    op = rng.choice(["==", "!="] if field == "b" else list(COMPARISONS))
    choices = [(f"{at} {op} {value!r}", lambda e: COMPARISONS[op](e[field], value))] * 2
    if field == "n":
        choices += [
            (f"{value} <= {at} < {value + 3}", lambda e: value <= e["n"] < value + 3),
            (f"{at} % 3 == {value % 3}", lambda e: e["n"] % 3 == value % 3),
            (f"{at} not in [1, {value}]", lambda e: e["n"] not in (1, value)),
        ]
    if field == "w":
        choices += [
            (f"{at} like 'r%'", lambda e: e["w"].startswith("r")),
            (f"{at} =~ '^[rb].*e$'", lambda e: e["w"] in ("rose", "blue")),
            (f"{at} !~ 'e'", lambda e: "e" not in e["w"]),
            (f"{at} in ['blue', {value!r}]", lambda e: e["w"] in ("blue", value)),
        ]
    return rng.choice(choices)


def on_element(rng, depth=2):
    """A random condition on one element."""
    kind = rng.choice(["leaf", "leaf", "and", "and", "or", "not"]) if depth else "leaf"
    if kind == "leaf":
        return comparison(rng, lambda field: f"$[{field}]")
    (a, first), (b, second) = on_element(rng, depth - 1), on_element(rng, depth - 1)
    return {
        "and": (f"({a}) and ({b})", lambda e: first(e) and second(e)),
        "or": (f"({a}) or ({b})", lambda e: first(e) or second(e)),
        "not": (f"not ({a})", lambda e: not first(e)),
    }[kind]


def on_array(rng):
    """A random condition on an array that is not null. Its Python form returns None for unknown."""
    text, holds = on_element(rng)
    n = rng.randrange(3)
    indexed, at_index = comparison(rng, lambda field: f"s[{n}][{field}]")
    return rng.choice(
        [
            (f"MATCH_ANY(s, {text})", lambda s: any(map(holds, s))),
            (f"match_any(s, {text})", lambda s: any(map(holds, s))),
            (f"MATCH_ALL(s, {text})", lambda s: all(map(holds, s))),
            (f"MATCH_LEAST(s, {text}, threshold={n + 1})", lambda s: sum(map(holds, s)) > n),
            (f"MATCH_MOST(s, {text}, threshold={n})", lambda s: sum(map(holds, s)) <= n),
            (f"MATCH_EXACT(s, {text}, threshold={n})", lambda s: sum(map(holds, s)) == n),
            (indexed, lambda s: at_index(s[n]) if n < len(s) else None),
            (f"array_length({rng.choice(['s', 's[w]', 's[v]'])}) > {n}", lambda s: len(s) > n),
            (f"array_contains_all(s[n], [{n}, 5])", lambda s: {n, 5} <= {e["n"] for e in s}),
        ]
    )


def elements(holds, rows=DATA):
    return [(row["id"], offset) for row in rows for offset, e in enumerate(row["s"] or []) if holds(e)]


def pairs(found):
    return [(row["id"], row["offset"]) for row in found]


def create(client, name):
    struct = client.create_struct_field_schema()
    struct.add_field("n", DataType.INT32)
    struct.add_field("x", DataType.FLOAT)
    struct.add_field("w", DataType.VARCHAR, max_length=8)
    struct.add_field("b", DataType.BOOL)
    struct.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema = client.create_schema(auto_id=False)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field(
        "s", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct, max_capacity=70, nullable=True
    )
    index = client.prepare_index_params()
    for field in ["vector", "s[v]"]:
        index.add_index(field, index_type="FLAT", metric_type="L2")
    for field, kind in {"n": "STL_SORT", "x": "AUTOINDEX", "w": "INVERTED", "b": "BITMAP"}.items():
        index.add_index(f"s[{field}]", index_type=kind)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", num_shards=2)


@pytest.fixture(scope="module")
def mixed(shared_client, module_collection):
    """Two thirds of the rows are flushed and indexed, the others are in memory."""
    create(shared_client, module_collection)
    shared_client.insert(module_collection, [row for row in DATA if row["id"] % 3])
    shared_client.flush(module_collection)
    wait_for_indexes(shared_client, module_collection)
    shared_client.insert(module_collection, DATA[::3])
    return module_collection


def test_conditions_on_rows_agree_with_python(client, mixed):
    rng = random.Random(1)
    for _ in range(100):
        text, holds = on_array(rng)
        wanted = rng.random() < 0.7
        text = text if wanted else f"not ({text})"
        expected = [row["id"] for row in DATA if row["s"] is not None and holds(row["s"]) is wanted]
        assert [row["id"] for row in client.query(mixed, text, ["id"])] == expected, text
    nulls = [row["id"] for row in DATA if row["s"] is None]
    assert [row["id"] for row in client.query(mixed, "s is null", ["id"])] == nulls


def test_queries_by_element_agree_with_python(client, mixed):
    rng = random.Random(2)
    for _ in range(30):
        inner, holds = on_element(rng)
        first, offset, limit = rng.randrange(40), rng.randrange(80), rng.randrange(1, 120)
        text = f"id >= {first} and element_filter(s, {inner})"
        expected = elements(holds, DATA[first:])
        assert client.query(mixed, text, ["count(*)"])[0]["count(*)"] == len(expected), text
        assert pairs(client.query(mixed, text, ["id"])) == expected, text
        page = client.query(mixed, text, ["id"], offset=offset, limit=limit)
        assert pairs(page) == expected[offset : offset + limit], (text, offset, limit)


def test_each_element_comes_with_its_whole_row(client, mixed):
    found = client.query(mixed, "element_filter(s, $[n] in {ns})", ["s"], filter_params={"ns": [2, 3]}, limit=40)
    assert pairs(found) == elements(lambda e: e["n"] in (2, 3))[:40]
    for row in found:
        assert [e["w"] for e in row["s"]] == [e["w"] for e in DATA[row["id"]]["s"]]


def test_order_and_aggregates_count_elements(client, mixed):
    text, expected = "element_filter(s, $[n] < 2)", elements(lambda e: e["n"] < 2)
    [found] = client.query(mixed, text, ["count(*)", "sum(id)"])
    assert (found["count(*)"], found["sum(id)"]) == (len(expected), sum(key for key, _ in expected))
    page = client.query(mixed, text, ["id"], order_by=["id:desc"], offset=7, limit=30)
    assert pairs(page) == sorted(expected, key=lambda pair: -pair[0])[7:37]


def test_an_iterator_continues_within_a_row(client, mixed):
    iterator = client.query_iterator(mixed, 13, filter="element_filter(s, $[n] < 2)", output_fields=["id"], offset=5)
    found = []
    while page := iterator.next():
        found += pairs(page)
    iterator.close()
    assert found == elements(lambda e: e["n"] < 2)[5:]


def test_rest_returns_an_object_for_each_element(server, mixed):
    rest = Rest(server.uri)
    request = {"collectionName": mixed, "filter": "element_filter(s, $[b] == true)", "outputFields": ["id"]}
    found = rest("entities/query", **request, offset=3, limit=50)
    rest.close()
    assert pairs(found) == elements(lambda e: e["b"])[3:53]


def test_a_search_of_rows_takes_a_match_function(client, mixed):
    [hits] = client.search(mixed, [[0.0, 0.0]], "MATCH_ALL(s, $[n] > 1)", 10, anns_field="vector")
    expected = [row["id"] for row in DATA if row["s"] is not None and all(e["n"] > 1 for e in row["s"])]
    assert [hit["id"] for hit in hits] == expected[:10]


def test_a_delete_removes_the_rows_that_have_such_an_element(client, name):
    create(client, name)
    client.insert(name, DATA)
    gone = {key for key, _ in elements(lambda e: e["n"] == 1 and e["b"])}
    assert client.delete(name, filter="element_filter(s, $[n] == 1 and $[b] == true)")["delete_count"] == len(gone)
    assert {row["id"] for row in client.query(name, "id >= 0", ["id"])} == set(range(ROWS)) - gone


@pytest.mark.parametrize(
    ("text", "options", "words"),
    [
        ("element_filter(s, $[n] > 1) and id > 0", {}, "last expression"),
        ("element_filter(s, $[n] > 1)", {"query_iter_last_pk": 1}, "iterator=true"),
        ("element_filter(s, $[n] > 1)", {"iterator": "True", "query_iter_last_pk": 1}, "together"),
        (
            "id > 0",
            {"iterator": "True", "query_iter_last_pk": 1, "query_iter_last_element_offset": 0},
            "element_filter",
        ),
    ],
)
def test_mistakes_are_refused(client, mixed, text, options, words):
    with pytest.raises(MilvusException, match=words) as refused:
        client.query(mixed, text, ["id"], limit=5, **options)
    assert refused.value.code == PARAMETER


def test_a_struct_is_no_value_to_sort_group_or_aggregate_by(client, mixed):
    for read in (
        lambda: client.query(mixed, "", ["count(s)"]),
        lambda: client.query(mixed, "", ["id"], limit=5, order_by_fields=["s"]),
        lambda: client.query(mixed, "", ["count(*)"], limit=5, group_by_fields=["s"]),
        lambda: client.search(mixed, [[0, 0]], anns_field="vector", order_by_fields="s"),
    ):
        with pytest.raises(MilvusException, match=r"s is an array of structs.*name a scalar field"):
            read()


def test_searches_and_indexes_name_a_field_of_a_struct(client, mixed):
    index = client.prepare_index_params()
    index.add_index("s", index_type="INVERTED")
    for call in (lambda: client.search(mixed, [[0, 0]], anns_field="s"), lambda: client.create_index(mixed, index)):
        with pytest.raises(MilvusException, match=r"array of structs.*s\[FIELD\]"):
            call()
