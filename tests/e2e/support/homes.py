"""Collections in databases whose primaries are at different sites."""

from __future__ import annotations

import json

from regions import TIMEOUT
from rest_rows import call, succeeds
from server import wait_until


def create(site, database: str, name: str = "books") -> None:
    call(site, "collections/create", dbName=database, collectionName=name, dimension=2)


def put(site, database: str, ids, name: str = "books") -> None:
    call(site, "entities/upsert", dbName=database, collectionName=name, data=[{"id": i, "vector": [i, 1]} for i in ids])


def keys(site, database: str, name: str = "books") -> list[int]:
    """By a strong read. It waits while the site loads the collection."""
    found = []
    request = {"filter": "id >= 0", "outputFields": ["id"], "limit": 16_000, "consistencyLevel": "Strong"}

    def read():
        found[:] = call(site, "entities/query", dbName=database, collectionName=name, **request)

    wait_until(f"{site.name} answers a query", lambda: succeeds(read), TIMEOUT, interval=0.1)
    return sorted(row["id"] for row in found)


def roles(site) -> dict[str, str]:
    """Its role in each group; empty while it does not answer."""
    try:
        status, text = site.ask("/region/status?local=true")
    except OSError:
        return {}
    groups = json.loads(text)["groups"] if status == 200 else []
    return {group["group"]: group["role"] for group in groups if group["phase"] == "active"}
