"""Python environments for other people's packages, whose versions conflict with those of the suite."""

import functools
import os
import subprocess
import sys

from server import PROJECT

FOLDER = PROJECT / "tests" / "libraries"

#: No library may send statistics about its use.
SILENT = {
    "MEM0_TELEMETRY": "False",
    "HAYSTACK_TELEMETRY_ENABLED": "False",
    "LANGSMITH_TRACING": "false",
    "ANONYMIZED_TELEMETRY": "False",
    "DO_NOT_TRACK": "1",
}


@functools.cache
def environment(requirements: str):
    """The interpreter of an environment with these packages. What is installed already stays."""
    folder = PROJECT / "target" / "libraries" / requirements.removesuffix(".txt")
    uv = [sys.executable, "-m", "uv", "--quiet"]
    subprocess.run([*uv, "venv", "--allow-existing", "--python", sys.executable, folder], check=True)
    python = folder / "bin" / "python"
    subprocess.run([*uv, "pip", "install", "--python", python, "-r", FOLDER / requirements], check=True)
    return python


def run(command, folder, **variables):
    """Runs a program that must succeed, with `folder` as its home."""
    # A server would take the variables of this suite, such as HOLDFAST_DATA, for settings.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
    variables = inherited | SILENT | {"HOME": str(folder), "MEM0_DIR": str(folder)} | variables
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
