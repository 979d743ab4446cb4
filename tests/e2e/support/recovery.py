"""What the tests of `holdfast bootstrap` share: writes with their times, and the moments that it names."""

import json
import re
import time
from datetime import datetime

from pymilvus import MilvusClient
from server import Server, wait_until

#: With this setting, only flushes and uploaded log segments bring rows to the object store.
NO_ARCHIVE = {"HOLDFAST_STREAM_NODE__ARCHIVE": "false"}
COMPLETE = re.compile(r"^collection default\.(\w+): complete up to ([^;\s]+)", re.MULTILINE)


def moments(report: str) -> dict[str, float]:
    """Up to when each collection is said to be complete, in Unix seconds."""
    return {name: datetime.fromisoformat(moment).timestamp() for name, moment in COMPLETE.findall(report)}


def keys(client: MilvusClient, name: str) -> list[int]:
    """The keys of all rows that a Strong read sees."""
    found = client.query(name, filter="id >= 0", output_fields=["id"], consistency_level="Strong", timeout=60)
    return sorted(row["id"] for row in found)


def archive_lag(server: Server) -> float:
    """By how many seconds the archive of the server's channels is behind."""
    channels = json.loads(server.get("/status")[1])["channels"]
    return max(channel["archive_lag_ms"] for channel in channels) / 1000


def wait_for_archive(server: Server) -> None:
    """Waits until every write that was acknowledged is archived."""
    called = time.monotonic()
    wait_until("the archive has caught up", lambda: time.monotonic() - called > archive_lag(server) + 0.001)


class Ledger:
    """A collection whose keys count from 0, with the time at which each write was sent and acknowledged."""

    def __init__(self, client: MilvusClient, name: str, **options):
        self.name = name
        self.sent: list[float] = []
        self.acknowledged: list[float] = []
        client.create_collection(name, dimension=2, **options)

    def write(self, client: MilvusClient, count: int = 10, partition: str = "", **values) -> None:
        """Inserts the next rows."""
        first, sent = len(self.sent), time.time()
        rows = [{"id": n, "vector": [n, 1.0], **values} for n in range(first, first + count)]
        client.insert(self.name, rows, partition_name=partition)
        self.sent += [sent] * count
        self.acknowledged += [time.time()] * count

    def check(self, client: MilvusClient, report: str, rows: int) -> None:
        """The collection has its first rows, and the report names a moment between them and the next."""
        assert keys(client, self.name) == list(range(rows)), report
        moment = moments(report)[self.name]
        assert all(at > moment for at in self.acknowledged[rows:]), report
        # The report leaves out what is less than a millisecond.
        assert all(at <= moment + 0.001 for at in self.sent[:rows]), report
