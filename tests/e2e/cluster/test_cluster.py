"""Clusters over etcd, a bucket and log-nodes: normal use, and what happens when processes die.

Times are printed, not asserted, because they depend on the machine.
"""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import numpy as np
import pytest
import rest_rows
from cluster import SEPARATE_ROLES, run_cluster
from cluster_load import DIM, NO_ANSWER, count, create, paused, rows
from exact import assert_hits, scores
from expect import NODE_NOT_FOUND, SEGMENT_NOT_FOUND, refused
from pymilvus import DataType, MilvusClient, connections, utility
from pymilvus.grpc_gen import milvus_pb2
from pymilvus.grpc_gen.common_pb2 import SegmentState
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]


@pytest.fixture(scope="module")
def separate_roles(tmp_path_factory, _servers):
    """One process per role, for all tests that can restart what they killed."""
    with run_cluster(tmp_path_factory.mktemp("separate_roles"), SEPARATE_ROLES, _servers, patient=False) as running:
        yield running


@pytest.fixture
def cluster(separate_roles):
    """The cluster with separate roles, with all its processes running."""
    separate_roles.start_missing()
    return separate_roles


@pytest.fixture
def clients(cluster):
    """One client per proxy."""
    made = [MilvusClient(proxy.uri) for proxy in cluster.with_role("proxy")]
    yield made
    for client in made:
        client.close()


