"""A conflict between writes names the client's key, and not the stored one."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from rest_client import Rest
from server import wait_until


@pytest.mark.process
def test_a_conflict_names_the_clients_key(start_server):
    server = start_server(env={"HOLDFAST_PROXY__WRITE_RETRIES_MAX": "1"})
    with closing(Rest(server.uri)) as rest:
        rest("collections/create", collectionName="c", dimension=2, enableNamespace=True)

    def update(number: int) -> str:
        data = [{"id": 1, "vector": [1, number]}]
        request = {"collectionName": "c", "namespace": "a", "partialUpdate": True, "data": data}
        with closing(Rest(server.uri)) as own:
            return own.send("POST", "entities/upsert", json.dumps(request))[1].get("message", "")

    with ThreadPoolExecutor(12) as pool:
        message = wait_until("two updates conflict", lambda: max(pool.map(update, range(24))))
    assert "the row of key 1 was changed" in message
