"""Updates in the log, in files and in the past: crashes, folds, moments, backups, changes, erasure and encryption."""

from contextlib import closing

import pytest
from backups import Operator, moment
from change_stream import Copy
from encrypted_shop import service as service
from erasure import AT_ONCE
from files import bytes_in, files_matching, files_with
from format_level import finish, status
from products import Products
from pymilvus import MilvusClient
from regions import once_loaded
from released import unpack
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

INDEXED = {"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"}
UPDATED = "holdfast_stream_rows_updated_total"


@pytest.fixture
def stock():
    """Creates `products` with some flushed rows on a server."""
    clients = []

    def create(server, rows: int, **options) -> Products:
        clients.append(MilvusClient(server.uri, db_name=options.get("database", ""), dedicated=True))
        products = Products(server, clients[-1], "products", **options)
        products.put(range(rows))
        products.client.flush("products")
        return products

    yield create
    for client in clients:
        client.close()


def crash(products: Products) -> None:
    products.server.kill9()
    products.client = MilvusClient(products.server.start().uri, db_name=products.database, dedicated=True)
    once_loaded(products.check)


def test_updates_survive_crashes_and_are_in_moments_backups_and_changes(start_server, stock, tmp_path):
    products = stock(start_server(env=INDEXED), 300, indexed=True, num_shards=2)
    operator, past = Operator(products.server, tmp_path / "backups"), []
    for round_ in range(3):
        products.change(10)
        past.append((moment(products.client), products.copy()))
        if round_ == 1:
            products.client.flush("products")
            operator.create("middle")
        products.change(5)
        crash(products)

    for at, rows in past:
        once_loaded(lambda at=at, rows=rows: products.check(f"products@{at}", rows))
    operator.restore("collection products", "middle", "--as", "of_backup")
    operator.run("restore", "collection", "products", "--at", past[0][0], "--as", "of_moment")
    operator.run("branch", "products", "branched")
    for name, rows in [("of_backup", past[1][1]), ("of_moment", past[0][1]), ("branched", products.rows)]:
        products.client.load_collection(name)
        products.check(name, rows)

    # Each update appears in the change stream as the whole rows that it has left.
    copy = Copy("products")
    copy.read(products.server, "--since", past[0][0])
    followed = past[0][1] | {row["id"]: row.pop("$meta", {}) | row for row in copy.rows}
    assert {key: followed[key] for key in products.rows} == products.rows


def test_the_timeline_shows_an_update_by_filter(start_server, stock):
    products = stock(start_server(), 300)
    products.send(filter="id < 250", set={"price": 0})
    wait_until("it is shown", lambda: "250 rows updated" in Operator(products.server, None).run("history", "products"))


def test_a_fold_keeps_the_vectors_and_their_index(start_server, stock):
    server = start_server(env=AT_ONCE | INDEXED | {"HOLDFAST_COORDINATOR__ERASE_AFTER": "1d"})
    products = stock(server, 2_000, indexed=True)
    objects = server.data_dir / "objects"

    def is_indexed() -> bool:
        described = [products.client.describe_index("products", it) for it in ("vector", "price", "shelf", "tags")]
        return all(it["indexed_rows"] == 2_000 for it in described)

    def segments() -> set[int]:
        return {it.segment_id for it in products.client.list_persistent_segments("products")}

    wait_until("all is indexed", is_indexed)
    first, [columns], vectors = (
        segments(),
        files_matching(objects, "columns.arrow"),
        files_matching(objects, "vector-*"),
    )
    builds = server.metric("holdfast_worker_index_build_seconds_count")
    for _ in range(5):
        products.update(id=list(range(2_000)), increment={"price": 1})
    products.client.flush("products")
    assert server.metric("holdfast_stream_flushed_rows_total") == 2_000
    wait_until("the segment is rewritten", lambda: segments() != first and is_indexed(), 60)
    products.check()
    assert server.metric("holdfast_worker_index_build_seconds_count") <= builds + 2, "only the price is indexed again"
    wait_until("the former columns are deleted", lambda: not columns.exists(), 60)
    assert files_matching(objects, "vector-*") == vectors
    crash(products)


