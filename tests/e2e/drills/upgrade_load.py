"""Clients that go on during an upgrade, and the ledger of what they were told is stored.

They use REST, because pymilvus repeats a call that fails, and here none may.
"""

from __future__ import annotations

import itertools
import json
import random
import subprocess
import threading
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from server import Server, wait_until

#: Seconds after which a call counts as failed.
TIMEOUT = 120
DIM = 16
ROWS_PER_INSERT = 20
ROWS_PER_IMPORT = 2_000
#: With a combining mark, which versions of analyzers treat differently.
CITY = "Ko\u0308ln"


def row(key: int) -> dict:
    """The row with this key."""
    numbers = random.Random(key)
    return {"id": key, "v": [numbers.randrange(1024) / 1024 for _ in range(DIM)], "text": f"row{key} from {CITY}"}


def post(server: Server, route: str, **request):
    """Calls a route once, and returns the data of the answer."""
    body, headers = json.dumps(request).encode(), {"Content-Type": "application/json"}
    asked = urllib.request.Request(f"{server.uri}/v2/vectordb/{route}", body, headers)
    with urllib.request.urlopen(asked, timeout=TIMEOUT) as answer:
        found = json.load(answer)
    assert found["code"] == 0, f"{route} at {server.grpc_address}: {found}"
    return found.get("data")


def operate(server: Server, *words: str) -> subprocess.CompletedProcess:
    """Runs a command against a server, with the binary of that server."""
    command = [str(server.binary), *words, "--server", server.grpc_address]
    return subprocess.run(command, capture_output=True, text=True, timeout=5 * TIMEOUT, check=False)


class Balancer:
    """Hands out the servers that take calls, in turn."""

    def __init__(self, servers: list[Server]):
        self._ready = list(servers)
        self._calls: Counter[Server] = Counter()
        self._turns = itertools.count()
        self._changed = threading.Condition()

    @contextmanager
    def server(self) -> Iterator[Server]:
        """A server that stays during the block."""
        with self._changed:
            self._changed.wait_for(lambda: self._ready)
            chosen = self._ready[next(self._turns) % len(self._ready)]
            self._calls[chosen] += 1
        try:
            yield chosen
        finally:
            with self._changed:
                self._calls[chosen] -= 1
                self._changed.notify_all()

    @contextmanager
    def without(self, server: Server) -> Iterator[None]:
        """Gives a server no calls during the block, which begins when those that it has are answered."""
        with self._changed:
            takes_calls = server in self._ready
            if takes_calls:
                self._ready.remove(server)
            self._changed.wait_for(lambda: not self._calls[server])
        try:
            yield
        finally:
            with self._changed:
                self._ready += [server] if takes_calls else []
                self._changed.notify_all()


