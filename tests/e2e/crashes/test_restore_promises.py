"""A restore that exits with 0 gives exactly the rows of its source, and the commands that it prints work as printed."""

import re

import pytest
from backups import moment
from files import files_with
from rest_rows import call, succeeds

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def printed(output: str, start: str) -> str:
    """The first command in the output that begins with these words."""
    return re.search(rf"holdfast {start}[^`\n]*", output)[0]


def of(tenant: str, rows: dict) -> dict:
    return {key: row for key, row in rows.items() if key[0] == tenant}


# Namespaces


@pytest.mark.parametrize("tenant", ['Bob\'s "$shop" \\ é', "--all"])
def test_the_printed_command_undoes_the_restore_of_a_namespace(site, tenant):
    site.create_with_namespaces("notes", (tenant, "other"))
    then, backup = site.rows("notes"), site.back_up("first")
    site.put([1, 8], "notes", namespace=tenant)
    site.put([1, 9], "notes", namespace="other")
    now = site.rows("notes")
    output = site.run("restore", "namespace", "--from", backup, "--", "notes", tenant)
    assert site.rows("notes") == of(tenant, then) | of("other", now)
    site.follow(printed(output, "restore namespace"))
    assert site.rows("notes") == now


def test_a_namespace_is_restored_into_a_collection_that_was_created_again(site):
    site.create_with_namespaces("notes", ("acme", "other"))
    then, backup = site.rows("notes"), site.back_up("first")
    site.on("notes", "collections/drop")
    site.create_with_namespaces("notes", ("acme",))
    site.put([9], "notes", namespace="acme")
    site.run("restore", "namespace", "notes", "acme", "--from", backup)
    assert site.rows("notes") == of("acme", then)


def test_a_namespace_is_restored_after_two_collections_have_swapped_their_names(site):
    for name in ("notes", "drafts"):
        site.create_with_namespaces(name, ("acme",))
    then, backup = site.rows("drafts"), site.back_up("first")
    for name, to in (("notes", "aside"), ("drafts", "notes"), ("aside", "drafts")):
        site.rename(name, to)
    done = site.attempt("restore", "namespace", "notes", "acme", "--from", backup)
    assert site.rows("notes") == then, done


def test_a_namespace_is_restored_from_a_backup_of_a_collection_without_namespaces(site):
    backup = site.back_up("first")
    site.on("books", "collections/drop")
    site.create_with_namespaces("books", ("acme",))
    now = site.rows("books")
    assert site.attempt("restore", "namespace", "books", "acme", "--from", backup).returncode == 1
    assert site.rows("books") == now


def test_a_namespace_is_restored_across_a_truncation_and_a_restore_in_place(site):
    site.create_with_namespaces("notes", ("acme", "other"), params={"shardsNum": 2})
    then, at = site.rows("notes"), moment()
    site.on("notes", "collections/truncate")
    site.put([7], "notes", namespace="acme")
    site.run("restore", "collection", "notes", "--from", site.back_up("first"))
    site.run("restore", "namespace", "notes", "acme", "--at", at)
    assert site.rows("notes") == of("acme", then)


def test_a_namespace_in_a_backup_has_deleted_rows_in_shared_segments(site):
    site.create_with_namespaces("notes", ("acme", "acme2", "acm"))
    site.on("notes", "collections/flush")
    site.on("notes", "namespaces/drop", namespaceName="acme")
    site.put([1], "notes", namespace="acme")
    then, backup = site.rows("notes"), site.back_up("first")
    site.put(range(4), "notes", namespace="acme")
    site.on("notes", "collections/release")
    site.run("restore", "namespace", "notes", "acme", "--from", backup)
    assert site.rows("notes") == then


def test_the_printed_command_undoes_the_drop_of_a_namespace(site):
    site.create_with_namespaces("notes", ("acme", "other"))
    then = site.rows("notes")
    site.on("notes", "namespaces/drop", namespaceName="acme")
    site.put([0], "notes", namespace="other")
    now = site.rows("notes")
    site.follow(printed(site.run("history", "notes"), "restore rows"))
    assert site.rows("notes") == of("acme", then) | now


