"""Compares what one search through pymilvus costs several Holdfast binaries in processor time.

    pip install -r tests/requirements.txt
    python benches/searches.py --data FOLDER --bin before=PATH --bin after=PATH

FOLDER is that of benches/ann. Each binary runs as a standalone server with the same rows twice: indexed, and not
flushed. One client sends one search at a time. The binaries take turns, and every figure is the median of the rounds.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import numpy as np
from inserts import Engine, named, processor_seconds, standalone
from pymilvus import DataType, MilvusClient

sys.path.insert(0, str(Path(__file__).resolve().parent / "ann"))

import bulk
import sets
from server import wait_until

#: Each kind of search: its collection, one in how many rows pass, and its output fields.
CASES: dict[str, tuple[str, int, list[str]]] = {
    "no filter": ("indexed", 1, []),
    "10 % pass": ("indexed", 10, []),
    "1 % pass": ("indexed", 100, []),
    "with the vectors of the hits": ("indexed", 1, ["v"]),
    "rows not flushed": ("growing", 1, []),
}

#: Seconds that pymilvus needs for a search beyond those for the simplest call.
PAUSE = 0.0003


def fill(engine: Engine, name: str, base: np.ndarray) -> float:
    """Makes a loaded collection. Returns the processor seconds from the last insert on."""
    client = MilvusClient(engine.uri)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=base.shape[1])
    client.create_collection(name, schema=schema)
    for first in range(0, len(base), 1_000):
        bulk.insert(client, name, first, base[first : first + 1_000])
    before = processor_seconds(engine.processes["all"])
    if name == "indexed":
        client.flush(name)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="IP", params={"M": 16, "efConstruction": 200})
    client.create_index(name, index)
    wait_until("the index is built", lambda: not client.describe_index(name, "v")["pending_index_rows"], 600)
    client.load_collection(name)
    return processor_seconds(engine.processes["all"]) - before


def measure(engine: Engine, queries: np.ndarray, truth: np.ndarray, **search: Any) -> tuple[float, float, float]:
    """Milliseconds of the server's processor time per search, searches per second, and recall."""
    client = MilvusClient(engine.uri)
    before, began = processor_seconds(engine.processes["all"]), time.perf_counter()
    found = [client.search(data=[q], limit=10, search_params={"params": {"ef": 64}}, **search)[0] for q in queries]
    used, took = processor_seconds(engine.processes["all"]) - before, time.perf_counter() - began
    right = sum(len(set(hits.ids) & set(best)) for hits, best in zip(found, truth.tolist(), strict=True))
    return used / len(queries) * 1e3, len(queries) / took, right / truth.size


def floor(engine: Engine, queries: np.ndarray) -> float:
    """Milliseconds of processor time for a call that does nothing, after a pause as between two searches."""
    client = MilvusClient(engine.uri)
    before = processor_seconds(engine.processes["all"])
    for _ in queries:
        client.get_server_version()
        time.sleep(PAUSE)
    return (processor_seconds(engine.processes["all"]) - before) / len(queries) * 1e3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=named, action="append", required=True, metavar="NAME=PATH")
    parser.add_argument("--data", type=Path, required=True, help="folder with your vectors")
    parser.add_argument("--rows", type=int, default=20_000)
    parser.add_argument("--queries", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    base, queries = sets.real(options.data, options.rows, options.queries)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="searches-")))
        engines = [stack.enter_context(standalone(name, path, folder)) for name, path in options.bin]
        for engine in engines:
            print(f"{engine.name}: flush, index and load took {fill(engine, 'indexed', base):.1f} s of processor time")
            fill(engine, "growing", base)
        print("\n| search | binary | processor, ms | searches/s | recall@10 |\n|---|---|---:|---:|---:|")
        for case, (name, one_in, fields) in CASES.items():
            truth = np.argpartition(-queries @ base[::one_in].T, 10)[:, :10] * one_in
            search = {"collection_name": name, "output_fields": fields, "filter": f"id % {one_in} == 0" * (one_in > 1)}
            rounds = defaultdict(list)
            for engine in engines * options.rounds:
                rounds[engine.name].append(measure(engine, queries, truth, **search))
            for binary, figures in rounds.items():
                cpu, rate, recall = map(statistics.median, zip(*figures, strict=True))
                print(f"| {case} | {binary} | {cpu:.3f} | {rate:,.0f} | {recall:.3f} |", flush=True)
        for engine in engines:
            cpu = statistics.median(floor(engine, queries) for _ in range(options.rounds))
            print(f"| no search: GetVersion | {engine.name} | {cpu:.3f} | | |")


if __name__ == "__main__":
    main()
