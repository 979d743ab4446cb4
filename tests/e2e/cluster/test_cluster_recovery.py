"""A cluster refuses a snapshot of etcd however young it is, and `holdfast bootstrap` says truly what is lost.

The tests share one cluster, and damage it one after the other.
"""

import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from cluster import ALL_ROLES, Cluster, run_cluster
from pymilvus import MilvusClient
from recovery import NO_ARCHIVE, Ledger, keys, moments
from s3 import BUCKET
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(400)]

OLDER = "etcd is older than"
NOTHING = "nothing that was acknowledged is missing"
SPARE = ("log", 3, "log-node")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, _servers):
    """Three servers and a fourth log-node."""
    with run_cluster(tmp_path_factory.mktemp("recovery"), (*ALL_ROLES, SPARE), _servers) as running:
        yield running


def connect(cluster: Cluster):
    """A client for a `with` block."""
    return closing(MilvusClient(cluster["server-1"].uri))


def etcdctl(cluster: Cluster, *words: str) -> str:
    """Runs etcd's own client."""
    command = ["etcdctl", "--endpoints", cluster.etcd.endpoint, *words]
    return subprocess.run(command, env=os.environ | {"ETCDCTL_API": "3"}, check=True, capture_output=True).stdout


def revision(cluster: Cluster) -> int:
    """The newest revision of etcd."""
    return json.loads(etcdctl(cluster, "get", "/", "-w", "json"))["header"]["revision"]


def kill_all(cluster: Cluster) -> None:
    """Kills all Holdfast processes."""
    for node in cluster.nodes:
        if node.running():
            node.kill9()


def wipe_etcd(cluster: Cluster, snapshot: Path | None = None) -> None:
    """Restarts etcd without its data, or with those of a snapshot."""
    etcd = cluster.etcd
    etcd.stop()
    shutil.rmtree(etcd.data_dir)
    if snapshot:
        peer = f"http://127.0.0.1:{etcd.peer_port}"
        member = ("--name=m1", f"--initial-cluster=m1={peer}", f"--initial-advertise-peer-urls={peer}")
        etcdctl(cluster, "snapshot", "restore", str(snapshot), f"--data-dir={etcd.data_dir}", *member)
    etcd.start()


def go_back(cluster: Cluster, snapshot: Path, compact: bool = False) -> None:
    """Everything dies, and etcd comes back from a snapshot, with a revision that is as high as before."""
    kill_all(cluster)
    reached = revision(cluster)
    # As if they had died within the second after which they record a change of etcd.
    for node in cluster.nodes:
        (node.data_dir / "etcd-seen").unlink(missing_ok=True)
    for name in cluster.s3.names("etcd/"):
        cluster.s3.client().delete_object(Bucket=BUCKET, Key=name)
    wipe_etcd(cluster, snapshot)
    for _ in range(reached + 1 - revision(cluster)):
        cluster.etcd.put("/of-another-program", "")
    if compact:
        etcdctl(cluster, "compact", str(revision(cluster)))


def bootstrap(cluster: Cluster, *words: str, code: int = 0):
    """Bootstraps the metadata. Processes that are stopped are started once it waits for them."""
    command = ("bootstrap", "--from", f"s3://{BUCKET}", "--etcd", cluster.etcd.endpoint, *words)
    era = cluster.etcd.value("cluster/era")
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run_holdfast, *command, env=cluster.s3.env(), timeout=150)
        wait_until("it has begun", lambda: running.done() or cluster.etcd.value("cluster/era") != era, timeout=60)
        if not running.done():
            cluster.start_missing()
        done = running.result()
    assert done.returncode == code, done.stderr
    cluster.start_missing()
    return done


def refuses(node) -> bool:
    """Whether it says that etcd is too old. It must not be ready instead."""
    state = node.state()
    assert state != "ready"
    return OLDER in state


def refuse_and_repair(cluster: Cluster) -> None:
    """A server that starts refuses etcd, until the metadata are bootstrapped."""
    first = cluster["server-1"]
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(first.start, 150)
        wait_until("it decides", lambda: starting.done() or refuses(first), timeout=60, interval=0.1)
        assert not starting.done(), "it has accepted the old etcd"
        assert NOTHING in bootstrap(cluster).stdout
        starting.result()


