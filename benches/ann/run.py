"""Measures Holdfast's vector index beside other engines: speed at equal recall, filters, building, memory.

    python benches/ann/run.py --data SET [--rows N] [--sets real,synthetic] [--engines holdfast-fast] [--threads 2]

The first run installs the peers into an environment of its own below --work, which takes some minutes and a C++
compiler. The set `real` is what --data names; see benches/sets.py.

All engines search one query at a time on one thread, and report the CPU time of their own process, so that
other programs on the machine count little. They take turns: each round searches with every engine. Trust the ratios,
which are medians over the rounds of one run; the same engine's rate differs by a quarter between runs.

Effort (`ef`) is not comparable between engines, so they are compared at equal recall. Their time at recall 0.90, 0.95
and 0.99 is interpolated between the two nearest efforts.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import subprocess
import sys
import venv
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROJECT = HERE.parents[1]
sys.path.append(str(HERE.parent))


def enter_environment(work: Path) -> None:
    """Continues in the environment with the peers, which is made or updated first."""
    home = work / "venv"
    if Path(sys.prefix).resolve() == home.resolve():
        return
    python, wanted, installed = home / "bin" / "python", HERE / "requirements.txt", home / "installed.txt"
    if not python.is_file():
        print(f"installing the peers into {home}", flush=True)
        venv.create(home, with_pip=True)
    if not installed.is_file() or installed.read_text() != wanted.read_text():
        subprocess.run([python, "-m", "pip", "install", "--quiet", "-r", wanted], check=True)
        installed.write_text(wanted.read_text())
    os.execv(python, [str(python), *sys.argv])


def names(text: str) -> list[str]:
    """A list with commas."""
    return [name for name in text.split(",") if name]


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument(
        "--data", type=Path, default=Path("words"), help="a folder, a .npy file or a public set (words)"
    )
    parser.add_argument("--sets", type=names, default=["real", "synthetic"], help="sets to measure: real,synthetic")
    parser.add_argument("--engines", type=names, help="engines to measure (all); hnswlib always takes part")
    parser.add_argument("--filters", type=names, help="filters to measure (all): 100,50,10,1,correlated")
    parser.add_argument("--threads", type=int, help="instead, compare Holdfast on this number of threads and on one")
    parser.add_argument("--rows", type=int, default=20_000, help="rows of each set")
    parser.add_argument("--queries", type=int, default=1_000, help="queries of each set")
    parser.add_argument("--rounds", type=int, default=5, help="times that each search is measured")
    parser.add_argument("--m", type=int, default=16, help="M of all graphs")
    parser.add_argument("--ef-construction", type=int, default=200, help="efConstruction of all graphs")
    parser.add_argument("--rebuild", type=names, default=[], help="engines whose indexes are built anew")
    parser.add_argument("--work", type=Path, default=PROJECT / "target" / "ann", help="folder for all files")
    return parser.parse_args()


def main() -> int:
    options = parse()
    options.work = options.work.resolve()
    enter_environment(options.work)
    # From here on the packages of the environment are there.
    import engines
    import measure
    import report
    import scaling
    import set_files
    import sets

    options.filters = options.filters or list(set_files.FILTERS)
    if unknown := {*options.filters} - {*set_files.FILTERS}:
        raise SystemExit(f"--filters: {', '.join(sorted(unknown))}: the filters are {', '.join(set_files.FILTERS)}")
    wanted = {*(options.engines or engines.NAMES), "hnswlib"}
    if unknown := wanted - {*engines.NAMES}:
        raise SystemExit(f"--engines: {', '.join(sorted(unknown))}: the engines are {', '.join(engines.NAMES)}")
    chosen = [engines.prepared(name, options.work) for name in engines.NAMES if name in wanted]
    load = os.getloadavg()[0]
    print(f"{platform.machine()}, {os.cpu_count()} cores, load {load:.1f} at the start", flush=True)
    results = {}
    for name in options.sets:
        if name == "real":
            real = sets.load(options.data, options.rows, options.queries)
            name, vectors, metric = real.name, (real.rows, real.queries), "l2" if real.metric == "L2" else "ip"
        elif name == "synthetic":
            vectors, metric = sets.synthetic(options.rows, options.queries), "l2"
        else:
            raise SystemExit(f"--sets: {name}: the sets are real and synthetic")
        data = set_files.prepare(options.work / f"{name}-{len(vectors[0])}", *vectors, metric)
        if options.threads:
            print(scaling.table([e for e in chosen if e.name.startswith("holdfast")], data, options), flush=True)
            continue
        measured = measure.run(chosen, data, options)
        results[name] = measured
        text = report.table(measured, data, options)
        print(text, flush=True)
        (data.folder / "table.md").write_text(text + "\n")
        (data.folder / "figures.json").write_text(json.dumps(measured, indent=1) + "\n")
    if results:
        print(f"plot: {report.plot(results, options.work / 'ann.svg')}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
