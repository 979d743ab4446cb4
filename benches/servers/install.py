"""Installs the clients and the peers below the work folder. Uses only the standard library."""

from __future__ import annotations

import shutil
import subprocess
import venv
from pathlib import Path

#: The newest Milvus server on PyPI. Later ones come only as containers.
MILVUS = "milvus==2.3.5"
POSTGRES = ("postgresql=18", "pgvector=0.8.1")
REDIS = ("redis-server=8.8",)


def environment(home: Path, requirements: str) -> Path:
    """Makes a Python environment, unless it is there. Returns its folder of programs."""
    installed, wanted = home / "installed.txt", home / "wanted.txt"
    if not installed.is_file() or installed.read_text() != requirements:
        print(f"installing into {home}", flush=True)
        venv.create(home, clear=True, symlinks=True, with_pip=True)
        wanted.write_text(requirements)
        run(home / "bin" / "python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r", wanted)
        wanted.replace(installed)
    return home / "bin"


def clients(work: Path) -> Path:
    """The Python that has the clients of all servers."""
    return environment(work / "clients", Path(__file__).with_name("requirements.txt").read_text()) / "python"


def milvus(work: Path) -> Path:
    """The folder with `milvus-server`."""
    return environment(work / "milvus", MILVUS)


def postgres(work: Path, named: Path | None) -> Path:
    """The folder with `postgres` and `initdb`: the named one, or else one from conda-forge."""
    if named:
        if not all((named / program).is_file() for program in ("postgres", "initdb", "pg_config")):
            raise SystemExit(f"--postgres: {named} does not have postgres, initdb and pg_config")
        return named.resolve()
    remedy = "name the programs of a PostgreSQL that has pgvector 0.8 or later with --postgres FOLDER"
    return from_conda(work / "postgres", POSTGRES, remedy)


def redis(work: Path, named: Path | None) -> Path:
    """`redis-server`: the named one, or else one from conda-forge."""
    if named and not named.is_file():
        raise SystemExit(f"--redis: {named} is not a file")
    if named:
        return named.absolute()
    return from_conda(work / "redis", REDIS, "name the server of Redis 8 with --redis PATH") / "redis-server"


def from_conda(home: Path, packages: tuple[str, ...], remedy: str) -> Path:
    """Installs packages of conda-forge, unless they are there. Returns their folder of programs."""
    installed = home / "installed.txt"
    if not installed.is_file() or installed.read_text() != " ".join(packages):
        if not shutil.which("micromamba"):
            raise SystemExit(
                f"{packages[0]} is installed with micromamba, which is not in PATH. Install micromamba, or {remedy}, "
                "or leave it out of --peers"
            )
        print(f"installing into {home}", flush=True)
        shutil.rmtree(home, ignore_errors=True)
        run("micromamba", "create", "-y", "-q", "-p", home, "--override-channels", "-c", "conda-forge", *packages)
        installed.write_text(" ".join(packages))
    return home / "bin"


def run(*command: str | Path) -> None:
    """Runs an installer, which prints its own errors."""
    if code := subprocess.run(command, check=False).returncode:
        raise SystemExit(f"`{' '.join(map(str, command))}` ended with {code}")
