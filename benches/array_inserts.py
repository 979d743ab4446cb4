"""Compares how many rows a second one Python program inserts with pymilvus and with `holdfast.insert`.

    python benches/array_inserts.py --bin target/release/holdfast --data words

The rows have a key, a vector and two dynamic fields, and go into a default collection of a standalone server. Both
ways take turns, and each figure is the median of the rounds. A round is too short to start a flush or an index build.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np
from pymilvus import MilvusClient

PROJECT = Path(__file__).resolve().parents[1]
sys.path += [str(PROJECT / folder) for folder in ("tests/e2e/support", "deploy/python/src")]

import holdfast  # noqa: E402 - found by the line above
import sets  # noqa: E402
from build_kind import require_release_build  # noqa: E402
from figures import record  # noqa: E402
from server import Server  # noqa: E402

NAME = "rows"
#: The rows in one call of pymilvus.
BATCH = 1_000


def by_pymilvus(client: MilvusClient, columns: dict[str, Any]) -> None:
    """Inserts the rows as dictionaries, the form that pymilvus takes."""
    for first in range(0, len(columns["id"]), BATCH):
        part = [column[first : first + BATCH] for column in columns.values()]
        client.insert(NAME, [dict(zip(columns, values, strict=True)) for values in zip(*part, strict=True)])


def by_holdfast(client: MilvusClient, columns: dict[str, Any]) -> None:
    """Inserts the columns in one call."""
    holdfast.insert(client, NAME, columns)


def main() -> None:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--data", type=Path, required=True, help=sets.DATA_HELP)
    parser.add_argument("--rows", type=int, default=20_000, help="the rows of a round")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    require_release_build(options.bin)
    vectors = sets.load(options.data, options.rows, 1)
    count, dim = vectors.rows.shape
    keys = list(range(count))
    columns = {"id": keys, "vector": vectors.rows, "user": [f"u{key % 200}" for key in keys], "day": keys}
    measured: dict[str, list[tuple[float, float]]] = {"pymilvus": [], "holdfast.insert": []}
    with tempfile.TemporaryDirectory() as folder:
        server = Server(Path(folder) / "data", Path(folder) / "log")
        server.binary = options.bin.resolve()
        server.start()
        try:
            client = MilvusClient(server.uri)
            for _ in range(options.rounds):
                for figures, insert in zip(measured.values(), (by_pymilvus, by_holdfast), strict=True):
                    client.create_collection(NAME, dimension=dim, metric_type=vectors.metric)
                    began, cpu = time.monotonic(), time.process_time()
                    insert(client, columns)
                    figures.append((count / (time.monotonic() - began), 1e6 * (time.process_time() - cpu) / count))
                    (last,) = client.get(NAME, count - 1, consistency_level="Strong")
                    if not np.array_equal(last["vector"], vectors.rows[-1]):
                        raise SystemExit("the last row was not stored as it was sent")
                    client.drop_collection(NAME)
        finally:
            server.stop()
    print(f"{vectors.name}, {count:,} x {dim}")
    rates = []
    for way, figures in measured.items():
        rate, cpu = map(statistics.median, zip(*figures, strict=True))
        rates.append(rate)
        record(f"{way}, rows/s", rate)
        print(f"{way}: {rate:,.0f} rows a second; the client needs {cpu:.1f} CPU ms for 1,000")
    print(f"ratio: {rates[1] / rates[0]:.1f}")


if __name__ == "__main__":
    main()
