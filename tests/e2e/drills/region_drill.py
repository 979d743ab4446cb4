"""Drills with two regions over a delayed and limited link: `just drill-regions`.

A drill fails if an acknowledged row is lost, if two sites acknowledge writes at once, or if the sites differ at its end.
Figures are shown beside their targets.
"""

from __future__ import annotations

import argparse
import itertools
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import numpy as np
from cluster import Etcd
from figures import record
from files import files_in
from link import Link
from region_load import COLLECTION, ROW_BYTES, Ledger, repeating
from region_outages import DEPENDENCIES, FATAL, Outages
from regions import TIMEOUT, Regions, Site, run_regions
from server import wait_until

#: Seconds between two writes of a client.
INTERVAL = 0.02
#: Seconds after which a client gives a write up, where a site may be gone.
WRITE_TIMEOUT = 1.0
#: Seconds that loading and seeding the rows may take.
LOAD_TIMEOUT = 3_600
#: Seconds within which one site takes writes after a site has lost a dependency.
RECOVERY = 15
#: Bytes of flushed records that a seed may have, by which repeated requests are recognised.
RETRY_LOG_BYTES = 64 << 20


def show(what: str, figure: str, target: str = "", is_met: bool = True) -> None:
    """Prints a figure."""
    verdict = f"target: {target}" + ("" if is_met else ", MISSED") if target else ""
    print(f"    {what:<34} {figure:<44} {verdict}".rstrip(), flush=True)


def spread(seconds: list[float]) -> str:
    """The median and the maximum of some durations."""
    return f"median {np.median(seconds):.2f} s, longest {max(seconds):.2f} s, of {len(seconds)}"


def data_files(site: Site) -> dict[Path, int]:
    """The sizes of the segment files, indexes and delete logs that a standalone site has."""
    store, sizes = site.data_dir / "objects", {}
    for path in itertools.chain.from_iterable(files_in(store / kind) for kind in ("data", "idx", "del")):
        # A file that is being written has a temporary name.
        with suppress(FileNotFoundError):
            sizes[path.relative_to(store)] = path.stat().st_size
    return sizes


