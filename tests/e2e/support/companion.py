"""A third-party server that a test runs next to Holdfast, in its own process."""

from __future__ import annotations

import subprocess
import urllib.request
from collections.abc import Callable
from pathlib import Path

from server import wait_until


class Companion:
    """One process, with its output in a file. It outlives the Holdfast processes of its test."""

    def __init__(self, name: str, log: Path):
        self.name = name
        self.log = log
        self.process: subprocess.Popen | None = None

    def launch(
        self,
        command: list[str],
        url: str,
        healthy: Callable[[bytes], bool] = lambda body: True,
        environment: dict[str, str] | None = None,
    ) -> None:
        """Starts it and waits until `url` gives a healthy answer. Without `environment` it gets that of this process."""
        self.spawn(command, environment)

        def answers():
            self.check_running()
            try:
                with urllib.request.urlopen(url, timeout=1) as answer:
                    return healthy(answer.read())
            except OSError:
                return False

        wait_until(f"{self.name} is healthy", answers, timeout=60)

    def spawn(self, command: list[str], environment: dict[str, str] | None) -> None:
        """Starts it, and does not wait."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment, start_new_session=True)

    def check_running(self) -> None:
        """Fails with the end of its output if it has ended."""
        assert self.process.poll() is None, f"{self.name} ended\n{self.log.read_text('utf-8', 'replace')[-2000:]}"

    def stop(self) -> None:
        """Kills it."""
        if self.process is not None:
            self.process.kill()
            self.process.wait(10)
            self.process = None
