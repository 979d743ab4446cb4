"""Upserts with `write_condition`, and the other options of the newest client."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from expect import PARAMETER, refused
from pymilvus import DataType
from rest_client import rest as rest

NOT_BUILT = 3000
NEWER = {"field": "version", "op": "gt"}


@pytest.fixture
def versioned(client, name):
    """Keys 1 to 3 have version 10, and key 4 has none."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("version", DataType.INT32, nullable=True)
    indexes = client.prepare_index_params("vector", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=indexes, consistency_level="Strong", num_shards=2)
    client.insert(name, with_versions({1: 10, 2: 10, 3: 10, 4: None}))
    return name


def with_versions(versions: dict) -> list[dict]:
    return [{"id": key, "vector": [1, 1], "version": version} for key, version in versions.items()]


def stored(client, name) -> dict:
    return {row["id"]: row["version"] for row in client.query(name, "id > 0", ["version"])}


@pytest.mark.parametrize(
    ("options", "written"), [({}, [3, 4, 5]), ({"op": "gte"}, [2, 3, 4, 5]), ({"on_missing": "skip"}, [3, 4])]
)
def test_only_newer_rows_are_written_and_reported(client, versioned, options, written):
    before, given = stored(client, versioned), {1: 9, 2: 10, 3: 11, 4: -1, 5: 1}
    answer = client.upsert(versioned, with_versions(given), write_condition=NEWER | options)
    assert (answer["upsert_count"], list(answer["ids"])) == (len(written), written)
    assert list(answer["succ_index"]) == [key - 1 for key in written]
    assert stored(client, versioned) == before | {key: given[key] for key in written}


def test_a_condition_works_over_rest(rest, versioned):
    request = {"collectionName": versioned, "data": [{"id": 1, "version": 11}], "writeCondition": NEWER}
    assert [rest("entities/upsert", **request)["upsertCount"] for _ in range(2)] == [1, 0]


def test_of_concurrent_writers_of_one_version_at_most_one_wins(client, versioned):
    versions = [*range(11, 31)] * 3
    random.Random(1).shuffle(versions)

    def wins(version: int) -> bool:
        return client.upsert(versioned, with_versions({1: version}), write_condition=NEWER)["upsert_count"] == 1

    with ThreadPoolExecutor(6) as pool:
        winners = [version for version, won in zip(versions, pool.map(wins, versions), strict=True) if won]
    assert len(winners) == len(set(winners))
    assert stored(client, versioned)[1] == 30


def test_a_refused_condition_writes_nothing(client, versioned):
    before = stored(client, versioned)
    for given, options, problem in [
        ({1: 11, 2: 11, 9: 1}, {"on_missing": "error"}, "no row has the key 9"),
        ({1: 11, 2: None}, {}, "every row needs a value"),
        ({1: 11}, {"field": "vector"}, "integer field"),
        ({1: 11}, {"field": "id"}, "other than the primary key"),
    ]:
        with refused(PARAMETER, problem):
            client.upsert(versioned, with_versions(given), write_condition=NEWER | options)
    assert stored(client, versioned) == before


def test_null_elements_and_row_level_security_are_refused(client, versioned):
    array = {"element_type": DataType.INT64, "max_capacity": 4, "nullable": True, "element_nullable": True}
    with refused(NOT_BUILT, "element_nullable"):
        client.add_collection_field(versioned, "list", DataType.ARRAY, **array)
    with refused(NOT_BUILT, "row-level security"):
        client.query(versioned, "id > 0", rls_principal="tenant")
