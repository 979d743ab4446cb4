"""The settings of a server that asks for a login, and HTTP requests that carry one."""

from __future__ import annotations

import base64
import json
import urllib.error
import urllib.request

ROOT = "root:first-root-password"
AUTH = {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": ROOT.removeprefix("root:")}


def http(server, path: str, login: str = "", method: str = "GET", body=None) -> tuple[int, str]:
    """Status and body of a request to the HTTP port."""
    request = urllib.request.Request(server.http + path, method=method)
    if login:
        request.add_header("Authorization", "Basic " + base64.b64encode(login.encode()).decode())
    if body is not None:
        request.add_header("Content-Type", "application/json")
        request.data = json.dumps(body).encode()
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as refusal:
        return refusal.code, refusal.read().decode()
