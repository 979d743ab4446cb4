"""Calls the administrative API, and holds each answer to its OpenAPI document."""

import json
from types import SimpleNamespace

from jsonschema import Draft202012Validator
from logins import http


class AdminApi:
    """The JSON routes of one server."""

    def __init__(self, server, login=""):
        self.public, self.login = SimpleNamespace(http=server.uri), login
        self.document = json.loads(http(self.public, "/v2/admin/openapi.json")[1])

    def __call__(self, route, body=None, status=200, login=None):
        path = f"/v2/admin/{route}"
        found, text = http(self.public, path, self.login if login is None else login, "POST", body)
        assert found == status, (route, found, text)
        described = self.document["paths"][path]["post"]["responses"]["200" if status == 200 else "default"]
        schema = described["content"]["application/json"]["schema"]
        strict = {"components": self.document["components"], "unevaluatedProperties": False}
        answer = json.loads(text)
        Draft202012Validator(schema | strict).validate(answer)
        return answer
