"""A Holdfast process that can be started, watched, killed and started again.

Everything that the tests assume about the command line of the binary is in this file.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import signal
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path
from urllib.parse import urlsplit

PROJECT = Path(__file__).resolve().parents[3]

#: The line that reports that the server accepts requests, or that a cluster node is a standby.
READY = re.compile(r"holdfast (ready|standby) (.*grpc=(?P<grpc>\S+) )?(.*)http=(?P<http>\S+) data=(?P<data>\S+)")


class BinaryMissing(Exception):
    """There is no built binary."""


def find_binary() -> Path:
    """The binary under test: HOLDFAST_BIN, or else the newest build in the target directory."""
    named = os.environ.get("HOLDFAST_BIN")
    if named:
        path = Path(named)
        if not path.is_file():
            raise BinaryMissing(f"HOLDFAST_BIN={named} is not a file")
        return path
    target = Path(os.environ.get("CARGO_TARGET_DIR", PROJECT / "target"))
    built = [p for p in (target / "debug" / "holdfast", target / "release" / "holdfast") if p.is_file()]
    if not built:
        raise BinaryMissing(f"no holdfast binary under {target}: run `cargo build-for-tests`, or set HOLDFAST_BIN")
    return max(built, key=lambda p: p.stat().st_mtime)


def inherited_environment() -> dict[str, str]:
    """This environment without Holdfast's settings, except the key file that makes a whole run an encrypted one."""
    return {
        k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_") or k == "HOLDFAST_ENCRYPTION__KEY_FILE"
    }


#: Ports that were assigned. Their servers may not be listening yet.
_taken: set[int] = set()


