"""TLS for the clients of a server. Certificates are replaced at run time."""

import shutil

import grpc
import pytest
from certificates import client_settings, write_certificates
from cryptography import x509
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from server import run_holdfast, wait_until
from tls_clients import Writer, connect, first_line, served_certificate
from tls_clients import certs as certs
from tls_clients import monkeypatch_module as monkeypatch_module

pytestmark = pytest.mark.process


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


def test_renewed_development_certificates_keep_their_hosts(tmp_path):
    for hosts in ("db.example,192.0.2.1,2001:db8::1", "db.example,new.example"):
        run_holdfast("certs", "dev", "--dir", str(tmp_path), "--host", hosts).check_returncode()
    expected = ["localhost", "127.0.0.1", "::1", "db.example", "192.0.2.1", "2001:db8::1", "new.example"]
    for name in ("server", "peer"):
        certificate = x509.load_pem_x509_certificate((tmp_path / f"{name}.pem").read_bytes())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert [str(host.value) for host in names] == expected
        assert (tmp_path / f"{name}.key").stat().st_mode & 0o777 == 0o600
