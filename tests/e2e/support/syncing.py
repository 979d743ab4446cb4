"""Runs `holdfast import` against a server with a mock model, and says which texts each run has embedded."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from pymilvus import MilvusClient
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
