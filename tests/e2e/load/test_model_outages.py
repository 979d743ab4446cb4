"""A model server that does not answer holds up only the calls that need it."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from every_call import (
    EMBEDDING,
    create,
    rows,
    start_import,
)
from pymilvus import MilvusClient
from server import wait_until
from tei_server import Models

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]


def test_calls_that_wait_for_a_model_server_leave_memory_and_turns_for_others(start_server, tmp_path):
    dim, senders = 2_048, 40
    texts = rows(range(16), without="vector")
    (tmp_path / "files").mkdir()
    (tmp_path / "files" / "embedded.json").write_text(json.dumps(texts[:1]))
    (tmp_path / "files" / "plain.json").write_text(json.dumps(rows(range(16))))
    with Models(dim) as models:
        env = {"HOLDFAST_MEMORY_BUDGET": "128MiB", "HOLDFAST_IMPORT__LOCATION": str(tmp_path / "files")}
        server = start_server(env=models.env("2m") | env)
        client = MilvusClient(server.uri)
        create(client, "embedded", function=EMBEDDING, dim=dim)
        create(client, "plain")
        models.asked.clear()
        with ThreadPoolExecutor(senders) as pool, models.silent():
            # Each reserves more than a megabyte, and writes have 32 MiB.
            sent = [pool.submit(client.insert, "embedded", texts, retry_on_rate_limit=False) for _ in range(senders)]
            wait_until("each waits or is refused", lambda: len(models.asked) + sum(s.done() for s in sent) >= senders)
            refusals = [str(s.exception()) for s in sent if s.done()]
            client.insert("plain", [row | {"text": "x" * 50_000} for row in rows(range(40))])
            *_, is_done = [start_import(client, name, f"{name}.json") for name in ["embedded"] * 5 + ["plain"]]
            wait_until("the import that needs no model is done", is_done)
        assert refusals and all("wait for a model server" in refusal for refusal in refusals), refusals
        client.insert("embedded", texts)
