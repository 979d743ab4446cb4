"""Objects in a bucket: what a server stores there, how it recovers, and which errors it reports."""

import json
import re
import shutil

import numpy as np
import pytest
from bad_disk import BadDisk
from exact import assert_hits, scores
from pymilvus import DataType, MilvusClient
from recovery import NO_ARCHIVE
from s3 import ACCESS_KEY, BUCKET, SECRET_KEY, Moto, S3Proxy, SeaweedFS
from server import StartFailed, run_holdfast, wait_until

pytestmark = pytest.mark.process

DIM = 8
ROWS = 3000


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    """The S3 server for this file. Each test uses a different prefix."""
    server = Moto(tmp_path_factory.mktemp("s3"))
    try:
        yield server.start()
    finally:
        server.stop()


def test_flushed_rows_are_read_from_the_bucket_after_a_kill_and_with_an_empty_cache(s3, start_server):
    server = start_server(env=s3.env(prefix="e2e/kill"))
    client = MilvusClient(server.uri)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIM)
    schema.add_field("n", DataType.INT64)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 64})
    client.create_collection("c", schema=schema, index_params=index, consistency_level="Strong")
    vectors = np.random.default_rng(7).random((ROWS, DIM), dtype=np.float32)
    rows = [{"id": i, "vector": v.tolist(), "n": i % 10} for i, v in enumerate(vectors)]
    client.insert("c", rows[:2000])
    client.flush("c")
    client.delete("c", ids=list(range(0, 2000, 100)))
    client.insert("c", rows[2000:2500])
    client.flush("c")
    client.insert("c", rows[2500:])
    alive = np.ones(ROWS, dtype=bool)
    alive[0:2000:100] = False

    def check(client):
        count = client.query("c", filter="", output_fields=["count(*)"])[0]["count(*)"]
        assert count == alive.sum()
        for at in (5, 1999, 2300, 2999):
            hits = client.search("c", [vectors[at].tolist()], limit=10, filter="n >= 0", search_params={"ef": 400})[0]
            assert_hits(hits, scores(vectors, vectors[at], "L2"), "L2", 10, allowed=alive)
        some = client.query("c", filter="n == 3 && id < 400", output_fields=["id"])
        assert sorted(r["id"] for r in some) == [i for i in range(400) if i % 10 == 3 and alive[i]]

    check(client)
    stored = s3.names("e2e/kill/data/")
    assert len(stored) >= 6, stored
    assert not (server.data_dir / "objects").exists(), "no object may be stored in the data directory"
    client.close()
    server.kill9()
    shutil.rmtree(server.data_dir / "cache")
    server.start()
    client = MilvusClient(server.uri)
    wait_until("the collection is loaded", lambda: client.get_load_state("c")["state"].name == "Loaded")
    check(client)
    # The second start finds the files that the first one cached.
    client.close()
    server.restart()
    client = MilvusClient(server.uri)
    wait_until("the collection is loaded", lambda: client.get_load_state("c")["state"].name == "Loaded")
    check(client)
    client.close()


@pytest.fixture
def proxy(s3):
    """A proxy in front of the S3 server, which can cause faults."""
    proxy = S3Proxy(s3)
    yield proxy
    proxy.stop()


def fill(client, rows, dim):
    """Creates a flushed collection. Each vector tells which row it belongs to."""
    client.create_collection("c", dimension=dim, consistency_level="Strong")
    client.insert("c", [{"id": i, "vector": [float(i)] * dim} for i in range(rows)])
    client.flush("c")


