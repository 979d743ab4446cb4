"""Takes a Holdfast server to its limits: memory against the budget, and small requests beside large work.

    python benches/limits --bin target/release/holdfast                   every case, for hours
    python benches/limits --bin target/debug/holdfast --short CASE...     small sizes, seconds to a minute for each
    python benches/limits --short --memory CASE...                        fails only if a server outgrows its container
    python benches/limits --list

Each case has its own server in a container of a fixed size. It prints what was measured, and the limit that we promise.
The exit code is 1 if a limit was broken. A target is what we aim at: a missed one is marked, and fails nothing.
"""

from __future__ import annotations

import argparse
import importlib
import json
import os
import shlex
import signal
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/e2e/support"))

from build_kind import require_release_build
from server import find_binary
from setup import CASES, Setup

# Each of these files registers its cases. They run in this order.
FILES = (
    "latency",
    "budget",
    "json_documents",
    "tenants",
    "growth",
    "churn",
    "filters",
    "iterators",
    "partition_key",
    "max_sim",
    "bucket",
    "everything",
)
for file in FILES:
    importlib.import_module(file)


def run(name: str, setup: Setup, memory_only: bool) -> int:
    """Runs one case and prints its findings. Returns how many limits were broken that count."""
    function = CASES[name]
    print(f"\n{name}: {function.__doc__}", flush=True)
    broken, began = 0, time.monotonic()
    try:
        for finding in function(setup):
            if finding.is_target:
                mark, limit = "  ", f"   (target: {finding.limit}; {'reached' if finding.kept else 'missed'})"
            else:
                broken += not finding.kept and (finding.is_memory or not memory_only)
                mark = "  " if finding.kept else "! "
                limit = f"   (limit: {finding.limit})" if finding.limit else ""
            print(f"  {mark}{finding.what}: {finding.value}{limit}", flush=True)
    except Exception as failure:  # noqa: BLE001 - the other cases still run
        broken += 1
        print(f"  ! ended early: {type(failure).__name__}: {str(failure)[:400]}", flush=True)
    finally:
        setup.clear()
    print(f"    {time.monotonic() - began:.0f} s", flush=True)
    return broken


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="python benches/limits", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help="only these cases")
    parser.add_argument("--bin", type=Path, help="the holdfast binary (default: the newest build)")
    parser.add_argument("--short", action="store_true", help="small sizes")
    parser.add_argument(
        "--memory", action="store_true", help="fail only if a server needs more memory than its container has"
    )
    parser.add_argument("--collections", type=int, help="how many, for the cases with many of them")
    parser.add_argument("--list", action="store_true", help="list the cases")
    parser.add_argument("--scratch", type=Path, help="where the servers keep their data (default: a temporary folder)")
    parser.add_argument("--cgroup", action="store_true", help="run each server in a cgroup (needs root)")
    parser.add_argument("--wrapper", default="", help="a command that starts the server, like `env LD_PRELOAD=FILE`")
    growth = parser.add_argument_group("the cases of a growing collection")
    growth.add_argument("--rows", type=int, help="how many rows; where there are two sizes, the larger")
    growth.add_argument("--seconds", type=int, help="the pause after a load, and the length of steady_inserts")
    growth.add_argument("--container-mib", type=int, help="memory or cache (default: 2,048 at the full size)")
    growth.add_argument("--data", type=Path, help="real vectors for the small cases; see benches/sets.py")
    growth.add_argument("--index", default="AUTOINDEX", help="the index type")
    growth.add_argument("--search-params", type=json.loads, default={}, help="""like '{"ef": 100}'""")
    growth.add_argument("--keep", type=Path, help="keep the rows of the cases with a million or more for later runs")
    options = parser.parse_args()
    if options.rows is not None and options.rows < 1_000:
        parser.error("--rows: at least 1000")
    if options.list:
        for name, function in CASES.items():
            print(f"{name:28}{function.__doc__}")
        return 0
    unknown = set(options.cases) - set(CASES)
    if unknown:
        parser.error(f"no such case: {', '.join(sorted(unknown))}; --list shows all")
    if options.bin:
        os.environ["HOLDFAST_BIN"] = str(options.bin.resolve())
    if not options.memory:
        require_release_build(find_binary())
    # So that the servers end with this program when it is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    print(f"{os.cpu_count()} cores, load {os.getloadavg()[0]:.1f} before")
    with tempfile.TemporaryDirectory(prefix="holdfast-limits-", dir=options.scratch) as folder:
        wrapper = tuple(shlex.split(options.wrapper))
        broken = 0
        for name in options.cases or list(CASES):
            setup = Setup(
                Path(folder) / name,
                options.keep or Path(folder) / "kept",
                options.short,
                wrapper,
                options.collections,
                options.cgroup,
                rows=options.rows,
                seconds=options.seconds,
                container_mib=options.container_mib,
                data=options.data,
                index=options.index,
                search_params=options.search_params,
            )
            broken += run(name, setup, options.memory)
    print(f"\n{broken} limits broken" if broken else "\nall limits kept")
    return min(broken, 1)


if __name__ == "__main__":
    sys.exit(main())
