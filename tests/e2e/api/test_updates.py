"""Updates by key and by filter, through gRPC, REST, the command and the Python package."""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest
from expect import COLLECTION_NOT_LOADED, PARAMETER, refused
from products import Products, plain
from pymilvus import DataType
from rest_client import rest as rest
from rest_rows import Refused
from server import run_holdfast, wait_until
from shell import shell as shell


@pytest.fixture
def products(server, client, name):
    made = Products(server, client, name, num_shards=2)
    made.put(range(40))
    return made


@pytest.mark.parametrize("indexed", [False, True])
def test_every_read_agrees_with_a_model(server, client, name, indexed):
    products = Products(server, client, name, indexed=indexed, num_shards=2)
    products.put(range(1_500))
    for settle in (lambda _: None, client.flush, lambda _: None, client.flush, client.compact):
        products.change(12)
        settle(name)
        products.check()
    client.release_collection(name)
    client.load_collection(name)
    products.check()


def test_an_iterator_keeps_the_values_of_its_beginning(products, client, name):
    client.flush(name)
    products.update(filter="shelf in [0, 3]", set={"stock": 77})
    before = products.copy()
    pages = client.query_iterator(name, batch_size=15, output_fields=["*"])
    rows = list(pages.next())
    products.update(id=list(range(40)), increment={"stock": 1})
    while page := pages.next():
        rows += page
    assert {row["id"]: plain(row) for row in rows} == before


def test_an_update_creates_no_row_and_counts_each_key_once(products):
    products.delete([2])
    assert products.update(id=[1, 1, 2, 99], increment={"stock": 1})["updateCount"] == 1
    assert products.update(id=[99], set={"stock": 1}) == {"updateCount": 0}
    products.check()


def test_a_condition_never_oversells(products):
    products.update(id=[1, 2], set={"stock": 25})

    def buy(turn: int) -> int:
        rows = {"id": [1, 2], "filter": "stock > 0"} if turn % 2 else {"filter": "stock > 0 and 1 <= id <= 2"}
        return products.send(**rows, increment={"stock": -1, "sold": 1})["updateCount"]

    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(buy, range(60))) == 50
    for key in (1, 2):
        products.rows[key] |= {"stock": 0, "sold": 25}
    products.check()


@pytest.mark.parametrize("rows", [{"id": [1, 2, 3]}, {"filter": "shelf in [0, 3]"}], ids=["keys", "filter"])
def test_a_repeated_request_counts_once(products, rest, name, rows):
    request = {"collectionName": name, **rows, "increment": {"stock": 5}, "append": {"tags": ["again"]}}
    products.send = lambda **_: rest("entities/update", {"Idempotency-Key": name}, **request)
    first = products.update(**request)
    assert products.send() == first
    products.check()


@pytest.mark.parametrize("rows", [{"id": list(range(40))}, {"filter": "id >= 0"}], ids=["keys", "filter"])
@pytest.mark.parametrize(
    ("prepared", "change"),
    [
        ({"stock": 32_760}, {"increment": {"stock": 10}}),
        ({"tags": ["full"] * 64}, {"append": {"tags": ["more"]}}),
        ({"views": "many"}, {"increment": {"views": 1}}),
        ({"views": 2**63 - 1}, {"increment": {"views": 2**63 - 1}, "append": {"color": ["red"]}}),
    ],
    ids=["overflow", "capacity", "no number", "no list"],
)
def test_a_value_that_does_not_fit_is_refused_with_its_key_and_changes_no_row(
    products, client, name, rows, prepared, change
):
    products.update(id=list(range(40)), unset=["color"])
    products.update(id=[31], set=prepared | {"color": "red"})
    with pytest.raises(Refused, match=r"key\W+31\b"):
        products.send(**rows, **change, set={"shelf": 9})
    assert {row["id"]: plain(row) for row in client.query(name, "id >= 0", ["*"])} == products.rows


@pytest.mark.parametrize(
    ("request_", "problem"),
    [
        ({"set": {"stock": 1}}, "filter or id"),
        ({"id": []}, "empty"),
        ({"id": list(range(10_001)), "set": {"stock": 1}}, "use a filter"),
        ({"id": 1}, "at least one field"),
        ({"id": 1, "set": {"id": 2}}, "primary key can't be changed"),
        ({"id": 1, "set": {"stock": "many"}}, "field stock"),
        ({"id": 1, "set": {"stock": 40_000}}, "out of range.*stock"),
        ({"id": 1, "set": {"title": "x" * 61}}, "title"),
        ({"id": 1, "set": {"stock": 1}, "increment": {"stock": 1}}, "changed twice"),
        ({"id": 1, "increment": {"stock": 0.5}}, "give an integer"),
        ({"id": 1, "increment": {"title": 1}}, "only numbers"),
        ({"id": 1, "append": {"stock": [1]}}, "no array"),
        ({"id": 1, "append": {"tags": "red"}}, "must be a list"),
        ({"id": 1, "unset": ["stock"]}, "can't be null"),
        ({"filter": "stock >", "set": {"stock": 1}}, "filter|expression"),
        ({"id": 1, "partitionName": "absent", "set": {"stock": 1}}, "absent"),
    ],
)
def test_a_bad_request_names_its_cause(products, request_, problem):
    with pytest.raises(Refused, match=problem):
        products.send(**request_)


