"""The manual's recipe for Kubernetes service accounts, with the tokens of a real API server."""

import json
import secrets
import shutil
from contextlib import closing

import grpc
import pytest
import requests
from certificates import write_certificates
from cluster import Etcd
from companion import Companion
from identity import new_key, recipe, session
from logins import AUTH
from pymilvus import MilvusClient
from server import free_port, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


class ApiServer(Companion):
    """A `kube-apiserver` on the loopback address, with the default access rules of Kubernetes."""

    def __init__(self, folder):
        super().__init__("kube-apiserver", folder / "kube-apiserver.log")
        self.folder = folder
        self.port = free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.certs = write_certificates(folder / "certs")
        self.admin = requests.Session()
        self.admin.trust_env = False
        self.admin.verify = str(self.certs / "ca.pem")

    def start(self, etcd: Etcd) -> None:
        token = secrets.token_hex(16)
        self.admin.headers["Authorization"] = f"Bearer {token}"
        (self.folder / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        (self.folder / "accounts.key").write_bytes(new_key("RSA", 2048).as_pem(private=True))
        command = [
            "kube-apiserver",
            f"--etcd-servers={etcd.endpoint}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={self.certs}/server.pem",
            f"--tls-private-key-file={self.certs}/server.key",
            f"--token-auth-file={self.folder}/tokens.csv",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={self.url}",
            f"--service-account-jwks-uri={self.url}/openid/v1/jwks",
            f"--service-account-key-file={self.folder}/accounts.key",
            f"--service-account-signing-key-file={self.folder}/accounts.key",
        ]
        self.spawn(command, None)

        def is_ready():
            self.check_running()
            try:
                return self.admin.get(f"{self.url}/readyz", timeout=60).ok
            except OSError:
                return False

        wait_until("the API server is ready", is_ready, 180, 0.5)

    def token(self, namespace: str, account: str, *audiences: str) -> str:
        """Creates the service account unless it exists, and requests a token as the kubelet does for a pod."""
        accounts = f"{self.url}/api/v1/namespaces/{namespace}/serviceaccounts"
        self.admin.post(f"{self.url}/api/v1/namespaces", json={"metadata": {"name": namespace}}, timeout=60)
        self.admin.post(accounts, json={"metadata": {"name": account}}, timeout=60)
        answer = self.admin.post(f"{accounts}/{account}/token", json={"spec": {"audiences": audiences}}, timeout=60)
        assert answer.ok, answer.text
        return answer.json()["status"]["token"]


@pytest.fixture
def kubernetes(tmp_path):
    if not shutil.which("kube-apiserver"):
        pytest.skip("needs kube-apiserver: run `scripts/test release sso`")
    etcd = Etcd(tmp_path)
    api = ApiServer(tmp_path)
    try:
        api.start(etcd.start())
        yield api
    finally:
        api.stop()
        etcd.stop()


def test_pods_log_in_with_their_service_accounts(kubernetes, start_server, tmp_path):
    def start(name, token_file):
        own = {"issuer": kubernetes.url, "ca_file": kubernetes.certs / "ca.pem", "token_file": token_file}
        (tmp_path / f"{name}.toml").write_text(recipe("Kubernetes service accounts", **own))
        return start_server("--config", str(tmp_path / f"{name}.toml"), name=name, env=AUTH)

    (tmp_path / "token").write_text(kubernetes.token("db", "holdfast"))
    server = start("recipe", tmp_path / "token")
    web = kubernetes.token("shop", "web", "holdfast")
    assert json.loads(session(server, web)[1])["user"] == f"{kubernetes.url}#system:serviceaccount:shop:web"
    with (
        closing(MilvusClient(server.uri, token=kubernetes.token("ops", "migrations", "holdfast"))) as admin,
        closing(MilvusClient(server.uri, token=web)) as reader,
    ):
        admin.create_collection("books", dimension=2)
        admin.create_role("reader")
        admin.grant_privilege_v2("reader", "CollectionReadOnly", "books", db_name="default")
        assert reader.list_collections() == ["books"]
        with pytest.raises(grpc.RpcError, match="permission deny"):
            reader.drop_collection("books")
    assert "no group with a role" in session(server, kubernetes.token("ops", "web", "holdfast"))[1]
    assert "token's audience" in session(server, kubernetes.token("shop", "web"))[1]

    anonymous = start("anonymous", "")
    assert session(anonymous, web)[0] == 503
    wait_until("the log says why", lambda: "openid-configuration answers 403" in anonymous.log.read_text())
