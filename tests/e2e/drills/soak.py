"""Two clusters as sites, with S3 buckets, TLS and logins, under load and faults for an hour: `just soak`.

It fails if a row is lost or wrong, or if memory, open files, threads, tasks or etcd keep growing. The collection keeps
its size, and whatever is kept for a time is kept for minutes, so a sound server levels off in the first third.
Only finished jobs stay for a day, up to 1,000 of a kind. They make etcd's file grow throughout the run, so the soak
judges the two other things in that file: the remaining keys, and the revisions that are not yet compacted.
"""

from __future__ import annotations

import argparse
import base64
import itertools
import json
import os
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter, defaultdict
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import grpc
from certificates import peer_settings, secure, write_certificates
from pymilvus import MilvusException
from region_load import COLLECTION, Ledger, repeating, vectors
from regions import TIMEOUT, ClusterSite, Regions, run_regions
from s3 import S3

PASSWORD = "Soak-password-1"
BACKUP, RESTORED = "before-the-round", "restored"
SETTINGS = {
    "HOLDFAST_RECOVERY__WINDOW": "5m",
    "HOLDFAST_COORDINATOR__DEAD_ROWS_RETENTION": "1m",
    "HOLDFAST_COORDINATOR__GC_GRACE": "2m",
    "HOLDFAST_COORDINATOR__GC_INTERVAL": "30s",
    "HOLDFAST_STREAM_NODE__ARCHIVE_CLEANUP_INTERVAL": "1m",
    "HOLDFAST_QUORUM_WAL__SEGMENT_AGE": "2m",
    "HOLDFAST_ETCD__COMPACTION_RETENTION": "2m",
}
ETCD_KEYS, ETCD_REVISIONS = "etcd's other keys, kB", "etcd's revisions"
#: In a third of the run, a figure may rise by this share of its median plus this amount. Others are only printed.
RISE_MAX = {
    "memory, MB": (0.15, 16),
    "open files": (0.15, 10),
    "threads": (0.15, 5),
    "tasks": (0.15, 20),
    ETCD_KEYS: (0.05, 1),
    ETCD_REVISIONS: (0.15, 50),
}
#: A shorter run is still warming up.
MINUTES_TO_LEVEL_OFF = 30


def prepare(site: ClusterSite, certs: Path) -> None:
    """Gives a site a bucket, and TLS for clients, the other site, its nodes and etcd."""
    cluster = site.cluster
    cluster.s3 = S3(cluster.folder)
    secure(cluster, certs, PASSWORD)
    for node in cluster.nodes:
        del node.env["HOLDFAST_STORE__PATH"]
        node.env |= cluster.s3.env() | peer_settings(certs, "require")
    site.use_tls(certs / "ca.pem")


def etcd_keys(site: ClusterSite) -> dict[str, int]:
    """The bytes that each key takes with its value."""
    etcd, prefix = site.cluster.etcd, "/holdfast/default/"
    tls = [f"--cacert={etcd.certs}/peer-ca.pem", f"--cert={etcd.certs}/peer.pem", f"--key={etcd.certs}/peer.key"]
    command = ["etcdctl", f"--endpoints={etcd.endpoint}", *tls, "get", "--prefix", prefix, "--write-out=json"]
    sizes = {}
    for item in json.loads(subprocess.check_output([*command, f"--dial-timeout={TIMEOUT}s"]))["kvs"]:
        key, value = base64.b64decode(item["key"]), base64.b64decode(item.get("value", ""))
        sizes[key.decode().removeprefix(prefix)] = len(key) + len(value)
    return sizes


def without_jobs(sizes: dict[str, int]) -> dict[str, int]:
    """Leaves out the jobs, and the reports of jobs that are still listed."""

    def is_of_job(key: str) -> bool:
        found = re.match(r"coordinator/(?:job|report)/(\d+)", key)
        return found is not None and f"coordinator/job/{found[1]}" in sizes

    return {key: size for key, size in sizes.items() if not is_of_job(key)}


