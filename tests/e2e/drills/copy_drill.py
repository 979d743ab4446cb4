"""Copies from a real Milvus and from milvus-lite, and compares what pymilvus reads on both sides.

    HOLDFAST_BIN=target/debug/holdfast tests/e2e/run drills/copy_drill.py --milvus VENV --lite VENV --lite VENV

Each VENV is a virtual environment with the package `milvus` or `milvus-lite` from PyPI. That Milvus listens on every
address and asks for no password, so everything runs in a network namespace that has only loopback.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from pymilvus import DataType, Function, FunctionType, MilvusClient
from server import PROJECT, Server, free_port, run_holdfast, wait_until

sys.path.append(str(PROJECT / "benches" / "servers"))
import network

ROWS = 1500
#: What docs/guides/migrating.md tells users to run.
SERVE_LITE = (
    "import signal, sys; from milvus_lite.server_manager import server_manager_instance as m; "
    "print(m.start_and_get_uri(sys.argv[1]), flush=True); signal.pause()"
)


@contextlib.contextmanager
def spawned(command: list, log: Path) -> Iterator[None]:
    network.require_isolation()
    env = os.environ | {"PYTHONUNBUFFERED": "1"}
    with log.open("wb") as out, subprocess.Popen(command, stdout=out, env=env, start_new_session=True) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def milvus(venv: Path, work: Path) -> Iterator[str]:
    port, log = free_port(), work / "source.log"
    with spawned([venv / "bin/milvus-server", "--data", work / "milvus", "--proxy-port", str(port)], log):
        wait_until("Milvus is healthy", lambda: b"Welcome to use Milvus" in log.read_bytes(), 400, 0.5)
        yield f"http://127.0.0.1:{port}"


@contextlib.contextmanager
def lite(venv: Path, work: Path) -> Iterator[str]:
    log = work / "source.log"
    with spawned([venv / "bin/python", "-c", SERVE_LITE, work / "lite.db"], log):
        yield wait_until("milvus-lite prints its address", lambda: log.read_text().strip(), 120, 0.2)


def create(client, name, fields, *, key=DataType.INT64, auto_id=False, dynamic=False, functions=(), **options):
    schema = client.create_schema(enable_dynamic_field=dynamic)
    length = {"max_length": 40} if key == DataType.VARCHAR else {}
    schema.add_field("id", key, is_primary=True, auto_id=auto_id, **length)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=4)
    index = client.prepare_index_params()
    index.add_index("v", **options.pop("index", {"index_type": "FLAT"}), metric_type="L2")
    for field, kind, settings in fields:
        schema.add_field(field, kind, **settings)
        if kind == DataType.SPARSE_FLOAT_VECTOR:
            index.add_index(field, index_type="SPARSE_INVERTED_INDEX", metric_type="BM25" if functions else "IP")
    for function in functions:
        schema.add_function(function)
    client.create_collection(name, schema=schema, index_params=index, **options)


def vector(i: int) -> list[float]:
    return [i / 7, 1.0, -2.5, float(i % 5)]


def fill_common(client) -> None:
    """What every source can store."""
    fields = [
        ("flag", DataType.BOOL, {}),
        ("small", DataType.INT8, {}),
        ("real", DataType.DOUBLE, {}),
        ("text", DataType.VARCHAR, {"max_length": 40}),
        ("doc", DataType.JSON, {}),
        ("tags", DataType.ARRAY, {"element_type": DataType.INT64, "max_capacity": 4}),
    ]
    create(client, "types", fields, dynamic=True)
    rows = [
        {"id": i - 5, "v": vector(i), "flag": i % 2 == 0, "small": i % 100, "real": i / 3, "text": f"é{i}"}
        | {"doc": {"b": [i, None], "a": 0.1}, "tags": list(range(i % 4))}
        | ({"extra": i} if i % 3 and i < 200 else {})
        for i in range(ROWS)
    ]
    client.insert("types", rows)
    create(client, "text_keys", [], key=DataType.VARCHAR)
    client.insert("text_keys", [{"id": f"{i}\"'\\ 漢", "v": vector(i)} for i in range(ROWS)])
    create(client, "generated", [], auto_id=True)
    client.insert("generated", [{"v": vector(i)} for i in range(ROWS)])
    create(client, "empty", [])
    # The same keys twice: Milvus keeps both rows.
    create(client, "twice", [])
    client.insert("twice", [{"id": i, "v": vector(i)} for i in range(ROWS)])
    client.insert("twice", [{"id": i, "v": vector(-i)} for i in (3, 255, 900)])


def fill_partitions(client) -> None:
    create(client, "parts", [], index={"index_type": "HNSW", "params": {"M": 8, "efConstruction": 40}})
    client.create_partition("parts", "later")
    client.insert("parts", [{"id": i, "v": vector(i)} for i in range(10)])
    client.insert("parts", [{"id": i, "v": vector(i)} for i in range(9, 20)], partition_name="later")
    client.create_alias("parts", "nickname")
    create(client, "tenants", [("tenant", DataType.INT64, {"is_partition_key": True})], num_partitions=4)
    client.insert("tenants", [{"id": i, "v": vector(i), "tenant": i % 9} for i in range(ROWS)])


def fill_recent(client) -> None:
    """What Milvus 2.3 does not have."""
    fields = [
        ("maybe", DataType.INT64, {"nullable": True}),
        ("preset", DataType.VARCHAR, {"max_length": 9, "default_value": "none"}),
        ("sparse", DataType.SPARSE_FLOAT_VECTOR, {}),
    ]
    create(client, "nulls", fields)
    rows = [{"id": i, "v": vector(i), "sparse": {i: 0.5}, "maybe": i if i % 2 else None} for i in range(300)]
    client.insert("nulls", rows)
    fields = [
        ("text", DataType.VARCHAR, {"max_length": 40, "enable_analyzer": True}),
        ("terms", DataType.SPARSE_FLOAT_VECTOR, {}),
    ]
    create(client, "bm25", fields, functions=[Function("f", FunctionType.BM25, ["text"], ["terms"])])
    client.insert("bm25", [{"id": i, "v": vector(i), "text": f"word{i}"} for i in range(300)])


def rows(client, name) -> dict:
    fields = client.describe_collection(name)["fields"]
    outputs = {field["name"] for field in fields if field.get("is_function_output")}
    found = client.query(name, output_fields=["*"], limit=2 * ROWS, consistency_level="Strong")
    return {row["id"]: {k: v for k, v in dict(row).items() if k not in outputs} for row in found}


def copy(uri: str, target: Server, *words: str) -> dict[str, dict]:
    done = run_holdfast("copy", "--from", uri, "--server", target.uri, "--json", *words, timeout=900)
    assert done.stdout, done.stderr
    reports = {report["collection"]: report for report in json.loads(done.stdout)["collections"]}
    for name, report in reports.items():
        print(f"  {name}: {report['error'] or 'verified'}; {report['written']} written", *report["notes"], flush=True)
    assert bool(done.returncode) == any(it["error"] or it["not_copied"] for it in reports.values()), done.stderr
    return reports


def check(uri: str, target: Server, kind: str) -> None:
    old, new = MilvusClient(uri), MilvusClient(target.uri)
    fill_common(old)
    if kind != "lite 2":
        fill_partitions(old)
    if kind == "lite 3":
        fill_recent(old)
    if kind == "milvus":
        old.flush("types")
        old.release_collection("types")
        old.create_database("other")
        create(MilvusClient(uri, db_name="other"), "elsewhere", [])

    reports = copy(uri, target, "--load")

    assert not [report for report in reports.values() if report["error"]], reports
    for name in old.list_collections():
        for side in (old, new):
            side.load_collection(name)
        assert rows(new, name) == rows(old, name), name
    assert new.insert("generated", [{"v": vector(0)}] * 2000)["insert_count"] == 2000
    assert len(new.query("generated", limit=10_000, consistency_level="Strong")) == ROWS + 2000
    if kind != "lite 2":
        assert len(rows(new, "nickname")) == 20
    if kind == "milvus":
        assert reports["twice"]["comparison"]["duplicates"] == {"rows": 3, "keys": [3, 255, 900]}
        assert reports["parts"]["comparison"]["in_several_partitions"] == {"rows": 1, "keys": [9]}
        assert MilvusClient(target.uri, db_name="other").list_collections() == ["elsewhere"]

    old.delete("types", ids=[7])
    old.upsert("text_keys", [{"id": "new", "v": vector(1)}])
    chosen = ["--collection=types", "--collection=text_keys"]
    assert all(report["error"] for report in copy(uri, target, *chosen).values())
    assert not any(report["error"] for report in copy(uri, target, *chosen, "--update").values())

    if kind == "lite 3":
        create(old, "shapes", [("shape", DataType.GEOMETRY, {})])
        old.insert("shapes", [{"id": 1, "v": vector(1), "shape": "POINT (1 2)"}])
        assert not copy(uri, target, "--collection=shapes")["shapes"]["error"]
        assert new.get("shapes", [1], ["shape"])[0]["shape"] == "POINT (1 2)"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--milvus", type=Path, action="append", default=[], metavar="VENV")
    parser.add_argument("--lite", type=Path, action="append", default=[], metavar="VENV")
    flags = parser.parse_args()
    sources = [(milvus, venv) for venv in flags.milvus] + [(lite, venv) for venv in flags.lite]
    if not sources:
        parser.error("give --milvus or --lite")
    if not network.is_entered():
        network.enter(Path(sys.executable))
    network.start_loopback()
    for serve, venv in sources:
        with tempfile.TemporaryDirectory() as folder, serve(venv, Path(folder)) as uri:
            kind = "milvus" if serve is milvus else "lite 2" if uri.startswith("unix:") else "lite 3"
            print(f"{kind} in {venv}", flush=True)
            target = Server(Path(folder) / "data", Path(folder) / "log").start()
            try:
                check(uri, target, kind)
            finally:
                target.kill9()
    print("all copies are equal to their sources")


if __name__ == "__main__":
    main()