def free_port() -> int:
    """A port on which nothing listens and that was not assigned before.

    It is below the range for outgoing connections, because one of those could take the port of a server while that
    restarts. Parallel test processes have separate ranges.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    first = 20_000 + worker % 4 * 3_000
    while True:
        port = random.SystemRandom().randrange(first, first + 3_000)
        if port in _taken:
            continue
        with socket.socket() as s:
            try:
                s.bind(("127.0.0.1", port))
            except OSError:
                continue
        _taken.add(port)
        return port


def wait_until(what: str, condition, timeout: float = 30.0, interval: float | None = None):
    """Polls `condition` until it is true and returns its value. After `timeout` seconds it fails with the text `what`.

    Without an `interval`, pauses grow with the wait, because polls take CPU time from what is awaited.
    """
    began = time.monotonic()
    while True:
        # Taken first, so that a slow poll which saw an early state is not the last one.
        waited = time.monotonic() - began
        value = condition()
        if value:
            return value
        if waited > timeout:
            raise TimeoutError(f"{what}: not within {timeout} s")
        time.sleep(min(0.02 + waited / 10, 0.25) if interval is None else interval)


async def wait_until_async(what: str, condition, timeout: float = 30.0, interval: float = 0.02):
    """Like `wait_until`, for an asynchronous condition."""
    deadline = time.monotonic() + timeout
    while not await condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not within {timeout} s")
        await asyncio.sleep(interval)


def cpu_seconds(pid: int) -> float:
    """CPU time that a process has used, to the nanosecond."""
    # The id that clock_getcpuclockid(3) returns on Linux. Python does not offer that call.
    return time.clock_gettime(~pid << 3 | 2)


class StartFailed(Exception):
    """The process ended or timed out before its ready line."""


class Server:
    """One `holdfast standalone` process with its data directory. Its ports stay the same across restarts."""

    #: `https` for a server with TLS.
    scheme = "http"

    def __init__(self, data_dir: Path, log: Path, *args: str, env: dict[str, str] | None = None, wrapper=()):
        self.data_dir = Path(data_dir)
        self.log = Path(log)
        self.args = list(args)
        self.env = dict(env or {})
        self.wrapper = list(wrapper)
        #: Another binary than the one under test.
        self.binary: Path | None = None
        self.grpc_port = free_port()
        self.http_port = free_port()
        self.process: subprocess.Popen | None = None
        self.ready_line: re.Match | None = None
        self._reader: threading.Thread | None = None

    @property
    def grpc_address(self) -> str:
        """host:port of the public API."""
        return f"127.0.0.1:{self.grpc_port}"

    @property
    def uri(self) -> str:
        """The address for clients."""
        return f"{self.scheme}://{self.grpc_address}"

    @property
    def http(self) -> str:
        """The base URL of the health and metrics endpoints."""
        return f"{self.scheme}://127.0.0.1:{self.http_port}"

    def command(self) -> list[str]:
        """The command line."""
        return [
            *self.wrapper,
            str(self.binary or find_binary()),
            "standalone",
            "--data-dir",
            str(self.data_dir),
            "--grpc-address",
            self.grpc_address,
            "--http-address",
            f"127.0.0.1:{self.http_port}",
            *self.args,
        ]

    def start(self, timeout: float = 30.0) -> Server:
        """Starts the process and waits for its ready line."""
        if self.process is not None:
            raise StartFailed("already running")
        env = inherited_environment()
        env.update(self.env)
        began = time.monotonic()
        log = self.log.open("ab")
        log.write(b"--- start\n")
        log.flush()
        self.process = subprocess.Popen(
            self.command(), stdout=subprocess.PIPE, stderr=log, env=env, start_new_session=True
        )
        ready = threading.Event()

        def read(stdout, log):
            # Read on after the ready line, because a full pipe would block the server.
            with log:
                for raw in stdout:
                    log.write(raw)
                    log.flush()
                    found = READY.search(raw.decode("utf-8", "replace"))
                    if found and not ready.is_set():
                        self.ready_line = found
                        ready.set()

        self._reader = threading.Thread(target=read, args=(self.process.stdout, log), daemon=True)
        self._reader.start()
        deadline = began + timeout
        while not ready.wait(0.02):
            code = self.process.poll()
            if code is not None:
                # The ready line may still be in the pipe, so let the reader finish first.
                self._reader.join(5)
                self.process = None
                raise StartFailed(f"exited with {code} before it was ready\n{self.tail()}")
            if time.monotonic() > deadline:
                self.kill9()
                raise StartFailed(f"not ready within {timeout} s\n{self.tail()}")
        return self

    def start_and_kill_after(self, seconds: float) -> None:
        """Starts the process and kills it after this time, whether it is ready or not."""
        with self.log.open("ab") as log:
            env = inherited_environment()
            env.update(self.env)
            process = subprocess.Popen(self.command(), stdout=log, stderr=log, env=env, start_new_session=True)
        time.sleep(seconds)
        process.kill()
        process.wait(10)

    def _end(self, number: int, timeout: float) -> int:
        process = self.process
        if process is None:
            raise StartFailed("not running")
        if process.poll() is None:
            process.send_signal(number)
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(10)
            self.process = None
            raise TimeoutError(
                f"did not end within {timeout} s of {signal.Signals(number).name}\n{self.tail()}"
            ) from None
        if self._reader:
            self._reader.join(5)
        self.process = None
        return code

    def kill9(self) -> int:
        """Kills the process at once."""
        return self._end(signal.SIGKILL, 10)

    def stop(self, number: int = signal.SIGTERM, timeout: float = 30.0) -> int:
        """Sends a signal to the process, waits for its end, and returns its exit code."""
        return self._end(number, timeout)

    def restart(self) -> Server:
        """Stops the process gracefully if it is running, and starts it again on the same data."""
        if self.process is not None:
            self.stop()
        return self.start()

    def running(self) -> bool:
        """Whether the process is running."""
        return self.process is not None and self.process.poll() is None

    def tail(self, lines: int = 60) -> str:
        """The end of the log."""
        if not self.log.exists():
            return "(no log)"
        text = self.log.read_text("utf-8", "replace").splitlines()
        return "\n".join(text[-lines:])

    def get(self, path: str, timeout: float = 30.0) -> tuple[int, str]:
        """Status and body of an HTTP GET, also for an error status."""
        try:
            with urllib.request.urlopen(self.http + path, timeout=timeout) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as refused:
            return refused.code, refused.read().decode()

    def metric(self, name: str, /, **labels: str) -> float:
        """The value of the series with exactly these labels, in this order; 0 while there is none."""
        status, page = self._metrics_page()
        assert status == 200, page
        pairs = ",".join(f'{label}="{value}"' for label, value in labels.items())
        series = f"{name}{{{pairs}}}" if labels else name
        found = re.search(rf"^{re.escape(series)} (\S+)$", page, re.MULTILINE)
        return float(found[1]) if found else 0.0

    def _metrics_page(self) -> tuple[int, str]:
        return self.get("/metrics")

    def cpu_seconds(self) -> float:
        """CPU time that the server has used."""
        return cpu_seconds(self.process.pid)

    def resident_bytes(self) -> int:
        """Resident memory of the process, as the kernel reports it."""
        text = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+) kB", text).group(1)) * 1024


class ExternalServer:
    """A server that was started outside of the tests (HOLDFAST_ENDPOINT): a cluster, or a reference server."""

    def __init__(self, uri: str, folder: Path):
        self.uri = uri
        #: What a command needs besides `--server`.
        self.login_flags = []
        parts = urlsplit(uri)
        if parts.username:
            (folder / "token").write_text(f"{parts.username}:{parts.password}")
            self.login_flags += ["--token-file", str(folder / "token")]
        if parts.scheme == "https" and (ca := os.environ.get("SSL_CERT_FILE")):
            self.login_flags += ["--ca-file", ca]

    @property
    def grpc_address(self) -> str:
        """host:port of the public API."""
        return urlsplit(self.uri).netloc.rpartition("@")[2]

    def tail(self, lines: int = 60) -> str:
        """There is no log, because it is elsewhere."""
        return f"(log of {self.grpc_address} is elsewhere)"


def run_holdfast(*args: str, env: dict[str, str] | None = None, timeout: float = 30.0):
    """Runs the binary until it ends, and returns the completed process with its output as text."""
    merged = inherited_environment()
    merged.update(env or {})
    return subprocess.run(
        [str(find_binary()), *args], capture_output=True, text=True, env=merged, timeout=timeout, check=False
    )
