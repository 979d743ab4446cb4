"""`holdfast ctl`: showing the state of a cluster, moving channels, and draining nodes."""

import json
import signal

import pytest
from admin_api import AdminApi
from cluster import run_cluster
from pymilvus import MilvusClient
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]

SERVING = "proxy,coordinator,stream-node,query-node,worker"
LAYOUT = (*(("log", zone, "log-node") for zone in (1, 2, 3)), *(("server", zone, SERVING) for zone in (1, 2)))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, _servers):
    """Two servers that can replace each other, for all tests in this file."""
    with run_cluster(tmp_path_factory.mktemp("ctl"), LAYOUT, _servers) as running:
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    """A client of the first server, with a loaded collection of ten flushed rows."""
    client = MilvusClient(cluster["server-1"].uri)
    client.create_collection("books", dimension=2, consistency_level="Strong")
    client.insert("books", [{"id": n, "vector": [n, 1.0]} for n in range(10)])
    client.flush("books")
    yield client
    client.close()


def run(cluster, *words):
    """The output of the command. Its error is raised if it fails."""
    done = run_holdfast("ctl", "--etcd", cluster.etcd.endpoint, *words, timeout=120)
    if done.returncode != 0:
        raise RuntimeError(done.stderr)
    return done.stdout


def status(cluster):
    """The state of the whole cluster."""
    return json.loads(run(cluster, "--json", "status"))


def settled(cluster):
    """The channels, as soon as each has an owner and a standby that is ready."""

    def look():
        channels = status(cluster)["channels"]
        ready = [c for c in channels if c["owner"] and any(s["hot"] for s in c["standbys"])]
        return channels if len(ready) == len(channels) == 2 else None

    return wait_until("every channel has an owner and a standby", look, timeout=60)


def count(client):
    """The number of rows that a Strong read sees."""
    return client.query("books", filter="", output_fields=["count(*)"])[0]["count(*)"]


def test_status_shows_all_nodes_and_what_they_serve(cluster, client):
    assert count(client) == 10
    settled(cluster)

    def served():
        books = [c for c in status(cluster)["collections"] if c["name"] == "books"]
        return books and sum(node["rows"] for node in books[0]["nodes"]) >= 10

    wait_until("query-nodes report what they serve", served, timeout=60)
    seen = status(cluster)
    assert {node["node"]: node["zone"] for node in seen["nodes"]} == {n.name: n.zone for n in cluster.nodes}
    assert seen["coordinator"] == cluster.active_coordinator().name
    assert [log["log"] for log in seen["logs"]] == [0, 1]
    assert "server-2" in run(cluster, "status")
    # A log may have begun before the third log-node was up.
    wait_until("no copy is missing", lambda: "every copy is there" in run(cluster, "status"), timeout=60)


def test_any_proxy_has_the_same_status(cluster, client):
    settled(cluster)
    client.create_collection("unflushed", dimension=2)
    client.insert("unflushed", [{"id": n, "vector": [n, 1.0]} for n in range(3)])

    def through(proxy):
        done = run_holdfast("ctl", "status", "--server", cluster[proxy].uri, "--json", timeout=120)
        assert done.returncode == 0, done.stderr
        seen = json.loads(done.stdout)
        return seen if {c["name"]: c["rows"] for c in seen["collections"]}.get("unflushed") == 3 else None

    for proxy in ("server-1", "server-2"):
        seen = wait_until("the rows are counted", lambda proxy=proxy: through(proxy), timeout=60)
        assert {node["node"] for node in seen["nodes"]} == {node.name for node in cluster.nodes}
        assert seen.keys() == status(cluster).keys()
    client.drop_collection("unflushed")


def test_answers_about_nodes_and_logs_have_their_schemas(cluster, client):
    call = AdminApi(cluster["server-1"])
    channel = settled(cluster)[0]["channel"]
    for route in ("status", "wal/status", "wal/verify"):
        call(route)
    assert call("wal/inspect", {"log": channel})["segments"]
    assert call("count", {"collection": "books"}) == {"rows": count(client), "is_estimate": False}