def rounds_during(seconds):
    """Paces a light load. Its last round begins after this time, however slow the others are."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield
        time.sleep(0.2)
    yield


class Writer(threading.Thread):
    """Inserts one row at a time, through each proxy in turn, and remembers the answers."""

    def __init__(self, cluster, name):
        super().__init__(daemon=True)
        self.proxies = [proxy.uri for proxy in cluster.with_role("proxy")]
        self.collection = name
        self.acknowledged: list[int] = []
        self.unknown: dict[int, str] = {}
        self.times: list[float] = []
        self.stopping = threading.Event()

    def run(self):
        clients, key = {}, 0
        while not self.stopping.is_set():
            uri = self.proxies[key % len(self.proxies)]
            try:
                if uri not in clients:
                    clients[uri] = MilvusClient(uri, timeout=10)
                clients[uri].insert(self.collection, rows([key]), timeout=30)
                self.acknowledged.append(key)
                self.times.append(time.monotonic())
            except Exception as failure:  # noqa: BLE001 - after any failure the outcome is unknown
                self.unknown[key] = str(failure)
                clients.pop(uri, None)
            key += 1
        for client in clients.values():
            client.close()

    def wait_for_more(self, rows=30):
        """Waits until this many more rows were acknowledged."""
        wanted = len(self.acknowledged) + rows
        wait_until(f"{rows} more rows are acknowledged", lambda: len(self.acknowledged) >= wanted, timeout=120)

    def finish(self):
        """Stops the writer and prints its result."""
        self.stopping.set()
        self.join(60)
        assert not self.is_alive()
        gap = max(b - a for a, b in zip(self.times, self.times[1:], strict=False))
        print(f"\n{len(self.acknowledged)} rows, {len(self.unknown)} unknown, longest wait {gap:.2f} s")


def can_reach_proxy(client):
    """Whether the client reaches its proxy. When a proxy died, gRPC waits for a while before it connects again."""
    try:
        client.list_collections(timeout=5)
    except NO_ANSWER:
        return False
    return True


def check_rows(client, writer):
    """Every acknowledged row must be there once, and no row that was never sent."""
    found = [r["id"] for r in client.query(writer.collection, filter="id >= 0", output_fields=["id"], limit=16_000)]
    assert len(found) == len(set(found)) == count(client, writer.collection)
    assert set(writer.acknowledged) <= set(found)
    assert set(found) <= set(writer.acknowledged) | set(writer.unknown)


def system_info(client):
    """What tools show about the parts of the server."""
    request = milvus_pb2.GetMetricsRequest(request='{"metric_type": "system_info"}')
    answer = client._get_connection()._stub.GetMetrics(request)
    return [node["infos"] for node in json.loads(answer.response)["nodes_info"]]


def test_tools_see_the_nodes_of_the_cluster(clients):
    group = clients[0].describe_resource_group("__default_resource_group")
    proxies = set()
    for client in clients:
        infos = system_info(client)
        assert {node["id"] for node in infos if node["type"] == "querynode"} == {node.node_id for node in group.nodes}
        assert {node["system_info"]["deploy_mode"] for node in infos} == {"DISTRIBUTED"}
        assert not any(node["has_error"] for node in infos)
        proxies |= {node["id"] for node in infos if node["type"] == "proxy"}
    assert len(proxies) == len(clients)


def test_changes_through_one_proxy_are_visible_through_the_other_after_any_kill(cluster, clients, new_name):
    name, alias = new_name("c"), new_name("a")
    one, other = clients
    create(one, name)
    vectors = np.random.default_rng(3).random((3000, DIM), dtype=np.float32)
    sent = [{"id": i, "vector": v.tolist(), "n": i % 7} for i, v in enumerate(vectors)]
    other.insert(name, sent[:2000])
    one.flush(name)
    other.delete(name, ids=list(range(0, 2000, 50)))
    one.upsert(name, [sent[7] | {"n": 700}])
    other.insert(name, sent[2000:])
    one.create_alias(name, alias)
    other.create_partition(name, "p")
    alive = np.ones(3000, dtype=bool)
    alive[0:2000:50] = False

    def check():
        for client in clients:
            assert count(client, name) == alive.sum()
            assert client.query(name, filter="n == 700", output_fields=["id"])[0]["id"] == 7
            for at in (1, 777, 2500):
                hits = client.search(alias, [vectors[at].tolist()], limit=10, search_params={"ef": 400})[0]
                assert_hits(hits, scores(vectors, vectors[at], "L2"), "L2", 10, allowed=alive)
            assert "p" in client.list_partitions(name)

    check()
    for role, victim in (
        ("coordinator", cluster.active_coordinator()),
        ("stream-node", cluster.owner(0)),
        ("query-node", cluster["query-1"]),
        ("worker", cluster["worker-3"]),
    ):
        victim.kill9()
        began = time.monotonic()
        check()
        other.create_partition(name, f"without_{role.replace('-', '_')}")
        print(f"\nwithout {victim.name}: all checked after {time.monotonic() - began:.2f} s")
    # Nothing on the killed processes is needed any more: the others have everything.
    cluster.start_missing()
    check()
    one.drop_alias(alias)
    other.drop_collection(name)
    assert not one.has_collection(name)


def test_acknowledged_rows_survive_kills_of_owners_and_proxies_under_load(cluster, clients, new_name):
    name = new_name("c")
    create(clients[0], name)
    writer = Writer(cluster, name)
    writer.start()
    for victim in (lambda: cluster.owner(0), lambda: cluster.owner(1), lambda: cluster["proxy-2"]):
        writer.wait_for_more()
        node = victim()
        node.kill9()
        writer.wait_for_more()
        node.start(90)
    writer.wait_for_more()
    writer.finish()
    for client in clients:
        wait_until("the client has its proxy again", lambda client=client: can_reach_proxy(client))
        check_rows(client, writer)


def test_no_write_fails_when_a_log_node_is_killed_and_comes_back(cluster, clients, new_name):
    name = new_name("c")
    create(clients[0], name)
    writer = Writer(cluster, name)
    writer.start()
    writer.wait_for_more()
    for node in cluster.with_role("log-node")[:2]:
        node.kill9()
        writer.wait_for_more(60)
        node.start(90)
        writer.wait_for_more()
    writer.finish()
    assert writer.unknown == {}
    check_rows(clients[0], writer)


def test_log_segments_of_earlier_owners_are_uploaded_and_read_from_the_bucket(cluster, clients, new_name):
    name = new_name("c")
    create(clients[0], name)
    clients[0].insert(name, rows(range(500)))

    def stored():
        return {key for key in cluster.s3.names() if "/wal/" in key and key.endswith("/manifest")}

    before = stored()
    # The new owner ends the log segment of the previous one.
    cluster.owner(0).kill9()
    wait_until("ended log segments are in the bucket", lambda: stored() - before, timeout=60)
    clients[1].insert(name, rows(range(500, 600)))
    cluster.start_missing()
    # Now no process has the rows in memory.
    for node in cluster.with_role("stream-node"):
        node.kill9()
    cluster.start_missing()
    assert [count(client, name) for client in clients] == [600, 600]


def test_an_owner_that_was_paused_gives_no_stale_answer(cluster, clients, new_name):
    name = new_name("c")
    create(clients[0], name)
    clients[0].insert(name, rows(range(10)))
    owner = cluster.owner(0)
    with paused(owner):
        clients[1].insert(name, rows(range(10, 20)), timeout=60)
        assert count(clients[0], name, timeout=60) == 20
        assert cluster.owner(0) is not owner
    for client in clients * 5:
        assert count(client, name) == 20


@contextmanager
def reading(check):
    """Runs `check` repeatedly during the `with` block, and once more after it."""
    stopping = threading.Event()

    def read():
        checks = 0
        while not stopping.is_set():
            check()
            checks += 1
        check()
        return checks

    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read)
        try:
            yield
        finally:
            stopping.set()
        print(f"\n{reader.result(60)} checks")


def test_segments_can_be_moved_manually_while_reads_continue(cluster, clients, new_name):
    name = new_name("c")
    one, other = clients
    create(one, name)
    # Too few segments per shard for a merge.
    for start in (0, 100, 200):
        one.insert(name, rows(range(start, start + 100)))
        one.flush(name)
    connections.connect("by_hand", uri=cluster.with_role("proxy")[0].uri)

    def nodes(state="Sealed"):
        found = utility.get_query_segment_info(name, using="by_hand")
        return {s.segmentID: list(s.nodeIds) for s in found if s.state == SegmentState.Value(state)}

    def move(*what):
        utility.load_balance(name, *what, using="by_hand", timeout=60)

    def on(node, segments):
        return {segment: [node] for segment in segments}

    def check():
        assert count(other, name) == 300
        hits = other.search(name, [[150.2] * DIM], limit=3, search_params={"ef": 400})[0]
        assert [hit["id"] for hit in hits] == [150, 151, 149]

    wait_until("all segments are served", lambda: len(nodes()) == 6)
    (replica,) = one.describe_replica(name)
    left, right = replica.group_nodes
    first, *rest = sorted(nodes())
    with reading(check):
        move(left, [right])
        assert nodes() == on(right, [first, *rest])
        move(right, [left], [first])
        placed = on(left, [first]) | on(right, rest)
        assert nodes() == placed
        with refused(NODE_NOT_FOUND, "source node not found in any replica"):
            move(7, [left])
        with refused(NODE_NOT_FOUND, "destination node not found in the same replica"):
            move(left, [right, 7])
        with refused(SEGMENT_NOT_FOUND, "segment not found in source node"):
            move(left, [right], [first, *rest])
        # When the chosen node is down, the other one serves the segments.
        cluster["query-1"].kill9()
        wait_until(
            "one node serves all segments", lambda: len({node for holders in nodes().values() for node in holders}) == 1
        )
        cluster.start_missing()
        wait_until("the segments are back on the chosen nodes", lambda: nodes() == placed, timeout=60)
    one.insert(name, rows(range(300, 310)))
    growing = {node for holders in nodes("Growing").values() for node in holders}
    assert growing and not growing & {1, left, right}, "growing segments are on the stream-nodes"
    one.release_collection(name)
    one.load_collection(name)
    connections.disconnect("by_hand")


FRESH_READS = "holdfast_routing_fresh_reads_total"
READS = "holdfast_query_node_reads_total"


def counted(action, *series):
    """By how much an action raises each of the counters, given as (node, name, labels)."""

    def values():
        return [node.metric(name, **labels) for node, name, labels in series]

    before = values()
    action()
    return [after - then for after, then in zip(values(), before, strict=True)]


def nearest(client, name, level="Bounded", field="n", wait=60):
    """Keys and one field of the three rows that are nearest to 99.4."""
    hits = client.search(name, [[99.4] * DIM], limit=3, output_fields=[field], consistency_level=level, timeout=wait)
    return [(hit["id"], hit["entity"][field]) for hit in hits[0]]


def until_one_replica_answers(cluster, read, expected):
    """Waits until a read through the first proxy needs only the query-node of its zone. Every answer must be right."""

    def check():
        assert read() == expected

    series = [(cluster["proxy-1"], FRESH_READS, {"at": at}) for at in ("replica", "stream-node")]
    series += [(cluster["query-1"], READS, {}), (cluster["query-2"], READS, {})]
    wait_until("one replica answers alone", lambda: counted(check, *series) == [1, 0, 1, 0], timeout=60)


@pytest.fixture
def replicated(cluster, clients, new_name):
    """A collection on both query-nodes: 100 flushed rows, and 100 fresh ones that the first of them follows."""
    name, client = new_name("c"), clients[0]
    create(client, name)
    client.load_collection(name, replica_number=2)
    client.insert(name, rows(range(100)))
    client.flush(name)
    client.insert(name, rows(range(100, 200)))
    until_one_replica_answers(cluster, lambda: nearest(client, name), [(99, 990), (100, 1000), (98, 980)])
    return name


def test_a_bounded_read_sees_the_first_write_after_a_quiet_time(clients, replicated):
    name, (one, other) = replicated, clients

    def write_after_quiet_time(n):
        # Owners grant read leases after 200 ms without a write, and no client can see when they do.
        time.sleep(0.4)
        other.upsert(name, [row | {"n": n} for row in rows([99])])

    with ThreadPoolExecutor(1) as pool:
        for n in range(10):
            write = pool.submit(write_after_quiet_time, n)
            while not write.done():
                nearest(one, name)
            write.result()
            assert nearest(one, name)[0] == (99, n)


def test_one_replica_answers_with_the_fresh_rows_after_every_kind_of_change(cluster, clients, replicated):
    name, (one, other) = replicated, clients
    for n in range(5):
        one.upsert(name, [row | {"n": n} for row in rows([99, 100])])
        assert nearest(one, name, "Eventually") == [(99, n), (100, n), (98, 980)]
        other.upsert(name, rows([99]))
        assert nearest(one, name, "Strong") == [(99, 990), (100, n), (98, 980)]
    other.delete(name, ids=[98, 100])
    assert nearest(one, name) == [(99, 990), (101, 1010), (97, 970)]
    until_one_replica_answers(cluster, lambda: count(one, name), 198)

    one.add_collection_field(name, "late", DataType.INT64, nullable=True)
    one.insert(name, [row | {"late": 7} for row in rows([100])])
    until_one_replica_answers(cluster, lambda: nearest(one, name, field="late"), [(99, None), (100, 7), (101, None)])

    one.truncate_collection(name)
    assert nearest(one, name, "Eventually") == []
    one.insert(name, rows([5]))
    until_one_replica_answers(cluster, lambda: nearest(one, name), [(5, 50)])
    with paused(cluster["query-1"]):
        assert nearest(one, name) == [(5, 50)]


@pytest.mark.parametrize("shards", [1, 4])
def test_a_read_at_the_default_level_sees_the_writes_through_other_proxies(cluster, new_name, shards):
    name, proxies = new_name("c"), cluster.with_role("proxy")
    rest_rows.call(proxies[0], "collections/create", collectionName=name, dimension=2, params={"shardsNum": shards})
    assert rest_rows.rows(proxies[1], name) == {}
    rest_rows.check_own_writes(proxies, name)


def test_a_replica_answers_while_all_stream_nodes_and_log_nodes_are_paused(cluster, clients, replicated):
    def read(wait=5):
        assert nearest(clients[0], replicated, "Eventually", wait=wait) == [(99, 990), (100, 1000), (98, 980)]

    def is_answered():
        read(wait=60)
        stale = (cluster["proxy-1"], "holdfast_routing_stale_points_total", {})
        # On a busy machine a channel may change its owner just now, and the proxy then needs a new point.
        with ExitStack() as stack, suppress(*NO_ANSWER):
            for node in cluster.with_role("stream-node") + cluster.with_role("log-node"):
                stack.enter_context(paused(node))
            wait_until("the last point is used", lambda: counted(read, stale) != [0])
            return True
        return False

    wait_until("a read is answered", is_answered, timeout=90)
    assert count(clients[0], replicated, timeout=60) == 200


def test_inserts_and_warm_reads_continue_while_the_bucket_does_not_answer(cluster, clients, new_name):
    name = new_name("c")
    one, other = clients
    create(one, name)
    one.insert(name, rows(range(2000)))
    one.flush(name)
    assert count(other, name) == 2000
    with paused(cluster.s3):
        one.insert(name, rows(range(2000, 2500)))
        other.delete(name, ids=list(range(100)))
        assert count(one, name) == 2400
        # Longer than nodes keep replaced versions that no read uses.
        for _ in rounds_during(12):
            assert [count(client, name) for client in clients] == [2400, 2400]
    one.flush(name)
    assert count(other, name) == 2400


def test_a_channel_changes_owner_while_the_bucket_does_not_answer(cluster, clients, new_name):
    name = new_name("c")
    one, other = clients
    create(one, name)
    one.insert(name, rows(range(2000)))
    one.flush(name)
    with paused(cluster.s3):
        one.insert(name, rows(range(2000, 2500)))
        began = time.monotonic()
        cluster.owner(0).kill9()
        other.insert(name, rows(range(2500, 3000)), timeout=60)
        print(f"\nwritten after {time.monotonic() - began:.2f} s")
        assert [count(client, name, timeout=60) for client in clients] == [3000, 3000]
    cluster.start_missing()
    one.flush(name)
    assert count(other, name) == 3000


def test_the_active_coordinator_compacts_etcd_and_measures_its_size(cluster):
    """Its history must be compacted when it is old enough, and there must be a warning before it is full."""
    wait_until(
        "the position for the next compaction is stored",
        lambda: len(cluster.etcd.value("coordinator/compaction")) == 16,
    )

    def is_measured():
        return cluster.active_coordinator().metric("holdfast_meta_etcd_database_bytes") >= 1

    wait_until("the database is measured", is_measured)


def test_without_etcd_rows_are_written_and_read_but_catalog_changes_wait(cluster, clients, new_name):
    name = new_name("c")
    one, other = clients
    create(one, name)
    cluster.settle_channels()
    one.insert(name, rows(range(100)))
    # Longer than the sessions of all nodes last.
    cluster.etcd.stop()
    written = 100
    for _ in rounds_during(8):
        one.insert(name, rows(range(written, written + 10)))
        written += 10
        assert count(other, name) == written
    assert not create_partition(one, name, "p")
    cluster.etcd.start()
    cluster.start_missing()
    wait_until("schemas can be changed again", lambda: create_partition(other, name, "q"))
    assert [count(client, name) for client in clients] == [written, written]
    one.insert(name, rows(range(written, written + 10)))
    assert count(other, name) == written + 10


def create_partition(client, name, partition):
    """Whether a partition could be created."""
    try:
        client.create_partition(name, partition, timeout=5)
    except NO_ANSWER:
        return False
    return True
