"""The network of the pods: a bridge, names in a hosts file, and the addresses of Services."""

from __future__ import annotations

import contextlib
import itertools
import random
import select
import socket
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

GATEWAY = "10.244.0.1"
IPV6_PREFIX = "fd00:10:244::"
#: Where pods reach the API server.
API_ADDRESS = ("10.96.0.1", 443)
#: The hosts file always has this size, so that it can be replaced by one write.
HOSTS_BYTES = 16_384


def shell(script: str) -> None:
    """Runs commands that must succeed."""
    subprocess.run(["sh", "-ec", script], check=True)


class Network:
    """Changes the namespaces of this process, which must be its own."""

    def __init__(self, folder: Path):
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "run these tests with `scripts/test helm`"
        self.hosts = folder / "hosts"
        self.hosts.touch(0o644)
        self.publish({})
        self._numbers = itertools.count(2)
        shell(f"""
            mount -t tmpfs tmpfs /run
            mount --bind {self.hosts} /etc/hosts
            ip link set lo up
            ip link add pods address 02:00:00:00:00:01 type bridge
            ip address add {GATEWAY}/16 dev pods
            ip address add {IPV6_PREFIX}1/64 dev pods nodad
            ip link set pods up
            ip route add local 10.96.0.0/16 dev lo
        """)

    def publish(self, names: dict[str, str]) -> None:
        """Makes these the names that resolve."""
        lines = "".join(f"{address} {name}\n" for name, address in {"localhost": "127.0.0.1", **names}.items())
        with self.hosts.open("r+b", buffering=0) as file:
            file.write(lines.encode().ljust(HOSTS_BYTES, b"\n"))

    def add_pod(self, ipv6: bool) -> tuple[str, str]:
        """Creates a network namespace. Returns its name, and an address that no pod had before.

        With `ipv6` that address is one of IPv6, and the pod uses IPv4 only to reach Services and the buckets.
        """
        number = next(self._numbers)
        name, address = f"pod{number}", f"10.244.{number // 256}.{number % 256}"
        shell(f"""
            ip netns add {name}
            ip link add {name} type veth peer eth0 netns {name}
            ip link set {name} master pods up
            ip -n {name} address add {address}/16 dev eth0
            ip -n {name} link set lo up
            ip -n {name} link set eth0 up
            ip -n {name} route add default via {GATEWAY}
        """)
        if ipv6:
            address = f"{IPV6_PREFIX}{number:x}"
            shell(f"ip -n {name} address add {address}/64 dev eth0 nodad")
        return name, address


def forward(address: tuple[str, int], targets: Callable[[], list[tuple[str, int]]]) -> None:
    """Passes each connection to `address` on to one of the current targets, as a Service does."""
    listener = socket.create_server(address)

    def relay(client: socket.socket) -> None:
        with contextlib.suppress(OSError, IndexError), client, socket.create_connection(random.choice(targets())) as to:
            other = {client: to, to: client}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                for end in select.select(list(other), [], [])[0]:
                    if not (data := end.recv(1 << 16)):
                        return
                    other[end].sendall(data)

    def accept() -> None:
        while True:
            threading.Thread(target=relay, args=(listener.accept()[0],), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
