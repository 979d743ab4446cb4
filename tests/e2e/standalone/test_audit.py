"""The audit log: who did what, with what result, and nothing that is secret."""

import json
import urllib.error
import urllib.request

import grpc
import pytest
from logins import http
from pymilvus import MilvusClient, MilvusException
from server import run_holdfast

pytestmark = pytest.mark.process

ROOT, APP = "correct-horse-battery", "staple-of-passwords"


def test_definitions_and_access_changes_are_recorded_with_user_and_result(start_server, tmp_path):
    file = tmp_path / "audit.log"
    settings = {
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": ROOT,
        "HOLDFAST_AUDIT__FILE": str(file),
    }
    server = start_server(env=settings)
    root = MilvusClient(server.uri, token=f"root:{ROOT}")
    root.create_collection("books", dimension=2, consistency_level="Strong")
    root.insert("books", [{"id": 1, "vector": [0.123456, 1.0]}])
    root.search("books", [[0.123456, 1.0]])
    root.create_user("app", APP)
    app = MilvusClient(server.uri, token=f"app:{APP}")
    with pytest.raises(grpc.RpcError):
        app.drop_collection("books")
    token = tmp_path / "token"
    for login, is_allowed in (("app:wrong", False), (f"app:{APP}", False), (f"root:{ROOT}", True)):
        token.write_text(login)
        shown = run_holdfast("ctl", "status", "--server", server.uri, "--token-file", str(token), timeout=60)
        assert (shown.returncode == 0, "books" in shown.stdout) == (is_allowed, is_allowed), shown
        assert ("the role admin" in shown.stderr) != is_allowed, shown
    assert [http(server, "/slow-requests", login)[0] for login in (f"app:{APP}", f"root:{ROOT}")] == [403, 200]
    assert http(server, "/api-keys", f"app:{APP}")[0] == 200
    root.close()
    app.close()
    server.stop()

    text = file.read_text()
    for secret in (ROOT, APP, "0.123456"):
        assert secret not in text
    lines = [json.loads(line) for line in text.splitlines()]
    recorded = {(line["call"], line["user"]): line for line in lines}
    created = recorded["CreateCollection", "root"]
    assert (created["collection"], created["class"], created["result"]) == ("books", "definition", "ok")
    assert created["peer"].startswith("127.0.0.1:")
    assert recorded["CreateCredential", "root"]["subject"] == "app"
    assert recorded["DropCollection", "app"]["result"] != "ok"
    assert recorded["GetClusterStatus", "root"]["result"] == "ok"
    assert recorded["GetClusterStatus", "app"]["result"] != "ok"
    assert [recorded["ListSlowRequests", user]["result"] for user in ("app", "root")] == ["permission_denied", "ok"]
    assert recorded["ListApiKeys", "app"]["class"] == "access"
    assert not {"Insert", "Search", "Query"} & {line["call"] for line in lines}


def test_a_failed_login_names_its_user_if_there_is_one(start_server, tmp_path):
    file = tmp_path / "audit.log"
    settings = {
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": ROOT,
        "HOLDFAST_AUDIT__FILE": str(file),
    }
    server = start_server(env=settings)
    # The second has the password where the name belongs.
    for token in (f"root:{APP}", f"{ROOT}:root"):
        with pytest.raises(MilvusException):
            MilvusClient(server.uri, token=token)
        request = urllib.request.Request(server.http + "/version", headers={"Authorization": f"Bearer {token}"})
        with pytest.raises(urllib.error.HTTPError, match="401"):
            urllib.request.urlopen(request)
    server.stop()

    lines = [json.loads(line) for line in file.read_text().splitlines()]
    failed = {(line["call"], line["user"], line["subject"]) for line in lines if line["result"] == "unauthenticated"}
    assert failed == {(call, "", subject) for call in ("Connect", "Login") for subject in ("root", "")}
    log = server.log.read_text()
    assert 'a login was refused user="root" from=127.0.0.1' in log
    assert ROOT not in log and APP not in log


def test_a_file_that_can_not_be_written_keeps_the_server_from_starting(tmp_path):
    settings = {"HOLDFAST_AUDIT__FILE": str(tmp_path / "missing" / "audit.log")}
    done = run_holdfast("standalone", "--data-dir", str(tmp_path / "data"), env=settings)
    assert done.returncode != 0
    assert "audit: file: " in done.stderr
