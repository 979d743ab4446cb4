"""Runs the steps, and keeps their figures for one binary, one set of embeddings and one machine."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import figures
import public_sets
from progress import note
from steps import Step

PROJECT = Path(__file__).resolve().parents[2]
#: So many loads run at the same time. Each spends minutes waiting to see that its server has come to rest.
LOADS_AT_ONCE = 4
#: The public sets that the steps use, with their rows.
PUBLIC_SETS = {"pictures": 0, "words": 0, "sift": 1_000_000}


class Run:
    """The folder of one measurement. Another binary, set or machine gets another folder, so figures never mix."""

    def __init__(self, binary: Path, data: Path, work: Path):
        self.binary, self.work = binary, work
        printed = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout
        self.version = printed.split()[1]
        self.machine = machine()
        with binary.open("rb") as file:
            identity = f"{hashlib.file_digest(file, 'sha256').hexdigest()} {data} {self.machine}"
        self.folder = work / hashlib.sha256(identity.encode()).hexdigest()[:12]
        self.folder.mkdir(parents=True, exist_ok=True)
        # Tables and plots call a set by the name of its file.
        self.data = self.folder / ("embeddings.npy" if data.is_file() else "embeddings")
        self.data.unlink(missing_ok=True)
        self.data.symlink_to(data)
        note(f"figures and logs are in {self.folder}")

    def has_figures(self, step: Step) -> bool:
        """Whether a step has run to its end."""
        return self._saved(step.name).is_file()

    def figures(self, name: str) -> Any:
        """What a step has measured."""
        return json.loads(self._saved(name).read_text())

    def results_folder(self, name: str) -> Path:
        """The folder in which a step has left its own tables and plots."""
        return self.folder / name

    def load(self, steps: list[Step]) -> list[Step]:
        """Runs the loads of these steps that have not ended yet. Returns the steps with a failed one."""
        waiting = [(step, f"{step.name}-load-{n}", it) for step in steps for n, it in enumerate(step.loads)]
        waiting = [load for load in waiting if not (self.folder / f"{load[1]}.done").exists()]
        if waiting:
            # Loads would otherwise make the same set at the same time.
            for name, rows in PUBLIC_SETS.items():
                public_sets.file(name, rows)
        running: dict[subprocess.Popen[bytes], tuple[Step, str]] = {}
        failed = []
        try:
            while waiting or running:
                while waiting and len(running) < LOADS_AT_ONCE:
                    step, name, command = waiting.pop(0)
                    running[self._start(name, command)] = step, name
                time.sleep(1)
                for process in [it for it in running if it.poll() is not None]:
                    step, name = running.pop(process)
                    if self._has_succeeded(name, process):
                        (self.folder / f"{name}.done").touch()
                    elif step not in failed:
                        failed.append(step)
        finally:
            for process in running:
                stop(process)
        return failed

    def measure(self, step: Step) -> bool:
        """Runs a step, and saves its figures if it succeeds."""
        saved, out = self._saved(step.name), self.results_folder(step.name)
        saved.unlink(missing_ok=True)
        # Writing back the files of the step before would take time from this one.
        os.sync()
        process = self._start(step.name, step.command)
        try:
            process.wait()
        finally:
            stop(process)
        if not self._has_succeeded(step.name, process):
            return False
        if step.result:
            found = json.loads((out / step.result).read_text())
        else:
            found = dict(map(json.loads, (out / "figures.jsonl").read_text().splitlines()))
        saved.with_suffix(".part").write_text(json.dumps(found, indent=1))
        saved.with_suffix(".part").replace(saved)
        return True

    def _saved(self, name: str) -> Path:
        return self.folder / f"{name}.json"

    def _start(self, name: str, command: str) -> subprocess.Popen[bytes]:
        out = self.results_folder(name)
        shutil.rmtree(out, ignore_errors=True)
        out.mkdir()
        places = {
            "python": sys.executable,
            "bin": self.binary,
            "drill": self.binary.with_name("holdfast-drill"),
            "data": self.data,
            "out": out,
            "kept": self.folder / "kept",
            "peers": self.work / "peers",
        }
        words = [word.format_map(places) for word in shlex.split(command)]
        env = os.environ | {"HOLDFAST_BIN": str(self.binary), figures.FILE_VARIABLE: str(out / "figures.jsonl")}
        note(f"{name} begins")
        with out.with_suffix(".log").open("wb") as log:
            return subprocess.Popen(words, cwd=PROJECT, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _has_succeeded(self, name: str, process: subprocess.Popen[bytes]) -> bool:
        if process.returncode:
            note(f"{name} has FAILED with exit code {process.returncode}: see {self.folder / name}.log")
        else:
            note(f"{name} has ended")
        return not process.returncode


def stop(process: subprocess.Popen[bytes]) -> None:
    """Interrupts a benchmark that still runs, so that it stops its servers, and waits for it."""
    if process.poll() is None:
        process.send_signal(signal.SIGINT)
        process.wait()


def machine() -> str:
    """The cores, the processor and the memory of this machine, in words."""
    processor = Path("/proc/cpuinfo").read_text()
    model = re.search(r"^model name\s*: (.*)$", processor, re.MULTILINE)
    name = re.sub(r"\((R|TM)\)| Processor| CPU", "", model[1]) if model else platform.machine()
    vectors = " with AVX-512" if " avx512f" in processor else " with AVX2" if " avx2" in processor else ""
    cores = "virtual cores" if " hypervisor" in processor else "cores"
    gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{os.cpu_count()} {cores} ({name}{vectors}) and {gib:.0f} GiB of memory"
