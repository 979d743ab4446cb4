"""TLS: for clients, between the processes of a cluster, and to etcd. Certificates are replaced at run time."""

import json
import shutil
import socket
import ssl
import threading
from pathlib import Path

import grpc
import pytest
from certificates import client_settings, peer_settings, secure, write_certificates
from cluster import ALL_ROLES, run_cluster
from pymilvus import MilvusClient, MilvusException
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from server import run_holdfast, wait_until

pytestmark = pytest.mark.process

PASSWORD = "correct-horse-battery"


@pytest.fixture(scope="module")
def certs(tmp_path_factory, monkeypatch_module):
    """A set of certificates, whose CA Python trusts."""
    folder = write_certificates(tmp_path_factory.mktemp("tls") / "certs")
    monkeypatch_module.setenv("SSL_CERT_FILE", str(folder / "ca.pem"))
    return folder


@pytest.fixture(scope="module")
def monkeypatch_module():
    """`monkeypatch` for a whole file."""
    with pytest.MonkeyPatch.context() as patch:
        yield patch


def connect(server, certs: Path, **options) -> MilvusClient:
    """A client that checks the server's certificate."""
    options = {"server_pem_path": str(certs / "ca.pem"), **options}
    return MilvusClient(f"https://localhost:{server.grpc_port}", secure=True, timeout=10, **options)


def served_certificate(port: int) -> str:
    """The certificate that a port shows."""
    return ssl.get_server_certificate(("127.0.0.1", port), timeout=30)


def first_line(port: int, request: bytes) -> str:
    """The start of the answer to a request without TLS."""
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        connection.sendall(request)
        return connection.recv(4096).split(b"\r\n")[0].decode("utf-8", "replace")


class Writer:
    """Inserts rows one by one until it is stopped. The first failure ends it."""

    def __init__(self, client: MilvusClient):
        self.client, self.rows, self.failure = client, 0, None
        self.client.create_collection("written", dimension=2, consistency_level="Strong")
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self):
        # The pause leaves CPU time to the servers that restart.
        while not self._stop.wait(0.02):
            try:
                self.client.insert("written", [{"id": self.rows, "vector": [self.rows, 1.0]}])
            except MilvusException as failure:
                self.failure = failure
                return
            self.rows += 1

    def wait_for_more(self) -> None:
        """Waits until some more rows are written."""
        goal = self.rows + 20
        wait_until("more rows are written", lambda: self.rows >= goal or self.failure, timeout=60)
        assert self.failure is None, self.failure

    def stop(self) -> None:
        """Stops, and checks that every acknowledged row is there."""
        self._stop.set()
        self._thread.join(30)
        assert self.failure is None, self.failure
        assert self.client.query("written", filter="", output_fields=["count(*)"])[0]["count(*)"] == self.rows


def test_clients_use_tls_and_others_are_told_why_they_are_refused(start_server, certs):
    server = start_server(env=client_settings(certs))
    client = connect(server, certs)
    client.create_collection("c", dimension=4, consistency_level="Strong")
    client.insert("c", [{"id": 1, "vector": [1, 2, 3, 4]}])
    assert client.search("c", [[1, 2, 3, 4]])[0][0]["id"] == 1
    client.close()
    for port in (server.grpc_port, server.http_port):
        assert first_line(port, b"GET /readyz HTTP/1.1\r\n\r\n") == "HTTP/1.1 426 Upgrade Required"
    server.scheme = "https"
    assert server.get("/readyz") == (200, "ready\n")
    health = run_holdfast("health", "--http-address", f"127.0.0.1:{server.http_port}")
    assert (health.returncode, health.stdout) == (0, "ready\n"), health.stderr
    with grpc.insecure_channel(f"127.0.0.1:{server.grpc_port}") as channel, pytest.raises(grpc.RpcError) as refused:
        milvus_pb2_grpc.MilvusServiceStub(channel).GetVersion(milvus_pb2.GetVersionRequest(), timeout=10)
    assert "426" in refused.value.details()


def test_clients_are_refused_without_their_own_certificate(start_server, certs):
    required = {"HOLDFAST_TLS__CLIENT_CA_FILE": str(certs / "ca.pem")}
    server = start_server(env=client_settings(certs) | required)
    client = connect(
        server,
        certs,
        server_pem_path="",
        ca_pem_path=str(certs / "ca.pem"),
        client_pem_path=str(certs / "client.pem"),
        client_key_path=str(certs / "client.key"),
    )
    assert client.list_collections() == []
    client.close()
    ca = grpc.ssl_channel_credentials((certs / "ca.pem").read_bytes())
    with (
        grpc.secure_channel(f"127.0.0.1:{server.grpc_port}", ca) as channel,
        pytest.raises(grpc.RpcError) as refused,
    ):
        milvus_pb2_grpc.MilvusServiceStub(channel).GetVersion(milvus_pb2.GetVersionRequest(), timeout=10)
    assert refused.value.code() == grpc.StatusCode.UNAVAILABLE


def test_a_certificate_is_replaced_while_clients_write(start_server, tmp_path):
    certs = write_certificates(tmp_path / "certs")
    server = start_server(env=client_settings(certs))
    writer = Writer(connect(server, certs))
    before = served_certificate(server.grpc_port)
    # Half of a new pair is not used.
    old_key = (certs / "server.key").read_bytes()
    shutil.copy(certs / "client.key", certs / "server.key")
    wait_until("the wrong key is reported", lambda: "does not belong to the certificate" in server.tail(), timeout=30)
    assert served_certificate(server.grpc_port) == before
    (certs / "server.key").write_bytes(old_key)

    write_certificates(certs)
    wait_until("the new certificate is used", lambda: served_certificate(server.grpc_port) != before, timeout=30)
    assert served_certificate(server.http_port) != before
    writer.wait_for_more()
    connect(server, certs).close()
    writer.stop()


def test_config_check_names_the_file_and_what_is_wrong(certs, tmp_path):
    def check(expect: str, **changed: str):
        settings = client_settings(certs) | {f"HOLDFAST_{key}": value for key, value in changed.items()}
        done = run_holdfast("config", "check", env=settings)
        assert (done.returncode == 0) == (expect == "valid"), done
        assert expect in done.stdout + done.stderr

    check("valid")
    check("tls: key_file: /no/such: No such file", TLS__KEY_FILE="/no/such")
    check("does not belong to the certificate", TLS__KEY_FILE=str(certs / "client.key"))
    node = {"ROLES": "proxy", "NODE": "a", "STORE__PATH": str(tmp_path), "GRPC_ADVERTISED": "db.example:19530"}
    check("the certificate is not for db.example, but for", **node)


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
