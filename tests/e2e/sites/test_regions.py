"""Two sites as clients and operators use them. The tests share the sites. All but the last leave `east` the primary."""

from __future__ import annotations

import json
import re
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc
import pytest
from changing_calls import IMPORTED, OF_ONE_SITE, OTHER_READS, READS, changes
from every_call import WAIT, count, create, rows
from link import Link
from pymilvus import MilvusClient, MilvusException
from pymilvus.client import global_topology
from region_load import repeating
from regions import TIMEOUT, run_regions
from server import PROJECT, wait_until

pytestmark = [pytest.mark.process, pytest.mark.filterwarnings("ignore:.*is unsupported by Milvus")]

ROOT = "root:a-password-of-root"


@pytest.fixture(scope="module")
def regions(tmp_path_factory, _servers):
    folder = tmp_path_factory.mktemp("regions")
    (folder / "imports").mkdir()
    (folder / "imports" / IMPORTED).write_text(json.dumps(rows(range(100, 110))))

    def prepare(site):
        site.env["HOLDFAST_AUDIT__FILE"] = str(folder / f"{site.name}.audit")

    # The model server is never called.
    env = {
        "HOLDFAST_IMPORT__LOCATION": str(folder / "imports"),
        "HOLDFAST_MODELS__TEI_EMBEDDING_URL": "http://127.0.0.1:1",
    }
    # Without a delay, a change would reach the standby before any client could miss it.
    with run_regions(folder, _servers, Link(round_trip=0.01), env, ROOT, prepare) as running:
        create(running.east.client(), "books", loaded=True)
        running.add_standby()
        yield running


def audited(site, call: str) -> list[dict]:
    """The lines of a call in the audit log, once there is one."""

    def lines():
        complete = (site.log.parent / f"{site.name}.audit").read_text().split("\n")[:-1]
        return [line for line in map(json.loads, complete) if line.get("call") == call]

    return wait_until(f"{call} is in the audit log", lines, TIMEOUT)


def rest(site, route: str, **request):
    """The data of a REST call."""
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {ROOT}"}
    asked = urllib.request.Request(f"{site.uri}/v2/vectordb/{route}", json.dumps(request).encode(), headers)
    with urllib.request.urlopen(asked, timeout=TIMEOUT) as answer:
        found = json.load(answer)
    assert found["code"] == 0, found
    return found["data"]


def test_every_call_that_changes_something_is_in_the_table():
    # A test of the proxy holds this page to the code.
    page = (
        (PROJECT / "docs/reference/compatibility.md")
        .read_text()
        .partition("\n## Calls\n")[2]
        .partition("\n### Other services")[0]
    )
    built = set(re.findall(r"^\| `(\w+)` \| (?:yes|partly) ", page, re.MULTILINE))
    changing = {call for call in built if not call.startswith(READS)} - OTHER_READS - OF_ONE_SITE
    assert changing == {change.call for change in changes()}


@pytest.mark.timeout(300)
def test_every_change_is_forwarded_and_arrives_at_the_standby(regions, holdfast):
    primary, standby = regions.east.client(), regions.west.client()
    for change in changes():
        before = change.read(primary)
        change.make(standby)

        def has_arrived():
            return before != change.read(standby) == change.read(primary)

        if change.takes_time:
            wait_until(f"{change.call} has arrived", has_arrived, TIMEOUT)
        else:
            assert has_arrived(), (change.call, before, change.read(standby), change.read(primary))

    series = r'holdfast_proxy_requests_total\{rpc="(\w+)",outcome="forwarded"\}'
    forwarded = set(re.findall(series, regions.west.ask("/metrics")[1]))
    assert {call for call in forwarded if not call.startswith(READS)} == {change.call for change in changes()}
    # Otherwise the reads above would show the primary twice.
    assert all(re.search("State|Snapshot", call) for call in forwarded if call.startswith(READS)), forwarded


def test_what_operators_change_at_the_primary_arrives_and_is_refused_at_the_standby(regions):
    east, west = regions.sites
    status, refusal = west.ask("/api-keys", {"expires_in": "1h"})
    assert status != 200 and east.address in refusal
    key = json.loads(east.ask("/api-keys", {"expires_in": "1h"})[1])["key"]
    wait_until("the key has arrived", lambda: west.ask("/version", login=key)[0] == 200, TIMEOUT)

    schedule = ("backup", "schedule", "add", "nightly", "--every", "1000h", "--keep", "daily=1")
    with pytest.raises(RuntimeError, match=east.address):
        west.operate(*schedule)
    with pytest.raises(RuntimeError, match=east.address):
        west.operate("branch", "books", "twig")
    east.client().insert("books", rows([1]))
    east.operate("branch", "books", "twig")
    east.operate(*schedule)
    wait_until("the schedule has arrived", lambda: "nightly" in west.operate("backup", "schedule", "list"), TIMEOUT)
    east.operate("backup", "schedule", "remove", "nightly")
    standby = west.client()
    standby.load_collection("twig", **WAIT)

    def has_row():
        # It is refused until its files are there.
        with suppress(MilvusException):
            return count(standby, "twig", "id == 1") == 1

    wait_until("the branch has arrived", has_row, TIMEOUT)


def test_a_call_is_forwarded_as_its_caller(regions):
    root = regions.west.client()
    root.create_user("clerk", "a-password")
    root.create_role("clerk")
    root.grant_role("clerk", "clerk")
    root.grant_privilege_v2("clerk", "CreateDatabase", "*", db_name="*")
    clerk = regions.west.client("clerk:a-password")
    clerk.create_database("clerks")
    with pytest.raises(grpc.RpcError, match="permission deny"):
        clerk.drop_database("clerks")
    wait_until("the primary records the clerk", lambda: audited(regions.east, "CreateDatabase")[-1]["user"] == "clerk")

    root.use_database("clerks")
    create(root, "files")
    assert rest(regions.east, "collections/list", dbName="clerks") == ["files"]


