"""A small cluster on this machine, in which `train_profile.py` reaches the calls between processes."""

from __future__ import annotations

import os
import random
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from holdfast.binary import environment, path_of_binary

#: The proxy is a process of its own, so that each call crosses the network.
ROLES_OF_NODES = ("log-node", "log-node", "log-node", "coordinator,stream-node,query-node,worker", "proxy")
START_SECONDS = 300
#: Below the range for outgoing connections, one of which could take a port before its node listens.
PORTS = range(20_000, 32_000)


def free_addresses() -> Iterator[str]:
    """Yields different addresses of this machine at which nothing listens."""
    for port in random.SystemRandom().sample(PORTS, len(PORTS)):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        yield f"127.0.0.1:{port}"


@contextmanager
def running(command: list[str], variables: Mapping[str, str], log: Path) -> Iterator[None]:
    """Runs a program, and then lets it stop by itself, because a killed server writes no counts."""
    with log.open("w") as output:
        process = subprocess.Popen(command, env=variables, stdout=output, stderr=output)
    try:
        yield
    finally:
        process.terminate()
        process.wait()


def wait_until_ready(url: str, log: Path) -> None:
    """Waits until a check of health passes. If it never does, ends this program with the last lines of the log."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        try:
            direct.open(url, timeout=10).close()
        except OSError:
            time.sleep(0.2)
        else:
            return
    raise SystemExit(f"{log.stem} did not become ready:\n{log.read_text()[-2_000:]}")


@contextmanager
def cluster(folder: Path, variables: Mapping[str, str]) -> Iterator[str]:
    """Runs etcd and the nodes, which get these environment variables. Yields the address for clients."""
    addresses = free_addresses()
    etcd, peer, clients = f"http://{next(addresses)}", f"http://{next(addresses)}", next(addresses)
    variables = {
        **environment(),
        **variables,
        "HOLDFAST_STORE__PATH": str(folder / "objects"),
        "HOLDFAST_MEMORY_BUDGET": "1GiB",
        "HOLDFAST_SHUTDOWN_DELAY": "0s",
        # Runners of builds often have nearly full disks.
        "HOLDFAST_LOG_NODE__FREE_PERCENT_LOW": "0",
        "HOLDFAST_LOG_NODE__FREE_PERCENT_MIN": "0",
        "HOLDFAST_LOG_NODE__JOURNAL__RESERVE_PERCENT": "0",
    }
    with ExitStack() as processes:
        command = ["etcd", f"--data-dir={folder / 'etcd'}", f"--initial-cluster=default={peer}"]
        command += [f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}"]
        command += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        processes.enter_context(running(command, os.environ, folder / "etcd.log"))
        wait_until_ready(f"{etcd}/health", folder / "etcd.log")

        logs_by_check = {}
        for number, roles in enumerate(ROLES_OF_NODES):
            name, http = f"node-{number}", next(addresses)
            command = [str(path_of_binary()), "server", f"--roles={roles}", f"--node={name}", f"--zone=zone-{number}"]
            command += [f"--etcd={etcd}", f"--data-dir={folder / name}", f"--http-address={http}"]
            command += [f"--log-node-address={next(addresses)}", f"--rpc-address={next(addresses)}"]
            command += [f"--grpc-address={clients}"]
            log = logs_by_check[f"http://{http}/readyz"] = folder / f"{name}.log"
            processes.enter_context(running(command, variables, log))
        for check, log in logs_by_check.items():
            wait_until_ready(check, log)
        yield f"http://{clients}"
