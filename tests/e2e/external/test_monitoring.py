"""A real Prometheus watches real failures. The rules are the shipped ones, so each test waits as long as they do."""

import contextlib
import itertools

import pytest
from cluster import ALL_ROLES, run_cluster
from cluster_load import DIM, count, create, rows
from prometheus import Prometheus, dashboard_queries, instance_of, run_prometheus
from pymilvus import MilvusClient, MilvusException
from regions import Regions, run_regions
from s3 import S3
from second_bucket import LOCATION
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(1800)]

#: Seconds within which each alert of these tests must fire or end.
TIMEOUT = 720


def names(alerts: list[dict], **labels: str) -> set[str]:
    return {alert["alertname"] for alert in alerts if labels.items() <= alert.items()}


def expect(prometheus: Prometheus, *alerts: str, **labels: str) -> None:
    """Waits until these alerts fire. No other may page anybody."""
    wait_until(f"{alerts} fire", lambda: names(prometheus.alerts(), **labels) >= set(alerts), TIMEOUT, interval=5)
    assert names(prometheus.alerts(), severity="page") <= set(alerts)


def expect_end(prometheus: Prometheus, *alerts: str) -> None:
    wait_until(f"{alerts} end", lambda: names(prometheus.alerts()).isdisjoint(alerts), TIMEOUT, interval=5)


def write(server, first: int = 0) -> None:
    with contextlib.closing(MilvusClient(server.uri, dedicated=True)) as client:
        if first == 0:
            create(client, "books")
        client.insert("books", rows(range(first, first + 100)))


@pytest.fixture
def watch(tmp_path):
    """Starts a Prometheus for servers whose first has rows."""
    with contextlib.ExitStack() as stack:

        def start(*servers) -> Prometheus:
            write(servers[0])
            prometheus = stack.enter_context(run_prometheus(tmp_path, servers))
            assert not prometheus.alerts()
            return prometheus

        yield start


@pytest.fixture
def cluster(tmp_path, _servers, request):
    """Three nodes, with a second bucket if the test asks for one."""

    def prepare(cluster):
        for node in cluster.nodes:
            node.env["HOLDFAST_COORDINATOR__INDEX_ROWS_MIN"] = "1"
            if getattr(request, "param", None) == "second bucket":
                node.env[LOCATION] = str(tmp_path / "second")

    with run_cluster(tmp_path, ALL_ROLES, _servers, prepare) as running:
        yield running


@pytest.fixture
def start_sites(tmp_path, _servers):
    """Starts a primary and its standby, with these settings."""
    with contextlib.ExitStack() as stack:

        def start(**settings: str) -> Regions:
            regions = stack.enter_context(run_regions(tmp_path / "sites", _servers, env=settings))
            regions.add_standby()
            return regions

        yield start


def test_the_bucket_of_an_idle_server_stops(start_server, watch, tmp_path, request):
    bucket = S3(tmp_path).start()
    request.addfinalizer(bucket.stop)
    server = start_server(env=bucket.env())
    prometheus = watch(server)
    bucket.stop()
    expect(prometheus, "HoldfastObjectStoreFails")
    (tile,) = [query for title, query in dashboard_queries() if title == "Object storage"]
    assert prometheus.ask("query", query=tile.replace("$instance", ".*"))["result"][0]["value"][1] == "1"


def test_the_bucket_of_a_cluster_stops_while_a_client_writes(cluster, watch):
    prometheus = watch(*cluster.nodes)
    cluster.s3.stop()
    write(cluster.nodes[0], first=100)
    expect(prometheus, "HoldfastObjectStoreFails", "HoldfastArchiveIsBehind")


def test_etcd_stops(cluster, watch):
    prometheus = watch(*cluster.nodes)
    cluster.etcd.stop()
    expect(prometheus, "HoldfastEtcdFails")
    cluster.etcd.start()
    expect_end(prometheus, "HoldfastEtcdFails")


def test_one_node_stops_and_then_all(cluster, watch):
    prometheus = watch(*cluster.nodes)
    *others, lost = cluster.nodes
    lost.kill9()
    expect(prometheus, "HoldfastProcessDown", instance=instance_of(lost))
    assert len(prometheus.alerts()) == 1
    for node in others:
        node.kill9()
    expect(prometheus, "HoldfastNobodyServes")
    cluster.start_missing()
    expect_end(prometheus, "HoldfastProcessDown", "HoldfastNobodyServes")


def test_a_standby_site_is_cut_off_and_then_stops(start_sites, watch):
    regions = start_sites()
    prometheus = watch(*regions.sites)
    regions.link.cut()
    write(regions.east, first=100)
    expect(prometheus, "HoldfastStandbySiteIsBehind")
    regions.link.mend()
    expect_end(prometheus, "HoldfastStandbySiteIsBehind")
    regions.west.kill9()
    expect(prometheus, "HoldfastProcessDown", instance=instance_of(regions.west))
    assert "HoldfastNotSafe" in names(prometheus.alerts("pending"))


def test_a_synchronous_standby_site_stops_and_only_the_primary_is_watched(start_sites, watch):
    regions = start_sites(HOLDFAST_REGION__SYNCHRONOUS="fall_back")
    prometheus = watch(regions.east)
    regions.west.kill9()
    expect(prometheus, "HoldfastRegionIsUnprotected", lacks="synchronous")
    regions.add_standby()
    expect_end(prometheus, "HoldfastRegionIsUnprotected")


def use_everything(client: MilvusClient, first: int) -> None:
    """Writes, flushes, merges and reads, and makes a call that fails."""
    for part in range(first, first + 400, 100):
        client.insert("books", rows(range(part, part + 100)))
        client.flush("books")
    client.delete("books", ids=[first])
    client.compact("books")
    client.search("books", [[0.0] * DIM])
    count(client, "books")
    with pytest.raises(MilvusException):
        client.search("books", [[0.0]])


def wait_for_data(prometheus: Prometheus, queries: list, server, instance: str = ".*") -> None:
    """Uses a server until each of these queries has had data. A rate needs two scrapes, with work between them."""
    firsts = itertools.count(400, 400)

    def all_have_data() -> bool:
        nonlocal queries
        use_everything(client, next(firsts))
        queries = prometheus.without_data(queries, instance)
        return not queries

    with contextlib.closing(MilvusClient(server.uri, dedicated=True)) as client:
        try:
            wait_until("each query has data", all_have_data, timeout=120, interval=2)
        except TimeoutError:
            pytest.fail("no data for:\n" + "\n".join(map(str, queries)))


@pytest.mark.parametrize("cluster", ["second bucket"], indirect=True)
def test_each_query_of_the_dashboard_has_data_where_its_feature_is_used(cluster, start_sites, watch):
    regions = start_sites()
    prometheus = watch(*cluster.nodes, *regions.sites)
    write(regions.east)
    wait_for_data(prometheus, dashboard_queries("The cluster at a glance"), regions.east, instance_of(regions.east))
    wait_for_data(prometheus, dashboard_queries(), cluster.nodes[0])
