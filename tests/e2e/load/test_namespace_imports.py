"""Bulk imports into a collection with namespaces."""

from contextlib import closing

import pandas as pd
import pytest
from expect import PARAMETER, refused
from pymilvus import MilvusClient
from rest_client import Rest
from server import wait_until

pytestmark = pytest.mark.process


@pytest.mark.parametrize("direct_bytes_min", ["1", "64MiB"], ids=["as segments", "through the log"])
def test_a_column_or_an_option_names_the_namespaces(start_server, tmp_path, direct_bytes_min):
    folder = tmp_path / "imports"
    folder.mkdir()
    env = {"HOLDFAST_IMPORT__LOCATION": str(folder), "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": direct_bytes_min}
    server = start_server(env=env)

    def table(*tenants: str | None) -> pd.DataFrame:
        return pd.DataFrame({"$namespace": it, "id": key, "vector": [1.0, key]} for key in range(3) for it in tenants)

    table("a", "b").to_parquet(folder / "rows.parquet")
    table("b", "c").to_csv(folder / "rows.csv", index=False)
    table("d").to_json(folder / "rows.jsonl", orient="records", lines=True)
    table("x", None).to_parquet(folder / "gap.parquet")
    table("x").drop(columns="$namespace").to_parquet(folder / "bare.parquet")

    with closing(Rest(server.uri)) as rest, closing(MilvusClient(server.uri)) as client:

        def problem(file: str, name: str = "c", **request) -> str:
            job = rest("jobs/import/create", collectionName=name, files=[[file]], **request)
            wait_until("it ends", lambda: rest("jobs/import/describe", **job)["state"] in ("Completed", "Failed"), 90)
            return rest("jobs/import/describe", **job).get("reason", "")

        rest("collections/create", collectionName="c", dimension=2, enableNamespace=True, shardsNum=2)
        assert [problem(f"rows.{form}") for form in ("parquet", "csv", "jsonl")] == [""] * 3
        assert not problem("bare.parquet", options={"namespace": "e"})
        assert not problem("bare.parquet", partitionName="f")
        assert "names none" in problem("bare.parquet")
        assert "row number=1" in problem("gap.parquet")
        assert "leave out the column" in problem("rows.parquet", options={"namespace": "a"})
        assert client.list_partitions("c") == list("abcdef")
        assert bool(client.list_persistent_segments("c")) or direct_bytes_min != "1"
        for tenant in "abcdef":
            found = client.query("c", "id >= 0", ["*"], namespace=tenant, consistency_level="Strong")
            assert list(found) == [{"id": key, "vector": [1.0, key]} for key in range(3)]

        if direct_bytes_min != "1":
            return
        many = [{"$namespace": f"t{number}", "vector": [1.0, 0.0]} for number in range(16_385)]
        pd.DataFrame(many).to_parquet(folder / "many.parquet")
        rest("collections/create", collectionName="many", dimension=2, enableNamespace=True, autoID=True)
        assert not problem("many.parquet", "many")
        with refused(PARAMETER, "page through them"):
            client.list_partitions("many")
        assert len(rest("namespaces/list", collectionName="many", prefix="t1638")["namespaces"]) == 6
        client.drop_partition("many", "t0")
        assert len(set(client.list_partitions("many"))) == 16_384
