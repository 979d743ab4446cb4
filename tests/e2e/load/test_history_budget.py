"""What the store's bytes are used for, and the ways in which history gives them back."""

import json
import re

import bulk
import numpy as np
import pytest
from backups import Operator, moment
from files import bytes_in, files_in, files_with, fill
from pymilvus import DataType, MilvusClient, MilvusException
from pymilvus.client.utils import check_status
from s3 import S3
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

DIM, ROWS, MIB = 1024, 256, 1 << 20
SMALL_LOG = {
    "HOLDFAST_WAL__SEGMENT_BYTES": "2MiB",
    "HOLDFAST_WAL__RESERVE_BYTES": "8MiB",
    "HOLDFAST_STREAM_NODE__LINGER": "200ms",
    "HOLDFAST_QUERY_NODE__LINGER": "500ms",
}


class Shop(Operator):
    """A server whose collections have a mebibyte of rows. Each begins with the number of its version."""

    def __init__(self, server):
        super().__init__(server, None)
        self.client = MilvusClient(server.uri)
        self.objects = server.data_dir / "objects"

    def make(self, name: str, **properties: str) -> None:
        schema = self.client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
        index = self.client.prepare_index_params()
        index.add_index("v", index_type="FLAT", metric_type="L2")
        self.client.create_collection(
            name, schema=schema, index_params=index, consistency_level="Strong", properties=properties
        )

    def write(self, name: str, version: int, flush: bool = False) -> None:
        # Random bits don't shrink in the archive. Without the highest bit of its exponent, a float is finite.
        bits = np.random.default_rng(version).integers(1 << 32, size=(ROWS, DIM), dtype=np.uint32)
        vectors = (bits & np.uint32(0xBFFF_FFFF)).view(np.float32)
        vectors[:, 0] = vectors[0, :64] = version
        request = bulk.insert_request(name, range(ROWS), vectors)
        check_status(self.client._get_connection()._stub.Insert(request, timeout=60).status)
        if flush:
            self.client.flush(name)

    def version(self, name: str) -> int:
        found = [row["v"][0] for row in self.client.query(name, filter="id >= 0", output_fields=["v"])]
        assert found == found[:1] * ROWS
        return found[0]

    def has(self, version: int, folder: str = "objects") -> bool:
        return bool(files_with(self.server.data_dir / folder, np.full(64, version, "<f4").tobytes()))

    def storage(self) -> dict:
        return wait_until("it is measured", lambda: json.loads(self.run("ctl", "status", "--json")).get("storage"))

    def restart(self) -> None:
        self.client.close()
        self.server.kill9()
        self.client = MilvusClient(self.server.start().uri)

    def assert_refused(self, name: str, at: str) -> None:
        with pytest.raises(RuntimeError, match="outside the recovery window"):
            self.run("restore", "collection", name, "--at", at, "--as", "refused")
        with pytest.raises(MilvusException, match="outside the recovery window"):
            self.version(f"{name}@{at}")


@pytest.fixture
def open_shop(start_server):
    shops = []

    def start(env=None, **options) -> Shop:
        shops.append(Shop(start_server(env=SMALL_LOG | (env or {}), **options)))
        return shops[-1]

    yield start
    for shop in shops:
        shop.client.close()


