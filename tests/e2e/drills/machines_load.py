"""The clients that write and read throughout the drill on machines."""

from __future__ import annotations

import itertools
import json
import ssl
import threading
import time
import urllib.request
from pathlib import Path

from pymilvus import MilvusClient
from server import wait_until

CALL_TIMEOUT = 20
#: A call may fail if it begins within this many seconds after the loss of a machine.
LOSS_SECONDS = 3
#: `holdfast cluster recover` announces that the writes of so many seconds may be lost.
ANNOUNCED_LOSS_SECONDS = 1


def row(key: int) -> dict:
    return {"id": key, "vector": [1.0, key % 7, key % 11, key % 13], "title": f"title {key}"}


def check_rows(client: MilvusClient, collection: str, keys) -> None:
    """Fails unless the collection has these rows, with their values."""
    stored = client.query(collection, "id >= 0", output_fields=["*"], consistency_level="Strong", timeout=60)
    by_key = {found["id"]: found for found in stored}
    wrong = [key for key in keys if by_key.get(key) != row(key)]
    assert not wrong, f"{collection} lacks these rows, or has other values: {wrong}"


class Load:
    """Writes rows and reads them back: with pymilvus, and over REST, where no retry hides a failure."""

    def __init__(self, client: MilvusClient, folder: Path, host: str, collection: str):
        self.client = client
        self.host = host
        self.collection = collection
        self.tls = ssl.create_default_context(cafile=folder / "ca.pem")
        self.token = (folder / "root.token").read_text().strip()
        self.keys = itertools.count()
        #: When each key was acknowledged.
        self.acknowledged: dict[int, float] = {}
        self.failures: list[str] = []
        self.slowest = 0.0
        self.lost_at = float("inf")
        self.stopping = threading.Event()
        client.create_collection(self.collection, dimension=4, num_shards=6, consistency_level="Strong")
        ways = (self.with_pymilvus, self.over_rest)
        self.threads = [threading.Thread(target=self.repeat, args=[way], daemon=True) for way in ways]
        for thread in self.threads:
            thread.start()

    def with_pymilvus(self, key: int) -> list[dict]:
        self.client.insert(self.collection, row(key), timeout=CALL_TIMEOUT)
        self.acknowledged[key] = time.monotonic()
        return self.client.search(self.collection, [row(key)["vector"]], filter=f"id == {key}", timeout=CALL_TIMEOUT)[0]

    def over_rest(self, key: int) -> list[dict]:
        self.post("insert", data=[row(key)])
        self.acknowledged[key] = time.monotonic()
        return self.post("query", filter=f"id == {key}")

    def post(self, call: str, **fields):
        request = urllib.request.Request(
            f"https://{self.host}:19530/v2/vectordb/entities/{call}",
            json.dumps({"collectionName": self.collection, **fields}).encode(),
            {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=CALL_TIMEOUT, context=self.tls) as response:
            answer = json.load(response)
        assert answer["code"] == 0, answer
        return answer["data"]

    def repeat(self, write_and_read) -> None:
        while not self.stopping.wait(0.3):
            key = next(self.keys)
            began = time.monotonic()
            try:
                if [int(found["id"]) for found in write_and_read(key)] != [key]:
                    self.failures.append(f"a Strong read missed row {key}")
            except Exception as error:  # noqa: BLE001
                failure = f"{time.strftime('%T')} {write_and_read.__name__} failed: {error}"
                print(failure)
                if not began - LOSS_SECONDS <= self.lost_at <= time.monotonic():
                    self.failures.append(failure)
            self.slowest = max(self.slowest, time.monotonic() - began)

    def report(self) -> None:
        """Waits until more writes have succeeded, and prints the longest wait since the last report."""
        wanted = len(self.acknowledged) + 6
        wait_until("writes succeed", lambda: len(self.acknowledged) >= wanted, timeout=60)
        print(f"-- {len(self.acknowledged)} rows; the slowest write with its read took {self.slowest:.1f} s")
        self.slowest = 0.0

    def finish(self) -> None:
        """Stops the clients, and judges what they saw."""
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        check_rows(self.client, self.collection, self.acknowledged)
        assert not self.failures, "\n".join(self.failures)

    def abandon(self) -> list[int]:
        """Stops the clients at the loss of the cluster. Returns the keys that a recovery must bring back."""
        self.stopping.set()
        assert not self.failures, "\n".join(self.failures)
        return [key for key, at in list(self.acknowledged.items()) if at < time.monotonic() - ANNOUNCED_LOSS_SECONDS]
