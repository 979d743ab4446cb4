"""The Python package's client of the administrative API."""

import pickle
import tempfile
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from http.server import BaseHTTPRequestHandler, HTTPServer

import pandas as pd
import pyarrow as pa
import pytest
from certificates import client_settings, write_certificates
from pymilvus import MilvusClient
from server import wait_until

pytestmark = pytest.mark.process

ROWS = 1200


@pytest.fixture
def shop(holdfast, start_server):
    """Both clients of a database that is not the default one."""
    server = start_server()
    with closing(MilvusClient(server.uri, dedicated=True)) as client:
        client.create_database("shop")
        client.use_database("shop")
        yield holdfast.Admin(server.uri, database="shop"), client


def rows(client, collection, *fields):
    found = client.query(collection, limit=2 * ROWS, output_fields=list(fields), consistency_level="Strong")
    return sorted(tuple(row[field] for field in fields) for row in found)


def test_files_and_frames_are_imported(holdfast, shop, tmp_path):
    admin, client = shop
    file = tmp_path / "faq.csv"
    file.write_text("id,zip,answer\n1,01067,Reset your password\n2,10115,Pay by card\n")
    plan = admin.import_file(file, text=["answer"], dry_run=True)
    assert ([field.name for field in plan.fields if field.key], plan.rows, plan.written) == (["id"], 2, 0)
    assert client.list_collections() == []
    done = admin.import_file(file, text="answer")
    assert (done.collection, done.written) == ("faq", 2)
    (hits,) = client.search("faq", ["password"], output_fields=["zip"], consistency_level="Strong")
    assert [hit["zip"] for hit in hits] == ["01067"]

    frame = pd.DataFrame({"id": [2**62 + 1, 2, 3], "year": [1851, 1922, 1949], "vector": [[0.5] * 8] * 3})
    assert admin.import_frame(frame[:2].set_index("id"), "books").written == 2
    assert admin.import_frame(frame.iloc[[2]], "books").written == 1
    assert admin.import_frame(pa.table({"id": [4], "year": [2001], "vector": [[0.25] * 8]}), "books").written == 1
    assert rows(client, "books", "id", "year") == [(2, 1922), (3, 1949), (4, 2001), (2**62 + 1, 1851)]
    file.write_text("id,zip,answer\nthree,1,Call us\n")
    with pytest.raises(holdfast.AdminError, match=r"faq\.csv"):
        admin.import_file(file)


def test_a_folder_is_imported_and_synced(holdfast, shop, tmp_path):
    admin, client = shop
    (docs := tmp_path / "docs").mkdir()
    for name in ("a.md", "b.md", "c.md", "draft.md"):
        (docs / name).write_text(f"The file {name}")
    stages = set()
    done = admin.import_file(docs, exclude_paths="draft.*", progress=lambda stage, *_: stages.add(stage))
    assert (done.collection, done.changes.added) == ("docs", 3) and "splitting" in stages
    (docs / "a.md").write_text("Edited")
    assert admin.import_file(docs / "a.md", "docs").changes.deleted == 1
    (docs / "b.md").unlink()
    (docs / "c.md").write_bytes(b"\0")
    with pytest.raises(holdfast.IncompleteError, match=r"docs/c\.md: it is binary"):
        admin.import_file(docs, sync=True)
    assert rows(client, "docs", "path", "text") == [("docs/a.md", "Edited"), ("docs/c.md", "The file c.md")]
    with pytest.raises(holdfast.AdminError, match="deletes 2 of 2 rows") as refusal:
        admin.import_file(docs, sync=True, exclude_paths=["*"])
    assert refusal.value.code == "invalid_argument"
    assert admin.import_file(docs, sync=True, exclude_paths=["*"], yes=True).changes.deleted == 2