def test_a_session_reads_its_writes_at_the_standby(regions):
    client = regions.west.client()
    client.insert("books", rows([10]))
    assert len(client.get("books", [10], consistency_level="Session", **WAIT)) == 1
    rest(regions.west, "entities/insert", collectionName="books", data=rows([11]))
    assert rest(regions.west, "entities/query", collectionName="books", filter="id == 11", consistencyLevel="Session")


def test_status_and_metrics_show_role_term_and_lag(regions):
    east, west = regions.sites
    table = r"\nwest .* standby +\d+ +[\d.]+ s, .*\neast .* primary "
    wait_until("both sites are shown", lambda: re.search(table, west.operate("region", "status")), TIMEOUT)
    assert east.region("status")["groups"][0]["role"] == "primary"
    wait_until("the role is a metric", lambda: west.metric("holdfast_region_role", group="default", role="standby"))
    wait_until("the term is a metric", lambda: west.metric("holdfast_region_term", group="default") >= 1)
    regions.link.cut()
    try:
        wait_until("the lag grows", lambda: west.state().get("lag_seconds", 0) > 0.5, TIMEOUT)
    finally:
        regions.link.mend()
    west.wait_for("standby")


def test_region_routes_are_for_administrators_and_are_audited(regions):
    west = regions.west
    west.client().create_user("visitor", "a-password")
    assert west.ask("/region/failover", {"assume_dead": True}, login="visitor:a-password")[0] == 403
    status, refusal = west.ask("/region/failover", {})
    assert status == 400 and "--assume-dead" in refusal
    status, refusal = west.ask("/region/failover", {"asume_dead": True})
    assert status == 400 and "asume_dead" in refusal
    assert west.ask("/region/switchover")[0] == 405
    assert json.loads(west.ask("/region/salvage/list")[1])["salvages"] == []
    first = audited(west, "RegionFailover")[0]
    assert (first["user"], first["result"]) == ("visitor", "permission_denied")
    assert west.state()["role"] == "standby"


def test_no_call_fails_in_a_switchover_by_command_or_by_milvus_call(regions, monkeypatch):
    east, west = regions.sites
    # pymilvus looks for the sites in DNS, and asks them with TLS. This test has neither.
    seed, ask = global_topology.SrvTarget(0, 0, east.grpc_port, "127.0.0.1"), global_topology._probe_seed
    monkeypatch.setattr(global_topology, "_resolve_srv", lambda _host: [seed])
    monkeypatch.setattr(global_topology, "_probe_seed", lambda _url, *rest: ask(east.uri, *rest))
    create(east.client(), "counted", loaded=True, auto_id=True)
    west.client().load_collection("counted", **WAIT)
    written, term = [], east.state()["term"]

    def writer(site):
        client = site.client()
        return 0.05, lambda: written.extend(client.insert("counted", rows(range(4), without="id"), **WAIT)["ids"])

    def wait_for_writes():
        before = len(written)
        wait_until("rows are written", lambda: len(written) > before + 12, TIMEOUT)

    def primary_for_pymilvus():
        client = MilvusClient(f"{east.uri}/global-cluster", db_name="default", token=ROOT, dedicated=True)
        assert client.has_collection("counted")
        return f"http://{client._get_connection().server_address}"

    with repeating(writer(east), writer(west)):
        wait_for_writes()
        assert "west is the primary" in west.operate("region", "switchover")
        wait_for_writes()
        assert primary_for_pymilvus() == west.address

        client = east.client()
        (edge,) = client.get_replicate_configuration().cross_cluster_topology
        assert (edge.source_cluster_id, edge.target_cluster_id) == ("west", "east")
        clusters = [{"cluster_id": s.name.upper(), "connection_param": {"uri": s.address}} for s in regions.sites]
        with pytest.raises(MilvusException, match="from one site to every other"):
            client.update_replicate_configuration(clusters, [])
        for site in (west, east):
            edges = [{"source_cluster_id": "EAST", "target_cluster_id": "WEST"}]
            site.client().update_replicate_configuration(clusters, edges, **WAIT)
        wait_for_writes()

    assert (east.state()["role"], east.state()["term"]) == ("primary", term + 2)
    assert [(line["user"], line["result"]) for line in audited(east, "HandOver")] == [("root", "ok")]
    assert primary_for_pymilvus() == east.address
    assert [count(site.client(), "counted") for site in regions.sites] == [len(written)] * 2
    info = west.client().get_replicate_info("east", "channel_0")
    assert info["checkpoint"]["cluster_id"] == "east" and info["salvage_checkpoint"]["time_tick"] > 0


def test_a_write_waits_for_a_lost_primary_until_its_site_is_promoted(regions):
    east, west = regions.sites
    client = west.client()
    assert count(client, "books", "id == 20") == 0
    east.kill9()
    regions.link.close()
    wait_until("the standby notices", lambda: "refused" in west.state()["problem"], TIMEOUT)
    with ThreadPoolExecutor(1) as pool:
        inserting = pool.submit(client.insert, "books", rows([20]), **WAIT)
        wait_until("the write waits", lambda: west.metric("holdfast_proxy_requests_in_flight", rpc="Insert"), TIMEOUT)
        client.update_replicate_configuration([], force_promote=True, **WAIT)
        inserting.result()
    assert count(client, "books", "id == 20") == 1
