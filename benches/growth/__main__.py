"""Measures how costs grow with segments and with tenants, on rows that are derived from real embeddings.

    python benches/growth --bin target/release/holdfast --data FOLDER                  every part
    python benches/growth --data FOLDER --keep KEPT tenants --tenants 1000 100000      one part, at other sizes
    python benches/growth --data FOLDER --defaults --dim 768 segments --rows 100000 1000000

Each part saves its figures in the folder --out. The targets and growth.svg show all parts that are saved there.
A missed target is marked, and fails nothing.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import tempfile
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
sys.path += [str(PROJECT / folder) for folder in ("benches/limits", "tests/e2e/support", "benches")]
# Idle threads of NumPy would spin on the server's cores.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

import plot  # noqa: E402 - needs the lines above
import tables  # noqa: E402
from build_kind import require_release_build  # noqa: E402
from parts import PARTS, PROBES  # noqa: E402
from server import find_binary  # noqa: E402


def positive(text: str) -> int:
    """Parses a number above zero."""
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def setting(text: str) -> tuple[str, str]:
    """Parses `section.name=value`."""
    name, value = text.split("=", 1)
    return name.replace(".", "__"), value


def parse() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="python benches/growth",
        description=__doc__,
        epilog="parts:\n" + "\n".join(f"  {name:10}{part.__doc__}" for name, part in PARTS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help="only these parts")
    add("--bin", type=Path, help="the holdfast binary (default: the newest build)")
    add("--data", type=Path, required=True, help="a folder, a .npy file or a public set; see benches/sets.py")
    add("--keep", type=Path, help="keep the loaded rows here, and reuse them whatever --bin, --data and --set are")
    add("--out", type=Path, help="the folder for the results (default: target/growth/small, or defaults)")
    add("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a setting of all servers")
    add("--index", default="IVF_RABITQ", help="the index type (default: %(default)s)")
    for flag, default, meaning in (
        ("--rows", [29_000, 180_000, 1_800_000], "the sizes of `segments`; one should be a tenth of the largest"),
        ("--tenants", [1_000, 30_000, 1_000_000], "the sizes of `tenants`"),
        ("--tenant-rows", 2, "the rows of each idle tenant"),
        ("--drift-rows", 500_000, "the size of `drift`"),
        ("--restart-rows", 1_000_000, "the size of `restart`"),
        ("--dim", 64, "the dimensions of the vectors"),
        ("--queries", 200, "the calls for each figure"),
    ):
        count = "+" if isinstance(default, list) else None
        add(flag, type=positive, nargs=count, default=default, metavar="N", help=f"{meaning} (default: %(default)s)")
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--segment-mib", type=positive, help="the size of segments (default: 1, and 16 for tenants)")
    size.add_argument("--defaults", action="store_true", help="default settings instead of small segments")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(sorted(unknown))}; there are {', '.join(PARTS)}")
    if min(options.tenants) < PROBES:
        parser.error(f"--tenants: at least {PROBES}")
    options.rows = sorted(set(options.rows))
    options.tenants = sorted(set(options.tenants))
    options.settings = dict(options.set)
    options.out = options.out or PROJECT / "target/growth" / ("defaults" if options.defaults else "small")
    return options


def main() -> None:
    """Runs the parts, and reports."""
    options = parse()
    if options.bin:
        os.environ["HOLDFAST_BIN"] = str(options.bin.resolve())
    require_release_build(find_binary())
    # The servers must end with this program when it is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    options.out.mkdir(parents=True, exist_ok=True)
    saved = {name: options.out / f"{name}.json" for name in PARTS}
    with tempfile.TemporaryDirectory(prefix="holdfast-growth-") as scratch:
        options.keep = (options.keep or Path(scratch)).resolve()
        for name in options.parts or PARTS:
            points = PARTS[name](options)
            saved[name].write_text(json.dumps(points, indent=1))
            tables.print_points(name, points)
            sys.stdout.flush()
    results = {name: json.loads(file.read_text()) for name, file in saved.items() if file.is_file()}
    tables.print_targets(results)
    if drawing := plot.svg(results):
        (options.out / "growth.svg").write_text(drawing)
    print(f"\nThe results are in {options.out}.")


if __name__ == "__main__":
    main()
