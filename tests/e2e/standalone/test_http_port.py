"""The administrative routes of the HTTP port are no way around what the public port asks of its clients."""

import http.client
import re
import ssl
from contextlib import closing

import pytest
from certificates import client_settings, write_certificates
from server import PROJECT

pytestmark = pytest.mark.process

PASSWORD = "a long password"
ROUTES = [
    route
    for file in sorted(PROJECT.glob("proto/admin/*.proto"))
    for route in re.findall(r'http: "(\w+) (\S+)"', file.read_text())
]
COMMANDS = {path for _, path in ROUTES} - {"/check", "/verdict", "/region/status"}


@pytest.mark.parametrize(
    ("needs", "closed_to"),
    [
        ("loopback", {"elsewhere.invalid"}),
        ("socket", {"elsewhere.invalid", "localhost"}),
        ("certificate", {"elsewhere.invalid", "localhost"}),
        ("login", set()),
        ("login certificate", {"elsewhere.invalid"}),
    ],
)
def test_every_command_is_closed_to_a_caller_whom_the_public_port_keeps_out(
    start_server, tmp_path_factory, needs, closed_to
):
    folder = tmp_path_factory.mktemp("s")
    certs = write_certificates(folder / "certs")
    settings = {
        "loopback": {},
        "socket": {"HOLDFAST_GRPC_SOCKET": str(folder / "s")},
        "certificate": client_settings(certs) | {"HOLDFAST_TLS__CLIENT_CA_FILE": str(certs / "ca.pem")},
        "login": {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": PASSWORD},
    }
    env = {key: value for need in needs.split() for key, value in settings[need].items()}
    server = start_server(env=env, ready=False).start(120)

    def is_closed(method, path, host):
        if "certificate" in needs:
            trust = ssl.create_default_context(cafile=certs / "ca.pem")
            connection = http.client.HTTPSConnection("127.0.0.1", server.http_port, context=trust)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", server.http_port)
        with closing(connection):
            # Without a body, no command that is let in has an effect.
            connection.request(
                method, path.format(id=1), headers={"Host": host, "Authorization": f"Bearer root:{PASSWORD}"}
            )
            answer = connection.getresponse()
            assert answer.status != 401
            return answer.status == 403 and b"send it to the public port" in answer.read()

    assert "/region/failover" in COMMANDS
    for host in ("localhost", "elsewhere.invalid"):
        closed = {path for method, path in ROUTES if is_closed(method, path, host)}
        assert closed == (COMMANDS if host in closed_to else set()), host