def rise(values: list[float]) -> float:
    """The slope after the first third, per third. It is the median over all pairs, which single peaks do not move."""
    pairs = itertools.combinations(enumerate(values[len(values) // 3 :]), 2)
    slopes = ((later - earlier) / (end - start) for (start, earlier), (end, later) in pairs)
    return statistics.median(slopes) * len(values) / 3


def keeps_growing(what: str, values: list[float]) -> bool:
    """Whether a figure rises faster than `RISE_MAX` allows."""
    share, amount = RISE_MAX[what]
    return rise(values) > share * statistics.median(values) + amount


def usage(site: ClusterSite) -> dict[str, float]:
    """What the first node, which is never killed, and etcd use. Memory leaves out mapped files."""
    status = Path(f"/proc/{site.cluster.nodes[0].process.pid}/status").read_text()
    with urllib.request.urlopen(f"http://127.0.0.1:{site.cluster.etcd.metrics_port}/metrics", timeout=TIMEOUT) as page:
        etcd = {name: float(value) for name, value in re.findall(r"\netcd_(\w+) (\S+)", page.read().decode())}
    keys = etcd_keys(site)
    other_bytes = sum(without_jobs(keys).values())
    used = {
        "memory, MB": int(re.search(r"RssAnon:\s+(\d+)", status)[1]) / 1024,
        "open files": site.metric("process_open_fds"),
        "threads": site.metric("process_threads"),
        "tasks": site.metric("holdfast_process_tasks"),
        "etcd's file, kB": etcd["mvcc_db_total_size_in_use_in_bytes"] / 1024,
        ETCD_REVISIONS: etcd["debugging_mvcc_current_revision"] - etcd["debugging_mvcc_compact_revision"],
        ETCD_KEYS: other_bytes / 1024,
    }
    assert all(used.values()), f"{site.name} does not report all of {used}"
    return used | {"etcd's jobs, kB": (sum(keys.values()) - other_bytes) / 1024}


class Soak:
    """Rounds of load with one event each. After each round, both sites must have exactly the rows of the ledger."""

    def __init__(self, regions: Regions, options: argparse.Namespace):
        self.regions, self.options, self.random = regions, options, random.Random(options.seed)
        self.ledger = Ledger(regions.sites)
        self.ledger.create(regions.east)
        assert self.ledger.write(regions.east, 1000), self.ledger.failures
        regions.add_standby()
        self.clients = {site: site.client() for site in regions.sites}
        self.calls: Counter[str] = Counter()
        self.samples: dict[tuple[str, str], list[float]] = defaultdict(list)

    def run(self) -> None:
        """Runs for the given time, and at least until each event has happened."""
        began = time.monotonic()
        events = [
            self.kill_at_primary,
            self.switch_over,
            self.restore_moment,
            self.kill_at_standby,
            self.restore_backup,
        ]
        for number, event in enumerate(itertools.cycle(events)):
            if number >= len(events) and time.monotonic() - began > 60 * self.options.minutes:
                return
            rows = self.round(event)
            print(f"{time.monotonic() - began:6.0f} s  {event.__name__:<16} {rows:,} rows at both sites", flush=True)

    def round(self, event) -> int:
        """Returns the number of rows at its end."""
        self.primary, self.standby = self.regions.by_role()
        self.before, self.moment = self.ledger.content(self.primary), datetime.now(UTC)
        # A moment includes its whole millisecond.
        time.sleep(0.1)
        if event == self.restore_backup:
            self.primary.operate("backup", "create", BACKUP)
        steps = [(0.1, self.insert), (0.5, self.upsert), (0.2, self.search), (10, self.merge)]
        self.errors: list[str] = []
        load = [
            (pause / self.options.rate, partial(self.attempt, step, site))
            for (pause, step), site in itertools.product(steps, self.regions.sites)
        ]
        with repeating(*load):
            time.sleep(self.options.round_seconds / 2)
            event()
            time.sleep(self.options.round_seconds / 2)
        if event not in (self.kill_at_primary, self.kill_at_standby):
            assert not self.errors, f"{len(self.errors)} calls failed during {event.__name__}: {self.errors[0]}"
        primary, standby = self.regions.by_role()
        rows = self.ledger.check(primary, standby)
        self.ledger.delete_oldest(self.clients[primary], keep=self.options.rows)
        for site in self.regions.sites:
            assert all(node.running() for node in site.cluster.nodes), f"a node of {site.name} has ended by itself"
            for what, used in usage(site).items():
                self.samples[site.name, what].append(used)
        return rows

    def attempt(self, step, site: ClusterSite) -> None:
        try:
            step(site)
            self.calls[step.__name__] += 1
        except (MilvusException, grpc.RpcError) as error:
            self.calls["failed"] += 1
            self.errors.append(f"{step.__name__} at {site.name}: {error}")

    def insert(self, site: ClusterSite) -> None:
        if not self.ledger.write(site, 10):
            raise MilvusException(message=self.ledger.failures[-1][1])

    def upsert(self, site: ClusterSite) -> None:
        """Writes rows again as they are, which leaves dead rows for merges."""
        keys = random.choice(self.ledger.writes).keys
        rows = [{"id": key, "vector": vector} for key, vector in zip(keys, vectors(keys), strict=True)]
        self.clients[site].upsert(COLLECTION, rows[:10], timeout=TIMEOUT)

    def search(self, site: ClusterSite) -> None:
        """Searches all rows through the index, and a few exactly, of which one must have the vector as it was written."""
        keys = random.choice(self.ledger.writes).keys
        search = partial(self.clients[site].search, COLLECTION, vectors(keys)[:1], limit=10, timeout=TIMEOUT)
        assert len(set(search()[0].ids)) == 10, f"{site.name} finds too few rows"
        hits = search(filter=f"id in {list(keys[:10])}", consistency_level="Strong")[0]
        assert sorted(hits.ids) == list(keys[:10]), f"{site.name} finds {hits.ids} of {keys}"
        assert hits.ids[0] == keys[0] and hits.distances[0] < 0.01, f"{site.name} has another vector for {keys[0]}"

    def merge(self, site: ClusterSite) -> None:
        self.clients[site].flush(COLLECTION, timeout=TIMEOUT)
        self.clients[site].compact(COLLECTION, timeout=TIMEOUT)

    def kill_at_primary(self) -> None:
        self.kill(self.primary)

    def kill_at_standby(self) -> None:
        self.kill(self.standby)

    def kill(self, site: ClusterSite) -> None:
        self.random.choice(site.cluster.nodes[1:]).kill9()
        time.sleep(self.random.uniform(0, self.options.round_seconds / 2))
        site.cluster.start_missing()

    def switch_over(self) -> None:
        self.standby.region("switchover")
        self.standby.wait_for("primary")
        self.primary.wait_for("standby")

    def restore_moment(self) -> None:
        self.restore("--at", self.moment.isoformat(timespec="milliseconds").replace("+00:00", "Z"))

    def restore_backup(self) -> None:
        self.restore("--from", BACKUP)
        self.primary.operate("backup", "delete", BACKUP)

    def restore(self, *source: str) -> None:
        """Brings back the collection as it was before this round."""
        self.primary.operate("restore", "collection", COLLECTION, *source, "--as", RESTORED)
        client = self.clients[self.primary]
        client.load_collection(RESTORED, timeout=TIMEOUT)
        assert self.ledger.content(self.primary, RESTORED) == self.before, f"a restore with {source} has other rows"
        client.drop_collection(RESTORED, timeout=TIMEOUT)

    def report(self) -> list[str]:
        """Prints the medians of each third of the run and the slope, and returns what keeps growing."""
        print("calls:", ", ".join(f"{count:,} {name}" for name, count in sorted(self.calls.items())))
        print(f"{'median by third':<28}{'first':>9}{'second':>9}{'last':>9}{'slope':>9}")
        growing = []
        for (site, what), values in self.samples.items():
            bounds = itertools.pairwise(len(values) * third // 3 for third in range(4))
            first, second, last = (statistics.median(values[start:end]) for start, end in bounds)
            print(f"{site + ': ' + what:<28}{first:9.0f}{second:9.0f}{last:9.0f}{rise(values):+9.1f}")
            if what in RISE_MAX and keeps_growing(what, values):
                growing.append(f"{what} at {site}")
        return growing


def main() -> None:
    """Reads the command line, and runs the soak. The folder with the logs stays if it fails."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60, help="of the whole run")
    parser.add_argument("--round-seconds", type=float, default=20, help="of load around each event")
    parser.add_argument("--rate", type=float, default=1, help="multiplies the load of about 45 calls a second")
    parser.add_argument("--rows", type=int, default=10_000, help="that the collection keeps")
    parser.add_argument("--seed", type=int, default=1, help="decides the kills")
    options = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="holdfast-soak-"))
    print(f"logs are in {folder}", file=sys.stderr)
    certs = write_certificates(folder / "certs")
    os.environ["SSL_CERT_FILE"] = os.environ["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"] = str(certs / "ca.pem")
    sites = {"login": f"root:{PASSWORD}", "prepare": partial(prepare, certs=certs), "clusters": ("east", "west")}
    with run_regions(folder, [], env=SETTINGS, **sites) as regions:
        soak = Soak(regions, options)
        soak.run()
    growing = soak.report()
    if panicked := [str(log) for log in folder.rglob("*.log") if b"panicked" in log.read_bytes()]:
        sys.exit(f"FAILED: a panic in {', '.join(panicked)}")
    if options.minutes < MINUTES_TO_LEVEL_OFF:
        print(f"nothing is lost; growth is judged from {MINUTES_TO_LEVEL_OFF} minutes on")
    elif growing:
        sys.exit(f"FAILED: these do not level off: {'; '.join(growing)}")
    else:
        print("nothing is lost, and nothing keeps growing")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
