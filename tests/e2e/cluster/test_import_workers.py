"""Imports in a cluster, whose workers share the rows."""

import json

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from cluster import run_cluster, share_folder
from pymilvus import MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]

LAYOUT = (
    ("main", 1, "log-node,coordinator,stream-node,query-node,proxy"),
    *(("log", zone, "log-node") for zone in (2, 3)),
    *(("worker", zone, "worker") for zone in (1, 2, 3)),
)
LOCATION = "HOLDFAST_IMPORT__LOCATION"
RATE = "collection.bulkLoadRate.max.mb"
ROWS = 6_000


class World:
    """A cluster, its folder for imports, and a client."""

    def __init__(self, cluster, folder):
        self.folder, self.main, self.workers = folder, cluster.nodes[0], cluster.with_role("worker")
        self.client = MilvusClient(self.main.uri)
        self.connection = self.client._get_connection()

    def create(self, name, **options):
        self.client.create_collection(name, dimension=2, metric_type="L2", consistency_level="Strong", **options)

    def write(self, name, numbers, keys=None):
        """Writes rows whose vectors begin with their numbers. Keys repeat after `keys` rows. Returns the files."""
        path, columns = self.folder / name, {"vector": [[float(n), 0.0] for n in numbers]}
        if keys:
            columns["id"] = [n % keys for n in numbers]
        table = pa.table(columns)
        if path.suffix == ".npy":
            for field, values in columns.items():
                np.save(self.folder / field, np.array(values))
            return [f"{field}.npy" for field in columns]
        if path.suffix == ".parquet":
            pq.write_table(table, path, row_group_size=700)
        elif path.suffix == ".csv":
            path.write_text("id,vector\n" + "".join('{id},"{vector}"\n'.format(**row) for row in table.to_pylist()))
        else:
            path.write_text(json.dumps(table.to_pylist()))
        return [name]

    def start(self, name, files):
        return self.connection.do_bulk_insert(name, "", files)

    def ended(self, task, outcome="Completed"):
        state = self.connection.get_bulk_insert_state
        wait_until("the import has ended", lambda: state(task).state_name in ("Completed", "Failed"), 180)
        assert state(task).state_name == outcome, state(task)
        return state(task)

    def numbers(self, name):
        """The number of each key's row."""
        return {row["id"]: int(row["vector"][0]) for row in self.client.query(name, "id >= 0", ["vector"])}

    def rows(self, step):
        """How many rows the coordinator's process and each worker have checked or written."""
        nodes = (self.main, *self.workers)
        counts = [it.metric("holdfast_import_rows_total", step=step) if it.running() else 0 for it in nodes]
        return np.array(counts, dtype=int)


@pytest.fixture
def world(tmp_path, _servers):
    folder = tmp_path / "imports"
    folder.mkdir()

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env |= {LOCATION: str(folder), "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1000"}

    with run_cluster(tmp_path, LAYOUT, _servers, prepare) as cluster:
        world = World(cluster, folder)
        world.create("first")
        files = world.write("first.json", [0], 1) * 3

        def all_take_part():
            world.ended(world.start("first", files))
            return world.rows("write")[1:].all()

        wait_until("the coordinator knows all workers", all_take_part, 90)
        yield world
        world.client.close()


def test_all_workers_share_an_import_and_the_last_row_of_a_key_wins(world):
    keys = 2_500
    imports = {form: world.write(f"one.{form}", range(ROWS), keys) for form in ("parquet", "npy", "json", "csv")}
    imports["many"] = [world.write(f"{n}.json", range(n, n + 1_000), keys)[0] for n in range(0, ROWS, 1_000)]
    for name, files in imports.items():
        world.create(name, num_shards=2)
        before = {step: world.rows(step) for step in ("check", "write")}
        assert world.ended(world.start(name, files)).row_count == ROWS
        assert world.numbers(name) == {n % keys: n for n in range(ROWS)}, name
        for step, earlier in before.items():
            coordinator, *workers = world.rows(step) - earlier
            assert coordinator == 0 and min(workers) > ROWS / 4, (name, step, workers)

    wrong = world.folder / "one.json"
    wrong.write_text(wrong.read_text().replace("[5500.0, 0.0]", "[5500.0]"))
    world.create("wrong")
    assert "row 5500" in world.ended(world.start("wrong", [wrong.name]), "Failed").failed_reason
    assert world.numbers("wrong") == {}


def test_an_import_goes_on_when_workers_and_the_coordinator_are_lost(world):
    world.create("c", auto_id=True)
    # The first batch uses this rate up for hours, so the others wait in their workers.
    world.client.alter_collection_properties("c", {RATE: "0.000001"})
    files, before = world.write("a.parquet", range(ROWS)), world.rows("write")
    task = world.start("c", files)
    wait_until("a batch is stored", lambda: (world.rows("write") > before).any(), 90)
    stored = dict(zip(world.workers, (world.rows("write") - before)[1:], strict=True))
    killed, stopped, left = sorted(stored, key=stored.get)
    killed.kill9()
    assert stopped.stop(timeout=60) == 0
    world.client.drop_collection_properties("c", [RATE])
    assert world.ended(task).ids == sorted(numbers := world.numbers("c"))
    assert [numbers[key] for key in sorted(numbers)] == list(range(ROWS))
    assert world.rows("write")[0] == before[0]

    # The only worker comes back without the setting, as one of an earlier release may be configured.
    world.create("d", auto_id=True)
    world.client.alter_collection_properties("d", {RATE: "0.000001"})
    task = world.start("d", files * 2)
    wait_until("a batch is stored", lambda: world.numbers("d"), 90)
    left.kill9()
    del left.env[LOCATION]
    left.start(90)
    world.main.kill9()
    world.main.start(90)
    wait_until("the cluster is ready", lambda: world.main.state().startswith("ready"), 90)
    world.client.drop_collection_properties("d", [RATE])
    assert world.ended(task).row_count == 2 * ROWS
    assert [number for _, number in sorted(world.numbers("d").items())] == 2 * list(range(ROWS))
    assert "no worker can read the files" in world.main.log.read_text()
