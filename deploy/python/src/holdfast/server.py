"""A server that runs for as long as a Python program needs it."""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import IO
from urllib.parse import quote

from holdfast.binary import environment, path_of_binary

READY = "holdfast ready "
# Small files for small data. Settings of the caller, and those in the environment, take precedence.
SMALL_FILES = {"HOLDFAST_WAL__SEGMENT_BYTES": "1MiB"}
# Any one of these marks a data directory of Holdfast, which can start without the others.
OWN_NAMES = {"meta.redb", "wal", "objects"}

# Without an @ in its name, pymilvus cannot connect to a socket of the server.
SOCKET_NAME = "grpc@localhost"


def _as_variable(name: str, value: object) -> tuple[str, str]:
    """Return the environment variable for a setting. A name in capitals is a variable already."""
    variable = name if name.isupper() else "HOLDFAST_" + name.upper().replace(".", "__")
    return variable, str(value).lower() if isinstance(value, bool) else str(value)


class ServerError(RuntimeError):
    """The server did not start, or has ended."""


class Server:
    """A standalone server on a free port of this machine, or on a Unix socket.

    It is ready when ``start`` or the ``with`` statement returns. It ends with ``stop``, at the end of the
    ``with`` block, or with this program, however that ends.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        settings: Mapping[str, object] | None = None,
        *,
        unix_socket: bool = False,
    ) -> None:
        """Choose the folder for the data, and settings by their names in the manual or in the environment.

        ``settings`` has items such as ``{"memory_budget": "2GiB"}``. With ``unix_socket``, clients connect
        through a socket in the folder, which other users of the machine cannot do.
        """
        self.path = Path(path).absolute()
        self._settings = dict(_as_variable(name, value) for name, value in (settings or {}).items())
        self._socket = self.path / SOCKET_NAME if unix_socket else None
        self._process: subprocess.Popen[str] | None = None
        self._addresses: dict[str, str] = {}

    @property
    def uri(self) -> str:
        """The address for clients, such as ``http://127.0.0.1:41235``."""
        address = self._address("grpc")
        return "unix:" + quote(os.fsencode(self._socket), safe="/@") if self._socket else "http://" + address

    @property
    def http_uri(self) -> str:
        """The address of health, status and metrics."""
        return "http://" + self._address("http")

    @property
    def log_path(self) -> Path:
        """The file with the server's log lines. Each start begins it anew."""
        return self.path / "server.log"

    def start(self) -> Server:
        """Start the server, and wait until it is ready."""
        if self._process is not None:
            raise ServerError("the server was started already")
        self._refuse_data_of_others()
        self.path.mkdir(parents=True, exist_ok=True)
        if not any(self.path.iterdir()):
            # The server would close an empty folder to other users, but it finds its log there.
            with contextlib.suppress(PermissionError):
                self.path.chmod(self.path.stat().st_mode & ~stat.S_IRWXO)
        command = [
            str(path_of_binary()),
            "standalone",
            "--stop-at-eof",
            f"--data-dir={self.path}",
            f"--grpc-socket={self._socket}" if self._socket else "--grpc-address=127.0.0.1:0",
            "--http-address=127.0.0.1:0",
        ]
        with self.log_path.open("a", encoding="utf-8") as log:
            self._claim(log)
            self._process = subprocess.Popen(
                command,
                env={**SMALL_FILES, **environment(), **self._settings},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                # Ctrl-C in a terminal is for the program. It decides when the server ends.
                start_new_session=True,
            )
        assert self._process.stdout is not None
        self._addresses = _ready_line(self._process.stdout)
        if not self._addresses:
            process, self._process = self._process, None
            _close_pipes(process)
            process.wait()
            raise ServerError(f"the server did not start: {self._last_words()}")
        return self

    def stop(self) -> None:
        """Stop the server. It finishes what it is doing first."""
        process, self._process, self._addresses = self._process, None, {}
        if process is None:
            return
        _close_pipes(process)
        process.wait()

    def __enter__(self) -> Server:
        """Start the server."""
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Stop the server."""
        self.stop()

    def _address(self, which: str) -> str:
        if which not in self._addresses:
            raise ServerError("the server is not running")
        return self._addresses[which]

    def _claim(self, log: IO[str]) -> None:
        """Empty the log, unless a running server writes to it. The server inherits the lock, and holds it to its end."""
        try:
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ServerError(f"{self.path} is in use by another server; stop that one, or connect to it") from None
        log.truncate(0)

    def _refuse_data_of_others(self) -> None:
        """Milvus-lite stores its data under the same paths, and has a ``LOCK`` file too."""
        if self.path.exists() and not self.path.is_dir():
            raise ServerError(f"{self.path} is a file; Holdfast stores its data in a folder")
        found = {entry.name for entry in self.path.iterdir()} if self.path.exists() else set()
        if found - {self.log_path.name, "LOCK", SOCKET_NAME} and not found & OWN_NAMES:
            raise ServerError(f"{self.path} has files of another program; choose an empty folder")

    def _last_words(self) -> str:
        """The reason why the server ended: the last line that it wrote."""
        lines = self.log_path.read_text(encoding="utf-8", errors="replace").split("\n")
        return next((line for line in reversed(lines) if line.strip()), "it gave no reason")


def _close_pipes(process: subprocess.Popen[str]) -> None:
    """Close the server's input, which makes it stop, and its output."""
    for pipe in (process.stdin, process.stdout):
        if pipe is not None:
            pipe.close()


def _ready_line(output: IO[str]) -> dict[str, str]:
    """Wait for the line with the server's addresses. Empty if the server ends first.

    What else the server prints is for people, such as a password that it made for ``root`` and shows only once.
    """
    for line in output:
        if line.startswith(READY):
            words = line[len(READY) :].split()
            return dict(word.split("=", 1) for word in words if "=" in word)
        sys.stderr.write(line)
    return {}
