"""A log-node with a full disk."""

import re

import pytest
from cluster import Cluster
from files import fill
from server import run_holdfast, wait_until

pytestmark = pytest.mark.process


def test_a_full_disk_of_a_log_node_is_a_warning_and_a_metric(small_disk, tmp_path):
    cluster = Cluster(tmp_path, (("log", 1, "log-node"),))
    (node,) = cluster.nodes
    node.data_dir = small_disk / "data"
    node.env = {
        "HOLDFAST_LOG_NODE__JOURNAL__FILE_BYTES": "16MiB",
        "HOLDFAST_LOG_NODE__JOURNAL__RESERVE_PERCENT": "0",
        "HOLDFAST_LOG_NODE__SPACE_CHECK_INTERVAL": "100ms",
    }

    def is_full():
        return node.metric("holdfast_log_node_disk_full") == 1

    def ctl(*words):
        return run_holdfast("ctl", "--etcd", cluster.etcd.endpoint, "wal", *words)

    try:
        cluster.etcd.start()
        node.start()
        assert not is_full()
        ballast = small_disk / "ballast"
        fill(ballast, free=0.02)
        wait_until("the log-node notices that the disk is full", is_full)
        warning = re.compile("WARN.*the disk is full: this log-node takes no entries")
        wait_until("it warns", lambda: warning.search(node.log.read_text()))
        ballast.unlink()
        wait_until("the log-node notices that there is free space", lambda: not is_full())
        assert "it first" in ctl("forget", "log-1").stderr
        node.stop()
        assert ctl("forget", "log-1").returncode == 0
        assert "no log-node is known" in ctl("status").stdout
        node.start()
        assert "log-1" in ctl("status").stdout, "a forgotten log-node may come back"
    finally:
        cluster.stop()
