"""Measures the figures that the manual publishes, and writes them into its pages.

    python benches/manual --bin target/release/holdfast --data FOLDER [STEP ...]

Run it as root on an idle machine. It first loads the rows that several servers can index at the same time, and then
runs one benchmark after the other. A step that has ended is not repeated, so the same command continues after an
interruption or a failure; name a step to measure it again. The pages are written when every step has its figures.
"""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
sys.path += [str(PROJECT / folder) for folder in ("tests/e2e/support", "benches")]

import pages  # noqa: E402 - needs the line above
from build_kind import build_kind, require_release_build  # noqa: E402
from run import Run  # noqa: E402
from steps import STEPS  # noqa: E402


def parse() -> argparse.Namespace:
    """The command line."""
    listed = "steps:\n" + "\n".join(f"  {step.name:14}{step.what}" for step in STEPS.values())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=listed, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("steps", nargs="*", metavar="STEP", help="measure only these steps, even if they have figures")
    add("--bin", type=Path, required=True, help="a release build, with holdfast-drill beside it")
    add("--data", type=Path, required=True, help="text embeddings: a folder or a .npy file; see benches/sets.py")
    add("--work", type=Path, default=PROJECT / "target/manual", metavar="FOLDER", help="for rows, logs and figures")
    add("--load-only", action="store_true", help="only load the rows, which needs no idle machine")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"there is no step {min(unknown)}: choose from {', '.join(STEPS)}")
    for program in (options.bin, options.bin.with_name("holdfast-drill")):
        if not program.is_file():
            parser.error(f"there is no {program}: run `cargo build --release -p holdfast -p holdfast-drill`")
    return options


def main() -> int:
    """Returns 1 if a step has failed."""
    options = parse()
    require_release_build(options.bin)
    # So that the running benchmark and its servers end with this program.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    run = Run(options.bin.resolve(), options.data.absolute(), options.work.resolve())
    due = [STEPS[name] for name in options.steps] or [step for step in STEPS.values() if not run.has_figures(step)]
    failed = run.load(due)
    if not options.load_only:
        failed += [step for step in due if step not in failed and not run.measure(step)]
    if failed:
        print(f"These steps have failed, and no page is written: {', '.join(step.name for step in failed)}")
        return 1
    if missing := [step.name for step in STEPS.values() if not run.has_figures(step)]:
        print(f"No page is written until these steps have their figures: {', '.join(missing)}")
    elif build_kind(options.bin) != "release":
        print("No page is written, because this is no release build.")
    else:
        print("Written:", ", ".join(str(path.relative_to(PROJECT)) for path in pages.write(run, PROJECT)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
