"""Interrupts a job while it copies files."""

import json
from concurrent.futures import ThreadPoolExecutor

from backups import Operator, fingerprint
from file_lease import leased
from pymilvus import MilvusClient
from server import wait_until


def fill(client: MilvusClient) -> str:
    """Creates `books` with two segments of 200 kB, and returns its fingerprint."""
    client.create_collection("books", dimension=256, consistency_level="Strong")
    for first in (0, 200):
        client.insert("books", [{"id": n, "vector": [n / 64, 1.0] * 128} for n in range(first, first + 200)])
        client.flush("books")
    return fingerprint(client, "books")


def jobs(operator: Operator, *words: str) -> dict:
    return json.loads(operator.run("jobs", *words, "--json"))


def copying(operator: Operator, kind: str, *login: str) -> int:
    """Waits until a job of this kind copies, and returns its number."""

    def find():
        listed = jobs(operator, *login)["jobs"]
        return next((job["id"] for job in listed if (job["kind"], job["detail"]) == (kind, "copying")), None)

    return wait_until(f"a {kind} copies", find, 60, interval=0.2)


def restore_through(crash, operator: Operator, client: MilvusClient) -> None:
    """Restores `books` in place, and calls `crash` meanwhile."""
    before = fill(client)
    size = operator.create("nightly")["bytes"]
    client.delete("books", filter="id < 100")
    vectors = max(operator.folder.glob("objects/*/*"), key=lambda path: path.stat().st_size)
    with ThreadPoolExecutor() as pool:
        with leased(vectors):
            waiting = pool.submit(operator.restore, "collection books", "nightly", "--rate", str(size))
            number = copying(operator, "restore")
            crash()
        report = waiting.result(120)
    (restored,) = report["restored"]
    assert sorted(client.list_collections()) == ["books", restored["previous"]]
    assert fingerprint(client, "books") == before
    job = jobs(operator, "show", str(number))
    assert (job["state"], job["percent"], job["report"]) == ("completed", 100, report)
    assert job["attempts"] > 1