def test_a_trim_frees_the_history_and_spares_snapshots_and_branches(open_shop, tmp_path):
    shop = open_shop()
    shop.make("books")
    shop.write("books", 1, flush=True)
    shop.client.create_snapshot("first", "books")
    shop.write("books", 2, flush=True)
    shop.run("branch", "books", "branch")
    shop.write("books", 3)
    shop.run("backup", "create", "elsewhere", "--to", str(tmp_path / "backups"))
    shop.client.flush("books")
    then = moment()
    shop.write("books", 4)
    wait_until("the archive is measured", lambda: shop.storage()["archive_bytes"] // MIB == 4, timeout=120)
    shop.run("store", "trim", "--keep", "1h")
    assert shop.version(f"books@{then}") == 3

    done = json.loads(shop.run("store", "trim", "--keep", "0s", "--json"))
    assert done["freed_bytes"] >= 5 * MIB
    assert not shop.has(3)
    sizes = {name: shop.storage()[f"{name}_bytes"] // MIB for name in ["live", "window", "archive", "backups"]}
    assert sizes == {"live": 2, "window": 0, "archive": 0, "backups": 1}
    assert shop.server.metric("holdfast_store_bytes", purpose="live") // MIB == 2
    assert re.search(r"live 2\.\d MiB(.|\n)*local disk: .* free of", shop.run("ctl", "status"))
    assert done["history_from"] in shop.run("history", "books")
    shop.assert_refused("books", then)

    later = moment()
    shop.client.truncate_collection("books")
    shop.restart()
    assert (shop.version(f"books@{later}"), shop.version("branch")) == (4, 2)
    job = shop.client.restore_snapshot("first", "books", "again")
    wait_until("it is restored", lambda: "Completed" in shop.client.get_restore_snapshot_state(job).state)
    shop.client.load_collection("again")
    assert shop.version("again") == 1


def test_a_purge_leaves_the_history_of_other_collections(open_shop):
    shop = open_shop()
    for version, name in enumerate(["dropped", "kept", "purged"], 1):
        shop.make(name)
        shop.write(name, version)
    then = moment()
    shop.write("purged", 4)
    shop.client.flush("dropped")
    shop.client.drop_collection("dropped")
    shop.client.truncate_collection("kept")
    with pytest.raises(RuntimeError, match="no dropped collection kept"):
        shop.run("store", "purge", "kept", "--dropped")
    shop.run("store", "purge", "dropped")
    shop.run("store", "purge", "purged")
    assert [version for version in range(1, 5) if shop.has(version)] == [2, 4]
    shop.assert_refused("purged", then)
    later = moment()
    shop.client.truncate_collection("purged")

    shop.restart()
    assert (shop.version(f"kept@{then}"), shop.version(f"purged@{later}")) == (2, 4)
    assert "truncated" in shop.run("history", "kept")
    changes = [json.loads(line)["op"] for line in shop.run("changes", "kept", "--since", then).splitlines()]
    assert changes == ["definition", "truncate", "cursor"]
    shop.assert_refused("purged", then)
    with pytest.raises(RuntimeError, match="outside the recovery window"):
        shop.run("restore", "dropped", "dropped")


def test_a_dropped_collection_keeps_no_later_writes(open_shop):
    shop = open_shop({"HOLDFAST_RECOVERY__WINDOW": "0s", "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms"})
    shop.make("scratch", **{"recovery.window": "365d"})
    shop.write("scratch", 1)
    shop.client.drop_collection("scratch")
    shop.make("people")
    shop.write("people", 2)
    # It gives up nothing, and saves the minute for which the checkpoint waits.
    shop.run("store", "trim", "--keep", "365d")
    assert not shop.has(2, "objects/archive")
    shop.restart()
    shop.run("restore", "dropped", "scratch")
    assert (shop.version("scratch"), shop.version("people")) == (1, 2)


def test_the_oldest_history_goes_when_it_exceeds_its_limit(open_shop):
    shop = open_shop({"HOLDFAST_RECOVERY__HISTORY_BYTES_MAX": "3500KiB", "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms"})
    moments = []
    for version in range(1, 5):
        shop.make(f"c{version}")
        moments.append(moment())
        shop.write(f"c{version}", version)
        if version < 4:
            wait_until("it is flushed for a base", lambda v=version: shop.has(v, "objects/data"))
    wait_until("it warns", lambda: "history_bytes_max" in (shop.storage()["warning"] or ""))
    assert shop.server.metric("holdfast_history_trims_total", reason="limit") == 1
    assert not shop.has(1, "objects/archive")
    assert shop.has(3, "objects/archive")
    assert moments[0][:23] < shop.storage()["history_from"] < moments[3]
    assert shop.version("c1") == 1


def test_a_disk_that_fills_up_loses_history_and_no_write(open_shop, small_disk):
    fill(small_disk / "ballast", free=0.2)
    shop = open_shop(data_dir=small_disk / "data")
    shop.make("books")
    for version in range(1, 61):
        shop.write("books", version)
    wait_until("it counts", lambda: shop.server.metric("holdfast_history_trims_total", reason="disk"))
    assert re.search("WARN.*history was given up, because the disk is nearly full", shop.server.tail(10_000))
    shop.restart()
    assert shop.version("books") == 60


def test_a_minimum_window_refuses_writes_until_an_operator_trims(open_shop, small_disk, tmp_path):
    shop = open_shop({"HOLDFAST_RECOVERY__WINDOW_MIN": "1h"}, data_dir=small_disk / "data")
    shop.make("books")
    shop.write("books", 1)
    then = moment()
    for version in range(2, 15):
        shop.write("books", version, flush=version == 13)
    wait_until("all is archived", lambda: shop.has(14))
    fill(small_disk / "ballast", free=7 / 256)
    with pytest.raises(MilvusException, match="reason=disk"):
        shop.write("books", 15)
    assert shop.storage()["history_from"] < then
    shop.client.delete("books", ids=[ROWS])
    shop.run("backup", "create", "elsewhere", "--to", str(tmp_path / "backups"))

    fill(small_disk / "more")
    shop.run("store", "trim", "--keep", "0s")
    assert shop.version("books") == 14
    shop.write("books", 15)


def test_failed_flushes_leave_no_files(open_shop):
    shop = open_shop()
    shop.make("books")
    shop.write("books", 1, flush=True)
    before = bytes_in(shop.objects / "data")
    next(path for path in files_in(shop.objects / "data") if path.name == "keys").unlink()
    shop.write("books", 2)
    for _ in range(3):
        with pytest.raises(MilvusException, match="/keys is missing"):
            shop.client.flush("books")
    wait_until("their files are gone", lambda: bytes_in(shop.objects / "data") <= before)


def test_erased_rows_leave_the_cache(open_shop, tmp_path):
    s3 = S3(tmp_path)
    try:
        shop = open_shop(s3.start().env())
        for version, name in enumerate(["before", "after", "kept"], 1):
            shop.make(name)
            shop.write(name, version, flush=True)
            wait_until("it is cached", lambda v=version: shop.has(v, "cache"))
        shop.client.release_collection("kept")
        shop.client.drop_collection("before")
        shop.server.env["HOLDFAST_COORDINATOR__GC_INTERVAL"] = "500ms"
        shop.restart()
        assert shop.version("after") == 2
        shop.client.drop_collection("after")
        wait_until("they are evicted", lambda: not shop.has(1, "cache") and not shop.has(2, "cache"))
        assert shop.has(3, "cache")
    finally:
        s3.stop()
