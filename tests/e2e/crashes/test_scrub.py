"""Damage is found and repaired from any copy, and what can't be repaired is named and holds nothing else up."""

import json
import re
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from backups import Operator, moment
from files import files_with, objects_with
from indexes import wait_for_indexes
from pymilvus import MilvusClient, MilvusException
from recovery import keys
from scrubbing import INDEXED, ON_COMMAND, ROWS, fill, flip, nearest, newest, rows, scrub
from second_bucket import last_record, report
from server import Server, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def wait_for_copy(server: Server, second: Path) -> None:
    store = server.data_dir / "objects"

    def has_arrived() -> bool:
        is_idle = json.loads(server.get("/status")[1]).get("second_bucket") == {
            "lag_ms": 0,
            "files_lag_ms": 0,
            "problems": [],
        }
        return is_idle and all((second / newest(it, "*").relative_to(store)).exists() for it in store.glob("man/*/0"))

    wait_until("the second bucket has caught up", has_arrived, timeout=120, interval=0.1)


def test_the_two_buckets_repair_each_other_without_a_restart(start_server, tmp_path):
    second = tmp_path / "second"
    server = start_server(env=ON_COMMAND | INDEXED | {"HOLDFAST_SECOND_BUCKET__LOCATION": str(second)})
    store, operator = server.data_dir / "objects", Operator(server, None)
    wait_until("it has a base", lambda: list(second.glob("history/*/*[0-9].base")), timeout=120)
    with closing(MilvusClient(server.uri)) as client:
        books = fill(client, "books")
        wait_for_indexes(client, "books")
        # The first file of the archive must have only flushed records. If a bootstrap needed it, `status` would notice
        # its loss, and the server would copy it again before the scrub can.
        wait_until("it has the first records", lambda: last_record(second, 0) > 0, timeout=120)
        before = moment()
        client.delete("books", ids=[99])
        client.flush("books")
        client.insert("books", rows([100]))
    assert scrub(server) == (0, [])
    wait_until(
        "it has the last record", lambda: last_record(second, 0) >= report(server)["channels"][0]["applied"], 120
    )
    wait_for_copy(server, second)
    server.stop()
    flipped = [newest(store, it) for it in ("man/*/0/*", "del/*/0/*", "idx/*/0/*")] + [
        newest(second, "data/*/0/*/keys")
    ]
    gone = [newest(store, "data/*/0/*/columns.arrow"), newest(store, f"history/*/*.collection.{books}")]
    originals = {path: path.read_bytes() for path in flipped + gone}
    for path in flipped:
        flip(path)
    for path in gone:
        path.unlink()
    server.start()
    wait_for_copy(server, second)
    for place in (store, second):
        flip(newest(place, "catalog/*/*.complete"))
    flip(min(store.glob("archive/*/*/*-*")))
    min(second.glob("archive/*/*/*-*")).unlink()

    assert scrub(server)[0] == 1
    assert not gone[0].exists()
    assert "damaged: collection default.books: object man/" in operator.run("ctl", "status")
    assert server.metric("holdfast_scrub_damaged_objects") >= 1
    code, findings = scrub(server, "--repair")
    assert code == 0, findings
    assert {(it["in_second_bucket"], it["object"].partition("/")[0]) for it in findings} == {
        *((False, it) for it in ("man", "del", "idx", "data", "history", "archive", "catalog")),
        *((True, it) for it in ("data", "archive", "catalog")),
    }
    assert {path: path.read_bytes() for path in originals} == originals
    with closing(MilvusClient(server.uri)) as client:
        client.insert("books", rows([101]))
        assert keys(client, "books") == [*range(99), 100, 101]
        operator.run("restore", "collection", "books", "--at", before, "--as", "earlier")
        assert keys(client, "earlier") == ROWS
    assert scrub(server) == (0, [])
    assert "damaged" not in operator.run("ctl", "status")

    wait_for_copy(server, second)
    server.kill9()
    flip(second / gone[0].relative_to(store))
    done = run_holdfast("bootstrap", "--from", str(second), "--data-dir", str(tmp_path / "new"), timeout=120)
    assert done.returncode == 1
    assert re.search("default.earlier: can't be opened, because .*columns.arrow is damaged", done.stdout)


