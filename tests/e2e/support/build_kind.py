"""Tells release builds from the others, so that no benchmark reports the figures of a slower build by mistake."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path


def build_kind(binary: Path) -> str:
    """`release`, `quick` or `debug`, from the end of the binary's version."""
    version = subprocess.run([binary.absolute(), "--version"], capture_output=True, text=True, check=True).stdout
    found = re.search(r"[+.](quick|debug)$", version.strip())
    return found[1] if found else "release"


def require_release_build(binary: Path) -> None:
    """Ends the benchmark unless the binary is a release build, or the caller has asked for any build."""
    kind = build_kind(binary)
    if kind == "release":
        return
    if not os.environ.get("BENCH_ANY_BUILD"):
        sys.exit(
            f"{binary} is a {kind} build, which is slower than a release. Measure what `cargo build --release` makes. "
            "To try the benchmark all the same, set BENCH_ANY_BUILD=1."
        )
    print(f"NOT FOR PUBLICATION: {binary} is a {kind} build.", flush=True)
