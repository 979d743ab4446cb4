"""Jobs: they survive their coordinator, and `holdfast jobs` lists, shows and cancels them."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from admin_api import AdminApi
from backups import Operator
from file_lease import leased
from interrupted_jobs import copying, fill, jobs, restore_through
from pymilvus import MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

PASSWORD = "correct-horse-battery"


def test_a_restore_goes_on_after_kill_9_and_its_command_gets_the_report(start_server, tmp_path):
    server = start_server()
    operator = Operator(server, tmp_path / "backups")

    def crash():
        server.kill9()
        server.start()

    with closing(MilvusClient(server.uri)) as client:
        restore_through(crash, operator, client)
    for series in (
        'holdfast_jobs_ended_total{kind="restore",state="completed"} 1',
        'holdfast_jobs_unfinished{kind="restore",state="running"} 0',
        'holdfast_jobs_duration_seconds_bucket{kind="restore",le="3600"} 1',
    ):
        wait_until(series, lambda series=series: series in server.get("/metrics")[1])


def test_a_restore_knows_the_size_of_all_its_collections_from_the_start(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri)) as client:
        for number in range(2):
            client.create_collection(f"books_{number}", dimension=256, num_shards=2)
            rows = [{"id": n, "vector": [n / 64, float(number)] * 128} for n in range(400)]
            client.insert(f"books_{number}", rows)
    operator.create("nightly")
    by_size = sorted(operator.folder.glob("objects/*/*"), key=lambda path: path.stat().st_size)
    api = AdminApi(operator.server)
    with ThreadPoolExecutor() as pool:
        # The restore stops at the vectors of its first shard.
        with ExitStack() as leases:
            for vectors in by_size[-4:]:
                leases.enter_context(leased(vectors))
            waiting = pool.submit(operator.restore, "database default", "nightly", "--as", "again")
            task = {"id": copying(operator, "restore")}
            early = api("tasks/get", task)
        waiting.result(120)
    done = api("tasks/get", task)
    assert early["bytes_done"] < done["bytes_done"] / 2
    assert (early["bytes"], early["objects"]) == (done["bytes_done"], done["objects_done"])


def test_administrators_list_show_and_cancel_jobs(start_server, tmp_path):
    audit, files = tmp_path / "audit.log", tmp_path / "files"
    files.mkdir()
    (files / "a.jsonl").write_text(json.dumps({"id": 1000, "vector": [1.0] * 256}))
    settings = {
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": PASSWORD,
        "HOLDFAST_AUDIT__FILE": str(audit),
        "HOLDFAST_IMPORT__LOCATION": str(files),
    }
    operator = Operator(start_server(env=settings), tmp_path / "backups")
    for user in ("root", "app"):
        (tmp_path / user).write_text(f"{user}:{PASSWORD}")
    root, app = (("--token-file", str(tmp_path / user)) for user in ("root", "app"))
    assert operator.run("jobs", *root) == "no jobs\n"
    with closing(MilvusClient(operator.server.uri, token=f"root:{PASSWORD}")) as client:
        client.create_user("app", PASSWORD)
        fill(client)
        compaction = client.compact("books", target_size=1024)
        imported = client._get_connection().do_bulk_insert("books", "", ["a.jsonl"])
    wait_until("both have ended", lambda: all(job["ended"] for job in jobs(operator, *root)["jobs"]), interval=0.2)

    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(operator.create, "slow", "--rate", "1", *root)
        backup = copying(operator, "backup", *root)
        for words in (("list",), ("show", str(backup)), ("cancel", str(backup))):
            with pytest.raises(RuntimeError, match="does not have the role admin"):
                operator.run("jobs", *words, *app)
        assert "what was copied stays" in operator.run("jobs", "cancel", str(backup), *root)
        with pytest.raises(RuntimeError, match="cancelled"):
            waiting.result(60)
    operator.run("backup", "list", "--from", str(operator.folder), *root)
    with pytest.raises(RuntimeError, match="has no keys"):
        operator.run("backup", "create", "b", "--to", "s3://key:a-secret@bucket", *root)

    listed = {job["id"]: (job["kind"], job["about"], job["state"]) for job in jobs(operator, *root)["jobs"]}
    assert listed == {
        compaction: ("compaction", "default.books", "completed"),
        imported: ("import", "default.books", "completed"),
        backup: ("backup", str(operator.folder / "slow"), "cancelled"),
    }
    assert "stored 1 of 1 row" in operator.run("jobs", "show", str(imported), *root)
    for words, why in [(("cancel", str(imported)), "has completed already"), (("show", "7"), "there is no job 7")]:
        with pytest.raises(RuntimeError, match=why):
            operator.run("jobs", *words, *root)
    operator.server.stop()
    lines = [json.loads(line) for line in audit.read_text().splitlines()]
    cancels = [
        (it["user"], it["result"]) for it in lines if (it["call"], it["subject"]) == ("CancelJob", f"job {backup}")
    ]
    assert cancels == [("app", "permission_denied"), ("root", "ok")]
