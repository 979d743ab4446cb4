"""Places for root keys. Each has the key `root_key`, which a test can revoke or make unreachable."""

import base64
import json
import os
import shutil
import ssl
import threading
import urllib.request
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import boto3
import pytest
from certificates import write_certificates
from companion import Companion
from server import free_port, wait_until


class KeyFolder:
    """Key files. Further ones are made by `add`."""

    root_key, denial = "file/shop", "the file is missing"

    def __init__(self, folder: Path):
        self.folder = folder / "keys"
        self.folder.mkdir()
        self.env = {"HOLDFAST_ENCRYPTION__KEY_DIR": str(self.folder)}
        self.path = self.add("shop")
        #: What no log may contain.
        self.secret = self.path.read_bytes()

    def add(self, name: str) -> Path:
        """Makes the key `file/NAME`."""
        (self.folder / name).write_bytes(os.urandom(32))
        return self.folder / name

    def set_revoked(self, is_revoked: bool) -> None:
        """Removes the file, or brings it back."""
        if is_revoked:
            self.path.unlink()
        else:
            self.set_down(False)

    def set_down(self, is_down: bool) -> None:
        """Replaces the file, in one step, by a link that can't be read, or by the key."""
        new = self.folder / "new"
        if is_down:
            new.symlink_to(self.folder)
        else:
            new.write_bytes(self.secret)
        new.rename(self.path)

    def stop(self) -> None:
        """Nothing runs."""


class Kms:
    """Moto's mock of AWS KMS, in a thread."""

    root_key, denial, secret = "aws-kms/alias/shop", "DisabledException", b"a-secret-key-for-kms"

    def __init__(self, folder: Path):
        # Here, because it takes seconds, and every test process imports this file.
        from moto.moto_server.werkzeug_app import create_backend_app
        from werkzeug.serving import make_server

        self.refusal, moto = None, create_backend_app("kms")

        def answer(environ, start_response):
            if not (refusal := self.refusal):
                return moto(environ, start_response)
            environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))
            start_response("400 Bad Request", [])
            return [json.dumps({"__type": refusal}).encode()]

        self.server = make_server("127.0.0.1", free_port(), answer)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        url, region = f"http://127.0.0.1:{self.server.port}", "eu-west-1"
        login = {"aws_access_key_id": "AKIAKMS", "aws_secret_access_key": self.secret.decode()}
        client = boto3.client("kms", endpoint_url=url, region_name=region, **login)
        key = client.create_key()["KeyMetadata"]["KeyId"]
        client.create_alias(AliasName="alias/shop", TargetKeyId=key)
        (folder / "credentials").write_text("[default]\n" + "".join(f"{k} = {v}\n" for k, v in login.items()))
        settings = {"REGION": region, "ENDPOINT": url, "CREDENTIALS_FILE": folder / "credentials"}
        self.env = {f"HOLDFAST_ENCRYPTION__AWS_KMS__{name}": str(value) for name, value in settings.items()}

    def set_revoked(self, is_revoked: bool) -> None:
        """Answers as KMS does for a disabled key, with which moto would go on decrypting."""
        self.refusal = self.denial if is_revoked else None

    def set_down(self, is_down: bool) -> None:
        """Throttles all requests, which has the same status as a denial."""
        self.refusal = "ThrottlingException" if is_down else None

    def stop(self) -> None:
        """Ends the thread."""
        self.server.shutdown()


