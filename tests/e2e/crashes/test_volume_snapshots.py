"""A server goes back to a snapshot of its disk. Its second bucket follows only the history that the server has."""

import json
import shutil
from pathlib import Path

import pytest
from backups import Operator
from files import objects_with
from rest_rows import call, create, put, rows
from s3 import BUCKET, S3
from second_bucket import LOCATION, bootstrap, report, wait_for_second
from server import Server, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

RENEW = ("store", "renew-second-bucket")


def go_back(server: Server, snapshot: Path) -> None:
    server.kill9()
    shutil.rmtree(server.data_dir)
    shutil.copytree(snapshot, server.data_dir)


def wait_for_refusal(server: Server) -> None:
    wait_until("it is refused", lambda: " ".join(RENEW) in str(report(server).get("second_bucket")), timeout=120)


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_a_bucket_that_was_away_stays_refused_until_it_is_renewed(start_server, tmp_path):
    second, snapshot = tmp_path / "second", tmp_path / "snapshot"
    server = start_server(env={LOCATION: str(second)})
    operator = Operator(server, None)
    create(server)
    put(server, [0], "both")
    wait_for_second([server], second)
    with pytest.raises(RuntimeError, match="is not refused"):
        operator.run(*RENEW)
    # The server runs, so the snapshot has the same ids as the history that is abandoned.
    shutil.copytree(server.data_dir, snapshot)
    put(server, [1], "abandoned")
    wait_until("the write is copied", lambda: objects_with(second / "archive", b"abandoned"))
    go_back(server, snapshot)

    before = contents(second)
    second.rename(tmp_path / "away")
    second.touch()
    put(server.start(), [2], "new")
    put(server, [3], "new")
    call(server, "collections/flush", collectionName="books")
    operator.run("store", "trim", "--keep", "0s")
    second.unlink()
    (tmp_path / "away").rename(second)
    wait_for_refusal(server)
    for name in "abcdefgh":
        create(server, name)
    server.kill9()
    (server.data_dir / "meta.redb").unlink()
    wait_for_refusal(server.start())
    assert " ".join(RENEW) in operator.run("ctl", "status")
    checked = run_holdfast("ctl", "check", "--json", "--server", server.grpc_address)
    assert json.loads(checked.stdout)["verdict"]["state"] == "unsafe"
    assert contents(second) == before

    kept = json.loads(operator.run(*RENEW, "--json"))["kept"]
    wait_for_second([server], second)
    server.kill9()
    for name, source, expected in (("old", kept, {1: "abandoned"}), ("new", second, {2: "new", 3: "new"})):
        done = bootstrap(source, tmp_path / name)
        assert done.returncode == 0, done.stderr + done.stdout
        assert rows(start_server(name=name)) == {0: "both"} | expected
    assert not (tmp_path / "new/objects/kept").exists()


def test_a_snapshot_that_has_lost_only_restarts_continues_the_bucket(start_server, tmp_path):
    second, snapshot = tmp_path / "second", tmp_path / "snapshot"
    server = start_server(env={LOCATION: str(second)})
    create(server)
    put(server, [0], "before")
    wait_for_second([server], second)
    server.kill9()
    shutil.copytree(server.data_dir, snapshot)
    for starts in range(2, 6):
        server.start()
        wait_until("it is open", lambda count=starts: server.log.read_text().count("second bucket follows") == count)
        server.kill9()
    go_back(server.start(), snapshot)
    create(server.start(), "later")
    put(server, [1], "after", "later")
    wait_for_second([server], second)
    server.kill9()
    done = bootstrap(second, tmp_path / "new")
    assert done.returncode == 0, done.stderr + done.stdout
    new = start_server(name="new")
    assert (rows(new), rows(new, "later")) == ({0: "before"}, {1: "after"})


def test_a_data_directory_from_a_snapshot_catches_up_with_its_store_and_keeps_the_bucket(start_server, tmp_path):
    second, snapshot = tmp_path / "second", tmp_path / "snapshot"
    server = start_server(env={LOCATION: str(second), "HOLDFAST_STORE__PATH": str(tmp_path / "store")})
    create(server)
    put(server, [0], "before")
    wait_for_second([server], second)
    server.kill9()
    shutil.copytree(server.data_dir, snapshot)
    put(server.start(), [1], "archived")
    wait_for_second([server], second)
    go_back(server, snapshot)
    put(server.start(), [2], "after")
    wait_for_second([server], second)
    assert rows(server) == {0: "before", 1: "archived", 2: "after"}


def test_a_refused_copy_in_a_bucket_is_moved_within_it(start_server, tmp_path, request):
    s3 = S3(tmp_path).start()
    request.addfinalizer(s3.stop)
    env = s3.env() | {"HOLDFAST_STORE__KIND": "local"}
    server = start_server(env=env | {LOCATION: f"s3://{BUCKET}/second"})
    create(server)
    server.kill9()
    shutil.copytree(server.data_dir, tmp_path / "snapshot")
    put(server.start(), [1], "abandoned")
    call(server, "collections/flush", collectionName="books")
    wait_until("the rows are copied", lambda: s3.names("second/man/"), timeout=120)
    go_back(server, tmp_path / "snapshot")
    wait_for_refusal(server.start())

    kept = json.loads(Operator(server, None).run(*RENEW, "--json"))["kept"]
    assert not s3.names("second/man/")
    done = run_holdfast("bootstrap", "--from", kept, "--data-dir", str(tmp_path / "old"), env=env, timeout=120)
    assert done.returncode == 0, done.stderr + done.stdout
    assert rows(start_server(name="old")) == {1: "abandoned"}
