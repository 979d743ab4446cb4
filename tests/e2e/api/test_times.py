"""Timestamptz: zones, filters and indexes, compared with Python's `zoneinfo`; and a time to live of each row."""

import operator
import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from backups import moment
from expect import PARAMETER, refused
from pymilvus import AnnSearchRequest, DataType, RRFRanker
from server import wait_until

#: Their clocks change by an hour or by half of one, at midnight, in the south, and once by a whole day.
ZONES = ["America/New_York", "Europe/Berlin", "Australia/Lord_Howe", "America/Sao_Paulo", "Pacific/Apia"]
COMPARISONS = {"<": operator.lt, "<=": operator.le, "==": operator.eq, "!=": operator.ne, ">": operator.gt}
PARTS = ["year", "month", "day", "hour", "minute", "second", "microsecond"]
NOON = "2025-05-01 12:00:00"
TTL = "collection.ttl.seconds"


def create(client, name, properties=None, **options):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("t", DataType.TIMESTAMPTZ, nullable=True, **options)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    index.add_index("t", index_type="STL_SORT")
    settings = {"consistency_level": "Strong", "num_shards": 2, "properties": properties or {}}
    client.create_collection(name, schema=schema, index_params=index, **settings)


def rows(times, first=0):
    return [{"id": key, "v": [key, 0], "t": time} for key, time in enumerate(times, first)]


def keys(client, name, text="id >= 0", **options):
    return [row["id"] for row in client.query(name, text, ["id"], **options)]


def times(client, name, **options):
    return [row["t"] for row in client.query(name, "id >= 0", ["t"], **options)]


def around_changes(zone, rng):
    """Instants within two hours of each change of a zone's clocks in 2011 and 2012."""
    hours = [datetime(2011, 1, 1, tzinfo=UTC) + timedelta(hours=hour) for hour in range(2 * 8760)]
    offsets = [hour.astimezone(zone).utcoffset() for hour in hours]
    changes = [hour for hour, before, after in zip(hours[1:], offsets, offsets[1:], strict=False) if before != after]
    assert len(changes) >= 4
    steps = [timedelta(minutes=15 * step, microseconds=rng.choice([0, -1, 250_000])) for step in range(-8, 9)]
    return [change + step for change in changes for step in steps]


def as_in_milvus(clock, zone):
    """The instant of a time on the clock. If there are two or none, it is one of the two that Python offers."""
    guess = clock.replace(tzinfo=UTC)
    instant = guess - (guess - guess.astimezone(zone).utcoffset()).astimezone(zone).utcoffset()
    assert instant in [clock.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1)]
    return instant


def plus(instant, months, rest):
    """Days that a month lacks run over into the next."""
    year, month = divmod(12 * instant.year + instant.month - 1 + months, 12)
    return instant.replace(year=year, month=month + 1, day=1) + timedelta(days=instant.day - 1) + rest


def test_times_agree_with_zoneinfo_around_changes_of_the_clocks(client, name):
    rng, instants = random.Random(36), []
    create(client, name)
    for zone in map(ZoneInfo, ZONES):
        client.alter_collection_properties(name, {"timezone": zone.key})
        near = around_changes(zone, rng)
        # An hour later on the clock also gives the times that do not occur.
        clocks = [time.astimezone(zone).replace(tzinfo=None) + timedelta(hours=rng.randrange(2)) for time in near]
        written = [time.astimezone(zone).isoformat() for time in near] + [c.isoformat(rng.choice("T ")) for c in clocks]
        client.insert(name, rows(written, len(instants)))
        instants += near + [as_in_milvus(clock, zone) for clock in clocks]
        if zone.key == ZONES[2]:
            client.flush(name)
    month_ends = [datetime(2012, 1, 27, tzinfo=UTC) + timedelta(days=day) for day in range(70)]
    client.insert(name, rows([*(time.isoformat() for time in month_ends), None], len(instants)))
    instants += month_ends

    for zone in map(ZoneInfo, ZONES):
        local = [time.astimezone(zone) for time in instants]
        *shown, null = times(client, name, timezone=zone.key)
        assert ([datetime.fromisoformat(text).isoformat() for text in shown], null) == (
            [t.isoformat() for t in local],
            None,
        )
        *parts, null = times(client, name, timezone=zone.key, time_fields=", ".join(PARTS))
        assert ([list(each) for each in parts], null) == ([[getattr(t, part) for part in PARTS] for t in local], None)
        for _ in range(16):
            months, days, hours, sign = (
                rng.choice([0, 0, 1, 13]),
                rng.randrange(2),
                rng.randrange(3),
                rng.choice([1, -1]),
            )
            interval = sign * months, sign * timedelta(days=days, hours=hours)
            clock = (
                plus(rng.choice(month_ends if months else instants), *interval).astimezone(zone).replace(tzinfo=None)
            )
            op, limit = rng.choice(list(COMPARISONS)), as_in_milvus(clock, zone)
            text = f"t {'+' if sign > 0 else '-'} INTERVAL 'P{months}M{days}DT{hours}H' {op} ISO '{clock.isoformat()}'"
            expected = [key for key, time in enumerate(instants) if COMPARISONS[op](plus(time, *interval), limit)]
            assert keys(client, name, text, timezone=zone.key) == expected, (zone.key, text)


