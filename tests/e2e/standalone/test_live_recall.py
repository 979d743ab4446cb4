"""Live recall only measures. If the target is missed, it raises one number in the catalog."""

import contextlib
import json

import numpy as np
import pytest
import query_kinds
from backups import Operator
from pymilvus import DataType, MilvusClient, MilvusException
from query_kinds import GRAPH, LOW_TARGET, SHOP, effort, metric, search
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]


def connected(server):
    return contextlib.closing(MilvusClient(server.uri))


def status(server):
    """The effort in the JSON of `holdfast status`, and the lines of its text that name one."""
    run = Operator(server, None).run
    (collection,) = json.loads(run("status", "--json"))["collections"]
    return collection["search_effort"], [line for line in run("status").splitlines() if "effort" in line]


def test_other_callers_and_a_restart_change_no_hit_and_cause_few_samples(start_server):
    random, server = np.random.default_rng(1), start_server()
    queries = SHOP.draw(random, 300)
    with connected(server) as client:
        query_kinds.create(client, "c", GRAPH)
        first = search(client, "c", queries)
        for _ in range(27):
            search(client, "c", SHOP.draw(random, 100))
        assert search(client, "c", queries) == first
        assert effort(client, "c", queries[0]) == 1
        assert 0 < metric(server, "c", "recall_samples_total") <= 200
    server.restart()
    with connected(server) as client:
        client.load_collection("c")
        assert search(client, "c", queries) == first


def test_a_missed_target_raises_the_effort_which_is_shown_and_outlives_a_restart(start_server):
    server = start_server()
    with connected(server) as client:
        query_kinds.create(client, "c", GRAPH)
        hard = query_kinds.misjudged(client, "c")
        assert status(server) == (1, [])
        before = SHOP.recalls(hard, search(client, "c", hard, **LOW_TARGET)).mean()
        query_kinds.raise_effort([client], "c", hard)
        assert SHOP.recalls(hard, search(client, "c", hard, **LOW_TARGET)).mean() > before + 0.03
    server.restart()
    with connected(server) as client:
        client.load_collection("c")
        assert effort(client, "c", hard[0]) == 2
        assert status(server) == (2, ["search effort of c: 2 times the calibrated one (property search.effort)"])
        for _ in range(10):
            search(client, "c", SHOP.rows[:100])
        wait_until("the effort is in the metrics", lambda: metric(server, "c", "search_effort") == 2)
        assert metric(server, "c", "recall_correction") == 3
        client.drop_collection_properties("c", ["search.effort"])
        assert SHOP.recalls(hard, search(client, "c", hard, **LOW_TARGET)).mean() == before


def test_an_operator_sets_the_effort_and_the_collection_can_still_be_created_again(start_server):
    with connected(start_server()) as client:
        schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
        client.create_collection("c", schema=schema)
        client.alter_collection_properties("c", {"search.effort": 4})
        client.create_collection("c", schema=schema)
        for value in (0.5, 65, "NaN", "high"):
            with pytest.raises(MilvusException, match="a number from 1 to 64"):
                client.alter_collection_properties("c", {"search.effort": value})
        # Programs for release 0.7.0 set this property, which is now stored like any unknown one.
        client.alter_collection_properties("c", {"search.lower_effort": False})
        assert client.describe_collection("c")["properties"]["search.effort"] == "4"


def test_garbage_collection_deletes_the_samples_that_release_0_7_0_has_stored(start_server):
    server = start_server()
    with connected(server) as client:
        client.create_collection("c", 2)
        samples = server.data_dir / f"objects/recall/{client.describe_collection('c')['collection_id']}/{7:016x}"
    samples.parent.mkdir(parents=True)
    samples.write_bytes(b"HFRS")
    run = Operator(server, None).run
    assert "recall" not in run("store", "scrub") + run("status")
    server.env |= {"HOLDFAST_COORDINATOR__GC_INTERVAL": "1s"}
    server.restart()
    wait_until("the samples are deleted", lambda: not samples.exists())
