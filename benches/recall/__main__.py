"""Measures the recall that searches get for a target, and their cost beside fixed efforts and other indexes.

    python benches/recall --bin target/release/holdfast --keep FOLDER --data EMBEDDINGS,pictures,words,sift [PART ...]

Each set is one collection with default settings. Every measurement begins with a new server, so it owes nothing to
earlier searches. Cost is CPU time. The exit code is 1 if a recall is too low; a cost above its goal is only marked.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import os
import sys
import tempfile
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
sys.path += [str(PROJECT / folder) for folder in ("tests/e2e/support", "benches")]
# The peers search on one thread.
os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1")

import peers  # noqa: E402 - found by the lines above
import public_sets  # noqa: E402
import report  # noqa: E402
import sets  # noqa: E402
from build_kind import require_release_build  # noqa: E402
from parts import DEFAULT_TARGET, PARTS, Results  # noqa: E402
from progress import note  # noqa: E402
from stored import Stored  # noqa: E402

USUAL_PARTS = ["cost", "start", "change", "applications", "restart"]


def names(text: str) -> list[str]:
    """A list with commas."""
    return [name for name in text.split(",") if name and name != "none"]


def targets(text: str) -> list[float]:
    """A list of recalls with commas."""
    recalls = [float(number) for number in text.split(",")]
    if not all(0 < recall < 1 for recall in recalls):
        raise argparse.ArgumentTypeError("a target is above 0 and below 1")
    return recalls


def parse() -> argparse.Namespace:
    parts = "parts:\n" + "\n".join(f"  {name:14}{part.__doc__}" for name, part in PARTS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=parts, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("parts", nargs="*", default=USUAL_PARTS, metavar="PART", help=f"by default {', '.join(USUAL_PARTS)}")
    add("--bin", type=Path, required=True)
    add("--data", type=names, default=list(public_sets.ROWS), help=f"sets, with commas. Each is {sets.DATA_HELP}")
    add("--rows", type=int, help="at most so many rows of each set")
    add("--metric", choices=["L2", "IP", "COSINE"], help="by default L2 for integers, and COSINE for floats")
    add("--keep", type=Path, metavar="FOLDER", help="keeps indexed rows, exact answers and peers for later runs")
    add("--out", type=Path, default=PROJECT / "target/recall", metavar="FOLDER", help="for tables, figures and plot")
    add("--targets", type=targets, default=[DEFAULT_TARGET, 0.95], help="start and growth use only the first")
    add("--peers", type=names, default=peers.USUAL, help=f"of {','.join(peers.PEERS)}, or none")
    add("--index", default="AUTOINDEX", choices=["AUTOINDEX", "HNSW", "IVF_RABITQ"])
    add("--index-params", type=json.loads, default={}, metavar="JSON")
    add("--limit", type=int, default=10)
    add("--batch", type=int, default=100, help="queries in a timed call of every engine, at most 100")
    options = parser.parse_args()
    for what, asked, known in (("part", options.parts, PARTS), ("peer", options.peers, peers.PEERS)):
        if unknown := [name for name in asked if name not in known]:
            parser.error(f"there is no {what} {unknown[0]}: choose from {', '.join(known)}")
    return options


def main() -> int:
    options = parse()
    require_release_build(options.bin)
    options.out.mkdir(parents=True, exist_ok=True)
    measured: list[Results] = []
    with contextlib.ExitStack() as stack:
        options.keep = (options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))).resolve()
        for data in options.data:
            stored = Stored(sets.load(Path(data), options.rows, public_sets.QUERIES, options.metric), options)
            load = stored.load()
            measured.append(results := Results(stored.title, load["cpu_seconds"], load["refinement_cpu_seconds"]))
            for part in options.parts:
                note(f"{stored.title}: {part}")
                PARTS[part](stored, results)
            print(report.tables(results), flush=True)
            # After each set, so that a later failure loses nothing.
            (options.out / "tables.md").write_text("\n".join(map(report.tables, measured)))
            (options.out / "figures.json").write_text(json.dumps(list(map(dataclasses.asdict, measured)), indent=1))
    if "cost" in options.parts:
        report.plot(measured, options.out / "recall.svg")
    failed = [f"{results.title}: {check.what}" for results in measured for check in results.checks if not check.holds]
    print(*(f"FAILED: {what}" for what in failed), f"The results are in {options.out}.", sep="\n")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
