"""Mishaps of a standby site, after which a safe verdict must still be true."""

import shutil
from functools import partial

import pytest
from backups import moment
from refuting_copies import (
    ENCRYPTED,
    add_key,
    add_user,
    contents,
    create_tenants,
    definitions,
    flush,
    go_back,
    import_rows,
    lose_primary,
    manifests,
    objects,
    records,
    replace,
    run_sites,
    slow_down,
    wait_until_whole,
    write,
)
from regions import TIMEOUT, run_regions
from rest_rows import call, create, delete, noise
from second_bucket import last_record
from server import StartFailed, wait_until
from slow_copy import large_rows, restart

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

#: The problem of a slow site that has received no whole write for some seconds.
SILENT = "is silent"


@pytest.fixture
def sites(tmp_path, _servers):
    return partial(run_sites, tmp_path, _servers)


@pytest.fixture
def pair(sites):
    with sites() as running:
        yield running


def test_a_standby_site_goes_back_to_before_two_switchovers(pair, tmp_path):
    east, west = pair
    west.stop()
    snapshot = shutil.copytree(west.data_dir, tmp_path / "snapshot")
    west.start(TIMEOUT).wait_for("standby")
    west.region("switchover")
    write(west, range(2, 5), "west")
    add_user(west, "newcomer")
    east.region("switchover")
    write(east, [5], "east")
    wait_until_whole(east)
    had = contents(east)
    west.kill9()
    go_back(west.data_dir, snapshot)
    west.start(TIMEOUT)
    lose_primary(east, west, had=had)


def test_a_standby_site_loses_the_manifests_of_an_import(pair):
    east, west = pair
    before = manifests(west.data_dir / "objects", east)
    import_rows(east, range(10, 15), "imported")
    had = contents(east)
    assert contents(west) == had
    wait_until_whole(east)
    lost = set(manifests(west.data_dir / "objects", east)) - set(before)
    assert lost
    for path in lost:
        path.unlink()
    lose_primary(east, west, had=had)


def test_only_the_log_of_a_standby_site_goes_back(pair, tmp_path):
    east, west = pair
    west.stop()
    snapshot = shutil.copytree(west.data_dir / "wal", tmp_path / "snapshot")
    west.start(TIMEOUT).wait_for("standby")
    write(east, range(2, 6), "second")
    delete(east, [0])
    wait_until_whole(east)
    west.stop()
    go_back(west.data_dir / "wal", snapshot)
    west.start(TIMEOUT)
    lose_primary(east, west)


def test_only_the_metadata_of_a_standby_site_goes_back(pair, tmp_path):
    east, west = pair
    add_user(east, "leaver")
    wait_until_whole(east)
    west.stop()
    outdated = (west.data_dir / "meta.redb").read_bytes()
    west.start(TIMEOUT).wait_for("standby")
    call(east, "users/drop", userName="leaver")
    create(east, "notes")
    write(east, range(3), "second", "notes")
    flush(east, "notes")
    call(east, "collections/truncate", collectionName="books")
    wait_until_whole(east)
    west.stop()
    replace(west.data_dir / "meta.redb", outdated)
    west.start(TIMEOUT)
    lose_primary(east, west)


def test_a_standby_site_loses_the_root_key_to_which_a_database_was_rewrapped(pair, tmp_path):
    east, west = pair
    for name in ("old", "new"):
        shutil.copy(add_key(tmp_path / "east-keys", name), tmp_path / "west-keys")
    call(east, "databases/create", dbName="shop", properties=ENCRYPTED)
    call(east, "collections/create", dbName="shop", collectionName="books", dimension=2)
    write(east, range(3), "old", dbName="shop")
    east.operate("encryption", "rewrap", "shop", "--key", "file/new")
    wait_until_whole(east)
    had = contents(east)
    (tmp_path / "west-keys" / "new").unlink()
    lose_primary(east, west, had=had, cause="west can't unwrap the keyring of database shop")


def test_a_standby_site_misses_a_dropped_namespace_a_restore_in_place_and_an_erasure(pair):
    east, west = pair
    create_tenants(east)
    for tenant in ("acme", "globex"):
        write(east, range(2), tenant, "tenants", namespace=tenant)
    call(east, "aliases/create", collectionName="books", aliasName="current")
    wait_until_whole(east)
    west.kill9()
    before = moment()
    write(east, range(2, 5), "mistake")
    east.operate("restore", "collection", "books", "--at", before)
    call(east, "namespaces/drop", collectionName="tenants", namespaceName="acme")
    with pytest.raises(RuntimeError, match="site west may still have them"):
        east.operate("store", "erase", "tenants")
    had = contents(east)
    west.start(TIMEOUT)
    lose_primary(east, west, had=had)


def test_a_standby_site_is_swapped_for_that_of_another_primary_of_the_same_name(pair, tmp_path):
    east, west = pair
    with run_regions(tmp_path / "other", []) as other:
        create(other.east)
        write(other.east, range(6), "foreign")
        other.add_standby()
        wait_until_whole(other.east)
        other.west.stop()
        foreign = shutil.copytree(other.west.data_dir, tmp_path / "foreign")
    west.stop()
    go_back(west.data_dir, foreign)
    west.start(TIMEOUT)
    lose_primary(east, west, cause="west.* not one of this server's sites")


def test_a_standby_site_loses_its_log_files_and_archive_while_it_runs(pair):
    east, west = pair
    write(east, range(3, 6), "second")
    wait_until_whole(east)
    store = west.data_dir / "objects"
    wait_until("it has archived them", lambda: last_record(store, 0) >= 6, TIMEOUT)
    had = contents(east)
    for path in records(store) + objects(west.data_dir / "wal"):
        path.unlink()
    lose_primary(east, west, had=had)


