"""What a site depends on, and how a drill takes each of these away."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from cluster import Etcd
from link import Link
from regions import ClusterSite, Regions
from s3 import S3

#: `link` stands for the calls that a site makes to the other one, and `egress` also for those to the witness.
DEPENDENCIES = ("etcd", "log", "bucket", "witness", "login", "link", "egress")
#: A primary that loses one of these is replaced.
FATAL = ("etcd", "log", "egress")


class Outages:
    """Puts a link of its own between each of two clusters and its bucket, the witness and the other site."""

    def __init__(self, stack: ExitStack, witness: Etcd, round_trip: float):
        self._stack, self._witness, self._round_trip = stack, witness, round_trip
        self._links: dict[tuple[str, str], Link] = {}
        self._first_address = ""

    def prepare(self, site: ClusterSite) -> None:
        """Changes the settings of a site before it starts. The primary comes first."""

        def through(what: str, port: int, round_trip: float) -> str:
            link = self._links[site.name, what] = Link(round_trip)
            self._stack.callback(link.close)
            return f"127.0.0.1:{link.to(port)}"

        bucket = site.cluster.s3 = S3(site.cluster.folder)
        for node in site.cluster.nodes:
            del node.env["HOLDFAST_STORE__PATH"]
        site.address = f"http://{through('incoming', site.grpc_port, self._round_trip)}"
        site.args = ["--standby-of", self._first_address] if self._first_address else []
        self._first_address = self._first_address or site.address
        token = site.cluster.folder / "token"
        token.write_text(site.login)
        site.env |= bucket.env(endpoint=f"http://{through('bucket', bucket.port, 0)}") | {
            "HOLDFAST_REGION__ADDRESS": site.address,
            "HOLDFAST_REGION__WITNESS": f"etcd://{through('witness', self._witness.client_port, self._round_trip)}/witness",
            "HOLDFAST_REGION__TOKEN_FILE": str(token),
        }

    @contextmanager
    def without(self, regions: Regions, site: ClusterSite, dependency: str) -> Iterator[None]:
        """The site lacks one of `DEPENDENCIES` during the block."""
        cluster = site.cluster
        if dependency == "etcd":
            cluster.etcd.stop()
            yield
            cluster.etcd.start()
        elif dependency == "log":
            for node in cluster.nodes[1:]:
                node.kill9()
            yield
            cluster.start_missing()
        elif dependency == "login":
            (cluster.folder / "token").write_text("a-key-that-was-revoked")
            yield
            (cluster.folder / "token").write_text(site.login)
        else:
            outgoing = next((other.name, "incoming") for other in regions.sites if other is not site)
            cut = {"link": [outgoing], "egress": [outgoing, (site.name, "witness")]}
            links = [self._links[key] for key in cut.get(dependency, [(site.name, dependency)])]
            for link in links:
                link.cut()
            yield
            for link in links:
                link.mend()