class Drills:
    """Each public method is a drill, on two sites of its own."""

    def __init__(self, options: argparse.Namespace, folder: Path):
        self.options, self.folder = options, folder
        self.random = random.Random(options.seed)

    def seeding(self) -> None:
        """A standby joins a primary that has indexed rows and goes on writing."""
        with self._sites() as (regions, ledger):
            self._fill(ledger, regions.east, self.options.rows)
            with repeating(self._writer(ledger, regions.east, share=0.1)):
                began = time.monotonic()
                regions.add_standby(LOAD_TIMEOUT)
                took, passed = time.monotonic() - began, regions.link.bytes
            used = passed / took / regions.link.bytes_per_second
            show(f"seeding {self.options.rows:,} rows", f"{passed / 1e6:.0f} MB in {took:.1f} s")
            show("share of the link", f"{used:.0%}", "80%", used >= 0.8)
            wait_until("the standby serves an index", lambda: self._serves_index(regions.west), TIMEOUT)
            assert regions.west.metric("holdfast_worker_indexes_built_total") == 0, "the standby has built an index"

    def lag(self) -> None:
        """The time from the acknowledgement of a write until the standby shows it, during flushes and merges."""
        with self._sites() as (regions, ledger):
            regions.add_standby()
            primary, standby, client, lags = regions.east, regions.west, regions.east.client(), []

            def probe():
                write = ledger.write(primary, 1)
                wait_until("the standby has a row", lambda: ledger.shows(standby, write.keys[0]), TIMEOUT, 0.01)
                lags.append(time.monotonic() - write.ended)

            def merge():
                client.flush(COLLECTION)
                client.compact(COLLECTION)

            with repeating(self._writer(ledger, primary), (0.05, probe), (3, merge)):
                time.sleep(self.options.seconds)
            rate = sum(len(write.keys) for write in ledger.writes) * ROW_BYTES / self.options.seconds
            merges = primary.metric("holdfast_worker_compactions_total")
            median, p99 = np.percentile(lags, [50, 99]) * 1000
            record("lag, median ms", median)
            record("lag, p99 ms", p99)
            show("load", f"{rate / 1e6:.1f} MB/s, {merges:.0f} merges")
            show("lag", f"median {median:.0f} ms, p99 {p99:.0f} ms, of {len(lags)}", "p99 300 ms", p99 <= 300)
            assert not ledger.failures, ledger.failures[0]

    def switchover(self) -> None:
        """The sites change roles again and again, while pymilvus writes and reads at both."""
        with self._sites() as (regions, ledger):
            regions.add_standby()
            pauses = []
            with repeating(*((INTERVAL, ledger.with_pymilvus(site, 10)) for site in regions.sites * 2)):
                for site in itertools.islice(itertools.cycle(reversed(regions.sites)), self.options.switchovers):
                    self._wait_for_writes(ledger, *regions.sites)
                    before = len(ledger.writes)
                    site.region("switchover")
                    self._wait_for_writes(ledger, *regions.sites)
                    ends = sorted(write.ended for write in ledger.writes[before - 1 :])
                    pauses.append(max(later - earlier for earlier, later in itertools.pairwise(ends)))
            assert not ledger.failures, ledger.failures[0]
            show("calls that failed", f"none of {len(ledger.writes)} inserts and as many reads")
            record("switchover, s", max(pauses))
            show("pause of writes", spread(pauses), "1 s", max(pauses) <= 1)

    def failover(self) -> None:
        """The primary vanishes under load. The standby is promoted, and the old primary comes back and is salvaged."""
        with self._sites() as (regions, ledger):
            self._fill(ledger, regions.east, self.options.rows // 10)
            regions.add_standby(LOAD_TIMEOUT)
            writable, losses, salvaged, flushed = [], [], 0, len(ledger.writes)
            for _ in range(self.options.failovers):
                old, new = regions.by_role()
                gone = self._lose(regions, ledger, old)
                began = time.monotonic()
                new.region("failover", "--assume-dead")
                write = wait_until("a write is taken", lambda: ledger.write(new, 1), TIMEOUT, 0.02)
                writable.append(write.ended - began)
                lost = ledger.lost(new)
                losses.append(max([gone - write.ended for write in lost], default=0))
                salvaged += sum(len(write.keys) for write in lost)

                unflushed = sum(len(write.keys) for write in ledger.writes[flushed:]) * ROW_BYTES
                self._fail_back(regions, old, new, unflushed + RETRY_LOG_BYTES)
                new.region("salvage", "apply")
                assert not ledger.lost(new), "acknowledged writes were not salvaged"
            record("forced failover, s", max(writable))
            record("lost in a forced failover, s", max(losses))
            show("writable after", spread(writable), "2 s", max(writable) <= 2)
            show("loss before the salvage", spread(losses), "1 s", max(losses) < 1)
            show("salvaged", f"all {salvaged} rows")

    def automatic(self) -> None:
        """Random partitions and pauses with a witness, while clients write to both sites and nothing is forwarded."""
        with ExitStack() as stack:
            self.folder.mkdir(parents=True)
            etcd = Etcd(self.folder).start()
            stack.callback(etcd.stop)
            witness = {name: Link(self.options.round_trip / 1000) for name in ("east", "west")}

            def prepare(site):
                port = witness[site.name].to(etcd.client_port)
                stack.callback(witness[site.name].close)
                site.env["HOLDFAST_REGION__WITNESS"] = f"etcd://127.0.0.1:{port}/witness"

            regions, ledger = stack.enter_context(self._sites({"PROXY__FORWARD_WRITES": "false"}, prepare))
            regions.add_standby()
            takeovers = []
            writers = [(INTERVAL, lambda site=site: ledger.write(site, 5, WRITE_TIMEOUT)) for site in regions.sites]
            with repeating(*writers):
                for number in range(self.options.faults):
                    takeovers += self._fault(regions, ledger, witness, must_fail_over=number % 3 == 0)
            show("two sites acknowledging", f"never, in {self.options.faults} faults")
            record("automatic failover, s", max(takeovers))
            show("writable after", spread(takeovers), "10 s", max(takeovers) <= 10)
            self._settle(regions)[0].region("salvage", "apply")

    def outages(self) -> None:
        """Two clusters with a witness and `fall_back`. Each loses each of its dependencies in turn."""
        with ExitStack() as stack:
            self.folder.mkdir(parents=True)
            etcd = Etcd(self.folder).start()
            stack.callback(etcd.stop)
            outages = Outages(stack, etcd, self.options.round_trip / 1000)
            settings = {"PROXY__FORWARD_WRITES": "false", "REGION__SYNCHRONOUS": "fall_back"}
            sites = self._sites(settings, outages.prepare, login="root:Drill-123", clusters=("east", "west"))
            regions, ledger = stack.enter_context(sites)
            regions.add_standby()
            writers = [(0.1, lambda site=site: ledger.write(site, 8, WRITE_TIMEOUT)) for site in regions.sites]
            with repeating(*writers):
                for dependency, role in itertools.product(self.options.lose, ("primary", "standby")):
                    self._outage(regions, ledger, outages, role, dependency)
                self._settle(regions)

    def synchronous(self) -> None:
        """The latency of synchronous mode, and a failover that loses nothing."""
        with self._sites({"REGION__SYNCHRONOUS": "wait"}) as (regions, ledger):
            regions.add_standby()
            old, new = regions.sites
            regions.wait_until_paired()
            writes = [ledger.write(old, 1) for _ in range(50)]
            median, longest = np.percentile([write.ended - write.began for write in writes], [50, 100]) * 1000
            record("synchronous insert, ms", median)
            target = self.options.round_trip + 10
            show("insert", f"median {median:.0f} ms, longest {longest:.0f} ms", f"{target:.0f} ms", median <= target)
            self._lose(regions, ledger, old)
            new.region("failover", "--assume-dead")
            assert not ledger.lost(new), "acknowledged writes are lost"
            show("lost with the primary", f"none of {len(ledger.writes)} writes")
            self._bring_back(regions, old)

    @contextmanager
    def _sites(
        self, settings: dict[str, str] | None = None, prepare: Callable[[Site], None] | None = None, **more
    ) -> Iterator[tuple[Regions, Ledger]]:
        """A primary with the collection. After the block, both sites are compared with the ledger."""
        link = Link(self.options.round_trip / 1000, self.options.bandwidth * 1e6)
        env = {f"HOLDFAST_{key}": value for key, value in (settings or {}).items()}
        with run_regions(self.folder, [], link, env, prepare=prepare, **more) as regions:
            ledger = Ledger(regions.sites)
            ledger.create(regions.east)
            yield regions, ledger
            show("equal on both sites", f"{ledger.check(*regions.by_role()):,} rows")

    def _writer(self, ledger: Ledger, site: Site, share: float = 1, timeout: float = TIMEOUT):
        """A client that writes this share of `--rate`."""
        rows = max(1, round(self.options.rate * 1e6 * share * INTERVAL / ROW_BYTES))
        return INTERVAL, lambda: ledger.write(site, rows, timeout)

    def _fill(self, ledger: Ledger, primary: Site, rows: int) -> None:
        """Writes rows, and waits until they are indexed."""
        for first in range(0, rows, 10_000):
            assert ledger.write(primary, min(10_000, rows - first)), ledger.failures[-1]
        client = primary.client()
        client.flush(COLLECTION)
        wait_until(
            "the rows are indexed",
            lambda: not client.describe_index(COLLECTION, "vector")["pending_index_rows"],
            LOAD_TIMEOUT,
            interval=0.2,
        )

    def _serves_index(self, site: Site) -> bool:
        return any(segment.index_name for segment in site.client()._get_connection().get_query_segment_info(COLLECTION))

    def _wait_for_writes(self, ledger: Ledger, *sites: Site) -> None:
        """Waits until each site has acknowledged a write that begins from now on."""
        now, first = time.monotonic(), len(ledger.writes)

        def have_written():
            return {write.site for write in ledger.writes[first:] if write.began > now} >= set(sites)

        wait_until("writes are acknowledged", have_written, TIMEOUT)

    def _lose(self, regions: Regions, ledger: Ledger, primary: Site) -> float:
        """Ends the primary under load, with what is on the link. Returns when that was."""
        with repeating(*[self._writer(ledger, primary, 0.25, WRITE_TIMEOUT)] * 4):
            self._wait_for_writes(ledger, primary)
            time.sleep(1 + self.random.random())
            regions.link.cut()
            gone = time.monotonic()
            primary.kill9()
        return gone

    def _bring_back(self, regions: Regions, old: Site) -> None:
        regions.link.mend()
        old.start(TIMEOUT).wait_for("standby", LOAD_TIMEOUT)

    def _fail_back(self, regions: Regions, old: Site, new: Site, log_bytes: int) -> None:
        """Brings a former primary back, and shows whether it gets only new files and at most this much of the log."""
        had, before = data_files(old), regions.link.bytes
        self._bring_back(regions, old)
        # The site's own counters begin again when its seed is installed.
        moved = regions.link.bytes - before
        # A flush or a merge also writes rows again that the site has.
        lacked = sum(size for name, size in data_files(new).items() if name not in had)
        show("files at the failback", f"{lacked / 1e6:.1f} MB new, {sum(had.values()) / 1e6:.0f} MB older")
        allowed = lacked + log_bytes
        show("failback moves", f"{moved / 1e6:.0f} MB", f"new files and log, {allowed / 1e6:.0f} MB", moved <= allowed)

    def _settle(self, regions: Regions) -> tuple[Site, Site]:
        """Waits for a primary with a standby that could take over, and returns both."""

        def settled():
            sites = regions.by_role()
            states = [site.state() for site in sites]
            is_pair = [state.get("role") for state in states] == ["primary", "standby"]
            return is_pair and all(state["protection"]["automatic_failover"] for state in states) and sites

        return wait_until("the sites are a pair", settled, TIMEOUT, interval=0.1)

    def _outage(self, regions: Regions, ledger: Ledger, outages: Outages, role: str, dependency: str) -> None:
        """Shows which site takes writes while one lacks a dependency, and for how long none does."""
        old, new = self._settle(regions)
        self._wait_for_writes(ledger, old)
        with outages.without(regions, old if role == "primary" else new, dependency):
            began, first = time.monotonic(), len(ledger.writes)
            wait_until("a site takes writes", lambda: ledger.writes[-1].began > began + RECOVERY, TIMEOUT)
            writes = ledger.writes[first:]
        taken_over = min((write.ended for write in writes if write.site is new), default=None)
        late = [write for write in writes if taken_over and write.site is old and write.began > taken_over]
        assert not late, f"{old.name} acknowledged {len(late)} writes after {new.name} had begun"
        ends = sorted([began, *(write.ended for write in writes)])
        pause = max(later - earlier for earlier, later in itertools.pairwise(ends))
        outcome = f"failover after {taken_over - began:.1f} s" if taken_over else "no failover"
        is_fatal = role == "primary" and dependency in FATAL
        is_met = bool(taken_over) == is_fatal and max(pause, (taken_over or began) - began) <= RECOVERY
        target = f"{'failover' if is_fatal else 'no failover'}, {RECOVERY} s"
        show(f"{role} without {dependency}", f"{outcome}, longest pause {pause:.1f} s", target, is_met)

    def _fault(self, regions: Regions, ledger: Ledger, witness: dict[str, Link], must_fail_over: bool) -> list[float]:
        """Injects one fault and ends it. With `must_fail_over`, returns the time until the standby took a write."""
        old, new = self._settle(regions)
        self._wait_for_writes(ledger, old)
        first = len(ledger.writes)
        faults = {
            "the primary is isolated": ([regions.link, witness[old.name]], []),
            "the primary is paused": ([], [old]),
            "the sites are parted": ([regions.link], []),
            "the primary lacks the witness": ([witness[old.name]], []),
            "the standby is isolated": ([regions.link, witness[new.name]], []),
            "the standby is paused": ([], [new]),
            "nobody reaches anybody": ([regions.link, *witness.values()], []),
        }
        fault = self.random.choice(list(faults)[:2] if must_fail_over else list(faults))
        links, paused = faults[fault]
        began = time.monotonic()
        for link in links:
            link.cut()
        for site in paused:
            site.process.send_signal(signal.SIGSTOP)
        if must_fail_over:
            self._wait_for_writes(ledger, new)
        else:
            # Around the times at which the primary stops and the standby takes over.
            time.sleep(self.random.uniform(0.5, 8))
        for link in links:
            link.mend()
        for site in paused:
            site.process.send_signal(signal.SIGCONT)
        self._wait_for_writes(ledger, self._settle(regions)[0])

        writes = ledger.writes[first:]
        taken_over = min((write.ended for write in writes if write.site is new), default=None)
        print(f"      {fault}: {'no failover' if taken_over is None else 'failover'}", file=sys.stderr, flush=True)
        if taken_over is not None:
            late = [write for write in writes if write.site is old and write.began > taken_over]
            assert not late, f"{fault}: {old.name} acknowledged {len(late)} writes after {new.name} had begun"
        return [taken_over - began] if must_fail_over else []


def main() -> None:
    """Reads the command line, and runs the drills. The folder with the logs stays if one fails."""
    names = [name for name in vars(Drills) if not name.startswith("_")]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("drills", nargs="*", help=f"any of {', '.join(names)}; all if none is named")
    parser.add_argument("--round-trip", type=float, default=80, help="of the link, in ms")
    parser.add_argument("--bandwidth", type=float, default=50, help="of the link, in MB/s")
    parser.add_argument("--rate", type=float, default=5, help="of writes, in MB/s")
    parser.add_argument("--rows", type=int, default=1_000_000, help="to seed; failover begins with a tenth")
    parser.add_argument("--seconds", type=float, default=60, help="for which the lag is measured")
    parser.add_argument("--switchovers", type=int, default=20, help="how many")
    parser.add_argument("--failovers", type=int, default=5, help="how many forced ones")
    parser.add_argument("--faults", type=int, default=100, help="partitions and pauses; every third ends in a failover")
    parser.add_argument("--lose", nargs="+", choices=DEPENDENCIES, default=DEPENDENCIES, help="in the drill outages")
    parser.add_argument("--seed", type=int, default=1, help="decides the faults")
    options = parser.parse_args()
    if unknown := set(options.drills) - set(names):
        parser.error(f"there is no drill {min(unknown)}")
    # The link's threads must not wait long for those of the clients.
    sys.setswitchinterval(0.0005)
    folder = Path(tempfile.mkdtemp(prefix="holdfast-regions-"))
    print(f"logs are in {folder}", file=sys.stderr)
    for name in options.drills or names:
        print(name, flush=True)
        getattr(Drills(options, folder / name), name)()
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
