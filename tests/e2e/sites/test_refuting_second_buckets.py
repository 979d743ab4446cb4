"""Mishaps of a second bucket, after which a safe verdict must still be true."""

import shutil
from functools import partial

import pytest
from backups import moment
from refuting_copies import (
    ENCRYPTED,
    Mirrored,
    add_key,
    add_user,
    contents,
    definitions,
    flush,
    go_back,
    import_rows,
    manifests,
    objects,
    operate,
    records,
    replace,
    safe_verdict,
    swap,
    wait_until_whole,
    write,
)
from regions import TIMEOUT
from rest_rows import call, create, delete
from second_bucket import bootstrap, last_record
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

#: The problem of a second bucket that has another history.
REFUSED = "second bucket: .* is left as it is"


@pytest.fixture
def mirrored(tmp_path, start_server):
    return partial(Mirrored, tmp_path, start_server)


@pytest.fixture
def site(mirrored):
    """A server with a second bucket, and three rows in `books`."""
    running = mirrored()
    create(running.server)
    write(running.server, range(3), "first")
    running.settle()
    return running


def test_the_second_bucket_loses_its_newest_definitions_which_drop_a_user(site):
    add_user(site.server, "leaver")
    site.settle()
    before = definitions(site.second)
    call(site.server, "users/drop", userName="leaver")
    wait_until("the drop is copied", lambda: definitions(site.second) != before, TIMEOUT)
    wait_until_whole(site.server)
    for path in set(definitions(site.second)) - set(before):
        path.unlink()
    site.lose()


def test_the_newest_definition_in_the_second_bucket_gets_the_bytes_of_the_one_before(site):
    create(site.server, "notes")
    call(site.server, "aliases/create", collectionName="books", aliasName="current")
    site.settle()
    before = definitions(site.second)
    call(site.server, "aliases/alter", collectionName="notes", aliasName="current")
    wait_until("the change is copied", lambda: definitions(site.second) != before, TIMEOUT)
    wait_until_whole(site.server)
    *_, older, newest = definitions(site.second)
    replace(newest, older.read_bytes())
    site.lose(altered=True)


def test_the_newest_archived_records_in_the_second_bucket_are_cut_to_nothing(site):
    write(site.server, range(3, 6), "second")
    site.settle()
    replace(records(site.second)[-1], b"")
    site.lose()


def test_the_second_bucket_loses_one_archived_delete_while_the_server_is_down(site):
    before = records(site.second)
    delete(site.server, [1])
    site.settle()
    lost = next(path for path in records(site.second) if path not in before)
    write(site.server, [5], "later")
    site.settle()
    had = contents(site.server)
    site.server.kill9()
    lost.unlink()
    site.server.start()
    site.lose(had)


def test_the_second_bucket_goes_back_to_before_an_import_a_truncation_and_a_trim(site):
    snapshot = site.snapshot(site.second)
    call(site.server, "collections/truncate", collectionName="books")
    import_rows(site.server, range(10, 15), "imported")
    write(site.server, [20], "later")
    add_user(site.server, "newcomer")
    site.settle()
    operate(site.server, "store", "trim", "--keep", "0s")
    site.settle()
    had = contents(site.server)
    go_back(site.second, snapshot)
    site.lose(had)


def test_the_second_bucket_loses_the_manifests_of_an_import(site):
    flush(site.server)
    site.settle()
    before = manifests(site.second, site.server)
    import_rows(site.server, range(10, 15), "imported")
    site.settle()
    had, lost = contents(site.server), set(manifests(site.second, site.server)) - set(before)
    assert lost
    for path in lost:
        path.unlink()
    site.lose(had)


def test_the_manifest_of_a_branch_in_the_second_bucket_gets_the_bytes_of_another_branch(site):
    flush(site.server)
    operate(site.server, "branch", "books", "early")
    write(site.server, range(3), "second")
    flush(site.server)
    operate(site.server, "branch", "books", "late")
    site.settle()
    had = contents(site.server)
    early, late = (manifests(site.second, site.server, name)[-1] for name in ("early", "late"))
    replace(late, early.read_bytes())
    site.lose(had, altered=True)


