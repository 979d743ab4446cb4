"""Clocks that jump or are wrong from the start, and timestamps that stayed ahead."""

import itertools
import time
from contextlib import closing

import pytest
from backups import Operator
from cluster import ALL_ROLES, run_cluster
from fake_clock import DAY, FakeClock, set_clocks
from pymilvus import DataType, Function, FunctionType, MilvusClient, MilvusException
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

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


@pytest.fixture
def clock(start_server):
    """The clock of a running standalone server."""
    made = FakeClock(start_server(ready=False))
    made.server.start()
    return made


def test_jumps_change_nothing_for_a_standalone_server(clock):
    server = clock.server
    notes = Notes(server)
    for seconds, side in ((-DAY, "behind"), (DAY, "ahead of")):
        set_clocks([clock], seconds)
        notes.check_reads(server)
        notes.merge(server)
        status, answer = server.get("/readyz")
        assert status == 200 and f"warning: the clock of this machine is {DAY} s {side}" in answer
    wait_until("the skew is shown", lambda: abs(server.metric("holdfast_clock_skew_seconds") - DAY) < 1)
    # It starts while the clock is wrong.
    server.kill9()
    server.start()
    notes.check_reads(server)
    set_clocks([clock], 0)
    notes.check_reads(server)
    assert abs(timestamp_error(server)) < 60
    assert server.get("/readyz") == (200, "ready\n")


def test_rows_expire_on_time_while_the_clock_is_behind(clock):
    notes = Notes(clock.server)
    set_clocks([clock], -DAY)
    with closing(MilvusClient(clock.server.uri)) as client:
        client.alter_collection_properties(notes.name, {"collection.ttl.seconds": "1"})
    wait_until("the rows have expired", lambda: not notes.found(clock.server))


def test_a_boot_with_a_clock_that_is_ahead_loses_nothing(clock, start_server, tmp_path):
    server = clock.server
    notes = Notes(server)
    notes.merge(server)
    boot([clock], DAY)
    server.start()
    notes.write(server)
    notes.merge(server)
    set_clocks([clock], 0)
    notes.check_reads(server)

    # Log, manifests and catalog are a day ahead of this start.
    boot([clock], 0)
    server.start()
    notes.check_reads(server)
    assert timestamp_error(server) > DAY / 2
    notes.merge(server)
    backup = notes.check_backup(server, tmp_path / "backups")
    wait_until("the lead is shown", lambda: server.metric("holdfast_stream_timestamp_lead_seconds") > DAY / 2)
    made_up = int(time.time() + 2 * DAY) * 1000 << 18
    with pytest.raises(MilvusException, match="ahead of the server's clock"):
        notes.found(server, consistency_level="Customized", guarantee_timestamp=made_up)

    other = start_server(name="other")
    Operator(other, tmp_path / "backups").restore("collection notes", backup)
    notes.check_reads(other)


@pytest.fixture(scope="module")
def clocks(tmp_path_factory, _servers):
    """A running cluster, and the clocks of its processes."""
    made = {}

    def prepare(cluster):
        made.update({node: FakeClock(node) for node in cluster.nodes})

    with run_cluster(tmp_path_factory.mktemp("clocks"), ALL_ROLES, _servers, prepare) as cluster:
        yield cluster, made


@pytest.mark.slow
def test_jumps_change_nothing_for_a_cluster(clocks, tmp_path):
    cluster, clock_of = clocks
    notes, owner, everyone = Notes(cluster.nodes[0]), cluster.owner(), list(clock_of.values())
    for wrong, seconds in (([clock_of[owner]], 600), (everyone, -DAY), (everyone, DAY)):
        set_clocks(wrong, seconds)
        for node in cluster.nodes:
            notes.write(node, 3)
            notes.check_level(node, "Strong")
            notes.check_level(node, "Bounded")
        assert f"the clock of this machine is {abs(seconds)} s" in owner.get("/readyz")[1]
    set_clocks(everyone, 0)

    boot([clock_of[owner]], 600)
    cluster.start_missing()
    notes.check_reads(owner)
    wait_until("the skew is shown", lambda: abs(owner.metric("holdfast_clock_skew_seconds") - 600) < 5)
    set_clocks(everyone, 0)
    notes.check_backup(owner, tmp_path / "backups")
    assert abs(timestamp_error(owner)) < 60


@pytest.mark.slow
def test_a_cluster_whose_timestamps_are_ahead_recovers(clocks, tmp_path):
    cluster, clock_of = clocks
    first = cluster.nodes[0]
    notes = Notes(first, "ahead")
    boot(list(clock_of.values()), 600)
    cluster.start_missing()
    # Only one channel gets such a timestamp.
    notes.write(first, 1)
    boot(list(clock_of.values()), 0)
    cluster.start_missing()
    for node in cluster.nodes:
        notes.check_reads(node)
    assert timestamp_error(first) > 300
    notes.merge(first)
    notes.check_backup(first, tmp_path / "backups")