def test_the_zone_is_that_of_the_request_the_collection_or_its_database(client, connect, new_name):
    client.create_database(database := new_name("db"), properties={"timezone": "Asia/Tokyo"})
    inside = connect(db_name=database)
    create(inside, "inherits", default_value=NOON)
    create(inside, "own", {"timezone": "Europe/Berlin"})
    client.alter_database_properties(database, {"timezone": "America/Chicago"})
    create(inside, "inherits", default_value=NOON)
    assert inside.describe_collection("inherits")["properties"]["timezone"] == "Asia/Tokyo"
    inside.insert("inherits", rows([None]))
    inside.insert("own", rows([NOON]))
    assert times(inside, "inherits") == ["2025-05-01T12:00:00+09:00"]
    assert times(inside, "own") == ["2025-05-01T12:00:00+02:00"]

    def found(**options):
        """The same search each time, so that a plan that is cached would show."""
        hits = inside.search("own", [[0, 0]], f"t == ISO '{NOON}'", output_fields=["t"], **options)[0]
        return [hit["entity"]["t"] for hit in hits]

    assert found() == ["2025-05-01T12:00:00+02:00"]
    assert found(timezone="UTC") == []
    assert [list(t) for t in found(timezone="Africa/Johannesburg", time_fields="HOUR year")] == [[12, 2025]]
    request = AnnSearchRequest([[0, 0]], "v", {}, 1, expr="t == ISO '2025-05-01 10:00:00'")
    [[hit]] = inside.hybrid_search("own", [request], RRFRanker(), output_fields=["t"], timezone="UTC")
    assert hit["entity"]["t"] == "2025-05-01T10:00:00Z"
    for name in ("inherits", "own"):
        inside.alter_collection_properties(name, {"timezone": "Asia/Kolkata"})
    assert found() == []
    default = inside.describe_collection("inherits")["fields"][2]["default_value"]
    assert default.string_data == "2025-05-01T08:30:00+05:30"
    assert inside.delete("own", filter="t == ISO '2025-05-01 15:30:00'")["delete_count"] == 1

    for call in [
        lambda zone: client.alter_database_properties(database, zone),
        lambda zone: inside.alter_collection_properties("own", zone),
        lambda zone: create(inside, "other", zone),
        lambda zone: times(inside, "own", **zone),
        lambda zone: found(**zone),
    ]:
        with refused(PARAMETER, "unknown or invalid IANA Time Zone ID: Mars/Olympus"):
            call({"timezone": "Mars/Olympus"})
    for name in ("inherits", "own"):
        inside.drop_collection(name)
    client.drop_database(database)


def test_fields_and_filters_read_the_forms_of_common_tools(client, name):
    create(client, name, {"timezone": "Asia/Tokyo"})
    forms = ["2025-05-01", "2025-04-30T15:00Z", "2025-04-30 16:00:00 +0100", "2025-04-30 15:00:00 UTC", "@1746025200"]
    client.insert(name, rows(forms))
    assert times(client, name) == ["2025-05-01T00:00:00+09:00"] * len(forms)
    for condition in [*(f"t == ISO '{form}'" for form in forms), "t + INTERVAL 'P1W' == ISO '2025-05-08'"]:
        assert len(keys(client, name, condition)) == len(forms)
    # Tokyo's offset had seconds then.
    client.upsert(name, rows(["1880-01-01T00:00:00Z"]))
    client.upsert(name, rows(times(client, name)))
    assert times(client, name, timezone="UTC")[0] == "1880-01-01T00:00:00Z"


