"""Identity providers: a real one, and a mock that signs whatever a test needs."""

from __future__ import annotations

import json
import re
import ssl
import threading
import time
import urllib.error
import urllib.request
import warnings
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlencode

import pytest
from certificates import write_certificates
from companion import Companion
from joserfc import jwk, jwt
from server import PROJECT, free_port, wait_until

ROOT = "root:password-of-root"
#: It has characters that a client must encode.
CLIENT_SECRET = "s3cret: +/%&="


def settings(issuer: str, **more: str) -> dict[str, str]:
    """The environment of a server that trusts this provider."""
    oidc = {"issuer": issuer, "audiences": "holdfast", "group_roles": "dba=admin,ou=analysts=reader"} | more
    logins = {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": ROOT.partition(":")[2]}
    return logins | {f"HOLDFAST_AUTH__OIDC__{key.upper()}": value for key, value in oidc.items()}


def recipe(heading: str, **changed: object) -> str:
    """The settings under a heading of the manual's page on single sign-on, with other values for some of their keys."""
    section = (PROJECT / "docs/operations/single-sign-on.md").read_text().split(f"# {heading}\n")[1]
    text = re.search(r"```toml\n(.*?)```", section, re.DOTALL)[1]
    for key, value in changed.items():
        text = re.sub(rf"(?m)^{key} = .*", f'{key} = "{value}"', text)
    return text


def ask(url: str, token: str, body: dict | None = None) -> tuple[int, str]:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=90) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as refused:
        return refused.code, refused.read().decode()


def session(server, token: str) -> tuple[int, str]:
    return ask(f"{server.http}/session", token)


def new_key(kind: str = "EC", size: str | int = "P-256"):
    """A private key with an id."""
    return jwk.generate_key(kind, size, auto_kid=True)


class MockProvider(ThreadingHTTPServer):
    """Publishes `keys`, unless it `is_down` or a request lacks its `bearer` token."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Documents)
        self.issuer = f"http://127.0.0.1:{self.server_port}/realm/"
        self.keys = [new_key()]
        self.is_down = False
        self.bearer: str | None = None
        self.fetches = 0
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def token(self, key=None, alg: str = "ES256", **claims) -> str:
        """A token of an admin, with these claims changed. `None` removes one."""
        key = key or self.keys[0]
        usual = {"iss": self.issuer, "aud": "holdfast", "sub": "ada", "groups": ["dba"], "exp": int(time.time()) + 3600}
        claims = {name: value for name, value in (usual | claims).items() if value is not None}
        # The library warns of `none` and `EdDSA`.
        with warnings.catch_warnings(action="ignore"):
            return jwt.encode({"alg": alg, "kid": key.kid}, claims, key, [alg])


class _Documents(BaseHTTPRequestHandler):
    def do_GET(self):
        mock = self.server
        mock.fetches += self.path == "/realm/keys"
        documents = {
            "/realm/.well-known/openid-configuration": {
                "issuer": mock.issuer,
                "jwks_uri": mock.issuer + "keys",
                "authorization_endpoint": mock.issuer + "login",
            },
            "/realm/keys": {"keys": [{"kty": "unknown"}, *(key.as_dict(private=False) for key in mock.keys)]},
        }
        is_allowed = self.headers["Authorization"] == (mock.bearer and f"Bearer {mock.bearer}")
        self.send_response(503 if mock.is_down else 200 if is_allowed else 403)
        self.end_headers()
        self.wfile.write(json.dumps(documents[self.path]).encode())

    def log_message(self, *_):
        pass


class RealProvider(Companion):
    """npm's `oidc-provider` with TLS. Its clients are the consoles `public` and `confidential`, and `dba-robot`."""

    def __init__(self, folder: Path):
        super().__init__("oidc-provider", folder / "provider.log")
        self.folder = folder
        self.issuer = f"https://localhost:{free_port()}"
        self.ca_file = write_certificates(folder / "certs") / "ca.pem"

    def start(self, consoles: list[str]) -> None:
        """Starts it for the consoles at these URLs."""
        console = {"redirect_uris": consoles, "grant_types": ["authorization_code", "refresh_token"]}
        robot = {"response_types": [], "grant_types": ["client_credentials"]}
        clients = [
            console | {"client_id": "public", "token_endpoint_auth_method": "none"},
            console | {"client_id": "confidential", "client_secret": CLIENT_SECRET},
            robot | {"client_id": "dba-robot", "client_secret": CLIENT_SECRET},
        ]
        keys, certs = [new_key("RSA", 2048).as_dict(private=True)], str(self.ca_file.parent)
        file = self.folder / "provider.json"
        file.write_text(json.dumps({"issuer": self.issuer, "certs": certs, "keys": keys, "clients": clients}))
        self.spawn(["node", str(PROJECT / "tests/node/identity_provider.mjs"), str(file)], None)
        wait_until("the provider listens", lambda: self.check_running() or "listening" in self.log.read_text(), 120)

    def robot_token(self) -> str:
        """An access token, as a program gets it."""
        form = {"grant_type": "client_credentials", "resource": "urn:holdfast"}
        form |= {"client_id": "dba-robot", "client_secret": CLIENT_SECRET}
        tls = ssl.create_default_context(cafile=self.ca_file)
        with urllib.request.urlopen(f"{self.issuer}/token", urlencode(form).encode(), 60, context=tls) as answer:
            return json.load(answer)["access_token"]


#: With these groups, a token is longer than the usual limit for the headers of gRPC.
MANY_GROUPS = [f"group-{number:030}" for number in range(550)]


@pytest.fixture
def provider():
    with MockProvider() as mock:
        yield mock


def audited(file, **wanted) -> dict:
    def find():
        return [line for line in map(json.loads, file.read_text().split("\n")[:-1]) if wanted.items() <= line.items()]

    return wait_until(f"the audit log has {wanted}", find)[0]