def start_or_repair(cluster: Cluster) -> None:
    """Starts the cluster on a snapshot that lacks no definition. Log-nodes refuse it if a log segment has ended since."""

    def has_decided() -> bool:
        return starting.done() or any(OLDER in node.state() for node in cluster.nodes)

    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(cluster.start_missing)
        wait_until("it decides", has_decided, timeout=120, interval=0.2)
        if not starting.done():
            assert NOTHING in bootstrap(cluster).stdout
        starting.result()


def test_a_dropped_user_does_not_come_back(cluster, tmp_path):
    with connect(cluster) as client:
        client.create_user("former", "a-long-password")
        etcdctl(cluster, "snapshot", "save", str(tmp_path / "snapshot"))
        client.drop_user("former")
    go_back(cluster, tmp_path / "snapshot")
    refuse_and_repair(cluster)
    with connect(cluster) as client:
        assert "former" not in client.list_users()


def test_a_new_collection_is_not_lost_even_if_etcd_has_compacted_its_history(cluster, tmp_path):
    with connect(cluster) as client:
        etcdctl(cluster, "snapshot", "save", str(tmp_path / "snapshot"))
        Ledger(client, "fresh").write(client)
    go_back(cluster, tmp_path / "snapshot", compact=True)
    refuse_and_repair(cluster)
    with connect(cluster) as client:
        assert keys(client, "fresh") == list(range(10))


def test_pointers_that_went_back_are_repaired_before_anything_starts(cluster, tmp_path):
    with connect(cluster) as client:
        flushed = Ledger(client, "flushed")
        etcdctl(cluster, "snapshot", "save", str(tmp_path / "snapshot"))
        for _ in range(2):
            flushed.write(client)
            client.flush("flushed")
    go_back(cluster, tmp_path / "snapshot")
    assert NOTHING in bootstrap(cluster).stdout
    with connect(cluster) as client:
        assert keys(client, "flushed") == list(range(20))


def test_generated_keys_are_not_given_out_again(cluster, tmp_path):
    def insert():
        with closing(MilvusClient(cluster["server-2"].uri)) as client:
            return set(client.insert("generated", [{"vector": [1.0, 2.0]}] * 30_000)["ids"])

    with connect(cluster) as client:
        client.create_collection("generated", dimension=2, auto_id=True)
    etcdctl(cluster, "snapshot", "save", str(tmp_path / "snapshot"))
    first = insert()
    go_back(cluster, tmp_path / "snapshot")
    start_or_repair(cluster)
    assert first.isdisjoint(insert())
    with connect(cluster) as client:
        counted = client.query("generated", output_fields=["count(*)"], consistency_level="Strong")
        assert counted[0]["count(*)"] == 60_000
        client.drop_collection("generated")


def test_retired_disks_are_neither_awaited_nor_reported_as_lost(cluster, request):
    def wal(*words):
        done = run_holdfast("ctl", "--etcd", cluster.etcd.endpoint, "wal", *words, timeout=120)
        assert done.returncode == 0, done.stderr

    with connect(cluster) as client:
        kept = Ledger(client, "kept")
        kept.write(client)
        wal("drain", "log-3", "--wait")
        cluster["log-3"].stop()
        wal("forget", "log-3")
        spare = cluster["log-3"]
        cluster.nodes.remove(spare)
        request.session.holdfast_servers.remove(spare)
        cluster["server-2"].stop()
        shutil.rmtree(cluster["server-2"].data_dir)
        cluster.start_missing()
        kept.write(client)
    kill_all(cluster)
    wipe_etcd(cluster)
    done = bootstrap(cluster, "--assume-dead")
    assert NOTHING in done.stdout
    assert spare.name not in done.stderr
    with connect(cluster) as client:
        assert keys(client, "kept") == list(range(20))


def test_one_disk_of_three_says_up_to_when_it_has_the_log(cluster):
    with connect(cluster) as client:
        single = Ledger(client, "single")
        # Without the third server, an acknowledged write is on the disk of the first.
        cluster["server-3"].stop()
        single.write(client)
    kill_all(cluster)
    for name in ("server-2", "server-3"):
        shutil.rmtree(cluster[name].data_dir)
    wipe_etcd(cluster)
    report = bootstrap(cluster, "--assume-dead").stdout
    assert NOTHING not in report
    with connect(cluster) as client:
        single.check(client, report, 10)