def test_hits_are_grouped_by_time_and_mistakes_are_refused(client, name):
    with refused(PARAMETER, "invalid timestamp string: 'noon'"):
        create(client, name, default_value="noon")
    create(client, name)
    client.insert(name, rows([NOON, "2025-05-01T20:00:00+08:00", None, "2025-05-01T12:00:00.000001Z"]))
    assert [hit["id"] for hit in client.search(name, [[0, 0]], group_by_field="t")[0]] == [0, 2, 3]
    for text in ["01/05/2025", "2025-02-29 00:00:00", "2025-05-01T00:00:00+15:00"]:
        with refused(PARAMETER, r"got invalid timestamptz string .*\[field=t\]\[row number=1\]"):
            client.insert(name, rows([NOON, text]))
    with refused(PARAMETER, "unsupported field for extraction: week"):
        times(client, name, time_fields="year, week")
    client.add_collection_field(name, "u", DataType.TIMESTAMPTZ, nullable=True)
    index = client.prepare_index_params()
    index.add_index("u", index_type="INVERTED")
    with refused(PARAMETER, "INVERTED are not supported on Timestamptz field"):
        client.create_index(name, index)


@pytest.mark.parametrize("flushed", [False, True], ids=["growing", "flushed"])
def test_each_row_expires_at_its_time(client, name, flushed):
    create(client, name, {"ttl_field": "t"})
    soon = datetime.now(UTC) + timedelta(seconds=1.5)
    client.insert(name, rows([NOON, None, "9999-12-31T23:59:59Z", soon.isoformat(), NOON]))
    if flushed:
        client.flush(name)
    then = moment()
    wait_until("the row expires", lambda: keys(client, name) == [1, 2], interval=0.1)
    assert datetime.now(UTC) >= soon
    assert client.query(name, "", ["count(*)"])[0]["count(*)"] == 2
    assert [hit["id"] for hit in client.search(name, [[0, 0]])[0]] == [1, 2]
    assert [row["id"] for row in client.query_iterator(name, batch_size=9).next()] == [1, 2]
    assert client.get(name, [0, 3]) == []
    client.upsert(name, rows([None]))
    client.upsert(name, {"id": 2, "t": NOON}, partial_update=True)
    assert keys(client, name) == [0, 1]

    client.flush(name)
    job = client.compact(name, target_size=64)
    wait_until("the segments are merged", lambda: client.get_compaction_state(job) == "Completed", 60)
    # Without the property, only rows that were removed stay away.
    client.drop_collection_properties(name, ["ttl_field"])
    wait_until("the merged segments are served", lambda: keys(client, name) == [0, 1], interval=0.1)
    if flushed:
        assert keys(client, f"{name}@{then}") == [1, 2, *([3] if datetime.fromisoformat(then) < soon else [])]


def test_a_collection_has_one_kind_of_time_to_live(client, name):
    for properties, why in [
        ({"ttl_field": "until"}, "ttl field name until not found in schema"),
        ({"ttl_field": "id"}, "ttl field must be timestamptz"),
        ({"ttl_field": "t", TTL: 60}, "cannot be set at the same time"),
    ]:
        with refused(PARAMETER, why):
            create(client, name, properties)
    create(client, name, {TTL: 3600})
    client.insert(name, rows([NOON]))
    with refused(PARAMETER, "collection TTL is already set"):
        client.alter_collection_properties(name, {"ttl_field": "t"})
    client.drop_collection_properties(name, [TTL])
    # Rows that are older than the field expire at its default.
    client.add_collection_field(name, "until", DataType.TIMESTAMPTZ, nullable=True, default_value=NOON)
    client.alter_collection_properties(name, {"ttl_field": "until"})
    assert keys(client, name) == []
    with refused(PARAMETER, "ttl field is already exists"):
        client.alter_collection_properties(name, {TTL: 60})
    with refused(PARAMETER, "referenced by collection property ttl_field"):
        client.drop_collection_field(name, "until")
    client.drop_collection_properties(name, ["ttl_field"])
    client.drop_collection_field(name, "until")
    assert keys(client, name) == [0]
