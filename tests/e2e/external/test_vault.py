"""Root keys in a real Vault."""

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
