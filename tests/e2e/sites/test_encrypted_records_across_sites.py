"""A failover to a site that lacks the root key, and the salvage of encrypted records."""

import json

import markers
import pytest
from locked_database import SECRETS, RootKey, change, check, create_both, tenant, wait_until_locked
from regions import TIMEOUT, run_regions
from rest_rows import call, put, rows
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


def test_a_standby_without_the_key_takes_over_and_a_salvage_stays_encrypted(tmp_path, tmp_path_factory, request):
    keys = {"east": RootKey(tmp_path / "east-keys")}
    keys["west"] = RootKey(tmp_path / "west-keys", keys["east"].secret)
    keys["west"].revoke()
    files = tmp_path_factory.mktemp("imports")
    env = {
        "HOLDFAST_REGION__PEER_TIMEOUT": "20s",
        "HOLDFAST_IMPORT__LOCATION": str(files),
        "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1",
    }

    def import_rows(site, numbers):
        (files / "rows.json").write_text(json.dumps(markers.rows(numbers)))
        job = {"dbName": "vault"} | call(site, "jobs/import/create", **SECRETS, files=[["rows.json"]])
        wait_until("it is imported", lambda: call(site, "jobs/import/describe", **job)["state"] == "Completed", TIMEOUT)

    with run_regions(
        tmp_path, request.getfixturevalue("_servers"), env=env, prepare=lambda it: it.env.update(keys[it.name].env)
    ) as regions:
        east, west = regions.sites
        regions.add_standby()
        create_both(east)
        import_rows(east, range(30, 40))
        change(east)
        put(east, [1], "plain")
        assert rows(west) == {1: "plain"}
        wait_until_locked(west)
        west.kill9()

        # The standby never hears of this key.
        east.operate("encryption", "rotate", "vault")
        import_rows(east, range(40, 50))
        with tenant(east) as client:
            client.insert("secrets", markers.rows([50]))
        assert "imported as segments" in east.log.read_text()
        east.kill9()
        with pytest.raises(RuntimeError, match="west is the primary, but it lacks the root key"):
            west.start(TIMEOUT).region("failover", "--assume-dead")
        put(west, [2], "plain")
        wait_until_locked(west)
        keys["west"].grant()
        check(west, range(5, 40))

        east.start(TIMEOUT).wait_for("standby")
        assert list(east.data_dir.glob("objects/salvage/*/records-*"))
        west.operate("region", "salvage", "apply")
        for site in regions.sites:
            check(site, range(5, 51))
        assert not markers.leaks(tmp_path)
