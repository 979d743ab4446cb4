"""A lost cluster is bootstrapped from its second bucket."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from backups import Operator, moment
from cluster import ALL_ROLES, run_cluster, share_folder
from pymilvus import MilvusClient
from recovery import Ledger, keys
from rest_rows import create, put
from second_bucket import LOCATION, report, wait_for_second
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]


@pytest.fixture
def cluster(tmp_path, _servers):
    """Three servers that share a folder, without `log_objects.dir`, and have a second one."""

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env[LOCATION] = str(tmp_path / "second")

    with run_cluster(tmp_path, ALL_ROLES, _servers, prepare) as running:
        yield running


@pytest.mark.slow
@pytest.mark.parametrize("is_owner_damaged", [False, True])
def test_a_cluster_on_a_folder_comes_back_from_what_two_coordinators_have_copied(cluster, tmp_path, is_owner_damaged):
    second = tmp_path / "second"
    wait_until("it has a base", lambda: list(second.glob("history/*/*[0-9].base")), timeout=120)
    first = cluster.active_coordinator()
    others = [node for node in cluster.nodes if node is not first]
    with closing(MilvusClient(others[0].uri)) as client:
        books = Ledger(client, "books", num_shards=2)
        books.write(client)
        client.flush("books")
        wait_for_second(cluster.nodes, second)
        first.stop(timeout=120)
        wait_until("another one copies", lambda: any("second_bucket" in report(n) for n in others), timeout=120)
        books.write(client)
        before_the_mistake = moment(client)
        client.delete("books", filter="id >= 15")
        wait_for_second(others, second)
    for node in cluster.nodes:
        if node.running():
            node.kill9()
        shutil.rmtree(node.data_dir)
        node.env |= {"HOLDFAST_STORE__PATH": str(second), LOCATION: ""}
    cluster.etcd.stop()
    for folder in (cluster.etcd.data_dir, cluster.s3.path):
        shutil.rmtree(folder)
    cluster.etcd.start()

    words = ("bootstrap", "--from", str(second), "--etcd", cluster.etcd.endpoint, "--assume-dead")
    env = {"HOLDFAST_STORE__PATH": str(second)}
    if is_owner_damaged:
        (second / "cluster").write_text("damaged")
        refused = run_holdfast(*words, env=env)
        assert refused.returncode != 0 and "delete that object" in refused.stderr, refused.stderr
        (second / "cluster").unlink()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run_holdfast, *words, env=env, timeout=200)
        wait_until("it has begun", lambda: running.done() or cluster.etcd.value("cluster/era"), timeout=120)
        assert not running.done(), running.result().stderr
        cluster.start_missing()
        done = running.result()
    assert done.returncode == 0, done.stderr + done.stdout
    with closing(MilvusClient(first.uri)) as client:
        assert keys(client, "books") == list(range(15))
        Operator(first, None).run("restore", "collection", "books", "--at", before_the_mistake)
        assert keys(client, "books") == list(range(20))
        books.write(client)
        client.flush("books")
        assert keys(client, "books") == list(range(30))


@pytest.mark.slow
def test_a_cluster_that_went_back_to_snapshots_of_all_disks_refuses_its_second_bucket(cluster, tmp_path):
    second = tmp_path / "second"
    disks = [cluster.etcd.data_dir, cluster.s3.path, *(node.data_dir for node in cluster.nodes)]

    def while_stopped(action):
        for node in cluster.nodes:
            node.kill9()
        cluster.etcd.stop()
        for number, disk in enumerate(disks):
            action(disk, tmp_path / f"snapshot-{number}")
        cluster.etcd.start()
        cluster.start_missing()

    def go_back(disk, snapshot):
        shutil.rmtree(disk)
        shutil.copytree(snapshot, disk)

    def problems():
        return str([report(node).get("second_bucket") for node in cluster.nodes])

    node = cluster.nodes[0]
    create(node)
    put(node, [0], "both")
    wait_for_second(cluster.nodes, second)
    while_stopped(shutil.copytree)
    put(node, [1], "abandoned")
    wait_for_second(cluster.nodes, second)
    while_stopped(go_back)
    put(node, [2], "new")
    wait_until("it is refused", lambda: "renew-second-bucket" in problems(), timeout=120)

    other = next(it for it in cluster.nodes if it is not cluster.active_coordinator())
    assert f"kept in {second}/kept/" in Operator(other, None).run("store", "renew-second-bucket")
    wait_for_second(cluster.nodes, second)
