"""Runs `holdfast upgrade`."""

import json

from server import run_holdfast


def status(server, *words: str) -> dict:
    done = run_holdfast("upgrade", "status", "--json", "--server", server.grpc_address, *words)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def finish(server, *words: str):
    return run_holdfast("upgrade", "finish", "--server", server.grpc_address, *words)