class Vault(Companion):
    """A real Vault with TLS, which keeps its data in memory."""

    root_key, denial = "vault/shop", "Vault denies access"

    def __init__(self, folder: Path):
        super().__init__("Vault", folder / "vault.log")
        program = shutil.which("vault") or pytest.skip("needs Vault: run `scripts/test release vault`")
        certs, address = write_certificates(folder / "certs"), f"127.0.0.1:{free_port()}"
        self.url, self.token_file, self.root = f"https://{address}", folder / "token", ""
        self.tls = ssl.create_default_context(cafile=certs / "ca.pem")
        tcp = {"address": address, "tls_cert_file": f"{certs}/server.pem", "tls_key_file": f"{certs}/server.key"}
        config = {"storage": {"inmem": {}}, "listener": {"tcp": tcp}, "disable_mlock": True, "disable_clustering": True}
        (folder / "vault.json").write_text(json.dumps(config))
        settings = {"ADDRESS": self.url, "TOKEN_FILE": self.token_file, "CA_FILE": certs / "ca.pem"}
        self.env = {f"HOLDFAST_ENCRYPTION__VAULT__{name}": str(value) for name, value in settings.items()}
        self.spawn([program, "server", f"-config={folder}/vault.json"], {"HOME": str(folder)})
        try:
            self._initialize()
        except BaseException:
            self.stop()
            raise

    def _initialize(self) -> None:
        def answers():
            self.check_running()
            with suppress(OSError):
                return self.call("sys/init", "GET")

        wait_until("Vault answers", answers, 120)
        made = self.call("sys/init", secret_shares=1, secret_threshold=1)
        self.root, self.unseal_key = made["root_token"], made["keys"][0]
        self.set_down(False)
        self.call("sys/mounts/transit", type="transit")
        self.call("transit/keys/shop")
        self.set_revoked(False)

    def call(self, path: str, method: str = "POST", **body):
        """The answer to a request of the administrator."""
        data = json.dumps(body).encode() if method == "POST" else None
        request = urllib.request.Request(f"{self.url}/v1/{path}", data, {"X-Vault-Token": self.root}, method=method)
        with urllib.request.urlopen(request, timeout=60, context=self.tls) as answer:
            return json.loads(answer.read() or "{}")

    def set_revoked(self, is_revoked: bool) -> None:
        """Deletes the policy of the server, or restores it and gives the server a new token."""
        if is_revoked:
            self.call("sys/policies/acl/holdfast", "DELETE")
        else:
            # With `create`, Vault makes any key that is asked to encrypt.
            paths = {f"transit/{it}/*": {"capabilities": ["create", "update"]} for it in ("encrypt", "decrypt")}
            self.call("sys/policies/acl/holdfast", policy=json.dumps({"path": paths}))
            self.secret = self.call("auth/token/create", policies=["holdfast"])["auth"]["client_token"].encode()
            self.token_file.write_bytes(self.secret + b"\n")

    def set_down(self, is_down: bool) -> None:
        """Seals or unseals it."""
        if is_down:
            self.call("sys/seal")
        else:
            self.call("sys/unseal", key=self.unseal_key)

    def allow_login(self, method: str, **token: int) -> dict[str, str]:
        """Enables an auth method, and returns the settings with which a server uses it."""
        self.token_file.unlink()
        self.call(f"sys/auth/{method}", type=method)
        role, secret = f"auth/{method}/role/holdfast", self.token_file.with_name("secret")
        if method == "approle":
            self.call(role, token_policies=["holdfast"], **token)
            secret.write_text(self.call(f"{role}/secret-id")["data"]["secret_id"])
            settings = {"ROLE": self.call(f"{role}/role-id", "GET")["data"]["role_id"], "SECRET_ID_FILE": secret}
        else:
            api = HTTPServer(("127.0.0.1", 0), TokenReview)
            threading.Thread(target=api.serve_forever, daemon=True).start()
            host = f"http://127.0.0.1:{api.server_port}"
            self.call("auth/kubernetes/config", kubernetes_host=host, disable_local_ca_jwt=True)
            bound = {"bound_service_account_names": "holdfast", "bound_service_account_namespaces": "default"}
            self.call(role, token_policies=["holdfast"], **bound, **token)
            secret.write_text(TokenReview.token())
            settings = {"ROLE": "holdfast", "JWT_FILE": secret}
        settings["AUTH_METHOD"] = method
        return {f"HOLDFAST_ENCRYPTION__VAULT__{name}": str(value) for name, value in settings.items()}


class TokenReview(BaseHTTPRequestHandler):
    """Stands in for the Kubernetes API, which Vault asks about the token of a service account."""

    @staticmethod
    def token() -> str:
        """The only token that is accepted."""
        account = {"namespace": "default", "serviceaccount": {"name": "holdfast", "uid": "1"}}
        parts = [{"alg": "RS256"}, {"kubernetes.io": account, "iat": 1, "exp": 2**32}, "signature"]
        return ".".join(base64.urlsafe_b64encode(json.dumps(it).encode()).decode().rstrip("=") for it in parts)

    def do_POST(self) -> None:
        """Reviews a token."""
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        user = {"username": "system:serviceaccount:default:holdfast", "uid": "1"}
        review["status"] = {"authenticated": review["spec"]["token"] == self.token(), "user": user}
        self.send_response(201)
        self.end_headers()
        self.wfile.write(json.dumps(review).encode())
