"""Whatever has happened to root keys and users, the command of a safe verdict loses no more than it said."""

import os
import re
import shutil

import pytest
from disaster import swap
from encrypted_shop import wait_for_locked
from rest_rows import call, succeeds
from server import StartFailed
from verdict import verdict, wait_until_safe

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


# Root keys


def test_the_old_root_key_is_destroyed_after_a_rewrap_and_a_rotation(new_site):
    site = new_site(keys=("old", "new"))
    site.create_encrypted("shop", "file/old")
    site.on("shop.books", "collections/flush")
    site.protect()
    site.run("encryption", "rewrap", "shop", "--key", "file/new")
    site.back_up("second")
    site.run("encryption", "rotate", "shop")
    site.put([9], "shop.books")
    (site.keys / "old").unlink()
    site.lose()


def test_a_root_key_is_overwritten_after_a_rewrap(new_site):
    site = new_site(keys=("old", "new"))
    site.create_encrypted("shop", "file/old")
    site.protect()
    site.run("encryption", "rewrap", "shop", "--key", "file/new")
    wait_until_safe(site.run)
    (site.keys / "old").write_bytes(os.urandom(32))
    site.is_unsafe("the file has the wrong key")


def test_only_the_recovery_key_is_left_under_another_name(new_site):
    site = new_site(keys=("shop", "recovery"))
    site.create_encrypted("shop", "file/shop,file/recovery")
    site.protect()
    (site.keys / "recovery").rename(site.keys / "from the safe")
    (site.keys / "shop").unlink()
    site.lose()


def test_a_database_is_locked_during_the_newest_backup(new_site):
    site = new_site(keys=("shop",))
    site.create()
    site.create_encrypted("shop", "file/shop")
    site.protect()
    site.put([9], "shop.books")
    (site.keys / "shop").rename(site.root / "away")
    wait_for_locked(site.server, 1)
    assert site.attempt("backup", "create", site.folder / "second").returncode == 1
    (site.root / "away").rename(site.keys / "shop")
    wait_for_locked(site.server, 0)
    site.is_unsafe("backup second is partial")


def test_the_key_of_an_empty_database_is_destroyed_with_it(new_site):
    site = new_site(keys=("shop",))
    site.create()
    site.create_encrypted("shop", "file/shop")
    site.on("shop.books", "collections/drop")
    site.protect()
    call(site, "databases/drop", dbName="shop")
    (site.keys / "shop").unlink()
    site.is_unsafe("root key file/shop: the file is missing")


def test_an_encrypted_database_has_no_collection_yet(new_site):
    site = new_site(keys=("shop",))
    site.create()
    call(site, "databases/create", dbName="shop", properties={"cipher.enabled": "true", "cipher.key": "file/shop"})
    site.protect()
    site.lose()


def test_only_the_recovery_key_is_left(new_site):
    site = new_site(keys=("shop", "recovery"))
    site.create_encrypted("shop", "file/shop,file/recovery")
    site.protect()
    (site.keys / "shop").unlink()
    site.lose()


@pytest.mark.parametrize("name", ["shop-2026", "shop (2026)", ".shop"])
def test_the_only_root_key_is_renamed(new_site, name):
    site = new_site(keys=("shop",))
    site.create_encrypted("shop", "file/shop")
    site.protect()
    (site.keys / "shop").rename(site.keys / name)
    site.lose()
    site.run("encryption", "rewrap", "shop")
    site.server.restart()
    assert len(site.rows("shop.books")) == 5


def test_the_files_of_two_root_keys_are_swapped(new_site):
    site = new_site(keys=("shop", "bank"))
    for name in ("shop", "bank"):
        site.create_encrypted(name, f"file/{name}")
    site.protect()
    swap(site.keys / "shop", site.keys / "bank")
    site.lose()


def test_a_tenant_is_dropped_and_its_root_key_destroyed(new_site):
    site = new_site(keys=("shop",))
    site.create()
    site.create_encrypted("shop", "file/shop")
    site.protect()
    site.on("shop.books", "collections/drop")
    call(site, "databases/drop", dbName="shop")
    (site.keys / "shop").unlink()
    site.is_unsafe("root key file/shop: the file is missing")


