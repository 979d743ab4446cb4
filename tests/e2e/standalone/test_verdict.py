"""The verdict of a single server, and what retention keeps whatever its rules say."""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import Operator
from files import files_in
from rest_rows import call, create, delete, put, rows
from s3 import ACCESS_KEY, BUCKET, S3, SECRET_KEY
from server import run_holdfast, wait_until
from verdict import follow_advice, verdict

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture
def operator(start_server, tmp_path):
    server = start_server()
    create(server)
    put(server, range(100), "first")
    return Operator(server, tmp_path / "the backups")


def add_schedule(operator, *flags: str) -> None:
    rules = ["--every", "1s", "--keep", "last=1", *flags]
    added = operator.run("backup", "schedule", "add", "often", *rules, "--to", str(operator.folder))
    assert f"note: {operator.folder} is on this server's own disk" in added


def backups(operator) -> list[str]:
    return sorted(it.parent.name for it in operator.folder.glob("*/backup"))


def wait_for_rounds(operator) -> None:
    """Waits until the schedule has made a further backup, and has deleted it again."""
    known = set(backups(operator))
    made = wait_until("a backup is made", lambda: set(backups(operator)) - known, 60)
    wait_until("it has expired", lambda: made.isdisjoint(backups(operator)), 60)


def test_the_advice_leads_to_a_safe_server_and_its_command_recovers(operator, start_server, tmp_path):
    first_line = "NOT SAFE: if this site vanished now, everything would be lost\n"
    assert operator.run("ctl", "check").startswith(first_line)
    assert first_line in operator.run("status")
    with pytest.raises(RuntimeError, match="the verdict is unsafe"):
        operator.run("ctl", "check", "--expect", "safe")

    [note] = operator.create("first")["notes"]
    assert note.startswith(f"{operator.folder} is on this server's own disk")
    follow_advice(operator.run, "unknown", "test restore")
    largest = max(files_in(operator.folder / "objects"), key=lambda it: it.stat().st_size)
    largest.unlink()
    follow_advice(operator.run, "unsafe", "is missing")
    assert operator.run("ctl", "check", "--expect", "safe").startswith("SAFE: ")
    wait_until("the metric agrees", lambda: operator.server.metric("holdfast_verdict", state="safe") == 1, 60)

    recovery = verdict(operator.run)["recovery"]
    assert recovery["assumes"] == f"{recovery['source']}, which is on this server's own disk, outlives this site"
    command = recovery["command"].replace("NEW_DIR", str(tmp_path / "new"))
    operator.server.kill9()
    assert run_holdfast(*shlex.split(command)[1:]).returncode == 0
    assert len(rows(start_server(name="new", data_dir=tmp_path / "new"))) == 100


def test_damage_in_one_backup_counts_for_all_that_share_the_object(operator):
    call(operator.server, "collections/flush", collectionName="books")
    operator.create("older")
    operator.create("newer")
    largest = max(files_in(operator.folder / "objects"), key=lambda it: it.stat().st_size)
    largest.write_bytes(largest.read_bytes()[::-1])
    with pytest.raises(RuntimeError, match="damaged"):
        operator.run("backup", "verify", str(operator.folder / "older"))
    operator.server.restart()
    assert verdict(operator.run)["loss"] == "everything"


def test_damage_that_a_scrub_has_found_counts_after_a_restart(operator):
    call(operator.server, "collections/flush", collectionName="books")
    largest = max(files_in(operator.server.data_dir / "objects" / "data"), key=lambda it: it.stat().st_size)
    intact = largest.read_bytes()
    # The file keeps its length, because a server ends if a file shrinks while it is being opened.
    with largest.open("r+b") as file:
        file.write(intact[::-1])
    with pytest.raises(RuntimeError, match="damage"):
        operator.run("store", "scrub")
    operator.server.restart()
    assert "objects are damaged" in json.dumps(verdict(operator.run))
    assert operator.server.metric("holdfast_scrub_damaged_objects") == 1
    largest.write_bytes(intact)
    operator.run("store", "scrub")
    assert "objects are damaged" not in json.dumps(verdict(operator.run))


def test_the_newest_tested_backup_does_not_expire(operator):
    add_schedule(operator, "--test-restore-every", "1d")
    wait_until("a test has passed", lambda: verdict(operator.run)["state"] == "safe", 60, 0.5)
    tested = backups(operator)[0]
    wait_for_rounds(operator)
    assert tested in backups(operator)


