"""Boots servers with wrong clocks, and checks their timestamps and their expiring rows."""

import itertools
import time
from contextlib import closing

from backups import Operator
from fake_clock import FakeClock
from pymilvus import DataType, Function, FunctionType, MilvusClient
from server import wait_until

LEVELS = ("Strong", "Session", "Bounded", "Eventually")
_backups = itertools.count()


def keys_of(iterator) -> list[int]:
    """The keys on all pages."""
    keys = []
    while page := iterator.next():
        keys += [row["id"] for row in page]
    return sorted(keys)


class Notes:
    """A collection of several shards whose rows live for five minutes, and the keys that it must have."""

    def __init__(self, server, name="notes"):
        self.name = name
        self.keys: list[int] = []
        schema = MilvusClient.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("text", DataType.VARCHAR, max_length=300, enable_analyzer=True)
        schema.add_field("words", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["words"]))
        index = MilvusClient.prepare_index_params()
        index.add_index("words", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
        ttl = {"collection.ttl.seconds": "300"}
        with closing(MilvusClient(server.uri)) as client:
            client.create_collection(name, schema=schema, index_params=index, num_shards=3, properties=ttl)
        self.write(server)

    def write(self, server, count=12):
        """Adds rows."""
        keys = range(len(self.keys), len(self.keys) + count)
        with closing(MilvusClient(server.uri)) as client:
            client.insert(self.name, [{"id": key, "text": "note" + " word" * (key % 40)} for key in keys], timeout=60)
        self.keys += keys

    def found(self, server, name=None, **options) -> list[int]:
        """The keys that a query returns."""
        options = {"consistency_level": "Strong"} | options
        with closing(MilvusClient(server.uri)) as client:
            return sorted(row["id"] for row in client.query(name or self.name, "id >= 0", timeout=60, **options))

    def check_level(self, server, level):
        """A query returns all keys. While an owner is slow, a standby may answer a weak one as of a moment ago."""
        if level in ("Strong", "Session"):
            assert self.found(server, consistency_level=level) == self.keys, level
        else:
            wait_until(f"{level} finds all rows", lambda: self.found(server, consistency_level=level) == self.keys)

    def check_reads(self, server):
        """Writes a row, and reads all in every way."""
        self.write(server, 1)
        # First the session's timestamp, which only one shard has seen.
        assert self.keys[-1] in self.found(server, consistency_level="Session")
        for level in LEVELS:
            self.check_level(server, level)
        with closing(MilvusClient(server.uri)) as client:
            for start in (
                lambda: client.query_iterator(self.name, batch_size=20, filter="id >= 0"),
                lambda: client.search_iterator(self.name, ["note"], batch_size=20, anns_field="words"),
            ):
                # The collection's level is Bounded.
                wait_until("an iterator finds all rows", lambda start=start: keys_of(start()) == self.keys)

    def merge(self, server):
        """Flushes and merges, which deletes expired rows for good."""
        with closing(MilvusClient(server.uri)) as client:
            client.flush(self.name, timeout=30)
            job = client.compact(self.name)
            wait_until("the merge is done", lambda: client.get_compaction_state(job) == "Completed", timeout=60)

    def check_backup(self, server, folder) -> str:
        """Makes a backup and restores it. Returns its name."""
        operator, name = Operator(server, folder), f"b{next(_backups)}"
        operator.create(name)
        operator.restore(f"collection {self.name}", name, "--as", name)
        assert self.found(server, name) == self.keys
        with closing(MilvusClient(server.uri)) as client:
            client.drop_collection(name)
        return name


def timestamp_error(server) -> float:
    """By how many seconds the newest timestamp is ahead of the true time."""
    with closing(MilvusClient(server.uri)) as client:
        return (client._get_connection().alloc_timestamp() >> 18) / 1000 - time.time()


def boot(clocks: list[FakeClock], seconds: int):
    """Kills servers. Their next start is like one after a boot, with a clock that is wrong by this much."""
    for clock in clocks:
        clock.server.kill9()
        (clock.server.data_dir / "clock").unlink(missing_ok=True)
        clock.set(seconds)
