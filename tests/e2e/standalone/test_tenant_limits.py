"""Rates, disk quotas and denials, as pymilvus and REST see them."""

import contextlib
import json
import time

import pytest
from expect import PARAMETER, refused
from importing import importer
from pymilvus import AnnSearchRequest, MilvusClient, MilvusException, RRFRanker
from rest_client import Rest
from server import wait_until

pytestmark = pytest.mark.process

RATE_LIMITED, QUOTA_EXCEEDED, LIMITED_IN_REST = 8, 9, 1807
DIM = 64
VECTOR = [0.5] * DIM
#: After one request such a rate admits no other during a test.
TRICKLE = 1e-9
ONCE = {"retry_on_rate_limit": False}


@pytest.fixture(scope="module")
def site(tmp_path_factory, _servers):
    with importer(tmp_path_factory.mktemp("limits"), _servers) as running:
        yield running


@pytest.fixture
def tenant(site, new_name):
    """A client of a database of its own, `tenant.database`, which has the collection `c`."""
    database = new_name("db")
    site.client.create_database(database)
    with contextlib.closing(MilvusClient(site.server.uri, db_name=database)) as client:
        client.database = database
        client.create_collection("c", dimension=DIM, consistency_level="Strong")
        yield client


def rows(count, first=0):
    return [{"id": i, "vector": VECTOR} for i in range(first, first + count)]


def import_rows(site, tenant):
    (site.folder / "rows.json").write_text(json.dumps(rows(3)))
    return site.run("c", "rows.json", database=tenant.database)


def is_admitted(call):
    try:
        call()
    except MilvusException as error:
        if error.code != QUOTA_EXCEEDED or "disk quota exceeded" not in error.message:
            raise
        return False
    return True


def test_each_rate_limits_its_own_calls(site, tenant):
    request = AnnSearchRequest([VECTOR], "vector", {}, limit=1)
    calls = {
        "upsertRate.max.mb": lambda: tenant.upsert("c", rows(1), **ONCE),
        "insertRate.max.mb": lambda: tenant.insert("c", rows(1), **ONCE),
        "deleteRate.max.mb": lambda: tenant.delete("c", filter="id > 0", **ONCE),
        "queryRate.max.qps": lambda: tenant.query("c", "id >= 0", **ONCE),
        "searchRate.max.vps": lambda: tenant.search("c", [VECTOR], **ONCE),
    }
    for key, call in calls.items():
        tenant.alter_collection_properties("c", {f"collection.{key}": TRICKLE})
        call()
        with refused(RATE_LIMITED, f"rate limit exceeded.*collection.{key}"):
            call()
    with refused(RATE_LIMITED, "searchRate"):
        tenant.hybrid_search("c", [request], RRFRanker(), **ONCE)
    with contextlib.closing(Rest(site.server.uri)) as rest:
        code, message = rest.refused("entities/query", dbName=tenant.database, collectionName="c", filter="id >= 0")
    assert (code, "queryRate" in message) == (LIMITED_IN_REST, True)
    counted = [line for line in site.server.get("/metrics")[1].splitlines() if tenant.database in line]
    assert any('limit="collection.queryRate.max.qps"' in line and line.endswith(" 2") for line in counted)
    tenant.drop_collection_properties("c", [f"collection.{key}" for key in calls])
    for call in calls.values():
        call()


def test_pymilvus_waits_for_a_rate_and_gives_up_at_zero(site, tenant):
    tenant.alter_database_properties(tenant.database, {"database.searchRate.max.vps": 20})
    began = time.monotonic()
    tenant.search("c", [VECTOR] * 30)
    tenant.search("c", [VECTOR])
    assert time.monotonic() - began >= 0.49, "ten vectors of debt take half a second"
    tenant.alter_collection_properties("c", {"collection.searchRate.max.vps": 0, "collection.bulkLoadRate.max.mb": 0})
    with refused(QUOTA_EXCEEDED, "DQLSearch"):
        tenant.search("c", [VECTOR])
    assert "bulkLoadRate" in import_rows(site, tenant)
    tenant.alter_collection_properties("c", {"collection.bulkLoadRate.max.mb": 1})
    assert import_rows(site, tenant) == ""