def test_a_dropped_namespace_stays_dropped_in_every_later_copy(site):
    site.create_with_namespaces("notes", ("acme", "other"))
    site.on("notes", "collections/flush")
    site.put([5], "notes", namespace="acme")
    site.on("notes", "collections/release")
    site.on("notes", "namespaces/drop", namespaceName="acme")
    at = moment()
    site.server.kill9()
    site.server.start()
    now = site.rows("notes")
    assert not of("acme", now)
    site.divided |= {"default.branched", "default.past", "default.restored"}
    site.run("branch", "notes", "branched")
    site.run("restore", "collection", "notes", "--at", at, "--as", "past")
    site.run("restore", "collection", "notes", "--from", site.back_up("first"), "--as", "restored")
    assert [site.rows(name) for name in ("branched", "past", "restored")] == [now] * 3


# Encrypted rows


@pytest.mark.parametrize("what", ["namespace shop.notes acme", "collection shop.notes", "database shop", "cluster"])
def test_encrypted_rows_never_reach_a_plain_database_of_the_same_name(new_site, what):
    site = new_site(keys=("shop",))
    site.create_encrypted("shop", "file/shop")
    site.create_with_namespaces("shop.notes", ())
    label = site.put([1], "shop.notes", namespace="acme")
    backup = site.back_up("first")
    for name in ("books", "notes"):
        site.on(f"shop.{name}", "collections/drop")
    call(site, "databases/drop", dbName="shop")
    call(site, "databases/create", dbName="shop")
    site.create_with_namespaces("shop.notes", ())
    assert site.attempt("restore", *what.split(), "--from", backup).returncode == 1
    assert not files_with(site.server.data_dir / "objects", label.encode())


@pytest.mark.parametrize(
    "what",
    [
        "dropped --database shop",
        "dropped shop.books",
        "collection shop.books --at THEN",
        "database shop --at THEN",
        "cluster --at THEN",
        "rows shop.books --filter id>0 --namespace acme --at THEN",
        "namespace shop.books acme --at THEN",
    ],
)
def test_dropped_encrypted_rows_never_reach_a_plain_database_of_the_same_name(new_site, what):
    site = new_site(keys=("shop",))
    call(site, "databases/create", dbName="shop", properties={"cipher.enabled": "true", "cipher.key": "file/shop"})
    site.create_with_namespaces("shop.books", ())
    label, then = site.put([9], "shop.books", namespace="acme"), moment()
    site.on("shop.books", "collections/drop")
    call(site, "databases/drop", dbName="shop")
    call(site, "databases/create", dbName="shop")
    if "acme" in what:
        site.create_with_namespaces("shop.books", ())
    done = site.attempt("restore", *what.replace("THEN", then).split())
    assert done.returncode == 1, done
    assert "its rows are encrypted" in done.stdout + done.stderr
    assert not files_with(site.server.data_dir / "objects", label.encode()), done


def test_a_database_that_was_encrypted_the_first_time_comes_back_encrypted(new_site):
    site = new_site(keys=("shop",))
    site.create_encrypted("shop", "file/shop")
    label, then = site.put([9], "shop.books"), site.collections()
    site.on("shop.books", "collections/drop")
    call(site, "databases/drop", dbName="shop")
    call(site, "databases/create", dbName="shop")
    site.create("shop.papers")
    then |= site.collections()
    site.on("shop.papers", "collections/drop")
    call(site, "databases/drop", dbName="shop")
    site.run("restore", "dropped", "--database", "shop")
    assert site.collections() == then
    assert not files_with(site.server.data_dir / "objects", label.encode())