def uploaded(cluster: Cluster) -> set[str]:
    """The folders of the log segments that are in the bucket."""
    names = (name for name in cluster.s3.names() if "/wal/" in name and name.endswith("/manifest"))
    return {name.removesuffix("manifest") for name in names}


def test_after_a_lost_region_each_collection_is_complete_up_to_its_own_moment(cluster):
    bucket = cluster.s3.client()
    kill_all(cluster)
    for node in cluster.nodes:
        node.env |= {"HOLDFAST_QUORUM_WAL__SEGMENT_AGE": "1s", "HOLDFAST_LOG_MAINTENANCE__PASS_INTERVAL": "500ms"}
        node.env |= NO_ARCHIVE
    cluster.start_missing()

    def upload(ledger: Ledger, client) -> set[str]:
        """Writes rows, and returns the segments with them once they are in the bucket."""
        text = f"{ledger.name} {len(ledger.sent)} of the ledger"
        before = uploaded(cluster)
        ledger.write(client, text=text)

        def has_rows(folder):
            return text.encode() in bucket.get_object(Bucket=BUCKET, Key=folder + "0")["Body"].read()

        return wait_until("they are uploaded", lambda: set(filter(has_rows, uploaded(cluster) - before)), 60, 0.2)

    with connect(cluster) as client:
        for name in client.list_collections():
            client.drop_collection(name)
        # It has a shard on each channel, and keeps the logs from being trimmed.
        wide = Ledger(client, "wide", num_shards=2)
        wide.write(client, 40)
        logged, torn = Ledger(client, "logged"), Ledger(client, "torn")
        torn.write(client)
        client.flush("torn")
        upload(logged, client)
        hole = upload(logged, client)
        upload(logged, client)
        # The copy has no log from here on, and no data, but the manifests.
        copied = set(cluster.s3.names())
        torn.write(client)
        client.flush("torn")
    kill_all(cluster)
    for name in cluster.s3.names():
        is_late = name not in copied and not name.startswith("man/")
        if is_late or name.removesuffix("0") in hole:
            bucket.delete_object(Bucket=BUCKET, Key=name)
    for node in cluster.nodes:
        shutil.rmtree(node.data_dir)
    wipe_etcd(cluster)
    report = bootstrap(cluster, "--assume-dead", code=1).stdout
    assert NOTHING not in report
    assert sorted(moments(report)) == ["logged", "torn", "wide"]
    with connect(cluster) as client:
        logged.check(client, report, 10)
        torn.check(client, report, 10)
        assert moments(report)["wide"] < logged.acknowledged[10]
        for ledger in (logged, torn):
            ledger.write(client, 1)
            client.flush(ledger.name)
            assert len(keys(client, ledger.name)) == 11


@pytest.fixture
def late_log_nodes(tmp_path, _servers):
    """A cluster whose schemas were copied before any log-node had registered."""
    layout = (("server", 1, "proxy,coordinator,stream-node,query-node"), *(("log", z, "log-node") for z in (1, 2, 3)))
    cluster = Cluster(tmp_path, layout)
    cluster["server-1"].env |= NO_ARCHIVE
    _servers.extend(cluster.nodes)
    try:
        cluster.etcd.start()
        cluster.s3.start()
        cluster["server-1"].start(90)
        wait_until("the schemas are copied", lambda: any("complete" in n for n in cluster.s3.names("catalog/")))
        cluster.start_missing()
        yield cluster
    finally:
        for node in cluster.nodes:
            _servers.remove(node)
        cluster.stop()


def test_empty_disks_prove_nothing_without_a_list_of_the_old_ones(late_log_nodes):
    cluster = late_log_nodes
    with connect(cluster) as client:
        books = Ledger(client, "books")
        books.write(client)
    kill_all(cluster)
    for name in cluster.s3.names("catalog/"):
        if "/disks." in name:
            cluster.s3.client().delete_object(Bucket=BUCKET, Key=name)
    for node in cluster.nodes:
        shutil.rmtree(node.data_dir)
    wipe_etcd(cluster)
    report = bootstrap(cluster, "--assume-dead").stdout
    assert NOTHING not in report
    with connect(cluster) as client:
        books.check(client, report, 0)
