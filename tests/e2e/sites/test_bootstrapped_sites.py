"""A bootstrapped server leaves the sites, backups and second bucket of its source alone, until it is told otherwise."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import Operator
from cluster import ALL_ROLES, run_cluster, share_folder
from regions import TIMEOUT, run_regions
from rest_rows import call, create, delete, put, rows
from second_bucket import LOCATION, report, wait_for_second
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


def bootstrap(site, store, *flags: str) -> str:
    """Replaces the data of a server by what a store has. Returns the report."""
    if site.running():
        site.kill9()
    shutil.rmtree(site.data_dir)
    done = run_holdfast("bootstrap", "--from", str(store), "--data-dir", str(site.data_dir), *flags, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout


@pytest.fixture
def regions(tmp_path, _servers):
    """Two sites with three rows, and a second bucket each."""

    def prepare(site):
        site.env[LOCATION] = str(tmp_path / f"second-{site.name}")

    with run_regions(tmp_path, _servers, env={"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}, prepare=prepare) as running:
        create(running.east)
        put(running.east, range(3), "both")
        call(running.east, "collections/flush", collectionName="books")
        running.add_standby()
        yield running


BOTH = dict.fromkeys(range(3), "both")


def test_a_copy_of_a_standby_stands_alone_until_it_is_told_to_rejoin(regions, tmp_path):
    (east, west), second = regions.sites, tmp_path / "second-west"
    call(east, "databases/create", dbName="shop")
    east.region("move", "shop")
    assert rows(west) == BOTH
    wait_for_second([west], second)
    del west.env[LOCATION]

    # Its settings tell it to.
    bootstrap(west, second)
    west.start(TIMEOUT).wait_for("standby")

    standby_of, west.args = west.args, []
    said = bootstrap(west, second)
    put(west.start(TIMEOUT), [7], "alone")
    call(west, "collections/create", dbName="shop", collectionName="empty", dimension=2)
    assert (rows(east), rows(west)) == (BOTH, BOTH | {7: "alone"})
    assert call(east, "collections/list", dbName="shop") == []
    assert "it stands alone, without east" in said

    put(east, [8], "primary")
    west.region("rejoin")
    west.wait_for("standby")
    assert rows(west) == BOTH | {8: "primary"}
    east.region("salvage", "apply")
    assert rows(east) == BOTH | {7: "alone", 8: "primary"}

    west.args = standby_of
    bootstrap(west, second, "--isolated")
    delete(west.start(TIMEOUT), [0])
    assert 0 in rows(east) and 0 not in rows(west)
    with pytest.raises(RuntimeError, match="--isolated"):
        west.region("rejoin")


def test_a_primary_that_is_bootstrapped_at_its_address_is_fenced_by_its_successor(regions, tmp_path):
    east, west = regions.sites
    wait_for_second([east], tmp_path / "second-east")
    bootstrap(east, tmp_path / "second-east")
    west.region("failover", "--assume-dead")
    put(west, [5], "new")
    east.start(TIMEOUT).wait_for("standby")
    assert rows(east) == BOTH | {5: "new"}


def test_an_isolated_server_changes_neither_the_backups_nor_the_second_bucket_of_its_source(start_server, tmp_path):
    second, backups = tmp_path / "second", tmp_path / "backups"
    server = start_server(env={LOCATION: str(second)})
    operator = Operator(server, backups)
    create(server)
    operator.create("kept")
    operator.run("backup", "schedule", "add", "daily", "--every", "1d", "--to", str(backups))
    wait_for_second([server], second)
    assert f"it will write backups to {backups}" in bootstrap(server, second)

    def files():
        return {path: path.stat().st_mtime_ns for top in (second, backups) for path in top.rglob("*")}

    before = files()
    words = ["bootstrap", "--from", str(second), "--data-dir", str(tmp_path / "other"), "--assume-dead", "--isolated"]
    assert "the second bucket itself" in run_holdfast(*words, env={"HOLDFAST_STORE__PATH": str(second)}).stderr
    assert "schedule daily is removed" in bootstrap(server, second, "--isolated")
    put(server.start(TIMEOUT), [1], "trial")
    assert json.loads(operator.run("backup", "schedule", "list", "--json"))["schedules"] == []
    refused = run_holdfast("backup", "delete", "kept", "--from", str(backups), "--server", server.grpc_address)
    assert refused.returncode == 1 and "--isolated" in refused.stderr
    [problem] = wait_until("the second bucket is refused", lambda: report(server)["second_bucket"]["problems"])
    assert "isolated" in problem
    assert files() == before

    server.stop()
    server.env[LOCATION] = str(tmp_path / "empty")
    wait_for_second([server.start(TIMEOUT)], tmp_path / "empty")

    server.env[LOCATION] = str(second)
    bootstrap(server, backups / "kept", "--isolated")
    put(server.start(TIMEOUT), [1], "trial")
    with pytest.raises(RuntimeError, match="--isolated"):
        operator.create("trial")
    wait_until("the second bucket is refused", lambda: report(server)["second_bucket"]["problems"])
    assert files() == before


@pytest.mark.slow
def test_an_isolated_cluster_gets_neither_the_store_nor_the_etcd_of_its_source(tmp_path, request):
    with run_cluster(tmp_path, ALL_ROLES, request.getfixturevalue("_servers"), share_folder) as cluster:
        node, store, copy = cluster.nodes[0], cluster.s3.path, tmp_path / "copy"
        operator = Operator(node, tmp_path / "backups")

        def isolate(place, **env: str):
            words = ("bootstrap", "--from", str(place), "--etcd", cluster.etcd.endpoint, "--assume-dead", "--isolated")
            return run_holdfast(*words, env={"HOLDFAST_STORE__PATH": str(place), **env}, timeout=200)

        create(node)
        put(node, range(3), "both")
        call(node, "collections/flush", collectionName="books")
        operator.run("backup", "schedule", "add", "daily", "--every", "1d", "--to", str(operator.folder))
        for one in cluster.nodes:
            one.kill9()
            shutil.rmtree(one.data_dir)
            one.env["HOLDFAST_STORE__PATH"] = str(copy)
        shutil.copytree(store, copy)
        assert "the store of the source itself" in isolate(store).stderr
        assert "an empty etcd" in isolate(copy).stderr
        cluster.etcd.stop()
        shutil.rmtree(cluster.etcd.data_dir)
        cluster.etcd.start()
        assert "remove log_objects.dir" in isolate(copy, HOLDFAST_LOG_OBJECTS__DIR=str(tmp_path)).stderr

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(isolate, copy)
            wait_until("it has begun", lambda: running.done() or cluster.etcd.value("cluster/era"), timeout=120)
            assert not running.done(), running.result().stderr
            cluster.start_missing()
            done = running.result()
        assert done.returncode == 0 and "schedule daily is removed" in done.stdout, done.stderr + done.stdout
        assert rows(node) == BOTH
        with pytest.raises(RuntimeError, match="--isolated"):
            operator.create("trial")


def test_the_second_bucket_continues_after_a_failback_and_is_enough_alone(regions, tmp_path):
    (east, west), second = regions.sites, tmp_path / "second-east"
    create(east, "kept")
    put(east, [1], "both", "kept")
    call(east, "collections/flush", collectionName="kept")
    wait_until("both are in the second bucket", lambda: len(list(second.glob("man/*/0"))) == 2, TIMEOUT)
    wait_for_second([east], second)
    assert rows(west, "kept") == {1: "both"}
    west.kill9()
    for key in range(10, 16):
        put(east, [key], "lost")
    call(east, "collections/flush", collectionName="books")
    call(east, "collections/drop", collectionName="kept")
    wait_until("the drop is in the second bucket", lambda: list(second.glob("man/*/dropped")), TIMEOUT)
    wait_for_second([east], second)
    east.kill9()

    west.start(TIMEOUT).region("failover", "--assume-dead")
    put(west, [20], "new")
    east.start(TIMEOUT).wait_for("standby")
    east.region("switchover")
    put(east, [30], "back")
    call(east, "databases/create", dbName="after")
    wait_for_second([east], second)
    west.kill9()
    bootstrap(east, second)
    assert rows(east.start(TIMEOUT)) == BOTH | {20: "new", 30: "back"}
    assert rows(east, "kept") == {1: "both"}
