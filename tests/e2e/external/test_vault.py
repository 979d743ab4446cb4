"""Root keys in a real Vault."""

import json

import pytest
from encrypted_shop import (
    OFTEN,
    ROWS,
    check_revocation_and_outage,
    create_shop,
    keys,
    shop,
    status,
    wait_for_locked,
    wait_for_rows,
)
from encrypted_shop import service as service
from key_services import Vault
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.mark.parametrize("service", [Vault], indirect=True)
def test_a_revocation_in_vault_locks_a_database_and_an_outage_does_not(start_server, service):
    check_revocation_and_outage(start_server, service)


@pytest.mark.parametrize("service", [Vault], indirect=True)
def test_a_rewrap_lets_vault_retire_a_version(start_server, service):
    server = start_server(env=service.env | OFTEN | {"HOLDFAST_ENCRYPTION__DEFAULT_KEY": service.root_key})
    create_shop(server, service.root_key)
    service.call("transit/keys/shop/rotate")
    keys(server, "rewrap", "shop")
    service.call("transit/keys/shop/config", min_decryption_version=2, deletion_allowed=True)
    with shop(server.restart()) as client:
        wait_for_rows(client, "books", ROWS)
    assert "retired this version" in status(server, "default")["problem"]
    service.call("transit/keys/shop", "DELETE")
    wait_for_locked(server, 2)
    assert "no such key" in status(server)["problem"]


@pytest.mark.parametrize("service", [Vault], indirect=True)
@pytest.mark.parametrize("method", ["approle", "kubernetes"])
def test_a_server_logs_in_and_outlives_its_tokens(start_server, service, tmp_path, method):
    audit = tmp_path / "audit.log"
    service.call("sys/audit/file", type="file", options={"file_path": str(audit)})
    server = start_server(env=service.env | OFTEN | service.allow_login(method, token_ttl=4, token_max_ttl=10))
    create_shop(server, service.root_key)

    def granted(path: str) -> int:
        entries = [json.loads(line) for line in audit.read_text().splitlines(keepends=True) if line.endswith("\n")]
        return sum(it["request"].get("path") == path and "auth" in it.get("response", {}) for it in entries)

    login = f"auth/{method}/login"
    wait_until("the first token has reached its maximum lifetime", lambda: granted(login) >= 2, 60, 0.5)
    assert granted("auth/token/renew-self") >= 2
    before = granted(login)
    service.call(f"sys/leases/revoke-prefix/{login}")
    wait_until("a revoked token is replaced", lambda: granted(login) > before, 60, 0.5)
    assert "the database is locked" not in server.tail(10_000)
    service.set_revoked(True)
    wait_for_locked(server, 1)
