"""A client of the REST API."""

from __future__ import annotations

import http.client
import json
from urllib.parse import urlsplit

import pytest
from channel import authorization

PREFIX = "/v2/vectordb/"


class Rest:
    """A client on one connection."""

    def __init__(self, uri: str):
        parts = urlsplit(uri)
        kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
        self._connection = kind(parts.hostname, parts.port, timeout=60)
        login = authorization(uri)
        #: Sent with each request.
        self.headers = {"Authorization": f"Basic {login}"} if login else {}

    def send(self, method: str, path: str, body: str | bytes = b"", headers: dict[str, str] | None = None):
        """Sends a request as it is. Returns the HTTP status and the JSON of the answer."""
        self._connection.request(method, PREFIX + path, body, self.headers | (headers or {}))
        answer = self._connection.getresponse()
        return answer.status, json.loads(answer.read())

    def __call__(self, path: str, headers: dict[str, str] | None = None, **request):
        """Calls a route. Returns the data of the answer."""
        status, answer = self.send("POST", path, json.dumps(request), headers)
        assert (status, answer["code"]) == (200, 0), answer
        return answer["data"]

    def refused(self, path: str, **request) -> tuple[int, str]:
        """Calls a route that must fail. Returns the code and the message."""
        status, answer = self.send("POST", path, json.dumps(request))
        assert status == 200
        assert answer["code"] != 0, answer
        return answer["code"], answer["message"]

    def close(self) -> None:
        """Closes the connection."""
        self._connection.close()


@pytest.fixture
def rest(server):
    """A client of the shared server."""
    client = Rest(server.uri)
    yield client
    client.close()
