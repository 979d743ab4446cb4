"""Which processes may join a cluster, and what they report while others are unavailable or restart."""

import json
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
from cluster import Node, run_cluster
from link import Link
from pymilvus import DataType, MilvusClient
from server import StartFailed, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(180)]

LAYOUT = (
    *(("log", zone, "log-node") for zone in (1, 2, 3)),
    ("coordinator", 1, "coordinator"),
    ("stream", 1, "stream-node"),
    *(("query", zone, "query-node") for zone in (1, 2)),
    ("proxy", 1, "proxy"),
)
DIM = 4


@pytest.fixture(scope="module")
def running(tmp_path_factory, _servers):
    """A cluster in which only log-nodes and query-nodes are redundant."""
    with run_cluster(tmp_path_factory.mktemp("readiness"), LAYOUT, _servers) as cluster:
        yield cluster


@pytest.fixture
def cluster(running):
    """The cluster with all its processes running."""
    running.start_missing()
    return running


@pytest.fixture
def client(cluster):
    """A client of the proxy."""
    client = MilvusClient(cluster["proxy-1"].uri)
    yield client
    client.close()


def create(client, name):
    """Creates a loaded collection over both channels, with Strong reads."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIM)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", num_shards=2)


def rows(ids):
    """Rows for a collection of `create`."""
    return [{"id": i, "vector": [float(i)] * DIM} for i in ids]


def count(client, name):
    """The number of rows that a Strong read sees."""
    return client.query(name, filter="", output_fields=["count(*)"])[0]["count(*)"]


def extra_node(cluster, name, roles, **env):
    """One more process, with its own folder and these settings."""
    node = Node(cluster, name, 1, roles)
    node.data_dir = cluster.folder / f"new-{name}"
    node.log = cluster.folder / f"new-{name}.log"
    node.env |= env
    return node


@contextmanager
def paused(*nodes):
    """Pauses processes."""
    with ExitStack() as resume:
        for node in nodes:
            os.kill(node.process.pid, signal.SIGSTOP)
            resume.callback(os.kill, node.process.pid, signal.SIGCONT)
        yield


# The log-node's bucket is slower than a restart would wait for.
@pytest.mark.parametrize(("role", "round_trip"), [("stream-node", 0), ("log-node", 1)])
def test_a_node_with_another_prefix_is_refused_without_harm_to_the_cluster(cluster, client, new_name, role, round_trip):
    name = new_name("c")
    create(client, name)
    client.insert(name, rows(range(100)))
    mistyped = extra_node(cluster, f"mistyped-{role}", role, HOLDFAST_STORE__S3__PREFIX="oops")
    refusal = "oops at .* is not where this cluster has its objects: they are in s3://"
    with closing(Link(round_trip)) as link, pytest.raises(StartFailed, match=refusal):
        mistyped.env["HOLDFAST_STORE__S3__ENDPOINT"] = f"http://127.0.0.1:{link.to(cluster.s3.port)}"
        mistyped.start(30)
    client.flush(name)
    assert count(client, name) == 100
    assert cluster.s3.names("oops") == []


def test_a_node_with_another_number_of_channels_is_refused(cluster):
    with pytest.raises(StartFailed, match="channels: 8 is set here, and this cluster has 2"):
        extra_node(cluster, "eight", "stream-node", HOLDFAST_CHANNELS="8").start(30)


@pytest.mark.parametrize(("name", "role"), [("log-1", "log-node"), ("query-1", "query-node")])
def test_a_second_process_with_the_same_name_is_refused(cluster, name, role):
    twin = extra_node(cluster, name, role, HOLDFAST_SESSION_TTL="2s")
    with pytest.raises(StartFailed, match=f'node "{name}" runs already, at 127.0.0.1'):
        twin.start(30)
    assert cluster.states()[name] == "ready"


def test_a_killed_process_can_use_its_name_again_at_once(cluster):
    # Its entry outlives it by a minute, twice as long as a start may take.
    node = extra_node(cluster, "again", "worker", HOLDFAST_SESSION_TTL="60s").start()
    try:
        node.kill9()
        left = cluster.etcd.value("member/again")
        assert left
        node.start(30)
        assert cluster.etcd.value("member/again") not in (left, b"")
    finally:
        if node.running():
            node.stop()


def test_without_a_coordinator_a_proxy_is_ready_and_reports_what_waits(cluster, client, new_name):
    name, proxy = new_name("c"), cluster["proxy-1"]
    create(client, name)
    cluster["coordinator-1"].kill9()
    answers = []

    def warns():
        answers.append(proxy.get("/readyz"))
        return "no coordinator is active" in answers[-1][1]

    wait_until("the proxy has noticed", warns)
    assert {status for status, _ in answers} == {200}, answers
    client.insert(name, rows(range(10)))
    assert count(client, name) == 10


def test_processes_that_write_are_not_ready_without_two_log_nodes(cluster):
    writing = [cluster[name] for name in ("proxy-1", "stream-1", "log-3")]
    with paused(cluster["log-1"]):
        # One is enough to stop a rolling restart.
        for node in writing:
            blocked = (503, "not ready: log-node log-1 takes no writes\n")
            wait_until("it allows no restart", lambda: node.get("/readyz?restart=true") == blocked)
            wait_until("it takes clients", lambda: node.get("/readyz")[0] == 200)
    with paused(cluster["log-1"], cluster["log-2"]):
        for node in writing:
            wait_until("the process is not ready", lambda node=node: "no answer from log-1, log-2" in node.state())
            assert node.get("/readyz")[0] == 503
        assert cluster["coordinator-1"].state() == "ready"
    wait_until("all processes are ready again", lambda: set(cluster.states().values()) == {"ready"})
    wait_until("a restart is allowed", lambda: all(node.get("/readyz?restart=true")[0] == 200 for node in writing))


class Reader(threading.Thread):
    """Reads repeatedly until it is stopped or a read fails."""

    def __init__(self, uri, name, rows):
        super().__init__(daemon=True)
        self.uri, self.collection, self.rows = uri, name, rows
        self.stopping = threading.Event()
        self.reads = 0
        self.failure = None

    def run(self):
        client = MilvusClient(self.uri)
        try:
            while not self.stopping.is_set():
                assert count(client, self.collection) == self.rows
                self.reads += 1
        except Exception as failure:  # noqa: BLE001 - reported to the test
            self.failure = failure
        client.close()

    def finish(self):
        """Stops the reader. No read may have failed."""
        self.stopping.set()
        self.join(60)
        assert not self.is_alive()
        assert self.failure is None, self.failure


def test_no_read_fails_during_a_rolling_restart_that_waits_for_readiness(cluster, client, new_name):
    names = [new_name("c") for _ in range(12)]
    for name in names:
        create(client, name)
    client.insert(names[0], rows(range(100)))
    client.flush(names[0])
    # Shards of all collections must read from the log what is not flushed.
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda i: client.insert(names[0], rows([i])), range(100, 500)))
    reader = Reader(cluster["proxy-1"].uri, names[0], 500)
    reader.start()
    for node in cluster.with_role("query-node"):
        before = reader.reads
        node.stop()
        node.start()
        wait_until("the query-node is ready", lambda node=node: node.state() == "ready")
        served = json.loads(node.get("/status")[1])["collections"]
        assert dict.fromkeys(names, 0).items() <= {c["name"]: c["opening"] for c in served}.items()
        wait_until("reads go on", lambda before=before: reader.failure or reader.reads > before + 3)
    reader.finish()
    print(f"\n{reader.reads} reads")


def test_a_stopping_proxy_is_not_ready_but_still_answers(cluster, client):
    proxy = cluster["proxy-1"]
    proxy.stop()
    proxy.env["HOLDFAST_SHUTDOWN_DELAY"] = "60s"
    proxy.start()
    wait_until("the proxy is ready", lambda: proxy.state() == "ready")
    os.kill(proxy.process.pid, signal.SIGTERM)
    wait_until("the proxy reports that it is stopping", lambda: proxy.get("/readyz") == (503, "not ready: stopping\n"))
    fresh = MilvusClient(proxy.uri)
    for _ in range(200):
        assert isinstance(fresh.list_collections(), list)
    fresh.close()
    # A second signal ends it without the delay.
    assert proxy.stop() == 0
    proxy.env["HOLDFAST_SHUTDOWN_DELAY"] = "0s"
