"""Schedules: the server makes backups, tests them and deletes them, by itself."""

import json
import re
import shutil
from contextlib import closing

import pytest
from backups import Operator, fingerprint
from pymilvus import MilvusClient
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


def schedule(operator: Operator, *words: str) -> dict:
    """Runs `holdfast backup schedule`, and returns all schedules by name."""
    listed = json.loads(operator.run("backup", "schedule", *words, "--json"))["schedules"]
    return {one["name"]: one for one in listed}


def backups(operator: Operator) -> set[str]:
    return {path.parent.name for path in operator.folder.glob("*/backup")}


def gauge(operator: Operator, name: str, of: str, kind: str) -> float:
    metrics = operator.server.get("/metrics")[1]
    return float(re.search(rf'holdfast_schedule_{name}_seconds{{schedule="{of}",kind="{kind}"}} (\S+)', metrics)[1])


def test_a_schedule_goes_on_after_kill_9_and_deletes_only_its_own_backups(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri)) as client:
        client.create_collection("books", dimension=2, consistency_level="Strong")
        client.insert("books", [{"id": n, "vector": [n, 1.0]} for n in range(50)])
        before = fingerprint(client, "books")
    operator.create("often-by-hand")
    (operator.folder / "often-20200101T000000Z").mkdir()
    (operator.folder / "often-20200101T000000Z" / "begun").write_text("an attempt that failed")
    add = (
        "add",
        "often",
        "--every",
        "2s",
        "--keep",
        "last=2",
        "--test-restore-every",
        "1d",
        "--to",
        str(operator.folder),
    )
    assert schedule(operator, *add)["often"]["keep"] == "last=2"
    assert list(schedule(operator, *add)) == ["often"]
    wait_until("a trial has succeeded", lambda: schedule(operator, "list")["often"]["newest_trial"], 60, 0.3)
    operator.server.kill9()
    earlier = backups(operator) - {"often-by-hand"}
    # A deletion that was killed would keep backups out for half an hour.
    shutil.rmtree(operator.folder / "deleting", ignore_errors=True)
    operator.server.start()
    wait_until("earlier backups are deleted", lambda: earlier & backups(operator) == {min(earlier)}, 90)
    # The first one has passed the test restore.
    wait_until("it is past its retention", lambda: len(backups(operator) - earlier) > 2, 90)
    assert min(earlier) in backups(operator)
    assert not list(operator.folder.glob("often-2020*/begun"))
    assert schedule(operator, "list")["often"]["problems"] == []
    assert gauge(operator, "age", "often", "trial") > 0 == gauge(operator, "overdue", "often", "trial")

    assert schedule(operator, "remove", "often") == {}

    def ended():
        jobs = json.loads(operator.run("jobs", "--json"))["jobs"]
        return all(job["ended"] for job in jobs) and jobs

    jobs = wait_until("all jobs have ended", ended, 60, 0.3)
    assert {job["state"] for job in jobs} == {"completed"}
    assert [job["kind"] for job in jobs].count("trial") == 1
    *kept, by_hand = sorted(backups(operator))
    assert len(kept) >= 2 and by_hand == "often-by-hand"
    operator.restore("collection books", kept[0], "--as", "again")
    with closing(MilvusClient(operator.server.uri)) as client:
        assert fingerprint(client, "again") == before


def test_failures_are_shown_and_a_schedule_comes_back_from_the_store(start_server, tmp_path):
    operator = Operator(start_server(), None)
    folder = str(tmp_path / "backups")
    schedule(operator, "add", "nightly", "--cron", "30 2 * * *", "--collection", "absent")
    for words, why in [
        (("add", "nightly", "--every", "1h"), "another schedule nightly"),
        (("add", "a b", "--every", "1h"), "name of a schedule"),
        (("add", "x"), "--every"),
        (("add", "x", "--cron", "0 24 * * *"), "no hour"),
        (("add", "x", "--every", "1h", "--keep", "yearly=1"), "hourly=24"),
        (("add", "x", "--every", "1h", "--to", "s3://key:secret@bucket"), "has no keys"),
        (("add", "x", "--every", "1h", "--storage-class", "GLACIER"), "must be thawed"),
        (("add", "x", "--every", "1h", "--storage-class", "Cool", "--to", "gs://b"), "one of NEARLINE"),
        (("add", "x", "--every", "1h", "--storage-class", "Cool", "--to", folder), "a folder has no storage"),
        (("add", "x", "--every", "1h", "--storage-class", "Cool"), "own store"),
        (("remove", "x"), "no schedule x"),
    ]:
        with pytest.raises(RuntimeError, match=why):
            schedule(operator, *words)
    failed = "nightly: the last backup has failed"
    wait_until("it has failed", lambda: failed in operator.run("backup", "schedule", "list"), 60, 0.3)
    assert gauge(operator, "overdue", "nightly", "backup") > 0

    operator.server.kill9()
    objects = str(operator.server.data_dir / "objects")
    made = run_holdfast("bootstrap", "--from", objects, "--data-dir", str(tmp_path / "new"), timeout=120)
    assert made.returncode == 0, made.stderr
    assert schedule(Operator(start_server(name="new"), None), "list")["nightly"]["when"] == "30 2 * * *"


def test_a_failed_backup_holds_up_no_deletion_and_a_stalled_one_is_named(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri)) as client:
        client.create_collection("books", dimension=2)
        client.insert("books", [{"id": 1, "vector": [1.0, 1.0]}])
    with pytest.raises(RuntimeError, match="boks"):
        operator.create("typo", "--collection", "boks")
    delete = ("backup", "delete", "good", "--from", str(operator.folder))
    operator.create("good")
    operator.run(*delete)
    assert not list(operator.folder.glob("objects/*/*"))

    (operator.folder / "stalled").mkdir()
    (operator.folder / "stalled" / "begun").write_text("an attempt of a server that is gone")
    operator.create("good")
    with pytest.raises(RuntimeError, match="backup stalled is unfinished"):
        operator.run(*delete)
    schedule(operator, "add", "often", "--every", "1h", "--keep", "last=1", "--to", str(operator.folder))
    wait_until("it is named", lambda: "backup stalled is" in operator.run("backup", "schedule", "list"), 60, 0.3)


def test_the_schedule_of_a_replacement_server_spares_the_backups_of_the_lost_one(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri)) as client:
        client.create_collection("books", dimension=2, consistency_level="Strong")
        client.insert("books", [{"id": 1, "vector": [1.0, 1.0]}])
        before = fingerprint(client, "books")
    operator.create(of_lost_server := "daily-20200101T000000Z")
    operator.server.kill9()
    shutil.rmtree(operator.server.data_dir)
    operator.server.start()
    operator.create(own := "daily-20200102T000000Z")

    schedule(operator, "add", "daily", "--every", "1d", "--keep", "last=1", "--to", str(operator.folder))
    # The oldest backup expires first.
    wait_until("its own old backup has expired", lambda: own not in backups(operator), 90)
    operator.restore("collection books", of_lost_server)
    with closing(MilvusClient(operator.server.uri)) as client:
        assert fingerprint(client, "books") == before