def test_two_collections_swap_files_of_one_size_in_the_second_bucket(mirrored):
    site = mirrored()
    for name in ("books", "notes"):
        create(site.server, name)
        write(site.server, range(5), name, name)
        flush(site.server, name)
    site.settle()
    had = contents(site.server)
    one, other = (path for path in objects(site.second / "data") if path.name == "columns.arrow")
    assert one.stat().st_size == other.stat().st_size
    swap(one, other)
    site.lose(had, altered=True)


def test_a_clone_of_the_server_writes_to_the_same_second_bucket(site, start_server):
    clone = start_server(name="clone", data_dir=site.snapshot(site.server.data_dir), env=site.env)
    for key in range(3, 9):
        write(clone, [key], "clone")
        write(site.server, [key], "original")
    write(clone, range(20, 25), "clone")
    flush(clone)

    def has_copied_or_is_refused() -> bool:
        found = safe_verdict(clone, REFUSED)
        return found is None or found["recovery"]["loss_records"] == 0

    # No verdict can know what the clone will write after it.
    wait_until("the clone has copied its records, or is refused", has_copied_or_is_refused, TIMEOUT)
    clone.kill9()
    site.lose(cause=REFUSED)


def test_a_rehearsal_without_isolation_uses_the_second_bucket_of_the_running_server(site, start_server, tmp_path):
    assert bootstrap(site.second, tmp_path / "rehearsal").returncode == 0
    rehearsal = start_server(name="rehearsal", env=site.env)
    write(rehearsal, range(10, 15), "rehearsal")
    add_user(rehearsal, "rehearser")
    wait_until_whole(rehearsal)
    rehearsal.kill9()
    write(site.server, [3], "original")
    site.lose(cause=REFUSED)


def test_the_second_bucket_gets_the_archived_records_of_a_clone(site, start_server, tmp_path):
    site.server.stop()
    shutil.copytree(site.server.data_dir, tmp_path / "clone")
    shutil.copytree(site.second, tmp_path / "other")
    clone = start_server(name="clone", env=site.env | {"HOLDFAST_SECOND_BUCKET__LOCATION": str(tmp_path / "other")})
    site.server.start()
    write(site.server, range(3, 6), "original")
    site.settle()
    write(clone, range(3, 16), "clone")
    wait_until_whole(clone)
    clone.kill9()
    assert last_record(tmp_path / "other", 0) > last_record(site.second, 0)
    had = contents(site.server)
    shutil.copytree(tmp_path / "other" / "archive", site.second / "archive", dirs_exist_ok=True)
    site.lose(had, altered=True, cause=REFUSED)


def test_the_second_bucket_goes_back_to_before_a_root_key_was_replaced_and_destroyed(site, tmp_path):
    old, _ = (add_key(tmp_path / "keys", name) for name in ("old", "new"))
    call(site.server, "databases/create", dbName="shop", properties=ENCRYPTED)
    call(site.server, "collections/create", dbName="shop", collectionName="books", dimension=2)
    write(site.server, range(3), "old", dbName="shop")
    flush(site.server, dbName="shop")
    site.settle()
    snapshot = site.snapshot(site.second)
    operate(site.server, "encryption", "rewrap", "shop", "--key", "file/new")
    operate(site.server, "encryption", "rotate", "shop")
    write(site.server, range(2, 5), "new", dbName="shop")
    site.settle()
    old.unlink()
    had = contents(site.server)
    go_back(site.second, snapshot)
    site.lose(had)


def test_a_renewed_second_bucket_goes_back_to_the_history_that_was_refused(site, tmp_path):
    snapshot = site.snapshot(site.server.data_dir)
    write(site.server, range(3, 6), "abandoned")
    site.settle()
    site.server.stop()
    refused = shutil.copytree(site.second, tmp_path / "refused")
    go_back(site.server.data_dir, snapshot)
    site.server.start()
    wait_until("it is refused", lambda: "renew-second-bucket" in operate(site.server, "ctl", "check"), TIMEOUT)
    operate(site.server, "store", "renew-second-bucket")
    write(site.server, range(3, 6), "kept")
    site.settle()
    had = contents(site.server)
    go_back(site.second, refused)
    site.lose(had, cause=REFUSED)


