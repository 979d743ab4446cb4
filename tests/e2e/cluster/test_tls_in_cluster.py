"""TLS between the processes of a cluster, and to etcd."""

import json
import shutil

import pytest
from certificates import peer_settings, secure, write_certificates
from cluster import ALL_ROLES, run_cluster
from server import run_holdfast, wait_until
from tls_clients import Writer, connect, first_line, served_certificate
from tls_clients import certs as certs
from tls_clients import monkeypatch_module as monkeypatch_module

pytestmark = pytest.mark.process

PASSWORD = "correct-horse-battery"


@pytest.fixture
def cluster(tmp_path, _servers, certs):
    """Three nodes with all roles. Clients and etcd use TLS; calls between the nodes do not."""
    own = tmp_path / "certs"
    shutil.copytree(certs, own)
    with run_cluster(tmp_path, ALL_ROLES, _servers, lambda cluster: secure(cluster, own, PASSWORD)) as running:
        yield running


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_cluster_is_switched_to_mutual_tls_while_clients_write(cluster):
    own = cluster.etcd.certs
    first, *others = cluster.nodes
    # The writer's client stays at the first node, which therefore restarts between two writers.
    client = connect(first, own, token=f"root:{PASSWORD}")
    for mode in ("allow", "prefer", "require"):
        writer = Writer(client)
        for node in others:
            node.env |= peer_settings(own, mode)
            node.stop()
            cluster.start_missing()
            writer.wait_for_more()
        writer.stop()
        first.env |= peer_settings(own, mode)
        first.stop()
        cluster.start_missing()
        client.drop_collection("written")
    for port in (first.rpc_port, first.log_port):
        assert first_line(port, b"GET / HTTP/1.1\r\n\r\n") == "HTTP/1.1 426 Upgrade Required"

    writer = Writer(client)
    before = served_certificate(first.http_port)
    write_certificates(own)
    wait_until("the new certificate is used", lambda: served_certificate(first.http_port) != before, timeout=30)
    others[0].restart()
    writer.wait_for_more()
    writer.stop()

    settings = first.env | {"HOLDFAST_ETCD__ENDPOINTS": cluster.etcd.endpoint}
    shown = run_holdfast("ctl", "--json", "status", env=settings, timeout=60)
    assert shown.returncode == 0, shown.stderr
    nodes = json.loads(shown.stdout)["nodes"]
    assert {node["node"] for node in nodes} == {node.name for node in cluster.nodes}
    # Processes and log-nodes have answered.
    assert all(node["version"] and not node.get("problem") for node in nodes), nodes
    token = own / "token"
    token.write_text(f"root:{PASSWORD}")
    proxy = ("--server", f"localhost:{first.grpc_port}", "--ca-file", str(own / "ca.pem"), "--token-file", str(token))
    shown = run_holdfast("ctl", "--json", "status", *proxy, timeout=90)
    assert shown.returncode == 0, shown.stderr
    through_proxy = json.loads(shown.stdout)["nodes"]
    assert len(through_proxy) == len(nodes)
    assert all(node["version"] and not node.get("problem") for node in through_proxy), through_proxy