def test_the_only_encrypted_database_is_dropped_and_its_root_key_kept(new_site):
    site = new_site(keys=("shop",))
    site.create()
    site.create_encrypted("shop", "file/shop")
    site.protect()
    site.on("shop.books", "collections/drop")
    call(site, "databases/drop", dbName="shop")
    assert site.lose()["lacks"] == ["changes to the database shop", "changes to the collection shop.books"]


def test_a_plain_database_is_encrypted_between_two_backups(new_site):
    site = new_site(keys=("shop",))
    site.create()
    site.on("books", "collections/flush")
    site.put([8])
    site.protect()
    site.run("encryption", "encrypt", "default", "--key", "file/shop")
    site.put([9])
    site.back_up("second")
    site.lose()


def test_a_database_is_created_again_with_another_key_of_the_same_name(new_site):
    site = new_site(keys=("shop",))
    site.create_encrypted("shop", "file/shop")
    site.on("shop.books", "collections/flush")
    site.protect()
    site.on("shop.books", "collections/drop")
    call(site, "databases/drop", dbName="shop")
    (site.keys / "shop").write_bytes(os.urandom(32))
    site.create_encrypted("shop", "file/shop")
    site.back_up("second")
    site.lose()


def test_the_root_keys_are_kept_in_the_data_directory(new_site):
    site = new_site(keys=("shop",))
    site.create_encrypted("shop", "file/shop")
    site.protect()
    site.server.stop()
    inside = site.keys.rename(site.server.data_dir / "keys")
    site.config.write_text(f'[encryption]\nkey_dir = "{inside}"\n')
    with pytest.raises(StartFailed, match="key_dir: it is inside"):
        site.server.start()


def test_a_database_is_rewrapped_and_the_old_key_is_put_aside_in_the_folder(new_site):
    site = new_site(keys=("old", "new"))
    site.create_encrypted("shop", "file/old")
    site.protect()
    site.run("encryption", "rewrap", "shop", "--key", "file/new")
    (site.keys / "old").rename(site.keys / "old.retired")
    (site.keys / "old").write_bytes(os.urandom(32))
    site.lose()


def test_the_default_key_of_the_settings_is_destroyed_after_a_rewrap(new_site):
    site = new_site(keys=("old", "new"))
    site.config.write_text(site.config.read_text() + 'default_key = "file/old"\n')
    site.server.restart()
    site.run("encryption", "encrypt", "default", "--key", "file/old")
    site.create()
    site.protect()
    site.run("encryption", "rewrap", "default", "--key", "file/new")
    site.run("backup", "delete", site.folder / "first")
    (site.keys / "old").unlink()
    site.protect("second")
    site.lose()


def test_a_plain_database_is_older_than_the_default_key(new_site):
    site = new_site(keys=("later",))
    call(site, "databases/create", dbName="shop")
    site.create("shop.books")
    site.config.write_text(site.config.read_text() + 'default_key = "file/later"\n')
    site.server.restart()
    site.protect()
    site.lose()


def test_a_key_that_is_safe_to_destroy_is_needed_by_no_copy(new_site):
    site = new_site(keys=("old", "new"))
    site.create_encrypted("shop", "file/old")
    site.create_encrypted("gone", "file/old")
    before = site.rows("gone.books")
    site.on("gone.books", "collections/drop")
    call(site, "databases/drop", dbName="gone")
    site.run("encryption", "rewrap", "shop", "--key", "file/new")
    if "file/old" not in site.run("encryption", "status"):
        (site.keys / "old").unlink()
        site.server.restart()
    site.run("restore", "dropped", "--database", "gone")
    assert site.rows("gone.books") == before