def test_a_backup_without_most_rows_displaces_nothing(operator):
    add_schedule(operator)
    wait_until("there is a backup", lambda: backups(operator), 60)
    delete(operator.server, range(60))
    wait_until("it is noticed", lambda: operator.server.metric("holdfast_schedule_shrunk", schedule="often"), 60)
    wait_for_rounds(operator)
    whole = backups(operator)[0]
    assert "less than half of the 100 rows" in json.dumps(verdict(operator.run))
    operator.restore("collection books", whole)
    assert len(rows(operator.server)) == 100
    wait_until("it expires when the rows are back", lambda: whole not in backups(operator), 60)


def test_a_backup_stays_while_another_server_restores_it(operator, start_server):
    other = Operator(start_server(name="other"), operator.folder)
    add_schedule(operator)

    def begin_restore():
        for name in backups(operator)[-1:]:
            restoring = pool.submit(other.restore, "cluster", name, "--rate", "10B")
            wait_until("it has begun", lambda it=restoring: it.done() or any(operator.folder.glob("*/hold-*")), 60)
            return not restoring.done() and name
        return None

    with ThreadPoolExecutor() as pool:
        try:
            name = wait_until("a restore runs", begin_restore, 60)
            wait_for_rounds(operator)
            assert name in backups(operator)
            with pytest.raises(RuntimeError, match="is being restored"):
                operator.run("backup", "delete", str(operator.folder / name))
        finally:
            for job in json.loads(other.run("jobs", "--json"))["jobs"]:
                run_holdfast("jobs", "cancel", str(job["id"]), "--server", other.server.grpc_address)
    wait_until("it expires after the restore", lambda: name not in backups(operator), 60)


def test_a_bootstrap_says_that_rows_expire(operator, tmp_path):
    ttl = {"collection.ttl.seconds": 3600}
    call(operator.server, "collections/alter_properties", collectionName="books", properties=ttl)
    operator.create("only")
    done = run_holdfast("bootstrap", "--from", str(operator.folder / "only"), "--data-dir", str(tmp_path / "new"))
    assert "rows of collection default.books expire" in done.stdout


def test_a_named_second_bucket_counts_until_it_is_emptied(start_server, tmp_path, request):
    s3 = S3(tmp_path).start()
    request.addfinalizer(s3.stop)
    (login := tmp_path / "login").write_text(
        f"[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n"
    )
    settings = {"BUCKET": BUCKET, "ENDPOINT": s3.endpoint, "CREDENTIALS_FILE": str(login)}
    named = {f"HOLDFAST_STORE__BACKUP_LOCATIONS__FAR__{name}": value for name, value in settings.items()}
    operator = Operator(start_server(env=named | {"HOLDFAST_SECOND_BUCKET__LOCATION": "far"}), None)
    wait_until("it is safe", lambda: verdict(operator.run)["state"] == "safe", 60, 0.2)
    assert json.loads(operator.run("encryption", "status", "--json"))["other_root_keys_are_unused"]
    command = verdict(operator.run)["recovery"]["command"].replace("NEW_DIR", str(tmp_path / "new"))
    # The variables below name the location, so the file may be empty.
    (tmp_path / "settings.toml").touch()
    command = command.replace("FILE", str(tmp_path / "settings.toml"))
    done = run_holdfast(*shlex.split(command)[1:], "--isolated", env=named)
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith(f"--config {tmp_path}/settings.toml\n")
    for name in s3.names():
        s3.client().delete_object(Bucket=BUCKET, Key=name)
    assert verdict(operator.run)["loss"] == "everything"
    wait_until("it is filled again", lambda: verdict(operator.run)["state"] == "safe", 60, 0.2)
    assert s3.names()


def test_a_second_bucket_beside_the_data_is_said_to_be_there(start_server, tmp_path):
    (folder := tmp_path / "second").mkdir()
    operator = Operator(start_server(env={"HOLDFAST_SECOND_BUCKET__LOCATION": str(folder)}), None)
    recovery = wait_until("the second bucket counts", lambda: verdict(operator.run)["recovery"], 60)
    assert recovery["assumes"].startswith(f"{folder}, which is on this server's own disk,")