def test_a_slow_standby_site_has_not_heard_of_a_user_and_a_collection(pair):
    east, west = pair
    slow_down(east, west)
    add_user(east, "newcomer")
    create(east, "notes")
    lose_primary(east, west, cause=SILENT)


def test_a_slow_standby_site_has_not_heard_of_a_restore_in_place(pair):
    east, west = pair
    import_rows(east, range(10, 60), "imported")
    before = moment()
    delete(east, range(10, 60))
    slow_down(east, west)
    east.operate("restore", "collection", "books", "--at", before)
    lose_primary(east, west, cause=f"west.* lacks the files of default.books|{SILENT}")


def test_a_standby_site_has_taken_over_for_a_drill_and_is_put_back_from_a_snapshot(pair, tmp_path):
    east, west = pair
    east.stop()
    west.stop()
    snapshot = shutil.copytree(west.data_dir, tmp_path / "snapshot")
    west.start(TIMEOUT).region("failover", "--assume-dead")
    write(west, range(2, 6), "drill")
    flush(west)
    west.stop()
    # Its bucket keeps what the drill wrote.
    shutil.rmtree(snapshot / "objects")
    shutil.copytree(west.data_dir / "objects", snapshot / "objects")
    go_back(west.data_dir, snapshot)
    east.start(TIMEOUT)
    write(east, range(3, 9), "east")
    with pytest.raises(StartFailed, match="it is an older copy"):
        west.start(TIMEOUT)
    lose_primary(east, west, cause="west can't be checked")


def test_a_standby_site_loses_its_metadata_and_newest_definitions_while_it_runs(pair):
    east, west = pair
    store = west.data_dir / "objects"
    before = definitions(store)
    add_user(east, "newcomer")
    create(east, "notes")
    write(east, range(3), "second", "notes")
    had = contents(east)
    assert contents(west) == had
    wait_until_whole(east)
    for path in [west.data_dir / "meta.redb", *(set(definitions(store)) - set(before))]:
        path.unlink()
    lose_primary(east, west, had=had)


def test_the_primary_goes_back_and_writes_past_a_standby_site_that_is_down(pair, tmp_path):
    east, west = pair
    east.stop()
    snapshot = shutil.copytree(east.data_dir, tmp_path / "snapshot")
    east.start(TIMEOUT)
    write(east, range(3, 6), "abandoned")
    wait_until_whole(east)
    west.kill9()
    east.kill9()
    go_back(east.data_dir, snapshot)
    east.start(TIMEOUT)
    write(east, range(4, 20), "kept")
    west.start(TIMEOUT)
    lose_primary(east, west, cause="west.* has records of channel 0 that the primary lacks")


def test_a_standby_site_has_taken_over_for_a_drill_and_stays_the_primary(pair):
    east, west = pair
    east.stop()
    west.region("failover", "--assume-dead")
    write(west, range(2, 6), "drill")
    lose_primary(west, east, cause="east can't be checked")


def test_a_standby_site_is_removed_and_starts_again(pair):
    east, west = pair
    west.kill9()
    east.region("remove", "west")
    write(east, range(2, 6), "second")
    west.start(TIMEOUT)
    lose_primary(east, west, cause="no standby site")


@pytest.mark.parametrize("stopped", ["west", "north"])
def test_one_of_two_standby_sites_is_the_synchronous_one(sites, stopped):
    with sites(third=True, HOLDFAST_REGION__SYNCHRONOUS="fall_back", HOLDFAST_REGION__PEER_TIMEOUT="4s") as (
        east,
        *standbys,
    ):
        # The primary then waits for the other one.
        away = next(site for site in standbys if site.name == stopped)
        away.kill9()
        write(east, range(2, 6), "second")
        away.start(TIMEOUT).wait_for("standby")
        wait_until_whole(east)
        lose_primary(east, *standbys)


def test_a_witness_lets_the_standby_site_take_over_before_the_command_does(sites, tmp_path):
    (tmp_path / "witness").mkdir()
    env = {"HOLDFAST_REGION__WITNESS": str(tmp_path / "witness"), "HOLDFAST_REGION__PEER_TIMEOUT": "3s"}
    with sites(**env) as (east, west):
        lose_primary(east, west, before_failover=partial(west.wait_for, "primary"))


def test_a_standby_site_is_lost_that_is_the_home_of_a_database(pair):
    east, west = pair
    call(east, "databases/create", dbName="shop")
    wait_until_whole(east)
    west.region("move", "shop")
    call(west, "collections/create", dbName="shop", collectionName="books", dimension=2)
    wait_until_whole(west)
    restart(east, bandwidth=2000).wait_for("primary")
    wait_until_whole(west)
    for key in range(6):
        write(west, [key], noise(50_000), dbName="shop")
    lose_primary(west, east, cause=SILENT)


def test_a_slow_standby_site_has_not_heard_of_an_import(pair):
    east, west = pair
    slow_down(east, west)
    # The verdict counts lost records, which are compared with lost rows. So the import has one row.
    import_rows(east, [10], "imported")
    lose_primary(east, west, cause=SILENT)


def test_a_slow_standby_site_hears_of_a_branch_long_before_its_files_arrive(pair):
    east, west = pair
    call(east, "entities/insert", collectionName="books", data=large_rows(range(10, 30)))
    wait_until_whole(east)
    restart(west, bandwidth=2000).wait_for("standby")
    wait_until_whole(east)
    east.operate("branch", "books", "twig")
    lose_primary(east, west, cause=f"west.* lacks the files of default.twig|{SILENT}")
