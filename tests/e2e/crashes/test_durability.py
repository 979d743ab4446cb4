"""Acknowledged writes survive kill -9 at any moment.

The crash test keeps a model of the answers that each writer got. A write without an answer may be there completely or
not at all. Everything else must be exactly as acknowledged.
"""

import itertools
import os
import random
import threading
import time

import pytest
from pymilvus import DataType, MilvusClient
from server import wait_until

pytestmark = pytest.mark.process

KILLS = 55
WRITERS = 3
KEYS_PER_WRITER = 1500
DIM = 8


def row(key, version):
    """The row that operation `version` writes under `key`. All fields follow from the two."""
    return {
        "id": key,
        "op": version,
        "text": f"{key}:{version}",
        "v": [float(key), float(version % 4096)] + [0.5] * (DIM - 2),
    }


class Writer:
    """One client thread. `model` holds the acknowledged rows; `pending` is the one write without an answer."""

    def __init__(self, number, seed):
        self.number = number
        self.rng = random.Random(seed)
        self.low = number * 1_000_000
        self.model: dict[int, int] = {}
        self.pending = None
        self.version = 0
        self.acknowledged = 0
        self.error = None

    def next_operation(self):
        """The next operation: (name, {key: version or None})."""
        self.version += 1
        kind = self.rng.choices(["insert", "upsert", "delete", "sweep"], [5, 4, 2, 1])[0]
        if not self.model:
            kind = "insert"
        if kind == "sweep":
            # A delete by expression over a range of keys.
            start = self.low + self.rng.randrange(KEYS_PER_WRITER)
            keys = [k for k in self.model if start <= k < start + 40]
            return ("sweep", start), dict.fromkeys(keys)
        size = self.rng.choice([1, 3, 20, 200])
        if kind == "insert":
            keys = self.rng.sample(range(self.low, self.low + KEYS_PER_WRITER), size)
        else:
            keys = self.rng.sample(sorted(self.model), min(size, len(self.model)))
        version = self.version * 10 + self.number
        return (kind, None), dict.fromkeys(keys, None if kind == "delete" else version)

    def perform(self, client, kind, changes):
        options = {"retry_times": 0}
        name, start = kind
        if name == "insert":
            client.insert("c", [row(k, s) for k, s in changes.items()], **options)
        elif name == "upsert":
            client.upsert("c", [row(k, s) for k, s in changes.items()], **options)
        elif name == "delete":
            client.delete("c", ids=list(changes), **options)
        else:
            client.delete("c", filter=f"id >= {start} and id < {start + 40}", **options)

    def run(self, uri, stop):
        """Writes until the server fails or `stop` is set."""
        self.error = None
        try:
            client = client_without_retries(uri)
        except Exception:  # noqa: BLE001 - killed before it could connect: nothing was sent
            return
        try:
            while not stop.is_set():
                kind, changes = self.next_operation()
                self.pending = (kind, changes)
                self.perform(client, kind, changes)
                self.apply(changes)
                self.pending = None
                self.acknowledged += 1
        except Exception as e:  # noqa: BLE001 - judged by the test: only a dead server excuses it
            self.error = (time.monotonic(), e)
        finally:
            client.close()

    def apply(self, changes):
        for key, version in changes.items():
            if version is None:
                self.model.pop(key, None)
            else:
                self.model[key] = version

    def check(self, found: dict[int, int]):
        """The stored rows must match the model, with or without the write that got no answer."""
        without = dict(self.model)
        if self.pending is None:
            candidates = [without]
        else:
            self.apply(self.pending[1])
            candidates = [without, dict(self.model)]
        if found not in candidates:
            nearest = min(candidates, key=lambda c: len(c.items() ^ found.items()))
            lost = sorted(nearest.items() - found.items())
            unexpected = sorted(found.items() - nearest.items())
            asked = self.pending and (self.pending[0], len(self.pending[1]))
            raise AssertionError(
                f"writer {self.number}, {len(found)} rows: lost {len(lost)} {lost[:5]}, unexpected {len(unexpected)} "
                f"{unexpected[:5]}, unanswered {asked}, rows with and without it {[len(c) for c in candidates]}"
            )
        self.model = found
        self.pending = None


def client_without_retries(uri):
    """A client that reports a dead server at once instead of waiting for it to come back."""
    client = MilvusClient(uri, timeout=3)
    client._get_connection()._on_rpc_error = lambda error: False
    return client