class Load:
    """Inserts, deletes, searches, flushes, schemas, imports and backups, each in a thread of its own."""

    def __init__(self, balancer: Balancer, imports: Path, backups: Path):
        self.balancer, self.imports, self.place = balancer, imports, str(backups)
        #: The keys that each collection has been told to have.
        self.ledger: dict[str, set[int]] = {}
        self.backups: list[str] = []
        self.rounds: Counter[str] = Counter()
        self.failures: list[str] = []
        self._numbers = itertools.count()
        self._keys = itertools.count()
        #: Rows that are stored, and that are never deleted.
        self._lasting: list[int] = []
        self._clients: list[tuple[Callable[[], None], float]] = [
            (self.insert, 0.1),
            (self.search, 0.1),
            (self.flush, 5),
            (self.define, 3),
            (self.run_import, 4),
            (self.back_up, 10),
        ]
        for name in ("inserted", "imported"):
            self.create(name)
        self.insert()

    def call(self, route: str, collection: str, **request):
        """Calls a route about a collection at the next server."""
        with self.balancer.server() as server:
            return post(server, route, collectionName=collection, **request)

    def keys(self, collection: str, condition: str) -> list[int]:
        """The keys of the rows that satisfy a condition."""
        found = self.call("entities/query", collection, filter=condition, outputFields=["id"], limit=16_384)
        return sorted(int(one["id"]) for one in found)

    def create(self, name: str) -> None:
        """Creates a collection with a graph index, a text index and a BM25 function."""
        text = {"max_length": 100, "enable_analyzer": True, "enable_match": True}
        fields = [
            {"fieldName": "id", "dataType": "Int64", "isPrimary": True},
            {"fieldName": "v", "dataType": "FloatVector", "elementTypeParams": {"dim": DIM}},
            {"fieldName": "text", "dataType": "VarChar", "elementTypeParams": text},
            {"fieldName": "terms", "dataType": "SparseFloatVector"},
        ]
        function = {"name": "words", "type": "BM25", "inputFieldNames": ["text"], "outputFieldNames": ["terms"]}
        indexes = [
            {"fieldName": "v", "indexName": "v", "metricType": "L2", "params": {"index_type": "HNSW"}},
            {"fieldName": "terms", "indexName": "terms", "metricType": "BM25"},
        ]
        schema, params = {"fields": fields, "functions": [function]}, {"consistencyLevel": "Strong", "shardsNum": 2}
        self.call("collections/create", name, schema=schema, indexParams=indexes, params=params)
        self.ledger[name] = set()

    def write(self, name: str) -> list[int]:
        """Inserts new rows, and returns their keys."""
        keys = [next(self._keys) for _ in range(ROWS_PER_INSERT)]
        self.call("entities/insert", name, data=[row(key) for key in keys])
        self.ledger[name].update(keys)
        return keys

    def insert(self) -> None:
        """Inserts rows, and deletes one of them."""
        deleted, *lasting = self.write("inserted")
        self._lasting += lasting
        self.call("entities/delete", "inserted", filter=f"id == {deleted}")
        self.ledger["inserted"].remove(deleted)

    def search(self) -> None:
        """Finds an old row and the newest one: by vector, by text, and with a text filter."""
        for key in (random.choice(self._lasting), self._lasting[-1]):
            by_vector = {"data": [row(key)["v"]], "annsField": "v", "searchParams": {"params": {"ef": 256}}}
            for search in (by_vector, {"data": [f"row{key}"], "annsField": "terms"}):
                hits = self.call("entities/search", "inserted", limit=1, **search)
                assert [int(hit["id"]) for hit in hits] == [key], f"{search['annsField']} of {key} finds {hits}"
            assert self.keys("inserted", f"text_match(text, 'row{key}')") == [key]

    def flush(self) -> None:
        """Has segments and their indexes written."""
        self.call("collections/flush", "inserted")

    def define(self) -> None:
        """Creates a collection, gives it rows and another text field, and drops most such collections again."""
        number = next(self._numbers)
        name = f"defined_{number}"
        self.create(name)
        keys = self.write(name)
        params = {"max_length": 9, "enable_analyzer": True, "analyzer_params": {"type": "english"}}
        field = {"fieldName": "added", "dataType": "VarChar", "nullable": True, "elementTypeParams": params}
        self.call("collections/fields/add", name, schema=field)
        assert self.keys(name, f"text_match(text, '{CITY}')") == keys
        if self.rounds["define"] % 4:
            self.call("collections/drop", name)
            del self.ledger[name]

    def run_import(self) -> None:
        """Imports a file, and waits until that is completed."""
        keys = [next(self._keys) for _ in range(ROWS_PER_IMPORT)]
        file = self.imports / f"{keys[0]}.jsonl"
        file.write_text("".join(json.dumps(row(key)) + "\n" for key in keys))
        started = self.call("jobs/import/create", "imported", files=[[file.name]])

        def is_completed() -> bool:
            with self.balancer.server() as server:
                job = post(server, "jobs/import/describe", **started)
            assert job["state"] != "Failed", job
            return job["state"] == "Completed"

        wait_until("the import is completed", is_completed, 5 * TIMEOUT, interval=0.2)
        self.ledger["imported"].update(keys)

    def back_up(self) -> None:
        """Makes a backup of everything."""
        name = f"backup-{next(self._numbers)}"
        with self.balancer.server() as server:
            done = operate(server, "backup", "create", name, "--to", self.place)
        assert done.returncode == 0, done.stderr
        self.backups.append(name)

    @contextmanager
    def running(self) -> Iterator[None]:
        """All clients work during the block, and each finishes at least one round."""
        stopping = threading.Event()

        def work(client: Callable[[], None], pause: float) -> None:
            while True:
                try:
                    client()
                    self.rounds[client.__name__] += 1
                except (AssertionError, OSError, subprocess.SubprocessError) as error:
                    self.failures.append(f"{client.__name__}: {error!r}")
                if stopping.wait(pause):
                    return

        threads = [threading.Thread(target=work, args=client, daemon=True) for client in self._clients]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stopping.set()
        for thread in threads:
            thread.join()

    def compare(self) -> int:
        """Compares all rows with the ledger while no client works. Returns their number."""
        for name, keys in self.ledger.items():
            found = {}
            for first in range(0, max(keys, default=0) + 1, 10_000):
                within = f"id >= {first} and id < {first + 10_000}"
                rows = self.call("entities/query", name, filter=within, outputFields=["v", "text"], limit=16_384)
                found |= {int(one["id"]): one for one in rows}
            missing, strange = sorted(keys - found.keys()), sorted(found.keys() - keys)
            assert not missing and not strange, f"{name} lacks {missing[:20]}, and has {strange[:20]} too"
            for key, one in found.items():
                values = [round(value * 1024) / 1024 for value in one["v"]]
                assert one | {"id": key, "v": values} == row(key), f"{name} has {one}"
        return sum(map(len, self.ledger.values()))
