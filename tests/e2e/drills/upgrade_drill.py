"""Upgrades from the release before under load, rolls back, upgrades again and finishes: `just drill-upgrade`.

It fails if a call fails, or if an acknowledged row is missing afterwards.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
from cluster import ALL_ROLES, SEPARATE_ROLES, Cluster, Node, run_cluster
from regions import Site, run_regions
from server import PROJECT, Server, StartFailed, find_binary, run_holdfast, wait_until
from upgrade_load import CITY, TIMEOUT, Balancer, Load, operate, post

#: The release whose format level is the one before the newest.
RELEASE, LEVEL = "6161fe50", 6
LAYOUTS = {"separate": SEPARATE_ROLES, "all": ALL_ROLES}


def build_release() -> Path:
    """Builds the release from git below `target/`, unless that was done."""
    folder = PROJECT / "target" / f"release-{RELEASE}"
    binary = folder / "target" / "debug" / "holdfast"
    if not binary.is_file():
        folder.mkdir(parents=True, exist_ok=True)
        sources = subprocess.run(["git", "archive", RELEASE], cwd=PROJECT, stdout=subprocess.PIPE, check=True)
        subprocess.run(["tar", "-x"], input=sources.stdout, cwd=folder, check=True)
        build = ["cargo", "build", "--locked", "-p", "holdfast", "--target-dir", "target"]
        subprocess.run(build, cwd=folder, check=True)
    return binary


class Drill:
    """The steps, for a standalone server or the processes of a cluster."""

    def __init__(self, options: argparse.Namespace, folder: Path):
        self.old, self.new, self.seconds = options.old, find_binary().resolve(), options.seconds
        self.imports, self.backups = folder / "imports", folder / "backups"
        self.imports.mkdir(parents=True)
        self.cluster: Cluster | None = None

    def prepare(self, server: Server) -> None:
        """Lets a process start as the old release, and build indexes even for few rows."""
        server.binary = self.old
        server.env |= {"HOLDFAST_IMPORT__LOCATION": str(self.imports), "HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"}

    def run(self, servers: list[Server], proxies: list[Server]) -> None:
        """Carries out all steps on processes of the old release."""
        self.proxy = proxies[0]
        self.balancer = Balancer(proxies)
        self.load = Load(self.balancer, self.imports, self.backups)
        self.step("old release", lambda: None)
        self.step("upgrade", lambda: self.replace(servers, self.new))
        assert self.status()["level"] == LEVEL
        self.step(f"new release at level {LEVEL}", lambda: None)
        of_new_release = self.load.backups[-1]
        self.step("roll back", lambda: self.replace(servers, self.old))
        self.restore(of_new_release)
        self.step("upgrade again", lambda: self.upgrade_again(servers))
        self.step("finish", self.finish)
        self.step(f"level {LEVEL + 1}", lambda: self.refuse_old(servers))
        for name in self.load.backups[0], self.load.backups[-1]:
            self.restore(name)

    def step(self, name: str, act) -> None:
        """Acts under load, and then compares all rows."""
        began, before = time.monotonic(), self.load.rounds.copy()
        with self.load.running():
            act()
            time.sleep(self.seconds)
        took, rounds = time.monotonic() - began, self.load.rounds - before
        done = ", ".join(f"{count} {client}" for client, count in sorted(rounds.items()))
        print(f"  {name}: {took:.0f} s; {done}; {len(self.load.failures)} failed", flush=True)
        assert not self.load.failures, "\n".join(self.load.failures[:20])
        print(f"    all {self.load.compare()} acknowledged rows are there, and no other", flush=True)

    def replace(self, servers: list[Server], binary: Path) -> None:
        """Restarts processes with this binary, one at a time, as docs/operations/upgrading.md says."""
        for server in servers:
            with self.balancer.without(server):
                assert server.stop(timeout=TIMEOUT) == 0, server.tail()
                server.binary = binary
                self.start(server)
            time.sleep(self.seconds)

    def start(self, server: Server) -> None:
        """Starts a process, and waits until the next one may be stopped."""
        server.start(TIMEOUT)
        wait_until("it is ready", lambda: server.get("/readyz", TIMEOUT)[0] == 200, TIMEOUT, interval=0.2)
        if isinstance(server, Node) and server.has("log-node"):
            wait_until("all copies are there", self.has_all_copies, TIMEOUT, interval=0.5)

    def has_all_copies(self) -> bool:
        """Whether no segment of a log lacks a copy."""
        done = run_holdfast("ctl", "--etcd", self.cluster.etcd.endpoint, "--json", "wal", "status", timeout=TIMEOUT)
        return done.returncode == 0 and not any(log["under_replicated"] for log in json.loads(done.stdout)["logs"])

    def upgrade_again(self, servers: list[Server]) -> None:
        """Upgrades in the opposite order. The last process, a log-node, keeps the upgrade from being finished."""
        last, *others = servers
        self.replace(others[::-1], self.new)
        if others:
            self.proxy = next(node for node in others if node.has("proxy"))
            refused = operate(self.proxy, "upgrade", "finish")
            assert refused.returncode != 0 and last.name in refused.stderr, refused
            assert not any(node.name in refused.stderr for node in others), refused
            print(f"    {refused.stderr.strip()}", flush=True)
        self.replace([last], self.new)

    def status(self) -> dict:
        """What `holdfast upgrade status` says."""
        return json.loads(operate(self.proxy, "upgrade", "status", "--json").stdout)

    def finish(self) -> None:
        """Finishes the upgrade. In a cluster, an old process is paused meanwhile, so that it is no member."""
        if self.cluster is None:
            operate(self.proxy, "upgrade", "finish").check_returncode()
            return
        paused = Node(self.cluster, "paused", 1, "proxy")
        self.prepare(paused)
        paused.env |= self.proxy.env
        paused.start(TIMEOUT)
        try:
            assert "paused" in operate(self.proxy, "upgrade", "finish").stderr
            os.kill(paused.process.pid, signal.SIGSTOP)
            wait_until("it is no member", lambda: not self.cluster.etcd.value("member/paused"), TIMEOUT, interval=0.5)
            operate(self.proxy, "upgrade", "finish").check_returncode()
            os.kill(paused.process.pid, signal.SIGCONT)
            wait_until("the old process has ended", lambda: not paused.running(), TIMEOUT, interval=0.2)
        finally:
            paused.kill9()
        print(f"    an old process that was paused meanwhile ends: {paused.tail(1)}", flush=True)

    def refuse_old(self, servers: list[Server]) -> None:
        """The old release starts neither as the first process, which is a log-node, nor as the last."""
        assert self.status()["level"] == LEVEL + 1
        for server in dict.fromkeys([servers[0], servers[-1]]):
            with self.balancer.without(server):
                server.stop(timeout=TIMEOUT)
                server.binary = self.old
                with pytest.raises(StartFailed, match="exited with 1"):
                    server.start(TIMEOUT)
                print(f"    the old release does not start: {server.tail(1)}", flush=True)
                server.binary = self.new
                self.start(server)

    def restore(self, backup: str) -> None:
        """Verifies a backup, and restores a collection of it beside the others."""
        operate(self.proxy, "backup", "verify", backup, "--from", str(self.backups)).check_returncode()
        source = ("--from", str(self.backups / backup), "--as", "restored", "--json")
        done = operate(self.proxy, "restore", "collection", "inserted", *source)
        assert done.returncode == 0, done.stderr
        rows = json.loads(done.stdout)["restored"][0]["rows"]
        every_row = {"filter": f"text_match(text, '{CITY}')", "outputFields": ["count(*)"]}
        assert rows > 0 and self.load.call("entities/query", "restored", **every_row) == [{"count(*)": rows}]
        post(self.proxy, "collections/drop", collectionName="restored")
        print(f"    {backup} is restored with {rows} rows", flush=True)


class SitesDrill(Drill):
    """The steps for two sites. Each release is the primary of a standby site of the other."""

    def run_sites(self, east: Site, west: Site) -> None:
        """Carries out all steps on a primary of the old release, and a standby site that has not joined yet."""
        self.proxy, self.balancer = east, Balancer([east])
        self.load = Load(self.balancer, self.imports, self.backups)
        self.step("upgrade the primary", lambda: self.replace([east], self.new))
        self.step("a standby of the old release joins", lambda: west.start(TIMEOUT).wait_for("standby"))
        self.restore(self.load.backups[-1])
        refused = operate(east, "upgrade", "finish")
        assert refused.returncode == 1 and "site west" in refused.stderr, refused
        self.switch_over(west, "the old release is the primary")
        self.restore(self.load.backups[0])
        self.switch_over(east, "the new release is the primary")
        self.step("roll the primary back", lambda: self.replace([east], self.old))
        self.step("upgrade both", lambda: self.replace([west, east], self.new))
        self.step("finish", self.finish)
        self.switch_over(west, f"level {LEVEL + 1}")
        assert self.status()["level"] == LEVEL + 1
        west.operate("region", "verify")

    def switch_over(self, site: Site, name: str) -> None:
        """Compares the sites, and has the clients work at the new primary, because only that makes backups."""
        site.wait_for("standby")
        self.proxy.operate("region", "verify")
        site.operate("region", "switchover")
        self.proxy = site
        self.balancer = self.load.balancer = Balancer([site])
        self.step(name, lambda: None)


def sites(options: argparse.Namespace, folder: Path) -> None:
    """The drill for two standalone servers in different regions."""
    drill = SitesDrill(options, folder)
    with run_regions(folder, [], prepare=drill.prepare) as regions:
        drill.run_sites(regions.east, regions.west)


def standalone(options: argparse.Namespace, folder: Path) -> None:
    """The drill for a standalone server. Clients wait while it restarts."""
    drill, server = Drill(options, folder), Server(folder / "data", folder / "standalone.log")
    drill.prepare(server)
    try:
        drill.run([server.start(TIMEOUT)], [server])
    finally:
        if server.running():
            server.kill9()


def cluster(options: argparse.Namespace, folder: Path) -> None:
    """The drill for a cluster."""
    drill = Drill(options, folder)

    def prepare(cluster: Cluster) -> None:
        drill.cluster = cluster
        for node in cluster.nodes:
            drill.prepare(node)

    with run_cluster(folder, LAYOUTS[options.roles], [], prepare, patient=False) as running:
        drill.run(running.nodes, running.with_role("proxy"))


def main() -> None:
    """Reads the command line, and runs the drills. The folder with the logs stays if one fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", type=Path, help=f"a binary of {RELEASE}; without this it is built from git")
    parser.add_argument("--only", choices=["standalone", "cluster", "sites"])
    parser.add_argument("--roles", choices=LAYOUTS, default="separate", help="12 processes with one, or 3 with all")
    parser.add_argument("--seconds", type=float, default=3.0, help="how long clients go on after each process and step")
    options = parser.parse_args()
    options.old = (options.old or build_release()).resolve()
    folder = Path(tempfile.mkdtemp(prefix="holdfast-upgrade-"))
    print(f"logs are in {folder}", file=sys.stderr)
    for kind in (standalone, cluster, sites):
        if options.only in (None, kind.__name__):
            print(kind.__name__, flush=True)
            kind(options, folder / kind.__name__)
    shutil.rmtree(folder)
    print("no call has failed, and no row is lost")


if __name__ == "__main__":
    main()