def test_a_dry_run_fails_if_no_root_key_can_wrap_an_empty_database(new_site):
    site = new_site(keys=("shop",))
    site.create()
    call(site, "databases/create", dbName="shop", properties={"cipher.enabled": "true", "cipher.key": "file/shop"})
    words = ("restore", "cluster", "--from", site.back_up("first"))
    other = new_site("other")
    dry, real = other.attempt(*words, "--dry-run"), other.attempt(*words)
    assert (dry.returncode, real.returncode) == (1, 1), (dry, real)


def test_a_plain_backup_is_restored_after_its_database_was_encrypted(new_site):
    site = new_site(keys=("shop",))
    site.create_with_namespaces("notes", ())
    label = site.put([1], "notes", namespace="acme")
    backup = site.back_up("first")
    site.on("notes", "collections/truncate")
    site.run("encryption", "encrypt", "default", "--key", "file/shop")
    site.run("store", "erase", "notes")
    site.run("restore", "namespace", "notes", "acme", "--from", backup)
    site.run("restore", "collection", "notes", "--from", backup, "--as", "copy")
    assert not files_with(site.server.data_dir / "objects", label.encode())


# Collections and databases


def test_a_cluster_is_restored_after_two_collections_have_swapped_their_names(site):
    site.create("papers", range(10, 13))
    site.on("books", "aliases/create", aliasName="live")
    then, backup = site.collections(), site.back_up("first")
    for name, to in (("books", "aside"), ("papers", "books"), ("aside", "papers")):
        site.rename(name, to)
    site.run("restore", "cluster", "--from", backup)
    assert then.items() <= site.collections().items()


def test_the_printed_command_undoes_a_restore_in_another_database(site):
    call(site, "databases/create", dbName="shop")
    site.create("shop.books")
    backup = site.back_up("first")
    site.run("restore", "collection", "books", "--from", backup)
    site.put([8])
    site.put([9], "shop.books")
    now = site.collections()
    site.follow(printed(site.run("restore", "database", "shop", "--from", backup), "restore undo"))
    assert now.items() <= site.collections().items()


def test_a_restore_is_undone_after_another_collection_has_taken_the_name_of_the_kept_one(site):
    site.run("restore", "collection", "books", "--from", site.back_up("first"))
    [kept] = set(call(site, "collections/list")) - {"books"}
    then = site.rows("books")
    site.on(kept, "collections/drop")
    site.create(kept, range(20, 22))
    done = site.attempt("restore", "undo", "books")
    assert site.rows("books") == then, done


def test_a_database_is_restored_to_a_moment_before_a_collection_moved_away(site):
    for name in ("shop", "attic"):
        call(site, "databases/create", dbName=name)
    site.create("shop.books")
    then, at = site.rows("shop.books"), moment()
    site.rename("shop.books", "attic.books")
    site.put([9], "attic.books")
    now = site.rows("attic.books")
    site.run("restore", "database", "shop", "--at", at)
    assert (site.rows("shop.books"), site.rows("attic.books")) == (then, now)


def test_a_database_that_was_dropped_twice_comes_back_with_the_collections_of_both(site):
    then = site.collections()
    for name in ("earlier", "later"):
        call(site, "databases/create", dbName="shop")
        site.create(f"shop.{name}")
        then |= site.collections()
        site.on(f"shop.{name}", "collections/drop")
        call(site, "databases/drop", dbName="shop")
    site.run("restore", "dropped", "--database", "shop")
    assert site.collections() == then


def test_a_dry_run_fails_if_the_restore_would(site):
    backup = site.back_up("first")
    site.rename("books", "papers")
    site.on("papers", "aliases/create", aliasName="books")
    words = ("restore", "cluster", "--from", backup)
    dry, real = site.attempt(*words, "--dry-run"), site.attempt(*words)
    assert (dry.returncode, real.returncode) == (1, 1), (dry, real)


def test_a_database_that_the_backup_lacks_is_refused(site):
    site.create("papers")
    backup = site.back_up("part", "--collection", "papers")
    done = site.attempt("restore", "database", "nowhere", "--from", backup)
    assert done.returncode == 1, done
    assert not succeeds(lambda: call(site, "databases/describe", dbName="nowhere"))
