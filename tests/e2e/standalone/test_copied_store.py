"""A standalone server from a copy of its object store that was made while it worked."""

import shutil
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from pymilvus import DataType, MilvusClient, MilvusException
from recovery import Ledger, keys, moments
from s3 import BUCKET, S3
from server import Server, run_holdfast, wait_until

pytestmark = [pytest.mark.process]

SETTINGS = {"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1", "HOLDFAST_COORDINATOR__SMALL_SEGMENTS_MIN": "3"}
FOLDERS = ("catalog", "data", "del", "history", "idx", "man")
#: The rows of `books` that are flushed in each state.
FLUSHED = (0, 10, 20, 30)


@dataclass
class History:
    """Copies of an object store at several moments."""

    states: list[Path]
    books: Ledger
    idle: Ledger

    def copy(self, target: Path, **states: int) -> Path:
        """A copy that has each folder from another moment: the last one, unless it is named."""
        for folder in FOLDERS:
            source = self.states[states.get(folder, -1)] / folder
            if source.exists():
                shutil.copytree(source, target / folder)
        return target


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    """A server flushes, builds indexes, merges and changes definitions. Its store is copied after each step."""
    folder = tmp_path_factory.mktemp("history")
    server = Server(folder / "data", folder / "log", env=SETTINGS).start()
    objects, states = server.data_dir / "objects", []

    def keep():
        states.append(folder / f"state-{len(states)}")
        shutil.copytree(objects, states[-1], ignore=shutil.ignore_patterns("*#*"))

    try:
        with closing(MilvusClient(server.uri)) as client:
            books, idle = Ledger(client, "books"), Ledger(client, "idle")
            client.create_collection("doomed", dimension=2)
            idle.write(client)
            keep()
            for step in (1, 2, 3):
                if step == 3:
                    client.add_collection_field("books", "added", DataType.INT64, nullable=True)
                    client.drop_collection("doomed")
                    Ledger(client, "late").write(client)
                    client.flush("late")
                books.write(client, **({"added": 7} if step == 3 else {}))
                client.flush("books")
                wait_until(
                    "the index is built", lambda: client.describe_index("books", "vector")["state"] == "Finished"
                )
                if step == 3:
                    wait_until("segments are merged", lambda: len(client.list_persistent_segments("books")) == 1)
                keep()
            books.write(client)
    finally:
        server.kill9()
    return History(states, books, idle)


def bootstrap(source, new: Path, *words: str, env=None):
    """Makes a data directory from an object store."""
    return run_holdfast("bootstrap", "--from", str(source), "--data-dir", str(new), *words, env=env, timeout=60)


@pytest.mark.parametrize(("data", "idx", "man"), [(0, 0, 3), (2, 3, 3), (3, 0, 3), (3, 3, 1)])
def test_a_copy_opens_at_its_newest_whole_state(history, start_server, tmp_path, data, idx, man):
    done = bootstrap(history.copy(tmp_path / "copy", data=data, idx=idx, man=man), tmp_path / "new")
    assert done.returncode == (data < man), done.stderr
    assert ("an earlier state: default.books" in done.stderr) == (data < man)
    rows = FLUSHED[min(data, man)]
    server = start_server(data_dir=tmp_path / "new", env=SETTINGS)
    with closing(MilvusClient(server.uri)) as client:
        history.books.check(client, done.stdout, rows)
        history.idle.check(client, done.stdout, 0)
        client.insert("books", [{"id": 100, "vector": [1.0, 2.0]}])
        client.flush("books")
    # No manifest that was given up comes back, even if its objects arrive after all.
    server.kill9()
    shutil.copytree(history.states[-1] / "data", server.data_dir / "objects" / "data", dirs_exist_ok=True)
    (server.data_dir / "meta.redb").unlink()
    with closing(MilvusClient(server.start().uri)) as client:
        assert keys(client, "books") == [*range(rows), 100]


def test_a_copy_without_its_oldest_base_fails_unless_that_has_left_the_window(history, tmp_path):
    copy = history.copy(tmp_path / "copy")
    min(copy.glob("history/*/*.base")).unlink()
    for window, code in (("1d", 1), ("0s", 0)):
        done = bootstrap(copy, tmp_path / window, env={"HOLDFAST_RECOVERY__WINDOW": window})
        assert done.returncode == code and "the recovery window begins" in done.stdout, done.stderr


