"""What a failover, a salvage, a switchover and a rewrap promise, in the orders that an operator may choose."""

import idempotency
import pytest
from encrypted_shop import KEY_FILE, create_shop, keys
from encrypted_shop import service as service
from files import fill
from regions import TIMEOUT, run_regions
from rest_rows import create, delete, noise, put, rows
from server import StartFailed, wait_until
from verdict import follow_advice, verdict

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

PATIENT = {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}


def fail_over(old, new) -> None:
    """Starts the standby, which was down, in place of the primary."""
    old.kill9()
    new.start(TIMEOUT).region("failover", "--assume-dead")


@pytest.fixture
def servers(_servers):
    return _servers


@pytest.mark.parametrize("flags", [[], ["--overwrite"]])
def test_an_idempotency_key_counts_once_across_a_salvage(tmp_path, servers, flags):
    def send(site, key: str) -> list[int]:
        data = [{"vector": [1, 1], "by": key}] * 8
        return list(site.client().insert("books", data, **idempotency.key(key))["ids"])

    with run_regions(tmp_path, servers, env=PATIENT) as regions:
        east, west = regions.sites
        east.client().create_collection("books", 2, auto_id=True, num_shards=2)
        regions.add_standby()
        west.kill9()
        send(east, "before")
        after = send(east, "after")
        fail_over(east, west)
        before = send(west, "before")
        east.start(TIMEOUT).wait_for("standby")
        west.region("salvage", "apply", *flags)
        assert send(west, "after") == after
        assert rows(west) == dict.fromkeys(before, "before") | dict.fromkeys(after, "after")


def test_a_salvage_is_watched_until_it_is_applied_and_revives_no_row(tmp_path, servers):
    with run_regions(tmp_path, servers, env=PATIENT | {"HOLDFAST_WAL__SEGMENT_BYTES": "65536"}) as regions:
        east, west = regions.sites
        create(east)
        create(east, "other")
        regions.add_standby()
        west.kill9()
        put(east, [1, 2], "lost")
        fail_over(east, west)
        assert verdict(west.operate)["state"] == "unknown"
        delete(west, [1])
        for _ in range(4):
            put(west, [1, 2], noise(50_000), "other")
        west.operate("store", "purge", "other")
        east.start(TIMEOUT).wait_for("standby")

        [file] = east.data_dir.glob("objects/salvage/*/records-*")
        intact = file.read_bytes()
        file.write_bytes(intact[:-1])
        with pytest.raises(RuntimeError, match="can't be applied"):
            west.operate("store", "scrub")
        file.write_bytes(intact)
        west.operate("store", "scrub")

        wait_until("only the salvage is left", lambda: len(verdict(west.operate)["concerns"]) == 1, TIMEOUT, 0.5)
        follow_advice(west.operate, "unsafe", "has acknowledged changes")
        assert rows(west) == {2: "lost"}
        assert [verdict(site.operate)["state"] for site in regions.sites] == ["safe", "safe"]

        file.with_name("summary").write_bytes(b"damaged")
        west.region("salvage", "discard", file.parent.name)
        assert west.region("salvage")["salvages"] == []


def test_a_failover_to_the_asynchronous_one_of_three_sites_needs_force(tmp_path, servers):
    with run_regions(tmp_path, servers, env={"HOLDFAST_REGION__SYNCHRONOUS": "wait"}, third=True) as regions:
        east, west, north = regions.sites
        regions.add_standby()
        east.wait_for("primary", is_synchronous=True)
        north.start(TIMEOUT).wait_for("standby")
        assert verdict(east.operate)["recovery"]["source"] == "west"
        east.kill9()
        west.kill9()
        west.start(TIMEOUT)
        [line] = [it for it in west.operate("region", "status").splitlines() if "when last heard" in it]
        assert line.startswith("west")
        with pytest.raises(RuntimeError, match="run the failover at west"):
            north.region("failover", "--assume-dead")
        assert north.region("failover", "--assume-dead", "--force")["primary"] == "north"


def test_a_site_without_the_root_key_is_named_by_each_command(service, tmp_path, servers):
    own = {"east": service.env, "west": {KEY_FILE: str(service.add("west"))}}
    with run_regions(tmp_path, servers, env=PATIENT, prepare=lambda it: it.env.update(own[it.name])) as regions:
        east, west = regions.sites
        create_shop(east, "file/shop")
        regions.add_standby()
        with pytest.raises(RuntimeError, match="can't unwrap the keyring of database shop"):
            west.region("switchover")
        east.operate("backup", "create", str(tmp_path / "backups" / "early"))
        assert f"backup early in {tmp_path}/backups" in west.operate("encryption", "status")
        west.kill9()
        with pytest.raises(RuntimeError, match="not usable everywhere .site west"):
            keys(east, "rewrap", "shop", "--key", "file/west")
        assert not keys(east, "status")["other_root_keys_are_unused"]
        with pytest.raises(RuntimeError, match="west is the primary, but it lacks the root key of database shop"):
            fail_over(east, west)


def test_a_site_that_cannot_save_its_salvage_is_named(service, tmp_path, servers):
    service.add("next")
    with run_regions(tmp_path, servers, env=PATIENT | service.env) as regions:
        east, west = regions.sites
        create_shop(east, "file/shop")
        regions.add_standby()
        west.kill9()
        east.operate("branch", "shop.books", "only_here")
        fail_over(east, west)
        with pytest.raises(RuntimeError, match="site east"):
            keys(west, "rewrap", "shop", "--key", "file/next")
        service.set_revoked(True)
        east.start(TIMEOUT)
        wait_until("it is fenced", lambda: east.state().get("phase") == "fenced", TIMEOUT)
        with pytest.raises(RuntimeError, match="give it back the root key of database shop"):
            west.operate("region", "salvage")


def test_a_seeding_that_does_not_fit_says_so(small_disk, tmp_path, servers):
    fill(small_disk / "ballast", free=8 / 256)
    small_log = {"HOLDFAST_WAL__SEGMENT_BYTES": "65536", "HOLDFAST_WAL__RESERVE_BYTES": "1MiB"}
    with run_regions(tmp_path, servers, env=small_log) as regions:
        create(regions.east)
        put(regions.east, range(400), noise(50_000))
        regions.east.operate("store", "purge", "books")
        regions.west.data_dir = small_disk / "west"
        with pytest.raises(StartFailed, match="the copy of the primary does not fit"):
            regions.west.start(10)