def test_an_answer_that_breaks_off_is_an_error(holdfast):
    class Interrupted(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.wfile.write(b'HTTP/1.0 200 OK\r\n\r\n{"progress":{"stage":"writing","rows":1,"total":2}}\n{"do')

    with HTTPServer(("127.0.0.1", 0), Interrupted) as mock:
        threading.Thread(target=mock.handle_request, daemon=True).start()
        admin, steps = holdfast.Admin(f"http://127.0.0.1:{mock.server_port}"), []
        with pytest.raises(holdfast.AdminError, match="interrupted"):
            admin.import_frame(pa.table({"id": [1, 2]}), "books", progress=lambda *step: steps.append(step))
    assert steps == [("writing", 1, 2)]


def test_mistakes_are_undone(holdfast, shop, tmp_path):
    admin, client = shop
    client.create_collection("books", dimension=2, consistency_level="Strong")
    *_, start = admin.changes("books")
    client.insert("books", [{"id": key, "vector": [key, 0.5]} for key in range(ROWS)])
    inserts = [it for batch in admin.changes("books", cursor=start.cursor) for it in batch.changes]
    assert {it.key: it.data["vector"] for it in inserts if it.kind == "insert"} == {i: [i, 0.5] for i in range(ROWS)}
    location = str(tmp_path / "backups")
    backup = admin.backup("first", location=location, collections=["books"])
    assert backup.rows == {"shop.books": ROWS}
    assert [it.time for it in admin.list_backups(location=location)] == [backup.time]
    then = backup.time.astimezone(timezone(timedelta(hours=-7)))
    wait_until("that moment is over", lambda: datetime.now(UTC) - then > timedelta(seconds=0.1))

    client.delete("books", filter="id >= 100")
    assert sum(it.kind == "delete" for b in admin.changes("books", since=then) for it in b.changes) == ROWS - 100
    (delete,) = [event for event in admin.history("books").events if event.delete_id]
    assert admin.branch("books", "before", at=delete.timestamp - 1).rows == ROWS
    assert admin.restore_rows("books", "id < 110", at=then, dry_run=True).deleted == 10
    assert admin.undo_delete("books", delete.delete_id).deleted == ROWS - 100
    client.delete("books", ids=[0])
    restored = admin.restore("books", at=then)
    assert (restored.database, restored.name, restored.rows, bool(restored.previous)) == ("shop", "books", ROWS, True)
    assert admin.undo_restore("books").rows == ROWS - 1
    assert rows(client, "books", "id") == [(key,) for key in range(1, ROWS)]
    old = admin.restore_backup("first", "books", location=location, to="old")
    assert (old.database, old.name, old.rows) == ("shop", "old", ROWS)

    stream = admin.changes("old", follow=True)
    next(stream)
    client.drop_collection("old")
    assert list(stream)[-1].changes[-1].kind == "drop"
    assert admin.restore_dropped("old").rows == ROWS

    with pytest.raises(ValueError, match="no time zone"):
        admin.restore("books", at=datetime.now())
    with pytest.raises(ValueError, match="missing"):
        admin.restore(None, at=then)
    with pytest.raises(holdfast.AdminError, match="absent"):
        admin.restore_backup("absent", "books")
    admin.verify_backup("first", location=location)
    files = [path for path in (tmp_path / "backups").rglob("*") if path.is_file()]
    max(files, key=lambda path: path.stat().st_size).unlink()
    with pytest.raises(holdfast.IncompleteError) as damaged:
        admin.verify_backup("first", location=location)
    assert pickle.loads(pickle.dumps(damaged.value)).report["damage"]
    admin.delete_backup("first", location=location)
    assert admin.list_backups(location=location) == []


def test_login_and_tls(holdfast, start_server, tmp_path):
    certs = write_certificates(tmp_path / "certs")
    env = {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": "pässword"}
    server = start_server(env=env | client_settings(certs) | {"HOLDFAST_TLS__CLIENT_CA_FILE": str(certs / "ca.pem")})
    uri, token = f"https://{server.grpc_address}", "root:pässword"
    files = {"ca_file": certs / "ca.pem", "cert_file": certs / "client.pem", "key_file": certs / "client.key"}
    admin = holdfast.Admin(uri, token=lambda: token, **files)
    token = admin.call("api-keys/create", {"expires_in": "1h"})["key"]
    assert admin.list_backups() == []
    (document := tmp_path / "a.md").write_text("Text")
    assert admin.import_file(document, dry_run=True).rows == 1
    with pytest.raises(holdfast.AdminError, match="certificate verify failed"):
        holdfast.Admin(uri, token=token).list_backups()
    with pytest.raises(ValueError, match="https"):
        holdfast.Admin(f"http://{server.grpc_address}", **files)
    token = "root:wrong"
    for call in (admin.list_backups, lambda: admin.import_file(document)):
        with pytest.raises(holdfast.AdminError) as refused:
            call()
        assert refused.value.code == "unauthenticated"


def test_a_server_at_a_socket(holdfast, tmp_path):
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory(" a") as folder, holdfast.Server(folder, unix_socket=True) as server:
        assert holdfast.Admin(server.uri).backup("empty").rows == {}
        (tmp_path / "a.md").write_text("Text")
        assert holdfast.Admin(server.uri).import_file(tmp_path / "a.md", dry_run=True).rows == 1
