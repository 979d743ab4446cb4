"""The encrypted database `shop`, and the commands that manage its keys."""

import base64
import json
from contextlib import closing, suppress

import markers
import pytest
from backups import Operator
from expect import PARAMETER, refused
from key_services import KeyFolder
from markers import check
from pymilvus import MilvusClient, MilvusException
from server import Server, wait_until


def wait_for_rows(client: MilvusClient, name: str, numbers) -> None:
    """The first answer must be the right one."""

    def answers() -> bool:
        with suppress(MilvusException):
            check(client, name, numbers)
            return True
        return False

    wait_until(f"{name} is served", answers, 120)


LOCKED = 2500
KEY_FILE = "HOLDFAST_ENCRYPTION__KEY_FILE"
OFTEN = {"HOLDFAST_ENCRYPTION__CHECK_INTERVAL": "200ms"}
ROWS = range(20)


@pytest.fixture
def service(request, tmp_path):
    with_keys = getattr(request, "param", KeyFolder)(tmp_path)
    yield with_keys
    with_keys.stop()


def keys(server: Server, *words: str) -> dict:
    return json.loads(Operator(server, None).run("encryption", *words, "--json"))


def status(server: Server, name: str = "shop") -> dict:
    return next(it for it in keys(server, "status")["databases"] if it["name"] == name)


def wait_for_locked(server: Server, count: int) -> None:
    wait_until(f"{count} databases are locked", lambda: server.metric("holdfast_databases_locked") == count, 120)


def shop(server: Server):
    return closing(MilvusClient(server.uri, db_name="shop", dedicated=True))


def create_shop(server: Server, root_keys: str) -> None:
    """Creates the database, with `ROWS` in `books`. Half of them are flushed."""
    with closing(MilvusClient(server.uri, dedicated=True)) as client:
        client.create_database("shop", properties={"cipher.enabled": "true", "cipher.key": root_keys})
    with shop(server) as client:
        markers.create(client, "books")
        client.insert("books", markers.rows(ROWS[:10]))
        client.flush("books")
        client.insert("books", markers.rows(ROWS[10:]))


def check_revocation_and_outage(start_server, service) -> None:
    """A revoked root key locks the database, an outage of the key service does not, and the key is never shown."""
    server = start_server(env=service.env | OFTEN | {"HOLDFAST_LOG__FILTER": "debug"})
    create_shop(server, service.root_key)
    with shop(server) as client:
        with refused(PARAMETER, f"root key {service.root_key}-typo"):
            client.create_database("typo", properties={"cipher.key": f"{service.root_key}-typo"})
        assert "typo" not in client.list_databases()

        service.set_down(True)
        checks = "holdfast_root_key_requests_total"
        wait_until("checks have failed", lambda: server.metric(checks, outcome="outage") >= 3, 120)
        assert (server.metric("holdfast_databases_key_unreachable"), status(server)["state"]) == (1, "unlocked")
        client.upsert("books", markers.rows([0]))
        markers.check(client, "books", ROWS)
        service.set_down(False)

        service.set_revoked(True)
        wait_for_locked(server, 1)
        assert status(server)["state"] == "locked"
        for call in (
            lambda: client.query("books", output_fields=["count(*)"]),
            lambda: client.insert("books", markers.rows([99])),
            lambda: client.flush("books"),
            lambda: client.create_collection("more", 2),
        ):
            with refused(LOCKED, f"database shop is locked.*{service.denial}"):
                call()
        assert server.get("/readyz")[0] == 200

        service.set_revoked(False)
        wait_for_rows(client, "books", ROWS)
    shown = server.log.read_bytes() + server.get("/metrics")[1].encode()
    secret = service.secret
    forms = (secret, secret.hex().encode(), base64.b64encode(secret), str(list(secret)).encode())
    assert [form for form in forms if form in shown] == []
