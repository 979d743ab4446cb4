"""Nodes that are set up wrongly, or are lost for good, do not harm the rest of a cluster."""

import json
import zipfile
from contextlib import closing, contextmanager

import pytest
from cluster import ALL_ROLES, Node, run_cluster
from pymilvus import MilvusClient, MilvusException
from server import StartFailed, free_port, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]

PASSWORD = "password-of-root"
SETTINGS = {
    "HOLDFAST_CHANNELS": "6",
    "HOLDFAST_AUTH__ENABLED": "true",
    "HOLDFAST_AUTH__ROOT_PASSWORD": PASSWORD,
    "HOLDFAST_LOG_MAINTENANCE__LOSS_GRACE": "2s",
}
ROWS = [{"id": key, "vector": [key, 1.0], "text": "a private text"} for key in range(100)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, _servers):
    def prepare(cluster):
        (cluster.folder / "token").write_text(f"root:{PASSWORD}")
        for node in cluster.nodes:
            node.env |= SETTINGS

    with run_cluster(tmp_path_factory.mktemp("wrong"), ALL_ROLES, _servers, prepare) as running:
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    with closing(MilvusClient(cluster.nodes[0].uri, token=f"root:{PASSWORD}")) as client:
        client.create_collection("books", dimension=2, num_shards=6, consistency_level="Strong")
        yield client


@contextmanager
def further_node(cluster, name, roles, **settings):
    node = Node(cluster, name, 3, roles)
    node.env = cluster.nodes[0].env | {f"HOLDFAST_{key.upper()}": value for key, value in settings.items()}
    try:
        yield node
    finally:
        if node.running():
            node.stop()


def ctl(cluster, *words):
    return run_holdfast("ctl", "--etcd", cluster.etcd.endpoint, *words, timeout=90)


def health(cluster, node, *flags):
    login = ("--token-file", str(cluster.folder / "token"))
    return run_holdfast("health", "--http-address", f"127.0.0.1:{node.http_port}", *login, *flags)


@pytest.mark.parametrize("occupant", ["nobody", "another-node"])
def test_a_node_with_a_wrong_address_gets_no_work_and_says_why(cluster, client, occupant):
    address = f"127.0.0.1:{free_port() if occupant == 'nobody' else cluster.nodes[1].rpc_port}"
    with further_node(cluster, occupant, "coordinator,stream-node,query-node,worker", rpc_advertised=address) as wrong:
        wrong.start(90)
        assert wrong.get("/readyz")[0] == 503
        assert address in health(cluster, wrong).stderr
        assert ctl(cluster, "move", "0", wrong.name).returncode == 1
        client.insert("books", ROWS, timeout=30)
        assert len(client.search("books", [[1, 1]], limit=100, timeout=30)[0]) == 100
        status = json.loads(ctl(cluster, "status", "--json").stdout)
        [listed] = [node for node in status["nodes"] if node["node"] == wrong.name]
        assert listed["state"] == "unreachable"
        assert address in listed["problem"]
        assert wrong.name not in json.dumps(status["channels"])
        assert set(cluster.states().values()) == {"ready"}


def test_a_node_refuses_the_directory_of_a_standalone_server(cluster, start_server):
    server = start_server()
    server.stop()
    with further_node(cluster, "misplaced", "worker") as node:
        node.data_dir = server.data_dir
        with pytest.raises(StartFailed, match="has the data of a standalone server"):
            node.start(90)


@pytest.mark.parametrize("way", ["etcd", "proxy"])
def test_a_bundle_has_all_nodes_but_no_secret_and_no_row(cluster, client, tmp_path, way):
    client.insert("books", ROWS)
    with pytest.raises(MilvusException):
        client.query("books", 'text == "a private text" and (')
    with pytest.raises(MilvusException):
        MilvusClient(cluster.nodes[0].uri, token="root:a private guess")
    file = tmp_path / "report.zip"
    env = {"HOLDFAST_SERVER": cluster.nodes[0].grpc_address, "HOLDFAST_TOKEN_FILE": str(cluster.folder / "token")}
    done = ctl(cluster, "bundle", str(file)) if way == "etcd" else run_holdfast("ctl", "bundle", str(file), env=env)
    assert done.returncode == 0, done.stderr
    with zipfile.ZipFile(file) as archive:
        files = {name: archive.read(name).decode() for name in archive.namelist()}
    assert json.loads(files["verdict.json"])["state"]
    assert json.loads(files["status.json"])["collections"][0]["name"] == "books"
    for node in cluster.nodes:
        assert f'node = "{node.name}"' in files[f"nodes/{node.name}/settings.toml"]
        assert "holdfast_ready" in files[f"nodes/{node.name}/metrics.txt"]
    assert "a login was refused" in files["nodes/server-1/warnings.log"]
    assert [name for name, text in files.items() if PASSWORD in text or "a private" in text] == []


def test_a_lost_log_node_blocks_restarts_only_until_it_is_replaced(cluster, client, tmp_path):
    first, _, lost = cluster.nodes
    lost.kill9()
    client.insert("books", ROWS, timeout=60)
    with further_node(cluster, "successor", "log-node", log_node_advertised=f"127.0.0.1:{free_port()}") as successor:
        successor.start(90)
        wait_until("the wrong log-node is not ready", lambda: successor.get("/readyz")[0] == 503)
        assert successor.env.pop("HOLDFAST_LOG_NODE_ADVERTISED") in health(cluster, successor).stderr
        wait_until(
            "restarts wait", lambda: f"{lost.name} takes no writes" in health(cluster, first, "--restart").stderr
        )
        client.insert("books", ROWS, timeout=30)
        successor.restart()
        wait_until("restarts may go on", lambda: health(cluster, first, "--restart").returncode == 0, 120)

        done = ctl(cluster, "bundle", str(tmp_path / "report.zip"))
        assert done.returncode == 1
        with zipfile.ZipFile(tmp_path / "report.zip") as archive:
            assert f"log-node {lost.name}" in archive.read("missing.txt").decode()
            assert "nodes/log-node-successor/metrics.txt" in archive.namelist()
    wait_until("restarts wait again", lambda: "successor takes no writes" in health(cluster, first, "--restart").stderr)
