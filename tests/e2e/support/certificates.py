"""Certificates for servers with TLS, as `holdfast certs dev` writes them, and the settings that use them."""

from __future__ import annotations

from pathlib import Path

from cluster import Cluster, Etcd
from server import free_port, run_holdfast


def write_certificates(folder: Path) -> Path:
    """Writes a set of certificates, or renews it."""
    done = run_holdfast("certs", "dev", "--dir", str(folder))
    assert done.returncode == 0, done.stderr
    return folder


def client_settings(certs: Path) -> dict[str, str]:
    """The settings of a server whose clients use TLS."""
    return {
        "HOLDFAST_TLS__CERT_FILE": str(certs / "server.pem"),
        "HOLDFAST_TLS__KEY_FILE": str(certs / "server.key"),
        "HOLDFAST_TLS__CA_FILE": str(certs / "ca.pem"),
    }


class SecureEtcd(Etcd):
    """etcd that accepts only clients with a certificate."""

    def __init__(self, folder: Path, certs: Path):
        super().__init__(folder)
        self.certs = certs
        self.metrics_port = free_port()

    @property
    def endpoint(self) -> str:
        """The address for clients."""
        return f"https://127.0.0.1:{self.client_port}"

    def launch(self, command: list[str], url: str, answers) -> None:
        """Adds the certificates. Its health is asked for at a port without TLS."""
        health = f"http://127.0.0.1:{self.metrics_port}"
        command = [
            *command,
            f"--cert-file={self.certs / 'peer.pem'}",
            f"--key-file={self.certs / 'peer.key'}",
            f"--trusted-ca-file={self.certs / 'peer-ca.pem'}",
            "--client-cert-auth",
            f"--listen-metrics-urls={health}",
        ]
        super().launch(command, health + "/health", answers)


def secure(cluster: Cluster, certs: Path, password: str) -> None:
    """Gives the cluster an etcd with TLS, and its nodes authentication and certificates for all but their own calls."""
    cluster.etcd = SecureEtcd(cluster.folder, certs)
    for node in cluster.nodes:
        node.etcd = cluster.etcd.endpoint
        node.scheme = "https"
        node.env |= client_settings(certs) | {
            "HOLDFAST_AUTH__ENABLED": "true",
            "HOLDFAST_AUTH__ROOT_PASSWORD": password,
            "HOLDFAST_ETCD__TLS__CA_FILE": str(certs / "peer-ca.pem"),
            "HOLDFAST_ETCD__TLS__CERT_FILE": str(certs / "peer.pem"),
            "HOLDFAST_ETCD__TLS__KEY_FILE": str(certs / "peer.key"),
        }


def peer_settings(certs: Path, mode: str) -> dict[str, str]:
    """The settings of mutual TLS between processes."""
    return {
        "HOLDFAST_PEER_TLS__CERT_FILE": str(certs / "peer.pem"),
        "HOLDFAST_PEER_TLS__KEY_FILE": str(certs / "peer.key"),
        "HOLDFAST_PEER_TLS__CA_FILE": str(certs / "peer-ca.pem"),
        "HOLDFAST_PEER_TLS__MODE": mode,
    }