def test_damage_repairs_itself_from_a_backup_and_an_index_is_rebuilt(start_server, tmp_path):
    server = start_server(env=INDEXED | {"HOLDFAST_SCRUB__QUICK_INTERVAL": "500ms"})
    store, operator = server.data_dir / "objects", Operator(server, tmp_path / "backups")
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
        wait_for_indexes(client, "books")
        operator.create("b")
        operator.run("backup", "create", "own")
        vectors = newest(store, "data/*/0/*/vector-*")
        original = vectors.read_bytes()
        # In place, so that the server's map of the file changes too.
        with vectors.open("r+b") as file:
            file.write(bytes(len(original)))
        wait_until("it is repaired", lambda: "copied from a backup" in server.log.read_text(), timeout=120)
        assert vectors.read_bytes() == original
        assert client.get("books", [7])[0]["vector"] == [7, 1]
    server.stop()
    shutil.rmtree(operator.folder)
    flip(index := newest(store, "idx/*/0/*"))
    server.env.pop("HOLDFAST_SCRUB__QUICK_INTERVAL")
    with closing(MilvusClient(server.start().uri)) as client:
        wait_until("searches work", lambda: nearest(client, "books") == [7, 8], timeout=120, interval=0.5)
        wait_for_indexes(client, "books")
        assert set(store.glob("idx/*/0/*")) > {index}
        operator.run("restore", "collection", "books", "--from", "own", "--as", "again")
        assert nearest(client, "again") == [7, 8]
    assert scrub(server) == (0, [])


def test_own_backups_the_oldest_base_and_filtered_records_are_repaired(start_server, tmp_path):
    second = tmp_path / "second"
    server = start_server(env=ON_COMMAND | {"HOLDFAST_SECOND_BUCKET__LOCATION": str(second)})
    store, operator = server.data_dir / "objects", Operator(server, None)
    for place in (store, second):
        wait_until("the base has a copy", lambda place=place: list(place.glob("copies/*/*/*.base")), timeout=120)
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
        operator.run("backup", "create", "own")
        client.create_collection("purged", dimension=2)
        client.insert("purged", [rows([1])[0] | {"text": "SECRET"}])
        wait_until("the row is copied", lambda: objects_with(second / "archive", b"SECRET"), timeout=120)
        client.drop_collection("purged")
    operator.run("store", "purge", "purged")
    wait_for_copy(server, second)
    patterns = ("own-backups/own@*/backup", "own-backups/objects/*/*", "history/*/*.base", "archive/*/*/*.filtered")
    files = [min(store.glob(pattern)) for pattern in patterns]
    originals = {path: path.read_bytes() for path in [*files, min(second.glob("history/*/*.base"))]}
    for harm, harmed in ((flip, originals), (Path.unlink, files)):
        for path in harmed:
            harm(path)
        code, findings = scrub(server, "--repair")
        assert code == 0, findings
        assert {path: path.read_bytes() for path in originals} == originals
        assert not files_with(store, b"SECRET")
    operator.run("backup", "delete", "own")
    assert not list(store.glob("own-backups/own@*/*"))


@pytest.mark.parametrize("harm", [Path.unlink, flip])
def test_garbage_collection_keeps_the_window_until_its_oldest_base_is_repaired(start_server, harm):
    # The window begins after the first flush, so only its oldest base names that manifest.
    server = start_server(env=ON_COMMAND | {"HOLDFAST_RECOVERY__WINDOW": "0s"})
    store = server.data_dir / "objects"
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
    server.stop()
    server.env["HOLDFAST_RECOVERY__WINDOW"] = "1h"
    server.start()
    wait_until("the base has a copy", lambda: list(store.glob("copies/*/*/*.base")), timeout=120)
    with closing(MilvusClient(server.uri)) as client:
        client.insert("books", rows([100]))
        before = moment()
        client.delete("books", ids=[0])
        client.flush("books")
        client.drop_collection("books")
    server.stop()
    harm(min(store.glob("history/*/*.base")))
    server.env |= {
        "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms",
        "HOLDFAST_COORDINATOR__GC_GRACE": "3s",
        "HOLDFAST_STREAM_NODE__ARCHIVE_CLEANUP_INTERVAL": "200ms",
    }
    server.start()

    with closing(MilvusClient(server.uri)) as client:
        garbage = store / "data" / str(fill(client, "garbage"))
        assert garbage.exists()
        client.alter_collection_properties("garbage", {"recovery.window": "0s"})
        client.drop_collection("garbage")
        wait_until("later garbage is collected", lambda: not garbage.exists(), timeout=120)
        assert scrub(server)[0] == 1
        code, findings = scrub(server, "--repair")
        assert code == 0, findings
        Operator(server, None).run("restore", "collection", "books", "--at", before, "--as", "earlier")
        assert keys(client, "earlier") == [*ROWS, 100]


