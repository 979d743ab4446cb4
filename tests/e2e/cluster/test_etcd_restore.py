"""An etcd that was restored from an old copy of its data: no process uses it, and nothing is lost."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import run_cluster
from pymilvus import MilvusClient, MilvusException
from server import StartFailed, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]

SERVING = "proxy,coordinator,stream-node,query-node,worker"
LAYOUT = (*(("log", zone, "log-node") for zone in (1, 2, 3)), ("server", 2, SERVING))
OLDER = "etcd is older than"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, _servers):
    """Three log-nodes and one server, and a copy of etcd's data from before anything important happened."""
    with run_cluster(tmp_path_factory.mktemp("restore"), LAYOUT, _servers) as running:
        client = MilvusClient(running["server-2"].uri)
        client.create_collection("books", dimension=2, consistency_level="Strong")
        write(client, 0)
        restart_etcd_with(running, None)
        client.close()
        yield running


def write(client, first):
    """Writes ten rows, with keys from `first` on."""
    client.insert("books", [{"id": n, "vector": [n, 1.0]} for n in range(first, first + 10)])


def keys(client):
    """The keys of all rows that a Strong read sees."""
    return sorted(row["id"] for row in client.query("books", filter="id >= 0", output_fields=["id"]))


def restart_etcd_with(cluster, copy):
    """Restarts etcd with this copy of its data, or with its own. Returns a copy of the data that it had."""
    etcd = cluster.etcd
    etcd.stop()
    had = cluster.folder / "had" if copy else cluster.folder / "old"
    shutil.rmtree(had, ignore_errors=True)
    shutil.copytree(etcd.data_dir, had)
    if copy:
        shutil.rmtree(etcd.data_dir)
        shutil.copytree(copy, etcd.data_dir)
    etcd.start()
    return had


def restore_current_data(cluster, true):
    """Gives etcd back the data that it had before it was restored."""
    kept = true.rename(cluster.folder / "true")
    restart_etcd_with(cluster, kept)
    shutil.rmtree(kept)


def all_refuse_old_etcd(cluster):
    """Whether every process reports the problem."""
    return all(OLDER in readiness(node) for node in cluster.nodes)


def readiness(node):
    """The complete answer of its readiness check."""
    try:
        return node.get("/readyz")[1]
    except OSError:
        return ""


def test_starting_processes_wait_for_the_current_etcd_data(cluster):
    # Another owner claims the channels, with epochs that the copy does not have.
    cluster["server-2"].kill9()
    cluster.start_missing()
    client = MilvusClient(cluster["server-2"].uri)
    write(client, 10)
    client.create_collection("fresh", dimension=2)
    client.close()
    for node in reversed(cluster.nodes):
        node.stop()
    true = restart_etcd_with(cluster, cluster.folder / "old")
    with ThreadPoolExecutor(len(cluster.nodes)) as pool:
        starting = [pool.submit(node.start, 120) for node in cluster.nodes]
        wait_until("every process refuses the old etcd", lambda: all_refuse_old_etcd(cluster), timeout=60)
        status = run_holdfast("ctl", "--etcd", cluster.etcd.endpoint, "status", timeout=60)
        assert status.returncode != 0
        assert OLDER in status.stderr
        assert "leave the disks of the log-nodes and the bucket as they are" in status.stderr
        assert not any(start.done() for start in starting)
        restore_current_data(cluster, true)
        for start in starting:
            start.result()
    cluster.start_missing()
    client = MilvusClient(cluster["server-2"].uri)
    assert keys(client) == list(range(20))
    assert sorted(client.list_collections()) == ["books", "fresh"]
    client.close()


def test_running_processes_continue_as_if_etcd_were_unavailable(cluster):
    client = MilvusClient(cluster["server-2"].uri)
    rows = keys(client)
    true = restart_etcd_with(cluster, cluster.folder / "old")
    wait_until("every process refuses the old etcd", lambda: all_refuse_old_etcd(cluster), timeout=60)
    write(client, 100)
    assert keys(client) == [*rows, *range(100, 110)]
    with pytest.raises(MilvusException, match=OLDER):
        client.create_collection("refused", dimension=2, timeout=30)
    restore_current_data(cluster, true)
    wait_until(
        "no process refuses etcd any more",
        lambda: not any(OLDER in readiness(node) for node in cluster.nodes),
        timeout=60,
    )
    client.create_collection("later", dimension=2)
    assert keys(client) == [*rows, *range(100, 110)]
    client.close()
    # The rows that were written meanwhile must also survive a restart.
    cluster["server-2"].kill9()
    cluster.start_missing()
    client = MilvusClient(cluster["server-2"].uri)
    assert keys(client) == [*rows, *range(100, 110)]
    client.close()


def test_a_log_node_keeps_its_data_when_etcd_is_empty(cluster):
    node, prefix = cluster["log-1"], "/holdfast/anew/"
    node.stop()
    node.env["HOLDFAST_ETCD__PREFIX"] = prefix
    with pytest.raises(StartFailed, match="leave this disk as it is"):
        node.start()
    # This could also be the etcd of another cluster, which must not suffer from a wrong address.
    assert cluster.etcd.value("wal/cluster", prefix)
    assert not cluster.etcd.value("cluster/outdated", prefix)
    del node.env["HOLDFAST_ETCD__PREFIX"]
    cluster.start_missing()
