"""A server that imports files from a folder, for the tests of one module."""

from __future__ import annotations

import contextlib
import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from pymilvus import MilvusClient
from server import Server, wait_until


class Importer:
    """A server, its folder for imports, and a client."""

    def __init__(self, server: Server, folder: Path):
        self.server = server
        self.folder = folder
        self.client = MilvusClient(server.uri)

    def _call(self, route: str, request: dict) -> dict:
        url = f"{self.server.uri}/v2/vectordb/jobs/import/{route}"
        post = urllib.request.Request(url, json.dumps(request).encode(), {"Content-Type": "application/json"})
        with urllib.request.urlopen(post, timeout=60) as answer:
            return json.load(answer)

    def run(self, collection: str, *files: Path | str, database: str = "default", **options: str) -> str:
        """Imports files. Returns why that was refused or has failed, or nothing if it is completed."""
        names = [[str(file) for file in files]]
        started = self._call(
            "create", {"dbName": database, "collectionName": collection, "files": names, "options": options}
        )
        if started["code"] != 0:
            return started["message"]

        def ended() -> dict | None:
            job = self._call("describe", started["data"])["data"]
            return job if job["state"] in ("Completed", "Failed") else None

        job = wait_until("the import has ended", ended, 90)
        return job["reason"] if job["state"] == "Failed" else ""


@contextlib.contextmanager
def importer(root: Path, servers: list[Server], env: dict[str, str] | None = None, **options) -> Iterator[Importer]:
    """Starts a server below `root`, and ends it."""
    folder = root / "imports"
    folder.mkdir()
    env = {"HOLDFAST_IMPORT__LOCATION": str(folder), **(env or {})}
    server = Server(root / "data", root / "log", env=env, **options).start()
    servers.append(server)
    try:
        running = Importer(server, folder)
        with contextlib.closing(running.client):
            yield running
    finally:
        servers.remove(server)
        server.kill9()
