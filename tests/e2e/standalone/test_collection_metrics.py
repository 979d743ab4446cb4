"""Metrics by collection: their values, the limit on their number, and who sees them."""

import re
from contextlib import closing

import pytest
import requests
from pymilvus import AnnSearchRequest, MilvusClient, MilvusException, RRFRanker
from server import wait_until

pytestmark = pytest.mark.process

VECTOR = [0.5] * 64
ROWS = [{"id": i, "vector": VECTOR} for i in range(10)]


def samples(server, metric: str) -> dict[str, float]:
    """The values of a metric, by those of their labels after the database."""
    lines = re.findall(rf"^holdfast_collection_{metric}{{(.*)}} (\S+)$", server.get("/metrics")[1], re.MULTILINE)
    return {" ".join(re.findall(r'"(.*?)"', labels)[1:]): float(value) for labels, value in lines}


def test_calls_are_counted_for_a_limited_number_of_collections(start_server):
    server = start_server(env={"HOLDFAST_PROXY__METRICS_COLLECTIONS_MAX": "1"})
    with closing(MilvusClient(server.uri)) as client:
        for name in "abc":
            client.create_collection(name, dimension=len(VECTOR), consistency_level="Strong")
            client.insert(name, ROWS if name == "a" else ROWS[:1])
            client.flush(name)
        wait_until("sizes are measured", lambda: samples(server, "stored_rows") == {"a": 10, "*": 2}, 60)
        assert samples(server, "stored_bytes")["a"] > 2560

        client.create_alias("a", "alias")
        client.upsert("a", ROWS[:2])
        client.delete("a", [9])
        client.search("a", [VECTOR] * 2, limit=3)
        client.search("alias", [VECTOR], limit=1, output_fields=["vector"])
        client.hybrid_search("a", [AnnSearchRequest([VECTOR], "vector", {}, limit=5)], RRFRanker(), limit=5)
        client.query("a", "id < 4", output_fields=["vector"])
        for name in ("a", "missing"):
            with pytest.raises(MilvusException):
                client.query(name, "id <")
        keys = ["a Insert", "a Upsert", "a Delete", "a Search", "a HybridSearch", "a Query", "* Insert"]
        for metric, values in {
            "requests_total": [1, 1, 1, 2, 1, 2, 2],
            "request_seconds_count": [1, 1, 1, 2, 1, 2, 2],
            "errors_total": [0, 0, 0, 0, 0, 1, 0],
            "rows_total": [10, 2, 1, 7, 5, 4, 2],
        }.items():
            assert samples(server, metric) == dict(zip(keys, values, strict=True)), metric
        assert samples(server, "request_seconds_bucket")["a Search +Inf"] == 2
        assert 2560 < samples(server, "received_bytes_total")["a Insert"] < 3000
        assert 1024 < samples(server, "sent_bytes_total")["a Query"] < 1400

        client.drop_alias("alias")
        client.rename_collection("a", "renamed")
        assert samples(server, "rows_total")["renamed Insert"] == 10
        client.drop_collection("renamed")
        assert samples(server, "rows_total") == {"* Insert": 2}
        client.insert("b", ROWS)
        assert samples(server, "rows_total") == {"b Insert": 10, "* Insert": 2}


def test_a_scrape_names_only_what_its_user_may_see(start_server):
    auth = {"ENABLED": "true", "ROOT_PASSWORD": "a password", "OPEN_METRICS": "true"}
    server = start_server(env={f"HOLDFAST_AUTH__{key}": value for key, value in auth.items()})
    with closing(MilvusClient(server.uri, token="root:a password")) as root:
        for name in ("ours", "theirs"):
            root.create_database(name, {"database.queryRate.max.qps": 0})
            root.use_database(name)
            root.create_collection(name, dimension=2)
            with pytest.raises(MilvusException, match="quota"):
                root.query(name, "id > 0")
        root.create_user("ann", "a password")
        root.create_role("reader")
        root.grant_privilege_v2("reader", "Query", "ours", db_name="ours")
        root.grant_role("ann", "reader")

    def named(user, label):
        text = requests.get(f"{server.http}/metrics", auth=user and (user, "a password"), timeout=60).text
        return set(re.findall(rf'{label}="(\w+)"', text))

    for label in ("database", "collection"):
        assert (named("root", label), named("ann", label)) == ({"ours", "theirs"}, {"ours"})
    assert named(None, "collection") == set()
