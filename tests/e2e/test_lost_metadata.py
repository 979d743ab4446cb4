"""Metadata that are lost or went back in time: they are bootstrapped, and nothing that was acknowledged is missing."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from cluster import run_cluster
from pymilvus import DataType, MilvusClient
from recovery import NO_ARCHIVE, wait_for_archive
from s3 import BUCKET
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

SERVING = "proxy,coordinator,stream-node,query-node,worker"
LAYOUT = (*(("log", zone, "log-node") for zone in (1, 2, 3)), ("server", 2, SERVING))
FLUSHED, ROWS = 300, 500


def define(client: MilvusClient) -> None:
    """Creates some of everything that can be defined, with rows of which a part is flushed."""
    client.create_database("shop")
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=4)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 40})
    client.create_collection("books", schema=schema, index_params=index, consistency_level="Strong")
    client.create_partition("books", "old")
    client.create_alias("books", "novels")
    client.create_collection("dropped", dimension=2)
    client.drop_collection("dropped")
    insert(client, range(FLUSHED))
    client.flush("books")
    insert(client, range(FLUSHED, ROWS))
    client.delete("books", ids=[0, FLUSHED])


def insert(client: MilvusClient, keys) -> None:
    """Inserts rows with these keys."""
    client.insert("books", [{"id": n, "vector": [n, 1.0, 2.0, 3.0], "name": f"book {n}"} for n in keys])


def definitions(client: MilvusClient) -> dict:
    """What `define` created, as the server describes it."""
    found = client.describe_collection("books")
    return {
        "databases": sorted(client.list_databases()),
        "collections": sorted(client.list_collections()),
        "schema": {k: v for k, v in found.items() if "timestamp" not in k},
        "partitions": sorted(client.list_partitions("books")),
        "alias": client.describe_alias("novels")["collection_name"],
        "index": client.describe_index("books", "vector")["index_type"],
    }


def rows(client: MilvusClient) -> list:
    """All rows, in order of keys."""
    found = client.query("books", filter="id >= 0", output_fields=["*"], limit=10 * ROWS)
    return sorted((row["id"], row["name"], *row["vector"]) for row in found)


def check_usable(client: MilvusClient, expect: tuple[dict, list]) -> None:
    """Everything is as before, and can be changed."""
    assert (definitions(client), rows(client)) == expect
    hits = client.search("novels", [[7.0, 1.0, 2.0, 3.0]], limit=1, output_fields=["name"])
    assert hits[0][0]["entity"]["name"] == "book 7"
    insert(client, [10_000])
    client.flush("books")
    assert len(rows(client)) == len(expect[1]) + 1
    client.delete("books", ids=[10_000])
    client.create_collection("later", dimension=2)
    client.drop_collection("later")


def test_a_standalone_server_bootstraps_lost_metadata(start_server, tmp_path):
    server = start_server()
    file = server.data_dir / "meta.redb"
    old = tmp_path / "old.redb"
    server.stop()
    shutil.copy(file, old)
    server.start()
    with closing(MilvusClient(server.uri)) as client:
        define(client)
        expect = (definitions(client), rows(client))
    server.kill9()
    file.unlink()
    server.start()
    assert "the metadata were bootstrapped" in server.tail()
    with closing(MilvusClient(server.uri)) as client:
        check_usable(client, expect)
    # A copy from before anything was defined comes back.
    server.kill9()
    shutil.copy(old, file)
    server.start()
    with closing(MilvusClient(server.uri)) as client:
        check_usable(client, expect)


def test_a_directory_is_made_from_objects_alone(start_server, tmp_path):
    server = start_server(env=NO_ARCHIVE)
    with closing(MilvusClient(server.uri)) as client:
        define(client)
        expect = rows(client)
    server.kill9()
    new = tmp_path / "new"
    # As in a pod: before every start, and without a temporary folder.
    words = ("bootstrap", "--from", str(server.data_dir / "objects"), "--data-dir", str(new), "--if-empty")
    done, again = (run_holdfast(*words, env={"TMPDIR": str(tmp_path / "none")}, timeout=60) for _ in range(2))
    assert again.returncode == 0 and "nothing is bootstrapped" in again.stdout, again.stderr
    assert done.returncode == 0, done.stderr
    assert "what was only in the log of the old server is missing" in done.stdout
    copy = start_server(data_dir=new, name="copy")
    with closing(MilvusClient(copy.uri)) as client:
        kept = rows(client)
        assert [row for row in kept if row[0]] == [row for row in expect if 0 < row[0] < FLUSHED]
        insert(client, [20_000])
        assert len(rows(client)) == len(kept) + 1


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
