"""The Milvus SDK for Node: its gRPC client, which reads messages with protobuf.js and so needs some bytes that Google's
protobuf may leave out, and its HTTP client.
"""

import re
import subprocess

import pytest
from server import PROJECT

FOLDER = PROJECT / "tests" / "node"


@pytest.mark.parametrize("application", ["application.js", "http_client.js"])
def test_an_application_on_node_works(server, name, application):
    if not (FOLDER / "node_modules").is_dir():
        pytest.fail(f"the SDK is not installed: run scripts/test, or `npm ci` in {FOLDER}")
    # The SDK sends the host as the server name of TLS, where Node refuses an IP address.
    uri = re.sub(r"^(https://.*)127\.0\.0\.1:", r"\1localhost:", server.uri)
    command = ["node", application, uri, name]
    done = subprocess.run(command, cwd=FOLDER, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
