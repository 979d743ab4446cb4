"""Clocks that jump or are wrong from the start, and timestamps that stayed ahead."""

import time
from contextlib import closing

import pytest
from backups import Operator
from fake_clock import DAY, FakeClock, set_clocks
from pymilvus import MilvusClient, MilvusException
from server import wait_until
from verdict import verdict
from wrong_clocks import Notes, boot, timestamp_error

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


@pytest.fixture
def clock(start_server):
    """The clock of a running standalone server."""
    made = FakeClock(start_server(ready=False))
    made.server.start()
    return made


def test_jumps_change_nothing_for_a_standalone_server(clock):
    server = clock.server
    notes = Notes(server)
    for seconds, side in ((-DAY, "behind"), (DAY, "ahead of")):
        set_clocks([clock], seconds)
        notes.check_reads(server)
        notes.merge(server)
        status, answer = server.get("/readyz")
        assert status == 200 and f"warning: the clock of this machine is {DAY} s {side}" in answer
    wait_until("the skew is shown", lambda: abs(server.metric("holdfast_clock_skew_seconds") - DAY) < 1)
    # It starts while the clock is wrong.
    server.kill9()
    server.start()
    notes.check_reads(server)
    set_clocks([clock], 0)
    notes.check_reads(server)
    assert abs(timestamp_error(server)) < 60
    assert server.get("/readyz") == (200, "ready\n")


def test_rows_expire_on_time_while_the_clock_is_behind(clock):
    notes = Notes(clock.server)
    set_clocks([clock], -DAY)
    with closing(MilvusClient(clock.server.uri)) as client:
        client.alter_collection_properties(notes.name, {"collection.ttl.seconds": "1"})
    wait_until("the rows have expired", lambda: not notes.found(clock.server))


def test_a_boot_with_a_clock_that_is_ahead_loses_nothing(clock, start_server, tmp_path):
    server = clock.server
    notes = Notes(server)
    notes.merge(server)
    boot([clock], DAY)
    server.start()
    notes.write(server)
    notes.merge(server)
    set_clocks([clock], 0)
    notes.check_reads(server)

    # Log, manifests and catalog are a day ahead of this start.
    boot([clock], 0)
    server.start()
    notes.check_reads(server)
    assert timestamp_error(server) > DAY / 2
    notes.merge(server)
    backup = notes.check_backup(server, tmp_path / "backups")
    wait_until("the lead is shown", lambda: server.metric("holdfast_stream_timestamp_lead_seconds") > DAY / 2)
    made_up = int(time.time() + 2 * DAY) * 1000 << 18
    with pytest.raises(MilvusException, match="ahead of the server's clock"):
        notes.found(server, consistency_level="Customized", guarantee_timestamp=made_up)

    other = start_server(name="other")
    Operator(other, tmp_path / "backups").restore("collection notes", backup)
    notes.check_reads(other)


def test_a_backup_ages_while_timestamps_are_ahead(clock, tmp_path):
    server = clock.server
    boot([clock], DAY)
    server.start()
    Notes(server)
    boot([clock], 0)
    server.start()
    assert timestamp_error(server) > DAY / 2
    operator = Operator(server, tmp_path / "backups")
    operator.create("ahead")
    made = time.monotonic()
    wait_until("the verdict names the backup", lambda: verdict(operator.run)["recovery"])
    age = time.monotonic() - made
    assert age <= verdict(operator.run)["recovery"]["loss_seconds"] < DAY / 2
