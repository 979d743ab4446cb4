"""A network namespace that has only loopback.

Milvus 2.3.5 listens on every address and asks for no password, so it may run only where nobody else can reach it.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

#: The variable in which the command remembers the namespace that it was started in.
OUTER = "BENCH_OUTER_NETWORK"
# From netdevice(7).
SIOCGIFFLAGS, SIOCSIFFLAGS, IFF_UP = 0x8913, 0x8914, 1
IFREQ = struct.Struct("16sH22x")


def is_entered() -> bool:
    """Whether this process runs in a namespace that `enter` has made."""
    return os.environ.get(OUTER, _namespace()) != _namespace()


def enter(python: Path) -> NoReturn:
    """Starts the command again with this Python, in a new namespace."""
    # Other users than root need a user namespace to be allowed that.
    unshare = ["unshare", "--net", *(["--user", "--map-current-user", "--keep-caps"] if os.geteuid() else [])]
    if not shutil.which("unshare"):
        raise SystemExit("the servers run in a network namespace: that needs Linux, and `unshare` from util-linux")
    tried = subprocess.run([*unshare, "true"], capture_output=True, text=True, check=False)
    if tried.returncode:
        raise SystemExit(
            f"no network namespace can be made ({tried.stderr.strip()}), and the servers do not run without one: "
            "allow user namespaces, or run this as root"
        )
    os.execvpe("unshare", [*unshare, str(python), *sys.argv], {**os.environ, OUTER: _namespace()})


def start_loopback() -> None:
    """Brings loopback up, which is down in a new namespace."""
    require_isolation()
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, IFREQ.pack(b"lo", _flags("lo") | IFF_UP))


def require_isolation() -> None:
    """Ends the command unless it is in its own namespace, where no interface but loopback is up."""
    if not is_entered():
        raise SystemExit("refusing to start a server outside the network namespace that `python benches/servers` makes")
    if others := [name for _, name in socket.if_nameindex() if name != "lo" and _flags(name) & IFF_UP]:
        raise SystemExit(f"refusing to start a server that could be reached through {', '.join(others)}")


def _namespace() -> str:
    return os.readlink("/proc/self/ns/net")


def _flags(interface: str) -> int:
    with socket.socket() as any_socket:
        return IFREQ.unpack(fcntl.ioctl(any_socket, SIOCGIFFLAGS, IFREQ.pack(interface.encode(), 0)))[1]