def test_status_shows_what_it_knows_without_etcd(cluster, client):
    settled(cluster)
    address = f"127.0.0.1:{cluster['server-1'].http_port}"
    words = ("ctl", "--etcd", "http://127.0.0.1:1", "--http-address", address, "--json", "status")
    done = run_holdfast(*words, timeout=60)
    assert done.returncode != 0
    assert "etcd" in done.stderr
    seen = json.loads(done.stdout)
    assert {node["node"]: node["state"] for node in seen["nodes"]} == {"server-1": "ok", "server-2": "ok"}
    assert all(channel["owner"] for channel in seen["channels"])


@pytest.mark.parametrize(("name", "state"), [("server-2", "does not answer"), ("log-3", "down")])
def test_a_frozen_node_is_not_ok(cluster, client, name, state):
    settled(cluster)
    frozen = cluster[name].process
    frozen.send_signal(signal.SIGSTOP)
    try:
        seen = {node["node"]: node for node in status(cluster)["nodes"]}
    finally:
        frozen.send_signal(signal.SIGCONT)
    # A server that sends no heartbeats for too long is no longer in the list.
    assert name not in seen or seen[name]["state"].startswith(state)
    assert seen["server-1"]["state"].startswith("ok")
    assert seen["log-1"]["version"] == seen["server-1"]["version"]


def test_a_channel_moves_to_the_chosen_node_and_stays_there(cluster, client):
    before = settled(cluster)[0]
    other = before["standbys"][0]["node"]
    run(cluster, "move", str(before["channel"]), other)
    client.insert("books", [{"id": n, "vector": [n, 1.0]} for n in range(10, 20)])
    assert count(client) == 20
    after = settled(cluster)[0]
    assert (after["owner"], after["moved_to"]) == (other, other)
    assert after["epoch"] > before["epoch"]
    with pytest.raises(RuntimeError, match="there is no channel 9"):
        run(cluster, "move", "9", other)
    with pytest.raises(RuntimeError, match="there is no stream-node log-1"):
        run(cluster, "move", "0", "log-1")


def test_channels_are_spread_evenly(cluster, client):
    for channel in settled(cluster):
        run(cluster, "move", str(channel["channel"]), "server-1")
    assert [move["to"] for move in json.loads(run(cluster, "--json", "rebalance"))["moves"]] == ["server-2"]

    def spread():
        return {channel["owner"] for channel in settled(cluster)} == {"server-1", "server-2"}

    wait_until("each server owns a channel", spread, timeout=60)
    assert json.loads(run(cluster, "--json", "rebalance")) == {"moves": []}


def test_a_drained_node_owns_nothing_until_that_is_cancelled(cluster, client):
    settled(cluster)
    run(cluster, "drain", "server-2", "--wait")
    assert {channel["owner"] for channel in status(cluster)["channels"]} == {"server-1"}
    with pytest.raises(RuntimeError, match="no other stream-node would be left"):
        run(cluster, "drain", "server-1")
    # This still holds after the node was restarted.
    cluster["server-2"].kill9()
    cluster.start_missing()
    state = {node["node"]: node["state"] for node in status(cluster)["nodes"]}
    assert state["server-2"].startswith("drained")
    rows = count(client)
    client.insert("books", [{"id": n, "vector": [n, 1.0]} for n in range(100, 110)])
    assert count(client) == rows + 10
    run(cluster, "drain", "server-2", "--cancel")
    settled(cluster)


def test_channels_are_added_and_a_node_with_the_lower_setting_still_starts(cluster, client):
    # It comes last, because channels can't be removed.
    assert run(cluster, "channels", "4") == "the cluster has 4 channels\n"
    with pytest.raises(RuntimeError, match="none can be removed"):
        run(cluster, "channels", "3")
    cluster["server-2"].kill9()
    cluster.start_missing()
    client.create_collection("wide", dimension=2, num_shards=4, consistency_level="Strong")
    client.insert("wide", [{"id": n, "vector": [n, 1.0]} for n in range(100)])
    assert client.query("wide", filter="", output_fields=["count(*)"])[0]["count(*)"] == 100

    def all_are_written():
        channels = status(cluster)["channels"]
        return [channel["channel"] for channel in channels if channel["owner"] and channel["applied"]] == [0, 1, 2, 3]

    wait_until("every channel has records", all_are_written, timeout=60)