def test_disk_quotas_refuse_rows_but_no_delete_or_drop(site, tenant):
    tenant.create_partition("c", "full")
    tenant.insert("c", rows(400), partition_name="full")
    tenant.flush("c")
    tenant.alter_collection_properties("c", {"partition.diskProtection.diskQuota.mb": 0.05})
    wait_until(
        "the partition is full", lambda: not is_admitted(lambda: tenant.upsert("c", rows(1), partition_name="full"))
    )
    tenant.insert("c", rows(1, 500))

    tenant.alter_collection_properties("c", {"collection.diskProtection.diskQuota.mb": 0.05})
    with refused(QUOTA_EXCEEDED, "disk quota exceeded.*collection c"):
        tenant.insert("c", rows(1, 500))
    assert "disk quota exceeded" in import_rows(site, tenant)
    tenant.delete("c", ids=[1])

    tenant.create_collection("other", dimension=DIM)
    tenant.alter_database_properties(tenant.database, {"database.diskQuota.mb": 0.05})
    wait_until("the database is full", lambda: not is_admitted(lambda: tenant.upsert("other", rows(1))))
    tenant.drop_collection("c")
    wait_until("there is room", lambda: is_admitted(lambda: tenant.upsert("other", rows(1))))


def test_each_denial_refuses_its_own_calls(site, tenant):
    index = tenant.prepare_index_params()
    index.add_index("id", index_type="INVERTED")
    calls = {
        "writing": [lambda: tenant.insert("c", rows(1)), lambda: tenant.delete("c", ids=[0])],
        "reading": [lambda: tenant.query("c", "id >= 0"), lambda: tenant.search("c", [VECTOR])],
        "collectionDDL": [lambda: tenant.drop_collection("c"), lambda: tenant.release_collection("c")],
        "partitionDDL": [lambda: tenant.create_partition("c", "p")],
        "index": [lambda: tenant.create_index("c", index)],
        "flush": [lambda: tenant.flush("c")],
        "compaction": [lambda: tenant.compact("c")],
    }
    calls["ddl"] = [calls[kind][0] for kind in list(calls)[2:]]
    for kind, denied in calls.items():
        key = f"database.force.deny.{kind}"
        tenant.alter_database_properties(tenant.database, {key: True})
        for call in denied:
            with refused(QUOTA_EXCEEDED, f"disabled by the administrator.*{key}"):
                call()
        calls["reading" if kind == "writing" else "writing"][0]()
        tenant.alter_database_properties(tenant.database, {key: False})
    tenant.alter_database_properties(tenant.database, {"database.force.deny.writing": True})
    assert "force deny writing" in import_rows(site, tenant)
    tenant.drop_collection("c")


def test_limits_are_checked_when_they_are_set(tenant):
    with refused(PARAMETER, "expected: a number"):
        tenant.alter_collection_properties("c", {"collection.insertRate.max.mb": "5 MB"})
    with refused(PARAMETER, "expected: true, false"):
        tenant.alter_database_properties(tenant.database, {"database.force.deny.reading": "yes"})


def test_the_settings_have_defaults_that_properties_override(start_server):
    server = start_server(env={"HOLDFAST_LIMITS__COLLECTION__QUERY_QPS": "0"})
    with contextlib.closing(MilvusClient(server.uri)) as client:
        client.create_collection("c", dimension=DIM)
        with refused(QUOTA_EXCEEDED, "DQLQuery"):
            client.query("c", "id >= 0")
        client.alter_collection_properties("c", {"collection.queryRate.max.qps": 100})
        assert client.query("c", "id >= 0") == []
