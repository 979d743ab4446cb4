"""Builds the wheel with hatchling. `scripts/package` passes a server; for pip, it is compiled first."""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent
PROJECT = PACKAGE.parent.parent
OTHERWISE = "Or run `scripts/package wheel` in a checkout, and install dist/holdfast_db-*.whl."


def _compile(folder: Path) -> None:
    """Compile the server into this folder, and describe it in the environment as `scripts/package` does."""
    if shutil.which("cargo") is None:
        sys.exit(f"Building Holdfast needs Rust (https://rustup.rs) and a C compiler. {OTHERWISE}")
    if subprocess.run(["cargo", "build", "--locked", "--release", "--bin", "holdfast"], cwd=PROJECT).returncode != 0:
        sys.exit("The server could not be compiled: see the errors of cargo above.")
    built = PROJECT / os.environ.get("CARGO_TARGET_DIR", "target") / "release" / "holdfast"
    binary = folder / "holdfast"
    subprocess.run(["strip", "-o", binary, built], check=True)
    os.environ["HOLDFAST_PACKAGE_VERSION"] = subprocess.check_output([binary, "--version"], text=True).split()[1]
    os.environ["HOLDFAST_PACKAGE_BINARY"] = str(binary)
    os.environ["HOLDFAST_PACKAGE_PLATFORM"] = sysconfig.get_platform().replace("-", "_").replace(".", "_")


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    """Write the wheel, and return its name."""
    if importlib.util.find_spec("hatchling") is None:
        sys.exit(f"Building Holdfast needs hatchling: leave out --no-build-isolation. {OTHERWISE}")
    destination = os.path.abspath(wheel_directory)
    # For a git URL, pip starts in the root of the project.
    os.chdir(PACKAGE)
    with tempfile.TemporaryDirectory() as folder:
        if "HOLDFAST_PACKAGE_BINARY" not in os.environ:
            _compile(Path(folder))
        return str(importlib.import_module("hatchling.build").build_wheel(destination))


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    """Refuse, because the sources of the server are outside of this package."""
    sys.exit(f"Holdfast has no source distribution: give pip its git URL. {OTHERWISE}")