def read_rows(client, writer):
    rows = client.query(
        "c",
        filter=f"id >= {writer.low} and id < {writer.low + 1_000_000}",
        output_fields=["id", "op", "text", "v"],
        limit=16384,
    )
    keys = [r["id"] for r in rows]
    assert len(keys) == len(set(keys)), f"a key exists twice: {sorted(k for k in keys if keys.count(k) > 1)[:5]}"
    for r in rows:
        want = row(r["id"], r["op"])
        assert r["text"] == want["text"] and [float(x) for x in r["v"]] == want["v"], f"a torn row: {r}"
    return {r["id"]: r["op"] for r in rows}


def maintain(uri, stop, rng):
    """Flushes, compacts and changes indexes while others write. Its calls may be refused, but must not hang."""
    try:
        client = client_without_retries(uri)
    except Exception:  # noqa: BLE001 - killed before it could connect
        return
    indexed = False
    try:
        while not stop.wait(rng.uniform(0.01, 0.15)):
            what = rng.choice(["flush", "flush", "compact", "index"])
            try:
                if what == "flush":
                    client.flush("c", retry_times=0)
                elif what == "compact":
                    client.compact("c", retry_times=0)
                elif indexed:
                    client.drop_index("c", "op", retry_times=0)
                    indexed = False
                else:
                    index = client.prepare_index_params()
                    index.add_index("op", index_type="STL_SORT")
                    client.create_index("c", index, retry_times=0)
                    indexed = True
            except Exception:  # noqa: BLE001 - the dead server, or a refusal; rows are what this test judges
                if stop.is_set():
                    return
    finally:
        client.close()


@pytest.mark.slow
@pytest.mark.timeout(1500)
def test_kill_9_at_any_moment_loses_nothing_acknowledged(start_server):
    seed = int(os.environ.get("HOLDFAST_CRASH_SEED", "20261121"))
    print(f"seed {seed} (HOLDFAST_CRASH_SEED)")
    rng = random.Random(seed)
    server = start_server("--log-format", "text")
    client = MilvusClient(server.uri)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("op", DataType.INT64)
    schema.add_field("text", DataType.VARCHAR, max_length=64)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 40})
    client.create_collection("c", schema=schema, index_params=index, num_shards=2, consistency_level="Strong")
    client.close()

    writers = [Writer(n, seed + n) for n in range(WRITERS)]
    for kill in itertools.count(1):
        stop = threading.Event()
        threads = [threading.Thread(target=w.run, args=(server.uri, stop)) for w in writers]
        # This is a daemon thread that nothing waits for. pymilvus polls for indexes and flushes with its own retries,
        # and may take long to notice that the server is dead. Its later requests go to the next server.
        maintenance_rng = random.Random(rng.random())
        threading.Thread(target=maintain, args=(server.uri, stop, maintenance_rng), daemon=True).start()
        for t in threads:
            t.start()
        time.sleep(rng.uniform(0.02, 1.0))  # the crash must be at a random moment
        killed_at = time.monotonic()
        server.kill9()
        stop.set()
        for t in threads:
            t.join(30)
            assert not t.is_alive(), "a client hangs on a dead server"
        for w in writers:
            if w.error and w.error[0] < killed_at:
                raise AssertionError(f"kill {kill}: the living server refused a good write") from w.error[1]
        # Sometimes the server dies again while it recovers.
        if rng.random() < 0.2:
            server.start_and_kill_after(rng.uniform(0.0, 0.4))
        server.start()
        client = MilvusClient(server.uri)
        wait_until("the collection is loaded", lambda: client.get_load_state("c")["state"].name == "Loaded")
        total = 0
        for w in writers:
            found = read_rows(client, w)
            w.check(found)
            total += len(found)
            # A search must agree with the query, with whatever index exists by now.
            if found:
                key = rng.choice(sorted(found))
                hits = client.search("c", [row(key, found[key])["v"]], limit=3, search_params={"params": {"ef": 200}})[
                    0
                ]
                assert hits and hits[0]["id"] == key, f"kill {kill}: a search does not find key {key}"
        assert client.query("c", filter="", output_fields=["count(*)"])[0]["count(*)"] == total, f"kill {kill}"
        client.close()
        # Few writes prove nothing, so a slow machine gets more kills.
        acknowledged = sum(w.acknowledged for w in writers)
        if kill >= KILLS and acknowledged > KILLS * 5:
            break
        assert kill < 3 * KILLS, "there were too few writes to prove anything"
    print(f"{kill} kills, {acknowledged} acknowledged writes, {sum(len(w.model) for w in writers)} rows left")
