"""Damages stored objects, and runs `holdfast store scrub`."""

import json
from pathlib import Path

from pymilvus import MilvusClient, MilvusException
from server import Server, run_holdfast

ROWS = list(range(100))
#: For tests of what the command itself reports and repairs.
ON_COMMAND = {"HOLDFAST_SCRUB__REPAIR": "false"}
INDEXED = {"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "64"}


def rows(ids) -> list[dict]:
    return [{"id": n, "vector": [n, 1.0]} for n in ids]


def fill(client: MilvusClient, name: str) -> int:
    """Makes a collection with one flushed segment, and returns its id."""
    client.create_collection(name, dimension=2, metric_type="L2", consistency_level="Strong")
    client.insert(name, rows(ROWS))
    client.flush(name)
    return client.describe_collection(name)["collection_id"]


def nearest(client: MilvusClient, name: str) -> list[int] | None:
    """`None` while the collection is refused."""
    try:
        return [hit["id"] for hit in client.search(name, [[7.2, 1.0]], limit=2)[0]]
    except MilvusException:
        return None


def newest(store: Path, pattern: str) -> Path:
    return max(path for path in store.glob(pattern) if "#" not in path.name)


def flip(path: Path) -> None:
    """Replaces a file by one with one other bit."""
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.unlink()
    path.write_bytes(content)


def scrub(server: Server, *words: str) -> tuple[int, list[dict]]:
    """The exit code and the findings."""
    done = run_holdfast("store", "scrub", "--json", *words, "--server", server.grpc_address, timeout=300)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert report["unchecked"] == []
    return done.returncode, report["findings"]