def test_a_short_retention_outlives_the_purged_parent_of_a_branch_and_of_a_restore(mirrored):
    hasty = {"HOLDFAST_COORDINATOR__GC_INTERVAL": "1s", "HOLDFAST_STREAM_NODE__ARCHIVE_CLEANUP_INTERVAL": "1s"}
    site = mirrored(HOLDFAST_SECOND_BUCKET__RETENTION="1s", **hasty)
    create(site.server)
    import_rows(site.server, range(5), "imported")
    write(site.server, [5], "logged")
    site.settle()
    before = moment()
    delete(site.server, [1, 5])
    operate(site.server, "branch", "books", "twig")
    operate(site.server, "restore", "collection", "books", "--at", before, "--as", "earlier")
    call(site.server, "collections/drop", collectionName="books")
    call(site.server, "collections/rename", collectionName="earlier", newCollectionName="books")
    operate(site.server, "store", "purge", "books", "--dropped")
    operate(site.server, "store", "trim", "--keep", "0s")
    write(site.server, [6], "later", "twig")
    site.settle()
    site.lose()


def test_a_clone_writes_to_the_second_bucket_of_an_idle_server(site, start_server):
    clone = start_server(name="clone", data_dir=site.snapshot(site.server.data_dir), env=site.env)
    write(clone, range(2, 6), "clone")
    wait_until_whole(clone)
    clone.kill9()
    site.lose(cause=REFUSED)


def test_a_rehearsal_without_isolation_only_writes_rows_while_the_server_is_idle(site, start_server, tmp_path):
    assert bootstrap(site.second, tmp_path / "rehearsal").returncode == 0
    rehearsal = start_server(name="rehearsal", env=site.env)
    write(rehearsal, range(2, 6), "rehearsal")
    wait_until_whole(rehearsal)
    rehearsal.kill9()
    site.lose(cause=REFUSED)


def test_a_clone_has_flushed_into_the_second_bucket_while_the_server_was_down(site, start_server, tmp_path):
    site.server.stop()
    shutil.copytree(site.server.data_dir, tmp_path / "clone")
    clone = start_server(name="clone", env=site.env)
    write(clone, range(2, 6), "clone")
    flush(clone)
    wait_until_whole(clone)
    clone.kill9()
    site.server.start()
    write(site.server, range(2, 12), "original")
    site.lose()


def test_the_second_bucket_loses_a_trimmed_delete_and_the_manifests_that_have_it(site):
    before = records(site.second)
    delete(site.server, [1])
    flush(site.server)
    site.settle()
    operate(site.server, "store", "trim", "--keep", "0s")
    site.settle()
    had = contents(site.server)
    for path in [*(set(records(site.second)) - set(before)), *manifests(site.second, site.server)]:
        path.unlink()
    site.lose(had)


def test_the_server_goes_back_and_writes_past_a_second_bucket_that_was_not_mounted(site, tmp_path):
    snapshot = site.snapshot(site.server.data_dir)
    write(site.server, range(3, 6), "abandoned")
    site.settle()
    site.server.kill9()
    go_back(site.server.data_dir, snapshot)
    # The operator has the server fill the empty mount point, which the volume then hides.
    volume = site.second.rename(tmp_path / "volume")
    site.server.start()
    wait_until("it is refused", lambda: "has vanished" in operate(site.server, "ctl", "status"))
    operate(site.server, "store", "renew-second-bucket")
    write(site.server, range(3, 6), "kept")
    site.settle()
    had = contents(site.server)
    go_back(site.second, volume)
    site.lose(had, cause=REFUSED)


def test_the_path_of_the_second_bucket_has_spaces_and_quotes(mirrored, tmp_path):
    site = mirrored(HOLDFAST_SECOND_BUCKET__LOCATION=str(tmp_path / "Bob's second copy"))
    create(site.server)
    write(site.server, range(3), "first")
    wait_until_whole(site.server)
    site.lose()