def test_rows_stay_in_their_partitions_also_with_a_new_vector(products, client, name):
    client.create_partition(name, "sale")
    products.put(range(40, 44), partition_name="sale")
    products.update(id=[1, 40], set={"stock": 50})
    products.update(id=[2, 41], set={"vector": [2.0, 0.0]}, increment={"stock": 1})
    products.rows[41]["vector"] = [2.0, 0.0]
    assert products.send(filter="id >= 0", partitionName="sale", set={"shelf": 9})["updateCount"] == 4
    found = client.query(name, "id >= 0", ["*"], partition_names=["sale"])
    assert [plain(row) for row in found] == [products.rows[key] | {"shelf": 9} for key in range(40, 44)]
    assert [plain(row) for row in client.get(name, [1, 2])] == [products.rows[1], products.rows[2]]


def test_an_update_stays_in_its_namespace(client, name, holdfast):
    schema = client.create_schema(enable_namespace=True).add_field(
        "id", DataType.VARCHAR, is_primary=True, max_length=9
    )
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2).add_field("n", DataType.INT64)
    client.create_collection(
        name, schema=schema, index_params=client.prepare_index_params("vector"), consistency_level="Strong"
    )
    for namespace in ("acme", "globex"):
        client.insert(name, [{"id": key, "vector": [1, 2], "n": 1} for key in "ab"], namespace=namespace)
    client.flush(name)
    assert holdfast.update(client, name, ids="a", increment={"n": 1}, namespace="acme").rows == 1
    assert holdfast.update(client, name, filter="n == 1", set={"n": 7}, namespace="acme").rows == 1
    with refused(PARAMETER, "namespace"):
        holdfast.update(client, name, ids="a", set={"n": 9})
    for settle in (lambda _: None, client.flush):
        settle(name)
        found = [[row["n"] for row in client.query(name, "n > 0", ["n"], namespace=it)] for it in ("acme", "globex")]
        assert found == [[2, 7], [1, 1]]


def test_the_package_updates_through_a_client(products, client, name, holdfast):
    chosen = {"filter": "id in {keys}", "filter_params": {"keys": [1, 2]}}
    assert holdfast.update(client, name, **chosen, set={"price": 1}, dry_run=True) == holdfast.Updated(2, None)
    products.check()
    done = holdfast.update(
        client, name, **chosen, set={"price": 9.5, "größe": [1]}, append={"tags": ["neu"]}, unset="color"
    )
    assert done.rows == 2 and done.undo_id
    for row in (products.rows[1], products.rows[2]):
        row |= {"price": 9.5, "größe": [1], "tags": [*row["tags"], "neu"]}
        del row["color"]
    products.check()
    with pytest.raises(ValueError, match="field price"):
        holdfast.update(client, name, ids=[1], set={"price": float("nan")})
    client.release_collection(name)
    with refused(COLLECTION_NOT_LOADED, "an update reads its rows"):
        holdfast.update(client, name, ids=[1], set={"price": 1})


def test_the_call_of_milvus_assigns_literals(products, client, name, holdfast):
    from holdfast.updates import PATH, _keys, _message
    from pymilvus.grpc_gen import milvus_pb2, schema_pb2

    price = (1, schema_pb2.ValueField(double_data=2.5).SerializeToString())
    tags = (2, schema_pb2.ScalarField(string_data={"data": ["one"]}).SerializeToString())
    call = client._get_connection()._final_channel.unary_unary(PATH)
    for field, literal, value in [("price", price, 2.5), ("tags", tags, ["one"]), ("price", (3, True), None)]:
        answer = call(_message((3, name), (5, _keys([1, 1, 99])), (6, _message((1, field), (2, _message(literal))))))
        assert milvus_pb2.MutationResult.FromString(answer).status.code == 0
        # The field `update_cnt` has the number of different keys.
        assert _message((10, 2)) in answer
        products.rows[1][field] = value
        assert plain(client.get(name, [1])[0]) == products.rows[1]


