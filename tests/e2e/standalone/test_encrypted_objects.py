"""No row of an encrypted database is readable, however its files were written, copied or restored."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import markers
import pytest
from backups import Operator, moment
from encrypted_shop import wait_for_rows
from files import files_in
from importing import Importer
from markers import check, key, leaks, rows
from pymilvus import MilvusClient
from s3 import BUCKET, S3, S3Proxy
from scrubbing import INDEXED, ON_COMMAND, flip, newest, scrub
from second_bucket import wait_for_second
from server import Server, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

ALL = range(100)
MEMORY = "holdfast_runtime_memory_bytes"
NO_SCRUBS = ON_COMMAND | {"HOLDFAST_SCRUB__INTERVAL": "0s", "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s"}


def root_keys(folder: Path, *names: str) -> dict[str, str]:
    """The settings of a server whose databases are plain unless they name one of these keys."""
    folder.mkdir()
    for name in names:
        markers.key_file(folder / name)
    return {"HOLDFAST_ENCRYPTION__KEY_DIR": str(folder), "HOLDFAST_ENCRYPTION__CHECK_INTERVAL": "1s"}


def database(server: Server, name: str, root_key: str | None = None) -> MilvusClient:
    """Creates a database, and returns a client of it."""
    with closing(MilvusClient(server.uri)) as client:
        client.create_database(name, properties={"cipher.key": f"file/{root_key}"} if root_key else {})
    return MilvusClient(server.uri, db_name=name)


def fill(client: MilvusClient, name: str = "books") -> None:
    """Makes a collection with the rows `ALL`: a segment with indexes, and a delete log."""
    markers.create(client, name)
    client.insert(name, rows([*ALL, 100]))
    client.flush(name)
    wait_until(
        "the indexes are built",
        lambda: not [it for it in ("vector", "text") if client.describe_index(name, it)["pending_index_rows"]],
        120,
    )
    client.delete(name, ids=[key(100)])
    client.flush(name)


def bootstrap(source: Path, new: Path, env: dict[str, str]):
    return run_holdfast("bootstrap", "--from", str(source), "--data-dir", str(new), env=env, timeout=120)


@pytest.fixture
def s3(tmp_path_factory):
    running = S3(tmp_path_factory.mktemp("s3")).start()
    yield running
    running.stop()


def test_no_way_of_writing_or_recovering_leaves_a_row_readable(start_server, tmp_path):
    second, imports, root = tmp_path / "second", tmp_path / "imports", markers.key_file(tmp_path / "root.key")
    imports.mkdir()
    places = {"HOLDFAST_SECOND_BUCKET__LOCATION": str(second), "HOLDFAST_IMPORT__LOCATION": str(imports)}
    server = start_server(env=root | INDEXED | places)
    operator, importer, every = Operator(server, tmp_path / "backups"), Importer(server, imports), range(120)
    with closing(importer.client) as client:
        fill(client)
        (imports / "good.json").write_text(json.dumps(rows(range(100, 110))))
        (imports / "bad.json").write_text(json.dumps([rows([0])[0] | {"vector": markers.TEXT}]))
        assert importer.run("books", "good.json") == ""
        assert markers.TEXT in importer.run("books", "bad.json")
        client.flush("books")
        client.compact("books")
        wait_until("the segments are merged", lambda: len(client.list_persistent_segments("books")) == 1, 120)
        client.insert("books", rows(range(110, 120)))
        operator.create("b")
        then = moment()

        client.delete("books", ids=[key(1), key(2)])
        operator.run("restore", "rows", "books", "--filter", f'id == "{key(1)}"', "--at", then)
        with pytest.raises(RuntimeError, match=markers.TEXT):
            operator.run("restore", "rows", "books", "--filter", f"text == {markers.TEXT}", "--at", then)
        events = json.loads(operator.run("history", "books", "--json"))["history"]["events"]
        last = [it["delete_id"] for it in events if it["delete_id"]][-1]
        operator.run("restore", "rows", "books", "--undo-delete", last)
        check(client, "books", every)
        operator.run("branch", "books", "branch", "--at", then)
        client.insert("branch", rows([120]))
        client.drop_collection("branch")
        operator.run("restore", "dropped", "branch")
        check(client, "branch", range(121))
        operator.restore("collection books", "b")
        check(client, "books", every)
        assert "is whole" in operator.run("backup", "verify", "b", "--from", str(operator.folder), "--restore")
    wait_for_second([server], second)
    usage = json.loads(operator.run("encryption", "status", "--json"))["databases"][0]["usage"]
    assert {it["place"] for it in usage} >= {"collections", "second bucket"}
    assert {it["data_key"] for it in usage} == {"1"}
    server.kill9()

    for env in ({}, markers.key_file(tmp_path / "wrong.key")):
        refused = bootstrap(operator.folder / "b", tmp_path / "from_backup", env)
        assert refused.returncode != 0
        assert "locked" in refused.stderr
    for name, source in (("from_backup", operator.folder / "b"), ("from_second", second)):
        done = bootstrap(source, tmp_path / name, root)
        assert done.returncode == 0, done.stderr
        with closing(MilvusClient(start_server(name=name, env=root).uri)) as client:
            check(client, "books", every)
    assert leaks(tmp_path, allowed=("imports",)) == []


def test_rows_move_between_keyrings_and_a_lock_holds_up_nobody_else(start_server, tmp_path):
    keys = tmp_path / "keys"
    server = start_server(env=root_keys(keys, "a", "b") | INDEXED | NO_SCRUBS)
    operator = Operator(server, tmp_path / "backups")
    with closing(database(server, "a", "a")) as a, closing(database(server, "b", "b")) as b:
        fill(a)
        damaged = newest(server.data_dir / "objects", "data/*/0/*/columns.arrow")
        original = damaged.read_bytes()
        with pytest.raises(RuntimeError, match="its rows are encrypted, and database default is not"):
            operator.run("branch", "a.books", "default.books")
        operator.run("branch", "a.books", "b.books")
        operator.create("both")
        b.release_collection("books")
        wait_until("a.books is loaded", lambda: server.metric(MEMORY, kind="sealed") > 0, 120)

        shutil.move(keys / "a", tmp_path / "a")
        wait_until("its plaintext is gone", lambda: server.metric(MEMORY, kind="sealed") == 0, 120)
        b.load_collection("books")
        flip(damaged)
        server.restart()
        wait_for_rows(b, "books", ALL)
        with pytest.raises(RuntimeError, match=r"a\.books is left out: .*locked"):
            operator.create("partial")
        with pytest.raises(RuntimeError, match=r"database a is not restored: .*locked"):
            operator.restore("database a", "both", "--as", "c")
        assert "c" not in b.list_databases()
        code, findings = scrub(server, "--repair")
        assert (code, len(findings), damaged.read_bytes()) == (0, 1, original)

        shutil.move(tmp_path / "a", keys / "a")
        wait_for_rows(a, "books", ALL)
        a.drop_collection("books")
        b.drop_database("a")
        operator.run("restore", "dropped", "--database", "a")
        check(a, "books", ALL)
    assert leaks(tmp_path) == []


def test_a_bucket_is_read_by_ranges_and_repaired_from_the_cache(start_server, tmp_path, s3, request):
    proxy, keys, store = S3Proxy(s3), tmp_path / "keys", s3.client()
    request.addfinalizer(proxy.stop)
    server = start_server(env=s3.env(endpoint=proxy.endpoint) | root_keys(keys, "a") | NO_SCRUBS)

    def content(name: str) -> bytes:
        return store.get_object(Bucket=BUCKET, Key=name)["Body"].read()

    def requests_of_a_cold_search(client: MilvusClient, written: list[dict]) -> int:
        markers.create(client, "books", "FLAT", properties={"warmup": "disable"})
        client.release_collection("books")
        client.insert("books", written)
        client.flush("books")
        client.load_collection("books")
        hits = client.search("books", [written[7]["vector"]], limit=1, output_fields=["text"])
        assert hits[0][0]["entity"]["text"] == written[7]["text"]
        folder = f"/data/{client.describe_collection('books')['collection_id']}/"
        return sum(method == "GET" and folder in path for method, path in proxy.requests)

    with closing(database(server, "a", "a")) as a, closing(database(server, "plain")) as plain:
        encrypted = requests_of_a_cold_search(a, rows(range(500)))
        [name] = [it for it in s3.names() if it.endswith("/keys")]
        others = [
            {"id": f"other_key{n:06}", "text": f"other_text number{n}", "vector": [n, 0, 0, 0]} for n in range(500)
        ]
        assert 0 < encrypted == requests_of_a_cold_search(plain, others)
        assert [
            it for it in s3.names() if {"data", "man"} & set(it.split("/")) and markers.has_marker(content(it))
        ] == []

        original = content(name)
        store.put_object(Bucket=BUCKET, Key=name, Body=original[:-1] + bytes([original[-1] ^ 1]))
        code, findings = scrub(server, "--repair")
        assert (code, len(findings), content(name)) == (0, 1, original)

        def encrypted_copies() -> list[Path]:
            with suppress(FileNotFoundError):
                return [it for it in files_in(server.data_dir / "cache") if it.read_bytes().startswith(b"HFCRYPT1")]
            return encrypted_copies()

        assert (server.data_dir / "cache/blocks").stat().st_size > 0
        assert encrypted_copies()
        assert leaks(tmp_path) == []
        shutil.move(keys / "a", tmp_path / "a")
        wait_until("the cache has no file of the database", lambda: not encrypted_copies(), 120)
        shutil.move(tmp_path / "a", keys / "a")
        wait_for_rows(a, "books", range(500))


def test_a_job_encrypts_a_database_while_it_serves(start_server, tmp_path):
    server = start_server(env=root_keys(tmp_path / "keys", "a") | INDEXED)
    operator = Operator(server, tmp_path / "before")
    with closing(database(server, "a")) as client:
        fill(client)
        operator.create("b")
        assert leaks(operator.folder)
        written, seen = list(ALL), set()

        for command in (["encrypt", "a", "--key", "file/a"], ["rotate", "a"]):
            with ThreadPoolExecutor() as pool:
                job, has_ended = pool.submit(operator.run, "encryption", *command), False
                while not has_ended:
                    has_ended = job.done()
                    client.insert("books", rows([len(written)]))
                    written.append(len(written))
                    check(client, "books", written)
                job.result()
            operator.folder = tmp_path / command[0]
            operator.create("b")
            assert leaks(operator.folder) == []
            # The magic, the keyring and the version of the key.
            heads = {path.read_bytes()[:28] for path in files_in(operator.folder / "objects")}
            [head] = [it for it in heads if not it.startswith(b"HFMN")]
            assert head not in seen
            seen.add(head)
        assert f"backups in {tmp_path / 'before'}" in operator.run("encryption", "status")

        Operator(server, tmp_path / "before").restore("database a", "b")
        check(client, "books", ALL)
        operator.create("restored")
        assert leaks(operator.folder) == []
