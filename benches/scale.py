"""Counts the machine instructions of placement and planning, for collections of more and more segments.

    cargo test --no-run -p holdfast-coordinator --lib     # prints the path of the executable
    python benches/scale.py EXECUTABLE

Valgrind counts, so the load of the machine does not matter. Each step of the simulation in
crates/roles/coordinator/src/tests/scale.rs runs in a process of its own; what the set-up alone takes is subtracted.
The exit code is 1 if a step grows much faster than the segments.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import subprocess
import sys

STEPS = ("placement", "routing", "merges", "planning", "forced", "indexes", "commit", "garbage")
#: By how much more than the segments a step may grow. Sorting and larger tables add a little.
EXCESS_MAX = 2


def instructions(executable: str, step: str, segments: int) -> int:
    """What the simulation takes with this step."""
    env = os.environ | {"HOLDFAST_SCALE_STEP": step, "HOLDFAST_SCALE_SEGMENTS": str(segments)}
    counter = ("valgrind", "--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null")
    command = (*counter, executable, "work_grows_no_faster_than_the_segments")
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    counted = re.search(r"I\s+refs:\s+([\d,]+)", done.stderr)
    if done.returncode != 0 or counted is None or " 1 passed" not in done.stdout:
        raise RuntimeError(done.stdout + done.stderr)
    return int(counted[1].replace(",", ""))


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("executable", help="the unit tests of holdfast-coordinator")
    parser.add_argument("--segments", type=int, nargs="+", default=[72, 720, 7_200])
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS)
    options = parser.parse_args()
    sizes = sorted(options.segments)
    set_up = {size: instructions(options.executable, "none", size) for size in sizes}
    print(f"| millions of instructions | {' | '.join(f'{size:,} segments' for size in sizes)} |")
    print("|---|" + "---:|" * len(sizes))
    too_fast = []
    for step in options.steps:
        counts = {size: instructions(options.executable, step, size) - set_up[size] for size in sizes}
        print(f"| {step} | {' | '.join(f'{count / 1e6:,.1f}' for count in counts.values())} |", flush=True)
        if any(counts[b] / b > EXCESS_MAX * counts[a] / a for a, b in itertools.pairwise(sizes)):
            too_fast.append(step)
    if too_fast:
        print(f"grows faster than the segments: {', '.join(too_fast)}")
    return int(bool(too_fast))


if __name__ == "__main__":
    sys.exit(main())
