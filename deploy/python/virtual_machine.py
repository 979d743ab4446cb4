"""A virtual machine under QEMU that runs shell commands through its guest agent."""

from __future__ import annotations

import base64
import contextlib
import json
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

# An emulated processor on a busy host is slow.
TIMEOUT_SECONDS = 600
KERNEL_OPTIONS = [
    "root=/dev/vda rw console=ttyS0 panic=-1 quiet",
    f"systemd.default_timeout_start_sec={TIMEOUT_SECONDS}",
    # These shorten the boot.
    "cryptomgr.notests systemd.mask=getty.target systemd.mask=timers.target systemd.mask=e2scrub_reap.service",
]


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Poll until the condition holds."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.1)


class Machine:
    """A running machine. ``ports`` maps its ports to those on the host's loopback interface."""

    def __init__(self, agent: socket.socket, ports: dict[int, int]) -> None:
        self.ports = ports
        self._agent = agent
        self._answers = agent.makefile("r")

    def run(self, command: str) -> str:
        """Run a shell command as root, and return its output. Raises an error if it fails."""
        process = self._call("guest-exec", {"path": "/bin/bash", "arg": ["-ec", command], "capture-output": True})
        status: dict[str, Any] = {}

        def has_exited() -> bool:
            status.update(self._call("guest-exec-status", process))
            return status["exited"]

        wait_for(command, has_exited)
        output, errors = (base64.b64decode(status.get(key, "")).decode() for key in ("out-data", "err-data"))
        if status.get("exitcode") != 0:
            raise RuntimeError(f"{command} failed:\n{output}{errors}")
        return output.strip()

    def _call(self, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
        self._agent.sendall(json.dumps({"execute": name, "arguments": arguments}).encode() + b"\n")
        answer = json.loads(self._answers.readline())
        if "error" in answer:
            raise RuntimeError(f"{name} failed: {answer['error']}")
        return answer["return"]


@contextlib.contextmanager
def boot(folder: Path, ports: list[int]) -> Iterator[Machine]:
    """Boot the files ``kernel``, ``initrd`` and ``disk`` of a folder. The machine cannot open connections to others."""
    with contextlib.ExitStack() as stack:
        forwarded = {p: stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for p in ports}
    forwards = ",".join(f"hostfwd=tcp:127.0.0.1:{host}-:{guest}" for guest, host in forwarded.items())
    agent, other_end = socket.socketpair()
    agent.settimeout(TIMEOUT_SECONDS)
    command = [
        *("qemu-system-x86_64", "-accel", "tcg", "-m", "2G", "-nodefaults", "-no-reboot"),
        *("-display", "none", "-serial", "file:console"),
        *("-kernel", "kernel", "-initrd", "initrd", "-append", " ".join(KERNEL_OPTIONS)),
        *("-drive", "file=disk,format=raw,if=virtio,cache=unsafe"),
        *("-nic", f"user,model=virtio-net-pci,restrict=on,{forwards}"),
        *("-chardev", f"socket,id=agent,fd={other_end.fileno()}"),
        *("-device", "virtio-serial", "-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"),
    ]
    console = folder / "console"
    console.touch()
    with agent, subprocess.Popen(command, cwd=folder, pass_fds=[other_end.fileno()]) as qemu:
        other_end.close()
        try:
            machine = Machine(agent, forwarded)
            machine.run("systemctl is-system-running --wait")
            yield machine
        except Exception:
            print(console.read_text(errors="replace"), file=sys.stderr)
            raise
        finally:
            qemu.kill()
