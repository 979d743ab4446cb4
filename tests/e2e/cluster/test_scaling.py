"""Query-nodes that come and go under load, and what a cluster sends while nobody calls it."""

import json
import re
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from cluster import Node, run_cluster, share_folder
from pymilvus import MilvusClient, MilvusException
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]

LAYOUT = (
    ("a", 1, "log-node,coordinator,worker,proxy"),
    ("b", 2, "log-node,stream-node"),
    ("c", 3, "log-node,stream-node,query-node"),
)
CHANNELS = 8
ON_ALL_NODES = {"collection.replica.number": "all"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, _servers):
    """A cluster with one query-node, in another zone than the proxy."""

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env["HOLDFAST_CHANNELS"] = str(CHANNELS)

    with run_cluster(tmp_path_factory.mktemp("scaling"), LAYOUT, _servers, prepare) as running:
        yield running


@pytest.fixture
def client(cluster):
    with closing(MilvusClient(cluster["n1"].uri)) as client:
        yield client


def rate(url: str, metric: str):
    """Returns a function for polling a counter's growth per second. It gives infinity until two more seconds are over."""

    def read() -> tuple[float, float] | None:
        with urllib.request.urlopen(f"{url}/metrics", timeout=30) as answer:
            found = re.search(rf"^{metric}\S* (\S+)$", answer.read().decode(), re.MULTILINE)
        return found and (time.monotonic(), float(found[1]))

    # A counter appears with its first event.
    readings = [wait_until(f"{metric} is counted", read, 90)]

    def latest() -> float:
        if time.monotonic() - readings[-1][0] < 2:
            return float("inf")
        readings.append(read())
        (began, before), (ended, after) = readings[-2:]
        return (after - before) / (ended - began)

    return latest


def test_an_idle_cluster_sends_messages_per_peer_and_not_per_log_or_watch(cluster):
    # A cluster is ready before its logs are open, and sends no heartbeats for them until then.
    cluster.settle_channels()
    probes = rate(cluster.etcd.endpoint, 'grpc_server_msg_received_total{grpc_method="Watch"')
    requests = rate(cluster["n1"].http, "holdfast_log_node_requests_total")
    # With the timers of the tests, a probe for each watch makes over 30 a second, and heartbeats for each log over 50.
    wait_until("etcd gets few messages", lambda: probes() < 8, 90)
    wait_until("a log-node gets few requests", lambda: requests() < 20, 90)


def test_one_to_eight_replicas_and_back_fails_no_call(cluster, client):
    def rows(ids):
        return [{"id": n, "vector": [n, 0.0]} for n in ids]

    def served() -> dict:
        done = run_holdfast("ctl", "--etcd", cluster.etcd.endpoint, "--json", "status", timeout=120)
        return next(it for it in json.loads(done.stdout)["collections"] if it["name"] == "books")

    client.create_collection("counted", dimension=2)
    client.create_collection("books", dimension=2, metric_type="L2", num_shards=2)
    client.alter_collection_properties("books", ON_ALL_NODES)
    client.insert("books", rows(range(20)))
    client.flush("books")
    stop, rounds = threading.Event(), []

    def write_and_search():
        # The client must not hide a failure by trying again.
        once = {"retry_times": 0, "retry_on_rate_limit": False}
        while not stop.wait(0.05):
            last = 20 + len(rounds)
            client.insert("books", rows([last]), **once)
            for _ in range(3):
                found = client.search("books", [[0.0, 0.0], [last, 0.0]], limit=5, output_fields=["vector"], **once)
                keys = [[hit["entity"]["vector"][0] for hit in hits] for hits in found]
                assert keys == [list(range(5)), list(range(last, last - 5, -1))]
            rounds.append(last)

    added = [Node(cluster, f"query-{n}", 2, "query-node") for n in range(7)]
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(write_and_search)

        def under_load(what, condition):
            wait_until(what, lambda: load.result() if load.done() else condition(), 90)

        try:
            for count, node in enumerate(added, 2):
                node.env = cluster["n1"].env
                node.start(90)
                wait_until("it is ready", lambda: node.state().startswith("ready"), 90, 0.005)
                client.load_collection("counted", replica_number=count, _async=True)
            under_load("each node has a replica", lambda: len(client.describe_replica("books")) == 8)

            def all_answer() -> bool:
                books = served()
                working = [it for it in books["nodes"] if it["searches"] and it["rows"] >= 20]
                return books["replicas"] == len(working) == 8

            under_load("each replica has answered", all_answer)
            for node in added:
                assert node.stop(timeout=60) == 0
                before = len(rounds)
                under_load("calls go on", lambda: len(rounds) > before)
            under_load("one replica is left", lambda: len(client.describe_replica("books")) == 1)
        finally:
            stop.set()
            for node in added:
                if node.running():
                    node.kill9()
        load.result()


def test_replicas_on_all_nodes_stay_in_one_group(client):
    client.create_collection("films", dimension=2, properties=ON_ALL_NODES)
    client.create_resource_group("empty")
    with pytest.raises(MilvusException, match="replica on every query-node"):
        client.transfer_replica("__default_resource_group", "empty", "films", 1)
    with pytest.raises(MilvusException, match=r"currentNodeNum=0\]\[expectedNodeNum=1\]"):
        client.alter_collection_properties("films", {"collection.resource_groups": "empty"})
    with pytest.raises(MilvusException, match="a number from 1, or all"):
        client.alter_collection_properties("films", {"collection.replica.number": 2**32 - 1})
