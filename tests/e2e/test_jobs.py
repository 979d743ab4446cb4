"""Jobs: they survive their coordinator, and `holdfast jobs` lists, shows and cancels them."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from backups import Operator, fingerprint
from cluster import run_cluster, share_folder
from file_lease import leased
from pymilvus import MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

PASSWORD = "correct-horse-battery"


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


@pytest.fixture
def cluster(tmp_path, _servers):
    """A cluster whose coordinators have no other role."""
    others = (("server", zone, "log-node,stream-node,query-node,worker,proxy") for zone in (1, 2, 3))
    layout = (*others, ("coordinator", 1, "coordinator"), ("coordinator", 2, "coordinator"))
    with run_cluster(tmp_path, layout, _servers, share_folder) as running:
        yield running


@pytest.mark.slow
def test_the_next_coordinator_goes_on_with_a_restore(cluster, tmp_path):
    proxy = cluster.with_role("proxy")[0]
    with closing(MilvusClient(proxy.uri)) as client:
        restore_through(cluster.active_coordinator().kill9, Operator(proxy, tmp_path / "backups"), client)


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
    assert "1 of 1 rows are stored" in operator.run("jobs", "show", str(imported), *root)
    for words, why in [(("cancel", str(imported)), "has completed already"), (("show", "7"), "there is no job 7")]:
        with pytest.raises(RuntimeError, match=why):
            operator.run("jobs", *words, *root)
    operator.server.stop()
    lines = [json.loads(line) for line in audit.read_text().splitlines()]
    cancels = [
        (it["user"], it["result"]) for it in lines if (it["call"], it["subject"]) == ("CancelJob", f"job {backup}")
    ]
    assert cancels == [("app", "permission_denied"), ("root", "ok")]
