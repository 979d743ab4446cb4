"""Passwords, API keys and private keys appear in no log line, error, metric, trace or page, and not in the audit log."""

from __future__ import annotations

import base64
import json
import ssl
import urllib.error
import urllib.request
from concurrent import futures
from pathlib import Path

import grpc
import pytest
from certificates import client_settings, write_certificates
from collector import Collector
from pymilvus import MilvusClient, MilvusException
from server import Server, run_holdfast

pytestmark = pytest.mark.process

ROOT, FIRST, SECOND, WRONG, CUT = (f"planted-{name}" for name in ("root", "first", "second", "wrong", "cut"))
#: A password that somebody forgot to put in quotes.
NUMBER = 735_373_537


class Shown:
    """Everything that a server has shown, by where that was."""

    def __init__(self, server: Server, certs: Path):
        self.texts: dict[str, str] = {}
        self._server = server
        self._trusted = ssl.create_default_context(cafile=str(certs / "ca.pem"))

    def ask(self, url: str, login: str, body: object = None) -> str:
        """Sends JSON, or gets a page, and notes the answer."""
        encoded = base64.b64encode(login.encode()).decode()
        headers = {"Authorization": f"Basic {encoded}", "Content-Type": "application/json"}
        data = body.encode() if isinstance(body, str) else json.dumps(body).encode() if body else None
        request = urllib.request.Request(url, data, headers)
        try:
            with urllib.request.urlopen(request, timeout=30, context=self._trusted) as answer:
                text = answer.read().decode()
        except urllib.error.HTTPError as refusal:
            text = refusal.read().decode()
        self.texts[f"{url} {len(self.texts)}"] = text
        return text


def change_users(server: Server, certs: Path, shown: Shown) -> str:
    """Logs in and changes users in every way, also wrongly. Returns an API key."""

    def client(login: str) -> MilvusClient:
        return MilvusClient(server.uri, token=login, server_pem_path=str(certs / "ca.pem"), timeout=30)

    root = client(f"root:{ROOT}")
    root.create_collection("c", dimension=4, consistency_level="Strong")
    root.insert("c", [{"id": 1, "vector": [1, 2, 3, 4]}])
    root.search("c", [[1, 2, 3, 4]])
    root.create_user("careful", FIRST)
    careful = client(f"careful:{FIRST}")
    careful.update_password("careful", FIRST, SECOND)
    for what, refused in {
        "a wrong login": lambda: client(f"careful:{WRONG}").list_collections(),
        "a wrong old password": lambda: client(f"careful:{SECOND}").update_password("careful", WRONG, FIRST),
        "a password that is too long": lambda: root.create_user("other", WRONG * 20),
        "a name that exists": lambda: root.create_user("careful", WRONG),
    }.items():
        with pytest.raises((MilvusException, grpc.RpcError)) as caught:
            refused()
        shown.texts[what] = str(caught.value)
    users = server.uri + "/v2/vectordb/users/"
    for body in (
        {"userName": "rest", "password": FIRST},
        {"userName": "rest", "password": NUMBER},
        {"userName": "rest", "password": [WRONG]},
        '{"userName": "rest", "password": "' + CUT,
    ):
        shown.ask(users + "create", f"root:{ROOT}", body)
    shown.ask(users + "update_password", f"root:{ROOT}", {"userName": "rest", "password": WRONG, "newPassword": NUMBER})
    shown.ask(users + "list", f"root:{WRONG}", {})
    made = shown.ask(server.http + "/api-keys", f"root:{ROOT}", {"expires_in": "1h"})
    # This is the one place where it is shown.
    shown.texts.popitem()
    key = json.loads(made)["key"]
    client(key).list_collections()
    return key


