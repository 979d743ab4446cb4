"""The stored list of pymilvus' descriptors, with which ours are compared, must match the installed pymilvus."""

import subprocess
import sys

from server import PROJECT


def test_the_stored_descriptors_match_the_installed_client():
    done = subprocess.run(
        [
            sys.executable,
            str(PROJECT / "tests" / "wire" / "dump_descriptors.py"),
            "--check",
            str(PROJECT / "crates" / "base" / "proto" / "testdata" / "pymilvus-3.0.5.descriptors.txt"),
        ],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