@pytest.mark.process
def test_the_command_prints_an_undo_that_spares_newer_changes(products, shell, name):
    before = products.copy()
    words = (
        "update",
        name,
        "--filter",
        "id < 4",
        "--set",
        "title=12",
        "--increment",
        "stock=-1",
        "--append",
        "tags=new",
    )
    assert "This changes 4 rows" in shell.text(*words, "--dry-run")
    products.check()
    done = shell(*words, "--set", "sizes=[1, 2]", "--unset", "color")
    assert done["updated"] == 4
    for row in (products.rows[key] for key in range(4)):
        row |= {"title": "12", "stock": row["stock"] - 1, "tags": [*row["tags"], "new"], "sizes": [1, 2]}
        del row["color"]
    products.check()

    assert shell("update", name, "--key", 3, "--key", 9, "--set", "shelf=4")["updated"] == 2
    undone = run_holdfast(*shlex.split(done["undo"])[1:], timeout=120)
    assert undone.returncode == 0, undone.stderr
    products.check(rows=before | {key: products.rows[key] | {"shelf": 4} for key in (3, 9)})
    assert shell.text("update", name, "--key", 99, "--set", "shelf=4") == "No rows match.\n"


@pytest.mark.process
def test_an_export_has_the_updated_values(products, shell, client, name, tmp_path):
    client.flush(name)
    products.change(8)
    shell("export", name, "--to", tmp_path / "rows.jsonl")
    exported = [json.loads(line) for line in (tmp_path / "rows.jsonl").read_text().splitlines()]
    assert {row["id"]: row.pop("$meta", {}) | row for row in exported} == products.rows


#: A field's type and options, its index, its value before and after an update, and a filter for the latter.
INDEXED = {
    "ngram": (DataType.VARCHAR, {"max_length": 20}, {"index_type": "NGRAM", "min_gram": 2, "max_gram": 3}, "apple", "melon", "x like '%elo%'"),
    "place": (DataType.GEOMETRY, {}, {"index_type": "RTREE"}, "POINT (1 1)", "POINT (9 9)", "st_intersects(x, 'POINT (9 9)')"),
    "time": (DataType.TIMESTAMPTZ, {}, {"index_type": "STL_SORT"}, "2020-01-01T00:00:00Z", "2030-01-01T00:00:00Z", "x > ISO '2025-01-01'"),
    "path": (DataType.JSON, {}, {"index_type": "INVERTED", "json_path": "x['a']", "json_cast_type": "double"}, {"a": 1}, {"a": 2}, "x['a'] == 2"),
    "clustered": (DataType.INT32, {"is_clustering_key": True}, {"index_type": "INVERTED"}, 1, 500, "x > 400"),
    "flag": (DataType.BOOL, {"default_value": True, "nullable": True}, {"index_type": "BITMAP"}, True, None, "x is null"),
}  # fmt: skip


@pytest.mark.parametrize("case", INDEXED)
def test_no_index_or_range_of_a_segment_hides_an_updated_row(client, name, holdfast, case):
    data_type, options, index, before, after, text = INDEXED[case]
    schema = (
        client.create_schema().add_field("id", DataType.INT64, is_primary=True).add_field("x", data_type, **options)
    )
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    indexes = client.prepare_index_params("vector", metric_type="L2")
    indexes.add_index(
        "x",
        index_name="x",
        index_type=index["index_type"],
        params={k: v for k, v in index.items() if k != "index_type"},
    )
    client.create_collection(name, schema=schema, index_params=indexes, consistency_level="Strong")
    client.insert(name, [{"id": key, "x": before, "vector": [key, 0]} for key in range(100)])
    client.flush(name)
    wait_until("it is indexed", lambda: client.describe_index(name, "x")["indexed_rows"] == 100)
    holdfast.update(client, name, ids=[7, 70], set={"x": after})
    for settle in (lambda _: None, client.flush, client.compact):
        settle(name)
        assert [(row["id"], row["x"]) for row in client.query(name, text, ["x"])] == [(7, after), (70, after)]
        assert [hit["id"] for hit in client.search(name, [[0, 0]], filter=text)[0]] == [7, 70]


def test_updates_follow_changes_of_the_schema(products, client, name):
    client.flush(name)
    client.add_collection_field(name, "rank", DataType.INT64, nullable=True, default_value=5)
    products.send(id=[1], increment={"rank": 1}, set={"price": 3})
    client.drop_collection_field(name, "price")
    client.add_collection_field(name, "price", DataType.VARCHAR, nullable=True, max_length=9)
    products.send(id=[2], set={"price": "high"})
    for settle in (lambda _: None, client.flush, client.compact, client.release_collection):
        settle(name)
        client.load_collection(name)
        found = client.query(name, "id < 3", ["rank", "price"])
        assert [(row["rank"], row["price"]) for row in found] == [(5, None), (6, None), (5, "high")]
