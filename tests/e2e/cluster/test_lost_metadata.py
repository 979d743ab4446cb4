"""Metadata that are lost or went back in time: they are bootstrapped, and nothing that was acknowledged is missing."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from catalog_sample import ROWS, check_usable, define, definitions, insert, rows
from cluster import run_cluster
from pymilvus import MilvusClient
from recovery import wait_for_archive
from s3 import BUCKET
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

SERVING = "proxy,coordinator,stream-node,query-node,worker"
LAYOUT = (*(("log", zone, "log-node") for zone in (1, 2, 3)), ("server", 2, SERVING))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, _servers):
    """Three log-nodes and one server, which the tests below damage one after the other."""
    with run_cluster(tmp_path_factory.mktemp("cluster"), LAYOUT, _servers) as running:
        with closing(MilvusClient(running["server-2"].uri)) as client:
            define(client)
        yield running


def bootstrap(cluster, *words: str, place: str = f"s3://{BUCKET}"):
    """Bootstraps the metadata of the cluster."""
    command = ("bootstrap", "--from", place, "--etcd", cluster.etcd.endpoint, *words)
    return run_holdfast(*command, env=cluster.s3.env(), timeout=150)


def replace_etcd(cluster, copy=None) -> None:
    """Restarts etcd without its data, or with this copy."""
    cluster.etcd.stop()
    shutil.rmtree(cluster.etcd.data_dir)
    if copy:
        shutil.copytree(copy, cluster.etcd.data_dir)
    cluster.etcd.start()


@pytest.mark.slow
def test_a_cluster_survives_the_loss_of_etcd(cluster):
    with closing(MilvusClient(cluster["server-2"].uri)) as client:
        expect = (definitions(client), rows(client))
    # One log-node must start again as well, the others notice it while they run.
    cluster["log-1"].kill9()
    replace_etcd(cluster)
    refused = bootstrap(cluster, place="s3://other")
    assert "is not the object store of the configuration" in refused.stderr
    done = bootstrap(cluster)
    assert done.returncode == 0, done.stderr
    assert "nothing that was acknowledged is missing" in done.stdout
    cluster.start_missing()
    with closing(MilvusClient(cluster["server-2"].uri)) as client:
        wait_until("the collection is served", lambda: rows(client) == expect[1], timeout=60)
        check_usable(client, expect)
    assert "there is nothing to bootstrap" in bootstrap(cluster).stderr


@pytest.mark.slow
def test_an_etcd_that_went_back_in_time_is_replaced(cluster, tmp_path):
    cluster.etcd.stop()
    shutil.copytree(cluster.etcd.data_dir, tmp_path / "old")
    cluster.etcd.start()
    with closing(MilvusClient(cluster["server-2"].uri)) as client:
        client.create_collection("fresh", dimension=2, consistency_level="Strong")
        client.insert("fresh", [{"id": 1, "vector": [1.0, 2.0]}])
        insert(client, range(ROWS, ROWS + 50))
        client.flush("books")
        expect = (definitions(client), rows(client))
    replace_etcd(cluster, tmp_path / "old")
    done = bootstrap(cluster)
    assert done.returncode == 0, done.stderr
    cluster.start_missing()
    with closing(MilvusClient(cluster["server-2"].uri)) as client:
        wait_until("the collection is served", lambda: rows(client) == expect[1], timeout=60)
        check_usable(client, expect)
        assert len(client.query("fresh", filter="id >= 0")) == 1


@pytest.mark.slow
def test_what_was_flushed_or_archived_survives_the_loss_of_all_log_disks_too(cluster):
    with closing(MilvusClient(cluster["server-2"].uri)) as client:
        client.flush("books")
        insert(client, range(20_000, 20_010))
        client.delete("books", ids=[1])
        expect = rows(client)
    wait_for_archive(cluster["server-2"])
    for node in cluster.nodes:
        node.kill9()
        shutil.rmtree(node.data_dir)
    replace_etcd(cluster)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(bootstrap, cluster, "--assume-dead")
        # Before that, new log-nodes would take the empty etcd for another cluster.
        wait_until("the log-nodes are waited for", lambda: cluster.etcd.value("cluster/era"), timeout=60)
        cluster.start_missing()
        done = running.result()
    assert done.returncode == 0, done.stderr
    assert "3 disks are given up" in done.stdout
    assert "gap" not in done.stdout
    with closing(MilvusClient(cluster["server-2"].uri)) as client:
        wait_until("the collection is served", lambda: rows(client) == expect, timeout=60)
        check_usable(client, (definitions(client), expect))
