"""The engines: how each is started, filled and stopped, and how much CPU time it has used."""

from __future__ import annotations

import abc
import contextlib
import hashlib
import importlib.metadata
import json
import os
import pwd
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import clients
import libraries
import network
import psycopg
from server import Server, cpu_seconds, free_port, wait_until
from workload import EF_CONSTRUCTION, TEXT_BYTES, M, Workload

#: A server that uses more cores than this without requests still has work to do.
IDLE_CORES_MAX = 0.2
#: Holdfast's last merges, its denser graphs and its first scrub begin within this time after a load and the first searches.
SETTLING_SECONDS = 130


class Engine(abc.ABC):
    """A server or a library, with its data in `folder`."""

    protocol: type[clients.Remote] = clients.Milvus
    #: Whether its indexed data is kept for later runs.
    is_peer = True
    client: clients.Client

    def __init__(self, name: str, version: str, work: Path):
        self.name, self.version, self.work = name, version, work
        self.folder = work / "run" / name
        self.log = work / "run" / f"{name}.log"
        self.port = self.pid = 0
        #: How many rows it has.
        self.rows = 0
        self.index_params: dict[str, Any] = {
            "index_type": "HNSW",
            "params": {"M": M, "efConstruction": EF_CONSTRUCTION},
        }
        #: What loading and indexing took, and the `ef` of each kind of search. Kept with the data.
        self.notes: dict[str, Any] = {"ef": {}}

    @abc.abstractmethod
    def process(self) -> contextlib.AbstractContextManager[None]:
        """Runs the server, and sets `port` and `pid`."""

    def connect(self) -> clients.Client:
        return self.protocol(self.port)

    @property
    def remote(self) -> clients.Remote:
        """The client, for a case that only servers take part in."""
        assert isinstance(self.client, clients.Remote)
        return self.client

    def cpu_seconds(self) -> float:
        """CPU time of the server's process and its children, also of those that have ended."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        used = cpu_seconds(self.pid) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
        for child in _children(self.pid):
            with contextlib.suppress(OSError):  # it has just ended
                used += cpu_seconds(child)
        return used

    @contextlib.contextmanager
    def serving(self, workload: Workload) -> Iterator[None]:
        """Runs the server with the indexed rows. A peer gets a copy of its kept data, because a run inserts rows."""
        # Milvus stores absolute paths.
        identity = f"{workload.digest} {TEXT_BYTES} {M} {EF_CONSTRUCTION} {self.version} {self.folder}"
        kept = self.work / "kept" / f"{self.name}-{workload.rows}-{hashlib.sha256(identity.encode()).hexdigest()[:8]}"
        notes = kept.with_suffix(".json")
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.parent.mkdir(exist_ok=True)
        self.log.write_bytes(b"")
        if self.is_peer and not (notes.is_file() and kept.is_dir()):
            with self._connected():
                self._fill(workload)
            shutil.rmtree(kept, ignore_errors=True)
            kept.parent.mkdir(exist_ok=True)
            self.folder.rename(kept)
            notes.write_text(json.dumps(self.notes))
        if self.is_peer:
            self.notes = json.loads(notes.read_text())
            subprocess.run(["cp", "-a", kept, self.folder], check=True)
        with self._connected():
            if not self.is_peer:
                self._fill(workload)
            try:
                yield
            finally:
                if self.is_peer:
                    notes.write_text(json.dumps(self.notes))
        shutil.rmtree(self.folder)

    def load(self, workload: Workload) -> None:
        """Waits until all rows can be searched."""
        self.rows = self.client.load()
        if self.rows != workload.rows:
            raise SystemExit(f"{self.name} has {self.rows} rows instead of {workload.rows}; its log is {self.log}")

    @contextlib.contextmanager
    def _connected(self) -> Iterator[None]:
        network.require_isolation()
        with self.process(), contextlib.closing(self.connect()) as self.client:
            yield

    def _fill(self, workload: Workload) -> None:
        print(f"{self.name}: inserting and indexing {workload.rows:,} rows", flush=True)
        self.client.create(workload.rows, workload.dim)
        before = self.cpu_seconds()
        for first in range(0, workload.rows, 1_000):
            self.client.insert(first, workload.vectors[first : min(first + 1_000, workload.rows)])
        self.client.index(self.index_params)
        self.notes["build_cpu_seconds"] = self.cpu_seconds() - before

    @contextlib.contextmanager
    def _spawned(self, command: list[str | Path], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
        """Runs a program in a process group of its own, of which nothing outlives the block."""
        with self.log.open("ab") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **options)
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class Holdfast(Engine):
    """A standalone server with its default settings and its default index."""

    is_peer = False

    def __init__(self, name: str, binary: Path, work: Path, layout: str | None = None):
        super().__init__(name, _output(binary, "--version"), work)
        self._binary = binary
        self.index_params = {"index_type": "AUTOINDEX", "params": {"layout": layout} if layout else {}}

    @contextlib.contextmanager
    def process(self) -> Iterator[None]:
        server = Server(self.folder, self.log)
        server.binary = self._binary
        try:
            server.start(timeout=120)
            self.port, self.pid = server.grpc_port, server.process.pid
            yield
        finally:
            if server.running():
                server.kill9()


class Milvus(Engine):
    """Milvus standalone with the settings of its package: etcd and the log are in its process, objects on the disk."""

    def __init__(self, programs: Path, work: Path):
        version = _output(programs / "python", "-c", "import milvus; print(milvus.__version__)")
        super().__init__("milvus", f"Milvus {version}", work)
        self._programs = programs

    @contextlib.contextmanager
    def process(self) -> Iterator[None]:
        # The launcher unpacks the server into the data folder. With a link it does so only once.
        unpacked = self._programs.parent / "unpacked"
        unpacked.mkdir(exist_ok=True)
        if is_new := not self.folder.exists():
            self.folder.mkdir()
            (self.folder / "bin").symlink_to(unpacked)
        self.port = free_port()
        command: list[str | Path] = [self._programs / "milvus-server", "--data", self.folder]
        command += ["--proxy-port", str(self.port)]
        logged = self.log.stat().st_size
        with self._spawned(command, env={**os.environ, "PYTHONUNBUFFERED": "1"}) as launcher:

            def is_healthy() -> bool:
                if launcher.poll() is not None or any(map(_has_ended, _children(launcher.pid))):
                    raise SystemExit(f"Milvus has ended; its logs are {self.log} and {self.folder / 'logs'}")
                return b"Welcome to use Milvus" in self.log.read_bytes()[logged:]

            wait_until("Milvus is healthy", is_healthy, 300, 0.2)
            (self.pid,) = _children(launcher.pid)
            yield
            # Data that is kept needs a clean stop, for which the launcher allows only a second.
            if is_new:
                os.kill(self.pid, signal.SIGTERM)
                wait_until("Milvus has ended", lambda: _has_ended(self.pid), 300, 0.2)


class Postgres(Engine):
    """PostgreSQL with enough memory for the table, the index and its build."""

    protocol = clients.Postgres
    SETTINGS = (
        "listen_addresses=127.0.0.1",
        "unix_socket_directories=",
        "shared_buffers=2GB",
        "maintenance_work_mem=2GB",
        # Without it, a filter leaves fewer hits than were asked for.
        "hnsw.iterative_scan=relaxed_order",
    )

    def __init__(self, programs: Path, work: Path):
        control = Path(_output(programs / "pg_config", "--sharedir")) / "extension" / "vector.control"
        if not control.is_file():
            raise SystemExit(f"the PostgreSQL in {programs} has no pgvector: {control} is missing")
        pgvector = control.read_text().split("default_version")[1].split("'")[1]
        postgres = _output(programs / "pg_config", "--version")
        super().__init__("pgvector", f"pgvector {pgvector}, {postgres}", work)
        self._programs = programs

    @contextlib.contextmanager
    def process(self) -> Iterator[None]:
        is_new = not self.folder.exists()
        self.folder.mkdir(mode=0o700, exist_ok=True)
        user: dict[str, Any] = {}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            os.chown(self.folder, nobody.pw_uid, nobody.pw_gid)
            if subprocess.run(["test", "-w", self.folder], check=False, **user).returncode:
                raise SystemExit(f"PostgreSQL runs as `nobody`, who cannot reach {self.folder}: choose another --work")
        if is_new:
            options = ["-U", "bench", "-A", "trust", "--no-locale", "-E", "UTF8"]
            with self._spawned([self._programs / "initdb", "-D", self.folder, *options], cwd="/", **user) as process:
                if process.wait():
                    raise SystemExit(f"initdb has failed; its log is {self.log}")
        self.port = free_port()
        settings = [f"--{setting}" for setting in (*self.SETTINGS, f"port={self.port}")]
        with self._spawned([self._programs / "postgres", "-D", self.folder, *settings], cwd="/", **user) as process:

            def answers() -> bool:
                if process.poll() is not None:
                    raise SystemExit(f"PostgreSQL has ended; its log is {self.log}")
                address = f"host=127.0.0.1 port={self.port} user=bench dbname=postgres"
                return psycopg.pq.PGconn.ping(address.encode()) == psycopg.pq.Ping.OK

            try:
                wait_until("PostgreSQL answers", answers, 120, 0.1)
                self.pid = process.pid
                yield
            finally:
                # Its children have process groups of their own, so it must end them itself.
                process.send_signal(signal.SIGINT)
                process.wait(600)


class Redis(Engine):
    """Redis without a log. Its data on disk is one snapshot."""

    protocol = clients.Redis

    def __init__(self, program: Path, work: Path):
        super().__init__("redis", f"Redis {_output(program, '--version').split('v=')[1].split()[0]}, Q8", work)
        self._program = program

    @contextlib.contextmanager
    def process(self) -> Iterator[None]:
        self.folder.mkdir(exist_ok=True)
        self.port, logged = free_port(), self.log.stat().st_size
        settings = ["--bind", "127.0.0.1", "--port", str(self.port), "--save", ""]
        with self._spawned([self._program, *settings], cwd=self.folder) as process:

            def is_ready() -> bool:
                if process.poll() is not None:
                    raise SystemExit(f"Redis has ended; its log is {self.log}")
                return b"Ready to accept connections" in self.log.read_bytes()[logged:]

            wait_until("Redis is ready", is_ready, 600, 0.1)
            self.pid = process.pid
            yield


class Library(Engine):
    """An engine in this process. Its name is NAME or NAME:QUANTIZATION."""

    client: libraries.Library

    def __init__(self, name: str, work: Path, kind: type[libraries.Library] | None = None):
        short, _, quantization = name.partition(":")
        self._kind = kind = kind or libraries.LIBRARIES[short]
        self._quantization = quantization or kind.quantizations[0]
        if self._quantization not in kind.quantizations:
            raise SystemExit(f"--peers {name}: choose from {', '.join(kind.quantizations)}")
        version = f"{kind.package} {importlib.metadata.version(kind.package)}, {self._quantization} (library)"
        super().__init__(name.replace(":", "-"), version, work)

    def process(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()

    def connect(self) -> libraries.Library:
        return self._kind(self.folder, self._quantization)

    def cpu_seconds(self) -> float:
        return self.client.cpu_seconds


def idle_cores(engines: list[Engine], seconds: float = 2) -> list[float]:
    """How many cores each server uses without requests."""
    before = [engine.cpu_seconds() for engine in engines]
    time.sleep(seconds)
    return [(engine.cpu_seconds() - used) / seconds for engine, used in zip(engines, before, strict=True)]


def wait_until_idle(engines: list[Engine]) -> list[float]:
    """Waits for the end of all background work, and returns the cores that each server uses then."""
    deadline = time.monotonic() + 600
    while max(idle := idle_cores(engines)) > IDLE_CORES_MAX:
        if time.monotonic() > deadline:
            raise SystemExit(f"{engines[idle.index(max(idle))].name} stays busy without requests")
    return idle


def settle(engines: list[Engine], search: Callable[[Engine], object]) -> None:
    """Calls `search` for each Holdfast, and waits for the work that follows. That work counts as part of its build.

    Holdfast builds denser graphs only for a collection that is searched. They would otherwise be built during some turn.
    """
    own = [engine for engine in engines if not engine.is_peer]
    for engine in own:
        search(engine)
    time.sleep(SETTLING_SECONDS)
    wait_until_idle(engines)
    for engine in own:
        engine.notes["build_cpu_seconds"] = engine.cpu_seconds()


def _output(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def _has_ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True