def test_a_partial_upsert_logs_only_its_values(start_server):
    server = start_server()
    objects = server.data_dir / "objects"
    with closing(MilvusClient(server.uri)) as client:
        client.create_collection("wide", dimension=1_536)
        client.insert(
            "wide", [{"id": n, "vector": [(n * i) % 97 / 97 + 0.1 for i in range(1_536)]} for n in range(200)]
        )
        client.flush("wide")
        before = bytes_in(objects / "data")
        client.upsert("wide", [{"id": n, "price": n} for n in range(200)], partial_update=True)
        client.flush("wide")
        assert client.query("wide", "price >= 150", ["count(*)"], consistency_level="Strong")[0]["count(*)"] == 50
    assert server.metric(UPDATED) == 200
    assert bytes_in(objects / "data") == before and 0 < bytes_in(objects / "del") < 200 * 150


def test_overwritten_values_are_erased(start_server, stock):
    server = start_server(env=AT_ONCE | INDEXED)
    products = stock(server, 50, indexed=True)
    products.update(id=[1], set={"title": "FIRST-SECRET", "note": "SECOND-SECRET"})
    products.client.flush("products")
    wait_until("it is stored", lambda: files_with(server.data_dir / "objects", b"FIRST-SECRET"))
    products.update(id=[1], set={"title": "harmless"}, unset=["note"])
    products.client.flush("products")
    wait_until("nothing has them", lambda: not files_with(server.data_dir / "objects", b"-SECRET"), 90)
    products.check()


def test_an_erasure_takes_overwritten_values_at_once(start_server, stock):
    server = start_server(env={"HOLDFAST_COORDINATOR__GC_GRACE": "2s"})
    products = stock(server, 50)
    products.update(id=[1], set={"title": "FIRST-SECRET"})
    products.client.flush("products")
    products.update(id=[1], set={"title": "SECOND-SECRET"})
    products.update(id=[1], set={"title": "harmless"})
    assert files_with(server.data_dir / "objects", b"-SECRET")
    Operator(server, None).run("store", "erase", "products")
    assert files_with(server.data_dir / "objects", b"-SECRET") == []
    products.check()


def test_updates_of_an_encrypted_database_are_never_stored_in_the_clear(start_server, stock, service):
    server = start_server(env=service.env)
    with closing(MilvusClient(server.uri, dedicated=True)) as client:
        client.create_database("shop", properties={"cipher.enabled": "true", "cipher.key": service.root_key})
    products = stock(server, 50, database="shop")
    for settle in (products.client.flush, lambda _: None):
        products.update(filter="shelf in [0, 3]", set={"title": "A-SECRET", "note": "A-SECRET"})
        settle("products")
    crash(products)
    assert files_with(server.data_dir / "objects", b"A-SECRET") + files_with(server.data_dir / "wal", b"A-SECRET") == []


def test_before_the_upgrade_is_finished_updates_write_rows(start_server, stock, tmp_path):
    newer = stock(start_server(name="newer"), 50)
    newer.update(filter="price < 30", set={"stock": 1})
    Operator(newer.server, tmp_path / "backups").create("b")

    server = start_server(data_dir=unpack("standalone-6161fe50", tmp_path / "data"))
    assert any("update" in feature for feature in status(server)["waiting"])
    products, operator = stock(server, 200), Operator(server, tmp_path / "backups")
    products.change(25)
    products.check()
    assert server.metric(UPDATED) == 0
    with pytest.raises(RuntimeError, match="run `holdfast upgrade finish"):
        operator.restore("collection products", "b", "--as", "restored")

    finish(server)
    products.change(25)
    products.check()
    assert server.metric(UPDATED) > 0
    operator.restore("collection products", "b", "--as", "restored")
    products.client.load_collection("restored")
    products.check("restored", newer.rows)


def test_waiting_updates_count_against_the_memory_budget(start_server, stock):
    server = start_server()
    products = stock(server, 1_000)
    products.check()

    def counted() -> float:
        return sum(server.metric("holdfast_runtime_memory_bytes", kind=kind) for kind in ("growing", "sealed"))

    before = counted()
    for turn in range(10):
        products.send(filter="id >= 0", set={"note": str(turn) * 1_000})
    for settle in (lambda _: None, products.client.flush):
        settle("products")
        assert products.client.get("products", 7)[0]["note"] == "9" * 1_000
        wait_until("they are counted", lambda: counted() > before + 10_000_000)
