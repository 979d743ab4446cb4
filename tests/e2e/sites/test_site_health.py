"""A primary that still answers, but has lost its log, its etcd or its login. `region_drill.py outages` has all cases."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from regions import TIMEOUT, run_regions
from rest_rows import Refused, call, create, put, rows, succeeds
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


@pytest.fixture
def start_regions(tmp_path, _servers):
    return lambda **options: run_regions(tmp_path, _servers, **options)


def problem(site) -> str:
    return site.state().get("protection", {}).get("problem", "")


def test_a_cluster_whose_log_has_no_quorum_is_replaced(tmp_path, start_regions):
    (tmp_path / "witness").mkdir()
    env = {"HOLDFAST_REGION__SYNCHRONOUS": "fall_back", "HOLDFAST_REGION__WITNESS": str(tmp_path / "witness")}
    with start_regions(env=env, clusters=("east",)) as regions:
        east, west = regions.sites
        create(east)
        put(east, [1], "east")
        regions.add_standby()
        east.wait_for("primary", 4 * TIMEOUT, automatic_failover=True)
        for node in east.cluster.nodes[1:]:
            node.kill9()
        west.wait_for("primary")
        wait_until("west takes writes", lambda: succeeds(lambda: put(west, [2], "west")), TIMEOUT)
        assert rows(west) == {1: "east", 2: "west"}
        assert "the primary is unhealthy: channel" in west.log.read_text()


def test_a_cluster_without_etcd_sends_its_records_and_all_its_nodes_are_fenced(start_regions):
    env = {"HOLDFAST_REGION__PEER_TIMEOUT": "1s", "HOLDFAST_CHANNELS": "3"}
    with start_regions(env=env, clusters=("east",)) as regions:
        east, west = regions.sites
        call(east, "collections/create", collectionName="books", dimension=2, params={"shardsNum": 3})
        regions.add_standby()
        east.cluster.settle_channels()
        put(east, range(20), "before")
        assert len(rows(west)) == 20

        owners = {east.cluster.owner(channel) for channel in range(3)}
        east.cluster.etcd.stop()
        put(east, range(20), "without etcd")
        expected = dict.fromkeys(range(20), "without etcd")
        assert rows(west) == expected
        wait_until("it says so", lambda: "unhealthy" in problem(east), TIMEOUT)
        # A stream that breaks resumes without etcd too.
        west.kill9()
        put(east, range(20), "after a break")
        expected = dict.fromkeys(range(20), "after a break")
        assert rows(west.start(TIMEOUT)) == expected

        west.region("failover", "--assume-dead")
        for node in owners:
            wait_until(f"{node.name} is fenced", lambda node=node: "has taken over" in node.state(), TIMEOUT)

        def is_refused(key):
            with pytest.raises(Refused, match="has taken over"):
                put(east.cluster.nodes[key % 3], [key], "too late")

        with ThreadPoolExecutor(12) as pool:
            list(pool.map(is_refused, range(12)))
        assert east.state()["role"] == "fenced"
        assert rows(west) == expected


@pytest.mark.parametrize("is_removed", [False, True], ids=["its key is revoked", "it is removed"])
def test_an_old_primary_that_is_refused_takes_no_write(tmp_path, start_regions, is_removed):
    def prepare(site):
        (tmp_path / f"{site.name}.key").write_text(site.login)
        site.env["HOLDFAST_REGION__TOKEN_FILE"] = str(tmp_path / f"{site.name}.key")

    def new_key(issuer, user) -> None:
        key = json.loads(issuer.ask("/api-keys", {"user": "root", "expires_in": "90days"})[1])
        (tmp_path / f"{user.name}.key").write_text(key["key"])

    env = {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}
    with start_regions(env=env, login="root:Secret-123", prepare=prepare) as regions:
        east, west = regions.sites
        create(east)
        regions.add_standby()
        # A refusal alone stops no primary.
        (tmp_path / "east.key").write_text("a-key-that-was-revoked")
        east.restart()
        put(east, [1], "east")
        assert rows(west) == {1: "east"}

        east.kill9()
        west.region("failover", "--assume-dead")
        new_key(west, west)
        if is_removed:
            west.region("remove", "east")
            new_key(west, east)
        east.start(TIMEOUT)
        with pytest.raises(Refused, match="replaced as the primary"):
            put(east, [2], "too late")
        assert east.state()["role"] == "fenced"
        assert "region.token_file" in problem(east)
        if not is_removed:
            new_key(west, east)
            east.wait_for("standby")
            assert rows(east) == {1: "east"}


def test_a_standby_gets_no_row_after_its_login_is_revoked(tmp_path, start_regions):
    token = tmp_path / "west.token"
    with start_regions(login="root:Secret-123") as regions:
        east, west = regions.sites
        create(east)
        call(east, "users/create", userName="west", password="Secret-456")
        call(east, "users/grant_role", userName="west", roleName="admin")
        token.write_text("west:Secret-456")
        west.env["HOLDFAST_REGION__TOKEN_FILE"] = str(token)
        regions.add_standby()
        assert rows(west) == {}
        call(east, "users/revoke_role", userName="west", roleName="admin")
        put(east, [1], "east")
        refused = {"rpc": "FollowRegion", "outcome": "permission_denied"}
        wait_until("west has called again", lambda: east.metric("holdfast_proxy_requests_total", **refused), TIMEOUT)
        assert call(west, "collections/get_stats", collectionName="books")["rowCount"] == 0
        token.write_text(east.login)
        assert rows(west) == {1: "east"}
