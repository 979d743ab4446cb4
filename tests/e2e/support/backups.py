"""Runs `holdfast backup` and `holdfast restore`, and compares collections."""

import hashlib
import json
import time
from datetime import UTC, datetime

from pymilvus import MilvusClient
from server import run_holdfast, wait_until
from stored_data import ROWS


class Operator:
    """Runs commands against one server, with backups in one folder."""

    def __init__(self, server, folder):
        self.server = server
        self.folder = folder

    def run(self, *words: str) -> str:
        """The output of a command. Its error is raised if it fails."""
        login = getattr(self.server, "login_flags", [])
        done = run_holdfast(*words, "--server", self.server.grpc_address, *login, timeout=120)
        if done.returncode != 0:
            raise RuntimeError(done.stderr + done.stdout)
        return done.stdout

    def create(self, name: str, *words: str) -> dict:
        """Makes a backup, and returns the report."""
        return json.loads(self.run("backup", "create", name, "--to", str(self.folder), "--json", *words))

    def restore(self, what: str, name: str, *words: str) -> dict:
        """Restores a collection or a database from a backup, and returns the report."""
        source = ("--from", str(self.folder / name), "--json")
        return json.loads(self.run("restore", *what.split(), *source, *words))


def moment(restarted: MilvusClient | None = None) -> str:
    """A time after all that was done before the call, and before all that is done after it.

    The timestamps of a channel's new owner may begin two seconds ahead. So after a restart this needs a client.
    """
    if restarted:
        newest_ms = restarted._get_connection().alloc_timestamp() >> 18
        wait_until("the clock reaches the newest timestamp", lambda: time.time() * 1000 > newest_ms)

    def next_millisecond() -> int:
        now = time.time_ns() // 10**6
        wait_until("the clock moves on", lambda: time.time_ns() // 10**6 > now + 5, interval=0.002)
        return now

    next_millisecond()
    return datetime.fromtimestamp(next_millisecond() / 1000, UTC).isoformat(timespec="milliseconds")


def fingerprint(client: MilvusClient, name: str) -> str:
    """A hash over all rows with all their values, in order of keys."""
    digest = hashlib.sha256()
    for row in client.query(name, filter="id >= 0", output_fields=["*"], limit=2 * ROWS):
        digest.update(repr(sorted(row.items())).encode())
    return digest.hexdigest()


def definition(client: MilvusClient, name: str) -> dict:
    """What describes a collection, without ids, times and its name."""
    found = client.describe_collection(name)
    changing = {"collection_id", "collection_name", "created_timestamp", "update_timestamp", "aliases"}
    indexes = {index: client.describe_index(name, index) for index in client.list_indexes(name)}
    return {k: v for k, v in found.items() if k not in changing} | {
        "partitions": client.list_partitions(name),
        "indexes": {name: {k: v for k, v in index.items() if "row" not in k} for name, index in indexes.items()},
    }
