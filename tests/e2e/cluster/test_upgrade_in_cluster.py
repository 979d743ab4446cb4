"""A cluster raises its format level only when no older process is left."""

import hashlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import ALL_ROLES, Cluster, share_folder
from format_level import finish, status
from released import unpack
from server import StartFailed, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]
LEVEL = "catalog/format-level"


def sealed(key: str, payload: bytes) -> bytes:
    """A value of the metadata store: version, CRC32C, payload."""
    crc = 0xFFFFFFFF
    for byte in key.encode() + b"\x01" + payload:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return b"\x01" + (crc ^ 0xFFFFFFFF).to_bytes(4, "little") + payload


def contents(cluster: Cluster) -> dict:
    """A hash of each file of the processes and of the object store."""
    folders = [cluster.s3.path, *(node.data_dir for node in cluster.nodes)]
    files = [file for folder in folders for file in folder.rglob("*") if file.is_file()]
    return {file: hashlib.sha1(file.read_bytes()).digest() for file in files}


@pytest.mark.slow
def test_a_cluster_is_finished_when_no_older_process_is_left_and_refuses_an_unknown_level(tmp_path):
    cluster = Cluster(unpack("cluster-6161fe50", tmp_path), ALL_ROLES)
    share_folder(cluster)
    first, second, last = cluster.nodes
    try:
        etcd = cluster.etcd.start()
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda node: node.start(90), [first, second]))
        # Its last start was that of the old release.
        wait_until("n3 is no member", lambda: not etcd.value("member/n3"))
        levels = {process["node"]: process["level"] for process in status(first)["processes"]}
        assert levels == {"n1": 7, "n2": 7, "n3": 6}
        refused = finish(first)
        assert refused.returncode == 1 and "n3" in refused.stderr and "n2" not in refused.stderr, refused
        assert status(first)["level"] == 6

        last.start(90)
        assert finish(second).returncode == 0
        assert (len(etcd.value("wal/cluster")), status(second)["level"]) == (17, 7)
        assert not any("went back in time" in node.tail(1000) for node in cluster.nodes)

        etcd.put(f"/holdfast/default/{LEVEL}", sealed(LEVEL, b"\x63\0\0\0"))
        wait_until("all have ended", lambda: not any(node.running() for node in cluster.nodes), 90)
        assert all("format level 99" in node.tail(1) and node.stop() == 1 for node in cluster.nodes)
        before = contents(cluster), etcd.keys()
        for roles in ("all", "log-node"):
            first.roles = roles
            with pytest.raises(StartFailed, match="exited with 1"):
                first.start()
            assert "format level 99" in first.tail(1)
        words = ("bootstrap", "--from", str(cluster.s3.path), "--etcd", etcd.endpoint, "--assume-dead")
        assert "format level 99" in run_holdfast(*words, env=cluster.s3.env()).stderr
        assert (contents(cluster), etcd.keys()) == before
    finally:
        cluster.stop()


@pytest.mark.slow
@pytest.mark.parametrize("release", ["383e80d7", "b5fab40b"])
def test_an_older_cluster_is_migrated_once_all_its_nodes_have_this_release(tmp_path, release):
    cluster = Cluster(unpack(f"cluster-{release}", tmp_path), ALL_ROLES)
    share_folder(cluster)
    first, second, last = cluster.nodes
    try:
        etcd = cluster.etcd.start()
        before = etcd.value("wal/cluster"), etcd.value(LEVEL)
        with ThreadPoolExecutor(2) as pool:
            starts = [pool.submit(node.start, 120) for node in (first, second)]
            why = "before 0.7.0 (n3)"
            wait_until("it says why it waits", lambda: first.log.exists() and why in first.tail(1000), 90)
            assert (etcd.value("wal/cluster"), etcd.value(LEVEL)) == before
            last.start(90)
            for start in starts:
                start.result()
        assert (len(etcd.value("wal/cluster")), status(second)["level"]) == (17, 6)
        assert not any("went back in time" in node.tail(1000) for node in cluster.nodes)
    finally:
        cluster.stop()