def test_objects_may_be_newer_than_the_definitions(history, start_server, tmp_path):
    done = bootstrap(history.copy(tmp_path / "copy", catalog=1), tmp_path / "new")
    assert done.returncode == 1 and "catalog/ lacks" in done.stderr, done.stderr
    assert "collection default.doomed: it was dropped" in done.stdout
    assert "was created after the catalog was copied" in done.stdout
    assert "drop the users and API keys again" in done.stdout
    with closing(MilvusClient(start_server(data_dir=tmp_path / "new").uri)) as client:
        assert sorted(client.list_collections()) == ["books", "idle"]
        history.books.check(client, done.stdout, 30)
        # A new field does not inherit the values of the one that the definitions lack.
        client.add_collection_field("books", "other", DataType.INT64, nullable=True)
        assert [row["other"] for row in client.query("books", ids=[25], output_fields=["other"])] == [None]


def test_a_change_of_definitions_may_be_copied_without_an_earlier_one(history, start_server, tmp_path):
    copy = history.copy(tmp_path / "copy")
    creation = min(path for path in copy.glob("catalog/*/*") if b"/late" in path.read_bytes())
    creation.unlink()
    done = bootstrap(copy, tmp_path / "new")
    assert done.returncode == 1 and "catalog/ lacks" in done.stderr, done.stderr
    assert "an object with an earlier one is missing" in done.stdout
    with closing(MilvusClient(start_server(data_dir=tmp_path / "new").uri)) as client:
        assert sorted(client.list_collections()) == ["books", "idle"]
        history.books.check(client, done.stdout, 30)


@pytest.mark.parametrize("lost", ["a file of the first flush", "all manifests"])
def test_what_cannot_be_opened_is_named_and_fails_the_command(history, start_server, tmp_path, lost):
    copy = history.copy(tmp_path / "copy", **dict.fromkeys(FOLDERS, 1))
    if lost == "all manifests":
        for manifest in copy.glob("man/*/*/*"):
            manifest.write_bytes(manifest.read_bytes()[:30])
    else:
        next(copy.glob("data/*/*/*/keys")).unlink()
    done = bootstrap(copy, tmp_path / "new")
    assert done.returncode == 1
    assert "default.books" in done.stderr
    assert "collection default.books: can't be opened" in done.stdout
    assert "restore the collection from a backup" in done.stdout
    assert sorted(moments(done.stdout)) == ["doomed", "idle"]
    with closing(MilvusClient(start_server(data_dir=tmp_path / "new").uri)) as client:
        assert keys(client, "idle") == []
        with pytest.raises(MilvusException, match=r"object (data/\S+/keys is missing|man/\S+ is damaged)"):
            client.query("books", filter="id >= 0", output_fields=["*"], timeout=10)
        client.drop_collection("books")


def test_a_copied_bucket_opens_where_it_is(history, start_server, tmp_path):
    copy, s3 = history.copy(tmp_path / "copy", data=2), S3(tmp_path).start()
    try:
        bucket = s3.client()
        for path in filter(Path.is_file, copy.rglob("*")):
            bucket.put_object(Bucket=BUCKET, Key=str(path.relative_to(copy)), Body=path.read_bytes())
        done = bootstrap(f"s3://{BUCKET}", tmp_path / "new", "--assume-dead", env=s3.env())
        assert done.returncode == 1 and "default.books" in done.stderr, done.stderr
        server = start_server(data_dir=tmp_path / "new", env=s3.env())
        with closing(MilvusClient(server.uri)) as client:
            history.books.check(client, done.stdout, 20)
    finally:
        s3.stop()


def test_metadata_of_another_history_are_bootstrapped_whatever_their_revision(start_server, tmp_path):
    server = start_server()
    with closing(MilvusClient(server.uri)) as client:
        client.create_user("former", "a-long-password")
    server.stop()
    shutil.copytree(server.data_dir, tmp_path / "twin")
    with closing(MilvusClient(server.start().uri)) as client:
        client.drop_user("former")
    server.stop()
    twin = start_server(name="twin")
    with closing(MilvusClient(twin.uri)) as client:
        for number in range(20):
            client.create_database(f"d{number}")
    twin.stop()
    shutil.copy(twin.data_dir / "meta.redb", server.data_dir)
    with closing(MilvusClient(server.start().uri)) as client:
        assert "former" not in client.list_users()
        assert client.list_databases() == ["default"]
