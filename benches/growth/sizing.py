"""Calculates nodes, searches a second and a monthly price for docs/sizing.md, from two runs of the part `segments`.

The run with small segments says how many segments a search visits. The run with --defaults, of a release build, says
what a visit costs. The result is for one replica with IVF indexes, and counts only query-nodes and the bucket's space.
"""

from __future__ import annotations

import argparse
import json
import math
from pathlib import Path

#: The assumptions of docs/sizing.md.
DIM = 768
ROW_BYTES = 4 * DIM + 20
INDEX_BYTES = DIM / 7 + 13
NODE_INDEX_BYTES, NODE_DISK_BYTES = 40e9, 3.5e12
UTILIZATION = 0.7
SIZES = {"100 million": 10**8, "1 billion": 10**9}
VISITED = "visited, default, no filter"


def visits(points: list[dict[str, float]], segments: float) -> float:
    """The segments that a search visits in a shard, by the power law through the two largest measured shards."""
    small, large = points[-2:]
    exponent = math.log(large[VISITED] / small[VISITED], large["segments"] / small["segments"])
    return min(large[VISITED] * (segments / large["segments"]) ** exponent, segments)


def column(options: argparse.Namespace, rows: int, shards: int) -> dict[str, str]:
    """The figures for one size."""
    segment_bytes = options.segment_gib * 2**30
    segments = math.ceil(rows * ROW_BYTES / segment_bytes)
    stored = rows * (ROW_BYTES + INDEX_BYTES)
    nodes = math.ceil(max(rows * INDEX_BYTES / NODE_INDEX_BYTES, stored / NODE_DISK_BYTES))
    # Each shard is divided by itself.
    visited = shards * visits(options.small, segments / shards)
    measured = options.defaults[-1]
    measured_bytes = measured["rows"] * (4 * measured["dim"] + 20) / measured["segments"]
    # The cost of a visit is taken to grow with the square root of the size, and to be no less for a smaller segment.
    cpu_ms = visited * measured["search, ms"] / measured[VISITED] * math.sqrt(max(segment_bytes / measured_bytes, 1))
    return {
        "shards": f"{shards}",
        "segments": f"{segments:,}",
        "segments that a search visits": f"{visited:,.0f}",
        "CPU time of a search": f"{cpu_ms:,.0f} ms",
        f"query-nodes of {options.cores} cores": f"{nodes}",
        "searches a second": f"{nodes * options.cores * UTILIZATION / cpu_ms * 1e3:,.0f}",
        "query-nodes and bucket, a month": f"${nodes * options.node_price + stored / 1e9 * options.gb_price:,.0f}",
    }


def points_in(folder: str) -> list[dict[str, float]]:
    """Reads the points of the part `segments` from the results of a run."""
    try:
        return json.loads(Path(folder, "segments.json").read_text())
    except OSError as error:
        raise argparse.ArgumentTypeError(f"{error}: run the part `segments` with --out {folder}") from error


def main() -> None:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("small", type=points_in, help="the --out folder of the run with small segments")
    parser.add_argument("defaults", type=points_in, help="the --out folder of the run with --defaults")
    parser.add_argument("--node-price", type=float, required=True, help="dollars a month for a query-node")
    parser.add_argument("--gb-price", type=float, required=True, help="dollars a month for a GB in the bucket")
    parser.add_argument("--cores", type=int, default=16, help="of a query-node (default: 16)")
    parser.add_argument("--shards", type=int, nargs=2, default=[1, 2], help="for the two sizes (default: 1 2)")
    parser.add_argument("--segment-gib", type=float, default=2, help="the mean size of a segment (default: 2)")
    options = parser.parse_args()
    if len({point["segments"] for point in options.small[-2:]}) < 2:
        parser.error("the run with small segments needs two sizes with different numbers of segments")
    columns = [column(options, *size) for size in zip(SIZES.values(), options.shards, strict=True)]
    print(f"| rows, calculated | {' | '.join(SIZES)} |\n|---|---:|---:|")
    for label in columns[0]:
        print(f"| {label} | {' | '.join(figures[label] for figures in columns)} |")


if __name__ == "__main__":
    main()