def test_a_trim_gives_up_a_lost_base_and_its_copy(start_server):
    server = start_server(env=ON_COMMAND)
    store = server.data_dir / "objects"
    wait_until("the base has a copy", lambda: list(store.glob("copies/*/*/*.base")), timeout=120)
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
    base = min(store.glob("history/*/*.base"))
    base.unlink()
    assert scrub(server)[0] == 1
    Operator(server, None).run("store", "trim", "--keep", "0s")
    assert not (store / "copies" / base.relative_to(store)).exists()
    assert scrub(server) == (0, [])


def test_a_full_pass_ends_although_no_run_of_the_server_is_long_enough(start_server):
    server = start_server(env={"HOLDFAST_SCRUB__QUICK_INTERVAL": "0s"})
    with closing(MilvusClient(server.uri)) as client:
        for n in range(4):
            fill(client, f"c{n}")
    total = json.loads(Operator(server, None).run("store", "scrub", "--json"))["bytes"]
    server.env |= {"HOLDFAST_SCRUB__INTERVAL": "20ms", "HOLDFAST_SCRUB__BYTES_PER_SECOND": str(total // 2)}

    def has_finished() -> bool:
        return server.log.read_text().count("scrub finished") > 1

    def has_read_most() -> bool:
        # Once the rest is short, the pass may end.
        return has_finished() or server.metric("holdfast_scrub_read_bytes_total") > 0.8 * total

    for _ in range(20):
        server.kill9()
        server.start()
        wait_until("it has read most of the store", has_read_most, timeout=120)
        if has_finished():
            break
    assert has_finished()


def test_a_lost_file_fails_what_needs_it_and_nothing_else(start_server, tmp_path):
    server = start_server()
    store, operator = server.data_dir / "objects", Operator(server, tmp_path / "backups")

    def refusal(*words: str) -> str:
        with pytest.raises(RuntimeError, match=r"columns\.arrow is damaged") as refused:
            operator.run(*words)
        return str(refused.value)

    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
        scratch = fill(client, "scratch")
        operator.run("backup", "create", "before")
        flip(newest(store, f"data/{scratch}/0/*/columns.arrow"))
        refusal("branch", "scratch", "again")
        refusal("restore", "collection", "scratch", "--at", moment(), "--as", "again")
        refusal("restore", "collection", "scratch", "--from", "before", "--as", "again")
        with pytest.raises(MilvusException, match="is damaged"):
            client.create_snapshot(collection_name="scratch", snapshot_name="s")
        assert sorted(client.list_collections()) == ["books", "scratch"]
        refusal("store", "scrub", "--repair")
    assert "store scrub --repair" in run_holdfast("ctl", "check", "--server", server.grpc_address).stdout
    assert "default.scratch is left out" in refusal("backup", "create", "own")
    assert "default.scratch is left out" in refusal("backup", "create", "b", "--to", str(operator.folder))
    refusal("backup", "verify", "b", "--from", str(operator.folder))
    copied = str(operator.folder / "b")
    for n, source in enumerate([("--from", "own"), ("--from", "before"), ("--from", copied), ("--at", moment())]):
        refusal("restore", "database", "default", *source, "--as", f"db{n}")
        with closing(MilvusClient(server.uri, db_name=f"db{n}")) as client:
            assert (client.list_collections(), keys(client, "books")) == (["books"], ROWS)
    operator.restore("collection books", "b", "--as", "again")
    done = run_holdfast("bootstrap", "--from", copied, "--data-dir", str(tmp_path / "new"), timeout=120)
    assert done.returncode == 1
    assert "1 collection with 100 rows" in done.stdout and "scratch is left out" in done.stdout

    second = tmp_path / "second"
    server.env["HOLDFAST_SECOND_BUCKET__LOCATION"] = str(second)
    server.restart()
    wait_until("a new second bucket has a base", lambda: list(second.glob("history/*/*[0-9].base")), timeout=120)
    server.kill9()
    done = run_holdfast("bootstrap", "--from", str(second), "--data-dir", str(tmp_path / "other"), timeout=120)
    assert done.returncode == 1 and done.stderr.endswith("all others are served: default.scratch\n")


def test_partial_backups_expire_and_the_last_whole_one_stays(start_server, tmp_path):
    server = start_server()
    store, operator = server.data_dir / "objects", Operator(server, tmp_path / "backups")
    add = ("backup", "schedule", "add", "s", "--every", "2s", "--keep", "last=1", "--to", str(operator.folder))
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
        scratch = fill(client, "scratch")
        operator.create(whole := "s-20200101T000000Z")
        client.insert("scratch", rows([100]))
        client.flush("scratch")
        flip(max(store.glob(f"data/{scratch}/0/*/columns.arrow"), key=lambda it: it.stat().st_mtime))
        operator.run(*add)
        seen: set[Path] = set()

        def has_deleted() -> bool:
            seen.update(present := set(operator.folder.glob("s-*/backup")))
            return len(seen - present) > 0

        wait_until("a backup has expired", has_deleted, timeout=120)
        assert "scratch is left out" in operator.run("backup", "schedule", "list")
        operator.restore("collection scratch", whole, "--as", "again")
        assert keys(client, "again") == ROWS


def test_a_recovery_window_that_was_lost_with_the_store_is_reported(start_server, tmp_path):
    second = tmp_path / "second"
    server = start_server(env=ON_COMMAND | {"HOLDFAST_SECOND_BUCKET__LOCATION": str(second)})
    wait_until("it has a base", lambda: list(second.glob("history/*/*[0-9].base")), timeout=120)
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
    wait_for_copy(server, second)
    server.stop()
    for folder in ("history", "copies"):
        shutil.rmtree(server.data_dir / "objects" / folder)
    server.start()
    wait_until("it has a new base", lambda: list(server.data_dir.glob("objects/history/*/*[0-9].base")), timeout=120)
    code, findings = scrub(server, "--repair")
    assert code == 1
    assert "the store has lost that history" in json.dumps(findings)


def test_an_archive_file_of_another_server_is_reported(start_server):
    def first_file(server):
        with closing(MilvusClient(server.uri)) as client:
            fill(client, "books")

        def finished_files():
            return [it for it in server.data_dir.glob("objects/archive/*/*/*-*") if "#" not in it.name]

        return min(wait_until("it has archived", finished_files, timeout=120))

    other, server = start_server(name="other", env=ON_COMMAND), start_server(env=ON_COMMAND)
    shutil.copy(first_file(other), first_file(server))
    code, findings = scrub(server)
    assert code == 1
    assert "it was written by another server" in json.dumps(findings)


@pytest.mark.parametrize("pattern", ["*." + "[0-9a-f]" * 16, "*.complete"], ids=["changes", "complete"])
def test_schemas_of_another_server_are_reported_and_not_bootstrapped(start_server, tmp_path, pattern):
    other, server = start_server(name="other", env=ON_COMMAND), start_server(env=ON_COMMAND)
    with closing(MilvusClient(other.uri)) as client:
        client.create_database("foreign")
    other.restart()
    foreign = max(other.data_dir.glob(f"objects/catalog/*/{pattern}"))
    shutil.copy(foreign, server.data_dir / foreign.relative_to(other.data_dir))
    code, findings = scrub(server)
    assert code == 1
    assert "it was written by another server" in json.dumps(findings)

    server.stop()
    done = run_holdfast("bootstrap", "--from", str(server.data_dir / "objects"), "--data-dir", str(tmp_path / "new"))
    assert done.returncode == 1
    assert "it was written by another server" in done.stderr
    assert foreign.name in done.stderr


def test_the_command_repairs_the_second_bucket_when_no_passes_run(start_server, tmp_path):
    second = tmp_path / "second"
    no_passes = {"HOLDFAST_SCRUB__INTERVAL": "0s", "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s"}
    server = start_server(env=no_passes | {"HOLDFAST_SECOND_BUCKET__LOCATION": str(second)})
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
    wait_for_copy(server, second)
    file = newest(second, "data/*/0/*/keys")
    original = file.read_bytes()
    flip(file)
    assert scrub(server, "--repair")[0] == 0
    assert file.read_bytes() == original


def test_a_damaged_marker_does_not_disable_a_backup_location(start_server, tmp_path):
    server = start_server()
    operator = Operator(server, tmp_path / "backups")
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "books")
        operator.create("before")
        flip(operator.folder / "holdfast-backups")
        operator.create("after")
        operator.restore("collection books", "before", "--as", "restored")
        assert keys(client, "restored") == ROWS