def show_settings(certs: Path, folder: Path, shown: Shown) -> None:
    """Prints and checks settings with secrets, also wrong ones."""
    node = client_settings(certs) | {
        "HOLDFAST_ROLES": "proxy",
        "HOLDFAST_NODE": "a",
        "HOLDFAST_STORE__PATH": str(folder),
        "HOLDFAST_ETCD__USERNAME": "holdfast",
        "HOLDFAST_ETCD__PASSWORD": ROOT,
        "HOLDFAST_AUTH__ROOT_PASSWORD": ROOT,
        "AWS_SECRET_ACCESS_KEY": ROOT,
    }
    damaged, unquoted = folder / "damaged.key", folder / "unquoted.toml"
    damaged.write_text((certs / "server.key").read_text().replace("-----END", "-----BEGIN"))
    unquoted.write_text(f"[auth]\nroot_password = {NUMBER}\n[etcd]\npassword = {NUMBER}.5\n")
    for command in ("show", "check"):
        for name, more in {
            "settings": {},
            "a damaged key": {"HOLDFAST_TLS__KEY_FILE": str(damaged)},
            "half a list": {"HOLDFAST_ETCD__PASSWORD": f"[{ROOT}"},
        }.items():
            done = run_holdfast("config", command, env=node | more)
            shown.texts[f"config {command} with {name}"] = done.stdout + done.stderr
        done = run_holdfast("config", command, "--config", str(unquoted))
        assert "in quotes" in done.stderr
        shown.texts[f"config {command} without quotes"] = done.stdout + done.stderr
    assert "root_password" in shown.texts["config show with settings"]


def test_secrets_appear_nowhere(start_server, tmp_path):
    certs = write_certificates(tmp_path / "certs")
    collector = Collector()
    receiver = grpc.server(futures.ThreadPoolExecutor(2), handlers=[collector])
    port = receiver.add_insecure_port("127.0.0.1:0")
    receiver.start()
    audit = tmp_path / "audit.log"
    settings = client_settings(certs) | {
        "HOLDFAST_LOG__FILTER": "debug",
        "HOLDFAST_TRACE__ENDPOINT": f"http://127.0.0.1:{port}",
        "HOLDFAST_TRACE__SAMPLE": "1",
        "HOLDFAST_AUDIT__FILE": str(audit),
        "HOLDFAST_AUDIT__READS": "true",
        "HOLDFAST_AUDIT__WRITES": "true",
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": ROOT,
        "AWS_SECRET_ACCESS_KEY": ROOT,
    }
    server = start_server(env=settings)
    server.scheme = "https"
    shown = Shown(server, certs)
    key = change_users(server, certs, shown)
    metrics = shown.ask(server.http + "/metrics", f"root:{ROOT}")
    assert "holdfast_tls_certificate_expiry_timestamp_seconds" in metrics
    for page in ("/status", "/readyz", "/api-keys"):
        shown.ask(server.http + page, f"root:{ROOT}")
    server.stop()
    receiver.stop(None)
    show_settings(certs, tmp_path, shown)
    traces = []
    while not collector.batches.empty():
        traces.append(collector.batches.get().decode("latin-1"))
    shown.texts |= {
        "traces": "".join(traces),
        "log": server.log.read_text("utf-8", "replace"),
        "audit": audit.read_text(),
    }
    assert all(f"MilvusService/{call}" in shown.texts["traces"] for call in ("Search", "CreateCredential"))
    assert "UpdateCredential" in shown.texts["audit"]

    passwords = [ROOT, FIRST, SECOND, WRONG, CUT, key]
    logins = [f"root:{ROOT}", f"careful:{FIRST}", f"careful:{SECOND}", f"careful:{WRONG}", f"root:{WRONG}"]
    # The last characters in base64 depend on what follows.
    encoded = [base64.b64encode(text.encode()).decode().rstrip("=")[:-1] for text in passwords + logins]
    private = [line for file in certs.glob("*.key") for line in file.read_text().splitlines() if "KEY" not in line]
    for secret in (*passwords, *encoded, str(NUMBER), "$argon2id$", *(line for line in private if len(line) > 12)):
        assert [where for where, text in shown.texts.items() if secret in text] == [], secret