def assert_filled(client, rows, dim):
    """The rows of `fill` must be there, with their vectors."""
    wait_until("the collection is loaded", lambda: client.get_load_state("c")["state"].name == "Loaded")
    assert client.query("c", filter="", output_fields=["count(*)"])[0]["count(*)"] == rows
    for i in (0, rows // 2, rows - 1):
        (found,) = client.query("c", filter=f"id == {i}", output_fields=["vector"])
        assert found["vector"] == [float(i)] * dim


def test_a_bucket_without_bulk_deletes_works(s3, proxy, start_server):
    proxy.refuses_bulk_deletes = True
    env = s3.env(prefix="e2e/one-by-one") | s3.behind(proxy)
    checked = run_holdfast("store", "check", env=env)
    assert checked.returncode == 0, checked.stdout + checked.stderr
    assert "NO" not in checked.stdout, checked.stdout
    server = start_server(env=env)
    client = MilvusClient(server.uri)
    fill(client, 100, 4)
    assert_filled(client, 100, 4)
    client.close()
    server.stop()
    assert s3.names("e2e/one-by-one/check") == []


def test_an_interrupted_download_resumes_where_it_stopped(s3, proxy, start_server):
    """It continues however often it is interrupted, because each attempt brings some more bytes."""
    rows, dim, step = 1000, 512, 200_000
    env = s3.env(prefix="e2e/shaky", retries_max="1") | s3.behind(proxy)
    server = start_server(env=env)
    client = MilvusClient(server.uri)
    fill(client, rows, dim)
    client.close()
    server.stop()
    shutil.rmtree(server.data_dir / "cache")
    proxy.interrupts_after = step
    server.start()
    client = MilvusClient(server.uri)
    assert_filled(client, rows, dim)
    client.close()
    # Two megabytes of vectors, and each byte is requested once. The server may read the archive too.
    breaks = rows * dim * 4 // step
    starts = [start for path, start in proxy.interrupted_at if "/archive/" not in path]
    assert starts == [i * step for i in range(breaks)]


def test_an_unreadable_cached_copy_is_fetched_again(s3, start_server):
    server = start_server(env=s3.env(prefix="e2e/bad-disk"))
    client = MilvusClient(server.uri)
    fill(client, 1000, 64)
    # Until then reads are answered from memory, and the cache may be empty.
    wait_until(
        "flushed rows are served from files", lambda: re.search(r"serving .*segments=1 ", server.log.read_text())
    )
    client.close()
    server.stop()
    vectors = max((server.data_dir / "cache").iterdir(), key=lambda copy: copy.stat().st_size)
    with BadDisk(vectors) as disk:
        disk.fail()
        server.start()
        client = MilvusClient(server.uri)
        assert_filled(client, 1000, 64)
        client.close()
        server.stop()
    assert "cached copy is unusable, fetching again" in server.log.read_text()


def test_seaweedfs_works(tmp_path, start_server):
    bucket = SeaweedFS(tmp_path)
    try:
        env = bucket.start().env()
        checked = run_holdfast("store", "check", env=env)
        assert checked.returncode == 0, checked.stdout + checked.stderr
        server = start_server(env=env)
        client = MilvusClient(server.uri)
        rows, dim = 500, 64
        fill(client, rows, dim)
        client.close()
        server.stop()
        shutil.rmtree(server.data_dir / "cache")
        server.start()
        client = MilvusClient(server.uri)
        assert_filled(client, rows, dim)
        client.close()
        server.stop()
    finally:
        bucket.stop()


def test_a_lost_machine_is_replaced_by_one_over_the_same_bucket(s3, start_server, tmp_path):
    env = s3.env(prefix="e2e/lost") | NO_ARCHIVE
    server = start_server(env=env)
    client = MilvusClient(server.uri)
    client.create_collection("c", dimension=2, consistency_level="Strong")
    client.insert("c", [{"id": n, "vector": [n, 1.0]} for n in range(100)])
    client.flush("c")
    client.insert("c", [{"id": 1000, "vector": [0.0, 1.0]}])
    client.close()
    server.kill9()
    shutil.rmtree(server.data_dir)
    new = tmp_path / "new"
    command = ("bootstrap", "--from", f"s3://{BUCKET}/e2e/lost", "--data-dir", str(new))
    assert "--assume-dead" in run_holdfast(*command, env=env).stderr
    done = run_holdfast(*command, "--assume-dead", env=env, timeout=60)
    assert done.returncode == 0, done.stderr
    client = MilvusClient(start_server(name="new-server", data_dir=new, env=env).uri)
    client.insert("c", [{"id": 2000, "vector": [0.0, 1.0]}])
    found = client.query("c", filter="id >= 0", output_fields=["id"], limit=1000)
    assert sorted(row["id"] for row in found) == [*range(100), 2000]
    client.close()


def test_a_bucket_of_another_cluster_is_refused(s3, start_server):
    start_server(name="first", env=s3.env(prefix="e2e/owned")).stop()
    with pytest.raises(StartFailed, match="belongs to cluster"):
        start_server(name="second", env=s3.env(prefix="e2e/owned"))
    # A separate prefix is enough to use the bucket.
    start_server(name="third", env=s3.env(prefix="e2e/own")).stop()


@pytest.mark.parametrize(
    ("change", "expect"),
    [
        ({"HOLDFAST_STORE__S3__BUCKET": "no-such-bucket"}, "there is no bucket"),
        ({"HOLDFAST_STORE__S3__ENDPOINT": "http://127.0.0.1:1"}, "cannot be reached"),
        ({"HOLDFAST_STORE__S3__BUCKET": ""}, "store: s3: bucket"),
        ({"AWS_SECRET_ACCESS_KEY": ""}, "no secret key"),
        ({"SSL_CERT_FILE": "/dev/null", "SSL_CERT_DIR": ""}, "install the package ca-certificates"),
    ],
)
def test_an_unusable_bucket_prevents_the_start_with_a_reason(s3, start_server, change, expect):
    env = s3.env(prefix="e2e/wrong", retries_max="1") | change
    with pytest.raises(StartFailed) as caught:
        start_server(env=env)
    assert expect in str(caught.value), caught.value
    assert SECRET_KEY not in str(caught.value)


def test_store_check_reports_what_the_bucket_supports_and_leaves_no_objects(s3):
    checked = run_holdfast("store", "check", env=s3.env(prefix="e2e/check"))
    assert checked.returncode == 0, checked.stdout + checked.stderr
    assert "Holdfast can use this bucket" in checked.stdout
    assert "NO" not in checked.stdout, checked.stdout
    answer = json.loads(run_holdfast("store", "check", "--json", env=s3.env(prefix="e2e/check")).stdout)
    assert answer["suffices"] is True
    assert len(answer["findings"]) == 10
    assert s3.names("e2e/check") == []
    missing = run_holdfast("store", "check", env=s3.env() | {"HOLDFAST_STORE__S3__BUCKET": "no-such-bucket"})
    assert missing.returncode == 1
    assert "there is no bucket" in missing.stdout
    local = run_holdfast("store", "check")
    assert local.returncode == 1
    assert "no bucket to check" in local.stderr


def test_no_secret_is_shown_or_logged(s3, start_server, tmp_path):
    shown = run_holdfast("config", "show", env=s3.env())
    assert BUCKET in shown.stdout
    assert SECRET_KEY not in shown.stdout and ACCESS_KEY not in shown.stdout
    profiles = tmp_path / "credentials"
    profiles.write_text(f"[e2e]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n")
    env = s3.env(prefix="e2e/profile", credentials_file=str(profiles), profile="e2e")
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        del env[name]
    server = start_server("--log-filter", "debug", env=env)
    client = MilvusClient(server.uri)
    client.create_collection("c", dimension=4)
    client.insert("c", [{"id": 1, "vector": [1, 2, 3, 4]}])
    client.flush("c")
    client.close()
    server.stop()
    assert s3.names("e2e/profile/data/"), "the credentials of the profile must be used"
    log = server.log.read_text()
    assert SECRET_KEY not in log and ACCESS_KEY not in log
