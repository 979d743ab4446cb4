"""Clients of servers with TLS."""

import socket
import ssl
import threading
from pathlib import Path

import pytest
from certificates import write_certificates
from pymilvus import MilvusClient, MilvusException
from server import wait_until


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