def test_a_key_is_needed_by_a_backup_in_a_location_that_was_used_long_ago(new_site):
    site = new_site(keys=("old", "new"))
    site.create_encrypted("shop", "file/old")
    site.back_up("archived")
    site.run("encryption", "rewrap", "shop", "--key", "file/new")
    for day in range(17):
        site.run("backup", "create", site.root / f"day-{day}" / "nightly")
    status = site.run("encryption", "status")
    assert re.search(r"^file/old .* no +backup archived in ", status, re.MULTILINE), status
    shutil.rmtree(site.folder)
    status = site.run("encryption", "status")
    assert "file/old" not in status
    assert re.search(r"^any other .* yes ", status, re.MULTILINE), status


# Users


def test_a_user_is_dropped_and_created_again(new_site):
    site = new_site(logins=True)
    site.create()
    call(site, "users/create", userName="app", password="the first password")
    site.protect()
    call(site, "users/drop", userName="app")
    call(site, "users/create", userName="app", password="the second password")
    call(site, "users/grant_role", userName="app", roleName="admin")
    assert site.lose()["lacks"] == ["changes to the user app"]


def test_a_grant_is_revoked_and_a_privilege_group_widened(new_site):
    site = new_site(logins=True)
    site.create()
    call(site, "roles/create", roleName="reader")
    call(site, "privilege_groups/create", privilegeGroupName="reading")
    site.on("books", "roles/grant_privilege_v2", roleName="reader", privilege="Query")
    site.protect()
    site.on("books", "roles/revoke_privilege_v2", roleName="reader", privilege="Query")
    call(site, "privilege_groups/add_privileges_to_group", privilegeGroupName="reading", privileges=["Query"])
    assert site.lose()["lacks"] == ["changes to the role reader", "changes to the privilege group reading"]


def test_many_users_and_collections_are_newer_than_the_backup(site):
    site.protect()
    for number in range(12):
        site.create(f"c{number}", ids=())
        call(site, "users/create", userName=f"u{number}", password="a long password")
    site.lose()


def test_a_backup_without_users_follows_one_that_has_the_roles(new_site):
    site = new_site(logins=True)
    site.create()
    call(site, "roles/create", roleName="reader")
    call(site, "privilege_groups/create", privilegeGroupName="reading")
    call(site, "privilege_groups/add_privileges_to_group", privilegeGroupName="reading", privileges=["Query"])
    site.on("books", "roles/grant_privilege_v2", roleName="reader", privilege="reading")
    call(site, "users/create", userName="app", password="a long password")
    call(site, "users/grant_role", userName="app", roleName="reader")
    site.protect()
    site.back_up("bare", "--no-users")
    call(site, "users/drop", userName="app")
    site.is_unsafe("--no-users")


def test_a_user_is_created_between_a_backup_and_a_partial_one(new_site):
    site = new_site(logins=True)
    site.create()
    site.protect()
    call(site, "users/create", userName="app", password="a long password")
    site.back_up("part", "--database", "default")
    site.lose()


def test_logins_and_grants_follow_a_renamed_collection(new_site):
    site = new_site(logins=True)
    site.create()
    call(site, "roles/create", roleName="reader")
    site.on("books", "roles/grant_privilege_v2", roleName="reader", privilege="Query")
    call(site, "users/create", userName="app", password="a long password")
    call(site, "users/grant_role", userName="app", roleName="reader")
    call(site, "users/update_password", userName="root", password=site.login[5:], newPassword="a newer password")
    site.login = "root:a newer password"
    site.rename("books", "papers")
    grants = call(site, "roles/describe", roleName="reader")
    site.protect()
    site.lose()
    assert call(site, "roles/describe", roleName="reader") == grants
    site.login = "app:a long password"
    assert succeeds(lambda: call(site, "collections/list"))


def test_the_password_of_the_only_administrator_changes_after_the_backup(new_site):
    site = new_site(logins=True)
    site.create()
    site.protect()
    call(site, "users/update_password", userName="root", password=site.login[5:], newPassword="a newer password")
    site.login = "root:a newer password"
    assert verdict(site.run)["recovery"]["lacks"] == ["changes to the user root"]
