"""What a restore brings back besides rows: aliases, users, and whether a login is needed; and backups without a server."""

import base64
import json
import struct
import urllib.request
from contextlib import closing

import pytest
from backups import Operator
from logins import http
from pymilvus import MilvusClient, MilvusException
from server import run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

ROWS = [{"id": n, "vector": [n, 1.0]} for n in range(5)]
OPEN = "open to everybody who reaches it"


def closed(password: str) -> dict:
    """The settings of a server that asks for a login."""
    return {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": password}


def count(client: MilvusClient, name: str) -> int:
    """The number of rows."""
    return client.query(name, output_fields=["count(*)"], consistency_level="Strong")[0]["count(*)"]


def aliases(client: MilvusClient, name: str) -> list[str]:
    """The aliases of a collection."""
    return sorted(client.describe_collection(name)["aliases"])


def bootstrap(backup, data, *words: str) -> str:
    """Makes a data directory from a backup, and returns what the command says."""
    done = run_holdfast("bootstrap", "--from", str(backup), "--data-dir", str(data), *words, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def api_key(server, login: str) -> str:
    """A new API key of a user."""
    headers = {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()}
    headers["Content-Type"] = "application/json"
    request = urllib.request.Request(server.http + "/api-keys", b'{"expires_in": "1h"}', headers)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return json.load(answer)["key"]


def test_more_aliases_than_one_transaction_takes_are_restored_in_every_way(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    many = [f"alias_{n:03}" for n in range(130)]
    with closing(MilvusClient(operator.server.uri)) as client:
        for name in ("books", "later"):
            client.create_collection(name, dimension=2)
            client.insert(name, ROWS)
        for alias in many:
            client.create_alias("books", alias)
        # The database is above its limit, which must not keep its own collections out.
        client.alter_database_properties("default", {"database.max.collections": "1"})
        operator.create("b")
        assert "is whole" in operator.run("backup", "verify", "b", "--from", str(operator.folder), "--restore")
        assert client.list_databases() == ["default"]
        client.delete("books", ids=[0])
        assert len(operator.restore("cluster", "b")["restored"]) == 2
        assert (aliases(client, "books"), count(client, many[-1])) == (many, 5)
        operator.run("restore", "undo", "books")
        assert (aliases(client, "books"), count(client, many[-1])) == (many, 4)
    bootstrap(operator.folder / "b", tmp_path / "new")
    with closing(MilvusClient(start_server(name="new").uri)) as client:
        assert (aliases(client, "books"), count(client, "later")) == (many, 5)
        client.alter_alias("later", many[-1])
        assert aliases(client, "later") == many[-1:]


def test_newer_aliases_stay_and_the_report_says_what_happened_to_all(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri)) as client:
        for name in ("books", "other"):
            client.create_collection(name, dimension=2)
        for alias in ("dropped", "moved"):
            client.create_alias("books", alias)
        operator.create("b")
        client.drop_alias("dropped")
        client.alter_alias("other", "moved")
        client.create_alias("books", "prod")
        notes = operator.restore("collection books", "b")["notes"]
        assert aliases(client, "books") == ["dropped", "prod"]
        assert notes[:2] == [
            "default.books keeps the aliases that it has got since: prod",
            "default.books has these aliases back: dropped",
        ]
        assert notes[2].startswith("alias moved was left out")

        client.create_alias("books", "newest")
        said = operator.run("restore", "undo", "books")
        assert aliases(client, "books") == ["newest", "prod"]
        assert "has got since: newest" in said
        assert "only the restore had brought: dropped" in said

        # A name that has become an alias is found before anything is restored, and by a trial.
        client.rename_collection("other", "other_v2")
        client.create_alias("other_v2", "other")
        before = client.list_collections()
        with pytest.raises(RuntimeError, match="by an alias of collection other_v2"):
            operator.restore("cluster", "b")
        assert client.list_collections() == before
        assert "would be refused" in operator.run("backup", "verify", "b", "--from", str(operator.folder), "--restore")


@pytest.fixture
def protected(start_server, tmp_path):
    """The operator of a server with logins and the backup `b`, and API keys of `ann` and `root`."""
    operator = Operator(start_server(env=closed("old root")), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri, token="root:old root")) as root:
        for name in ("books", "secrets"):
            root.create_collection(name, dimension=2)
            root.insert(name, ROWS)
        root.alter_database_properties("default", {"database.max.collections": "9"})
        root.create_privilege_group("reading")
        root.add_privileges_to_group("reading", ["Query"])
        root.create_role("reader")
        root.grant_privilege_v2("reader", "reading", "books")
        root.create_user("ann", "of ann")
        root.grant_role("ann", "reader")
    keys = [api_key(operator.server, login) for login in ("ann:of ann", "root:old root")]
    (tmp_path / "old").write_text("root:old root")
    operator.create("b", "--token-file", str(tmp_path / "old"))
    return operator, keys


def check_users(server, keys: list[str]) -> None:
    """Checks that the users of `protected` may do what they could, and no more."""
    for token in ("ann:of ann", keys[0]):
        with closing(MilvusClient(server.uri, token=token)) as ann:
            assert (ann.list_collections(), count(ann, "books")) == (["books"], 5)
    with closing(MilvusClient(server.uri, token=keys[1])) as root:
        assert count(root, "secrets") == 5


def check_closed(server) -> None:
    """Checks that neither port serves a caller without a login."""
    assert http(server, "/status")[0] == 401
    with pytest.raises(MilvusException):
        MilvusClient(server.uri, timeout=5)


def test_users_come_back_with_a_cluster_and_the_operator_stays_in(protected, start_server, tmp_path):
    old, keys = protected
    new = Operator(start_server(name="new", env=closed("new root")), old.folder)
    (tmp_path / "token").write_text("root:new root")
    login = ("--token-file", str(tmp_path / "token"))
    place = ("--from", str(old.folder))
    assert "2 users, 1 roles, 1 privilege groups and 2 API keys" in new.run("backup", "show", "b", *place, *login)
    with closing(MilvusClient(new.server.uri, token="root:new root")) as root:
        assert "is whole" in new.run("backup", "verify", "b", *place, "--restore", *login)
        new.restore("cluster", "b", "--no-users", *login)
        assert root.list_users() == ["root"]
        assert root.describe_database("default")["database.max.collections"] == "9"
        notes = "\n".join(new.restore("cluster", "b", *login)["notes"])
        assert "had in the backup: ann" in notes
        assert "stay as they are: the password of root" in notes
        assert OPEN not in notes
        assert sorted(root.list_users()) == ["ann", "root"]
    check_users(new.server, keys)
    for name, words in [("some", ("--collection", "books")), ("bare", ("--no-users",))]:
        (made,) = new.create(name, *words, *login)["backups"]
        assert (made["users"], made["logins"]) == (None, True)
    for words in [("backup", "list"), ("backup", "delete", "b"), ("restore", "undo", "books")]:
        with pytest.raises(RuntimeError, match="--token-file"):
            new.run(*words)


def test_a_server_from_a_protected_backup_has_its_users_and_asks_for_a_login(protected, start_server, tmp_path):
    old, keys = protected
    assert "clients must log in" in bootstrap(old.folder / "b", tmp_path / "new")
    server = start_server(name="new")
    check_closed(server)
    MilvusClient(server.uri, token="root:old root").close()
    check_users(server, keys)
    server.stop()
    server = start_server(name="open", data_dir=tmp_path / "new", env={"HOLDFAST_AUTH__ENABLED": "false"})
    assert OPEN in server.log.read_text()
    assert any(OPEN in note for note in Operator(server, old.folder).restore("collection books", "b")["notes"])

    bootstrap(old.folder / "b", tmp_path / "bare", "--no-users")
    server = start_server(name="bare", env={"HOLDFAST_AUTH__ROOT_PASSWORD": "new root"})
    check_closed(server)
    with closing(MilvusClient(server.uri, token="root:new root")) as root:
        assert root.list_users() == ["root"]
    with pytest.raises(MilvusException):
        MilvusClient(server.uri, token=keys[1], timeout=5)


def test_data_that_needed_logins_is_not_opened_by_a_restart_or_a_restore(protected, start_server):
    old, _ = protected
    old.server.stop()
    check_closed(start_server(name="again", data_dir=old.server.data_dir))
    new = Operator(start_server(name="new"), old.folder)
    for what in ("cluster", "collection books"):
        with pytest.raises(RuntimeError, match=r"auth\.enabled = false"):
            new.restore(what, "b")
    with pytest.raises(RuntimeError, match=r"auth\.enabled = false"):
        new.run("backup", "verify", str(old.folder / "b"), "--restore")
    with closing(MilvusClient(new.server.uri)) as client:
        assert client.list_collections() == []


@pytest.mark.parametrize("is_own", [True, False])
def test_a_restore_revives_nothing_that_was_dropped(protected, start_server, tmp_path, is_own):
    operator, keys = protected
    if not is_own:
        bootstrap(operator.folder / "b", tmp_path / "new")
        operator = Operator(start_server(name="new", env=closed("old root")), operator.folder)
    login = ("--token-file", str(tmp_path / "old"))
    with closing(MilvusClient(operator.server.uri, token="root:old root")) as root:
        operator.run("api-keys", "drop", keys[1][3:15], *login)
        root.drop_user("ann")
        root.drop_role("reader", force_drop=True)
        root.drop_privilege_group("reading")
        notes = "\n".join(operator.restore("cluster", "b", *login)["notes"])
        assert "stay dropped: user ann, role reader, privilege group reading" in notes
        assert (root.list_users(), sorted(root.list_roles())) == (["root"], ["admin", "public"])
    assert [http(operator.server, "/version", token)[0] for token in ("ann:of ann", *keys)] == [401] * 3


def sealed(magic: bytes, payload: bytes) -> bytes:
    """A payload in the envelope of version 1."""
    head, crc = magic + struct.pack("<IQ", 1, len(payload)), 0xFFFFFFFF
    for byte in head + payload:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return head + struct.pack("<I", crc ^ 0xFFFFFFFF) + payload


def test_a_backup_that_does_not_know_of_logins_says_so(start_server, tmp_path):
    place = tmp_path / "backups"
    (place / "b").mkdir(parents=True)
    (place / "holdfast-backups").write_bytes(sealed(b"HFBL", b""))
    # Only a name: what earlier releases write has no more about logins than this.
    (place / "b" / "backup").write_bytes(sealed(b"HFBK", b"\x0a\x01b"))
    unknown = "does not say whether its server asked for a login"
    assert unknown in bootstrap(place / "b", tmp_path / "new")
    server = start_server(name="new")
    assert unknown in server.log.read_text()
    assert any(unknown in note for note in Operator(server, place).restore("cluster", "b")["notes"])


def test_backups_in_a_folder_are_listed_shown_and_verified_without_a_server(start_server, tmp_path, monkeypatch):
    operator = Operator(start_server(), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri)) as client:
        client.create_collection("books", dimension=2)
        client.insert("books", ROWS)
    made = operator.create("nightly")["backups"]
    operator.server.kill9()
    place = ("--from", str(operator.folder))
    listed = json.loads(operator.run("backup", "list", *place, "--json"))
    assert listed["backups"] == made
    assert "no server answers" in listed["notes"][0]
    monkeypatch.chdir(tmp_path)
    shown = operator.run("backup", "show", "nightly", "--from", "backups", "--no-server")
    assert "default.books" in shown
    assert "no server answers" not in shown
    assert "is whole" in operator.run("backup", "verify", "nightly", *place)
    assert OPEN not in bootstrap("backups/nightly", tmp_path / "new")
    for words, why in [(("verify", "nightly", *place, "--restore"), "needs a server"), (("list",), "own store")]:
        with pytest.raises(RuntimeError, match=why):
            operator.run("backup", *words)
    largest = max(operator.folder.glob("objects/*/*"), key=lambda path: path.stat().st_size)
    largest.write_bytes(bytes(largest.stat().st_size))
    with pytest.raises(RuntimeError, match=largest.name):
        operator.run("backup", "verify", "nightly", *place)


def test_generated_keys_replace_no_restored_row(start_server, tmp_path):
    source, target = start_server(name="source"), start_server(name="target")
    rows = [{"vector": [n, 1.0]} for n in range(3000)]
    with closing(MilvusClient(source.uri)) as client:
        client.create_collection("notes", dimension=2, auto_id=True)
        client.insert("notes", rows)
    Operator(source, tmp_path / "backups").create("all")
    Operator(target, tmp_path / "backups").restore("collection notes", "all")
    bootstrap(tmp_path / "backups" / "all", tmp_path / "new")
    for server in (target, start_server(name="new")):
        with closing(MilvusClient(server.uri)) as client:
            client.insert("notes", rows)
            assert count(client, "notes") == 6000
