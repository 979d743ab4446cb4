"""Runs `holdfast import` against a server with a mock model, and says which texts each run has embedded."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from pymilvus import MilvusClient
from server import wait_until
from shell import Shell


class Syncer(Shell):
    """The commands of a server, its model server, and a client."""

    def __init__(self, server, models, client):
        super().__init__(server)
        self.models, self.client = models, client

    def embedded(self) -> list[str]:
        """The texts that the model has got since the last call, without those that only tried it."""
        texts = [text for _, _, call in self.models.seen for text in call if text != "check"]
        self.models.seen.clear()
        return texts

    def sync(self, *words) -> dict[str, int]:
        """Runs a sync, and returns its counts that are not 0."""
        changes = self("import", *words, "--sync")["changes"]
        return {kind: count for kind, count in changes.items() if count}

    def rows(self, collection: str, *fields: str, **options) -> list[tuple]:
        found = self.client.query(
            collection, limit=16_000, output_fields=list(fields), consistency_level="Strong", **options
        )
        return sorted(tuple(row.get(field) for field in fields) for row in found)


@pytest.fixture
def syncer(start_server, models):
    server = start_server(env={"HOLDFAST_MODELS__OPENAI_URL": models.url + "/v1"})
    with closing(MilvusClient(server.uri)) as client:
        yield Syncer(server, models, client)


def save(folder: Path, files: dict[str, str | bytes]) -> Path:
    """Writes files, with the folders that their names have."""
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return folder


def replace_beside_searches(server, proxies, folder: Path) -> None:
    """Replaces a collection several times. Each search by its name or alias, at any proxy, must find its row."""
    shell = Shell(server)
    shell("import", file := save(folder, {"kb.csv": "id,text\n1,hello there\n"}) / "kb.csv")
    shell("aliases", "create", "live", "kb")
    done = threading.Event()

    def search(proxy, collection):
        searches = 0
        with closing(MilvusClient(proxy.uri)) as client:
            wait_until("the proxy knows the alias", lambda: client.has_collection("live"))
            client.search(collection, ["hello"], consistency_level="Strong")
            while not done.is_set():
                assert client.search(collection, ["hello"], limit=1)[0].ids == [1]
                searches += 1
        return searches

    with ThreadPoolExecutor(2 * len(proxies)) as pool:
        readers = [pool.submit(search, proxy, collection) for proxy in proxies for collection in ("kb", "live")]
        try:
            for _ in range(8):
                shell("import", file, "--replace")
        finally:
            done.set()
        assert all(reader.result() for reader in readers)
