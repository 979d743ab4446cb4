"""Channels are added to a running server, and large imports write their segments directly."""

import json
import re
import shutil
import urllib.error
import urllib.request
from contextlib import closing

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from backups import Operator, moment
from importing import Importer
from pymilvus import MilvusClient
from recovery import keys
from second_bucket import LOCATION, bootstrap, report, wait_for_second
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

DIM = 256


def post_channels(server, count: int) -> tuple[int, str]:
    """Status and body of the answer to a request for this many channels."""
    body, headers = json.dumps({"channels": count}).encode(), {"Content-Type": "application/json"}
    try:
        with urllib.request.urlopen(urllib.request.Request(server.http + "/channels", body, headers), timeout=90) as ok:
            return ok.status, ok.read().decode()
    except urllib.error.HTTPError as refusal:
        return refusal.code, refusal.read().decode()


def write_rows(path, ids) -> None:
    """A file with these keys. Each vector consists of the number of its row."""
    values = np.repeat(np.arange(len(ids), dtype=np.float32), DIM)
    vectors = pa.FixedSizeListArray.from_arrays(values, DIM).cast(pa.list_(pa.float32()))
    pq.write_table(pa.table({"id": pa.array(ids, pa.int64()), "vector": vectors}), path)


def first_values(client: MilvusClient, name: str, ids: list[int]) -> dict[int, float]:
    """The first value of the vector of each of these keys."""
    rows = client.get(name, ids, output_fields=["vector"], consistency_level="Strong", timeout=60)
    return {row["id"]: row["vector"][0] for row in rows}


def test_an_import_on_added_channels_bypasses_the_log_and_is_in_the_history(start_server, tmp_path):
    folder, second = tmp_path / "imports", tmp_path / "second"
    folder.mkdir()
    env = {LOCATION: str(second), "HOLDFAST_IMPORT__LOCATION": str(folder), "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1"}
    server = start_server(env=env)
    operator, importer = Operator(server, None), Importer(server, folder)
    wait_until("it has a base", lambda: list(second.glob("history/*/*[0-9].base")), timeout=120)
    with closing(importer.client) as client:
        client.create_collection("older", dimension=2)
        assert operator.run("ctl", "channels", "2") == "the cluster has 2 channels\n"
        assert post_channels(server, 3) == (200, '{"channels":3}')
        status, why = post_channels(server, 2)
        assert status == 400 and "there are 3 channels" in why
        refused = run_holdfast("ctl", "channels", "65", "--server", server.grpc_address)
        assert "65 is not in 1..=64" in refused.stderr

        client.create_collection("c", dimension=DIM, num_shards=2)
        client.insert("c", [{"id": n, "vector": [-1.0] * DIM} for n in (1, 5_000)])
        before = moment()
        # The last row replaces the first one, which is several pieces before it.
        write_rows(folder / "a.parquet", [*range(3_000), 0])
        assert importer.run("c", "a.parquet") == ""
        imported = moment()
        everything, values = [*range(3_000), 5_000], {0: 3_000, 1: 1, 2_999: 2_999, 5_000: -1}
        assert keys(client, "c") == everything
        assert first_values(client, "c", list(values)) == values
        client.delete("c", filter="id >= 10")
        assert (keys(client, f"c@{before}"), keys(client, f"c@{imported}")) == ([1, 5_000], everything)
        applied = {channel["channel"]: channel["applied"] for channel in report(server)["channels"]}
        assert applied[1] > 0 and applied[2] > 0
        wait_for_second([server], second)
    files = (path for path in (second / "archive").rglob("*") if re.fullmatch(r"\d+-\d+", path.name))
    assert sum(path.stat().st_size for path in files) < 3_000 * DIM * 4 / 10
    server.kill9()
    shutil.rmtree(server.data_dir)

    done = bootstrap(second, server.data_dir)
    assert done.returncode == 0, done.stderr + done.stdout
    with closing(MilvusClient(server.start().uri)) as client:
        assert len(report(server)["channels"]) == 3
        assert keys(client, "c") == list(range(10))
        operator.run("restore", "collection", "c", "--at", imported, "--as", "then")
        assert keys(client, "then") == everything
        assert first_values(client, "then", list(values)) == values


def test_a_direct_import_goes_on_after_kill_9_without_a_row_twice(start_server, tmp_path):
    folder, rows = tmp_path / "imports", 1_000
    folder.mkdir()
    server = start_server(env={"HOLDFAST_IMPORT__LOCATION": str(folder), "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1"})
    (folder / "a.jsonl").write_text("".join(f'{{"vector": [{n}, 1], "n": {n}}}\n' for n in range(rows)))
    with closing(MilvusClient(server.uri)) as client:
        client.create_collection("c", dimension=2, auto_id=True, num_shards=2)
        task = client._get_connection().do_bulk_insert("c", "", ["a.jsonl"] * 8)
    wait_until("a segment is stored", lambda: "imported as segments" in server.tail(1_000), 90, interval=0.005)
    server.kill9()
    with closing(MilvusClient(server.start().uri)) as client:

        def ended():
            state = client._get_connection().get_bulk_insert_state(task)
            return state if state.state_name in ("Completed", "Failed") else None

        state = wait_until("the import has ended", ended, 120)
        assert (state.state_name, state.row_count) == ("Completed", 8 * rows), state
        assert keys(client, "c") == state.ids
