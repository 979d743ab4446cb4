"""Two sites on one machine, which reach each other only through a link that can be delayed, limited and cut."""

from __future__ import annotations

import json
import shutil
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import ALL_ROLES, PATIENT, Cluster, share_folder, trust_one_authority
from link import Link
from pymilvus import MilvusClient, MilvusException
from server import Server, run_holdfast, wait_until

#: Seconds after which a step counts as stuck.
TIMEOUT = 90


class Site(Server):
    """A standalone server with another site. Clients reach it directly, and the other site at `address`."""

    def __init__(self, folder: Path, name: str, link: Link, env: dict[str, str], login: str):
        super().__init__(folder / name, folder / f"{name}.log", env=env)
        self.name, self.login = name, login
        self.address = f"http://127.0.0.1:{link.to(self.grpc_port)}"
        self.env |= {"HOLDFAST_REGION__NAME": name, "HOLDFAST_REGION__ADDRESS": self.address}
        self._flags = ["--server", self.grpc_address]
        if login:
            token = folder / "token"
            token.write_text(login)
            self._flags += ["--token-file", str(token)]
            self.env |= {
                "HOLDFAST_AUTH__ENABLED": "true",
                "HOLDFAST_AUTH__ROOT_PASSWORD": login.partition(":")[2],
                "HOLDFAST_REGION__TOKEN_FILE": str(token),
            }

    def use_tls(self, authority: Path) -> None:
        """Makes clients, commands and the other site call it with TLS. Both sites must do so, before they start."""
        self.scheme, self.address = "https", self.address.replace("http:", "https:")
        self.args = [word.replace("http:", "https:") for word in self.args]
        self.env |= {"HOLDFAST_REGION__ADDRESS": self.address, "HOLDFAST_REGION__CA_FILE": str(authority)}
        self._flags += ["--ca-file", str(authority)]

    def client(self, login: str | None = None) -> MilvusClient:
        """A client with a connection of its own."""
        return MilvusClient(self.uri, token=login or self.login, dedicated=True)

    def operate(self, *words: str) -> str:
        """The output of a command. Its error is raised if it fails."""
        done = run_holdfast(*words, *self._flags, timeout=5 * TIMEOUT)
        if done.returncode != 0:
            raise RuntimeError(done.stderr + done.stdout)
        return done.stdout

    def region(self, *words: str):
        """The answer of `holdfast region`."""
        return json.loads(self.operate("region", *words, "--json"))

    def ask(self, path: str, body: dict | None = None, login: str | None = None):
        """Status and text of the answer of the HTTP port. With a body, the request is a POST."""
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {login or self.login}"}
        request = urllib.request.Request(self.http + path, None if body is None else json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as refused:
            return refused.code, refused.read().decode()

    def state(self) -> dict:
        """The status of its first group; empty while it does not answer."""
        try:
            status, text = self.ask("/region/status?local=true")
        except OSError:
            return {}
        return json.loads(text)["groups"][0] if status == 200 else {}

    def wait_for(self, role: str, timeout: float = TIMEOUT, **protection: bool) -> None:
        """Waits until it is ready in this role, and these fields of its protection have these values."""

        def is_reached():
            state = self.state()
            has_role = (state.get("role"), state.get("phase")) == (role, "active")
            return has_role and protection.items() <= state["protection"].items() and self.get("/readyz")[0] == 200

        wait_until(f"{self.name} is a ready {role} with {protection}", is_reached, timeout, interval=0.05)

    def _metrics_page(self) -> tuple[int, str]:
        return self.ask("/metrics")


class ClusterSite(Site):
    """Three nodes with their own etcd and a shared folder. Clients and the other site call the first node."""

    def __init__(self, folder: Path, name: str, link: Link, env: dict[str, str], login: str):
        super().__init__(folder, name, link, PATIENT | trust_one_authority(folder) | env, login)
        self.cluster = Cluster(folder / f"{name}-cluster", ALL_ROLES)
        self.cluster.folder.mkdir()
        share_folder(self.cluster)
        first = self.cluster.nodes[0]
        first.grpc_port, first.http_port, self.log = self.grpc_port, self.http_port, first.log

    def start(self, timeout: float = TIMEOUT) -> ClusterSite:
        """Starts all its processes."""
        for node in self.cluster.nodes:
            node.env |= self.env
            node.args = self.args
        self.cluster.start()
        return self

    def running(self) -> bool:
        """Whether any of its processes runs."""
        return bool(self.cluster.etcd.process) or any(node.running() for node in self.cluster.nodes)

    def kill9(self) -> None:
        """Ends it for good."""
        self.cluster.stop()


class Regions:
    """The sites `east`, which is the first primary, and `west`."""

    def __init__(self, folder: Path, link: Link, env: dict[str, str], login: str, clusters: tuple[str, ...] = ()):
        self.link = link
        self.sites = self.east, self.west = [
            (ClusterSite if name in clusters else Site)(folder, name, link, env, login) for name in ("east", "west")
        ]
        self.west.args += ["--standby-of", self.east.address]

    def add_standby(self, timeout: float = TIMEOUT) -> None:
        """Starts `west`, and waits until it has caught up."""
        self.west.start(timeout).wait_for("standby", timeout)

    def wait_until_paired(self) -> None:
        """Waits until `east` replicates synchronously and `west` knows it, so that a failover needs no `--force`."""
        self.east.wait_for("primary", is_synchronous=True)

        def has_heard():
            heard = self.west.state().get("protection", {}).get("last_partner") or {}
            return heard.get("site") == self.west.name

        wait_until("west has heard that east waits for it", has_heard, TIMEOUT, interval=0.05)

    def by_role(self) -> tuple[Site, Site]:
        """The site with the higher term that says it is primary, and the other."""

        def rank(site):
            state = site.state()
            return state.get("role") == "primary", state.get("term", 0)

        primary, other = sorted(self.sites, key=rank, reverse=True)
        return primary, other


@contextmanager
def run_regions(
    folder: Path,
    servers: list[Server],
    link: Link | None = None,
    env: dict[str, str] | None = None,
    login: str = "",
    prepare: Callable[[Site], None] | None = None,
    clusters: tuple[str, ...] = (),
    third: bool = False,
) -> Iterator[Regions]:
    """Runs the primary during the `with` block, and the standby from `add_standby` on. With `login`, such as
    `root:password`, clients must log in. The logs of `servers` are shown when a test fails. `prepare` can change
    each site before it starts. The sites named in `clusters` are clusters. With `third`, `sites` also has the
    standby `north`, which the test starts.
    """
    folder.mkdir(parents=True, exist_ok=True)
    regions = Regions(folder, link or Link(), env or {}, login, clusters)
    if third:
        regions.sites.append(Site(folder, "north", regions.link, env or {}, login))
        regions.sites[2].args += ["--standby-of", regions.east.address]
    for site in regions.sites if prepare else []:
        prepare(site)
    servers.extend(regions.sites)
    try:
        regions.east.start(TIMEOUT)
        yield regions
    finally:
        for site in regions.sites:
            servers.remove(site)
            if site.running():
                site.kill9()
            shutil.rmtree(site.data_dir, ignore_errors=True)
        regions.link.close()


#: Logs of the smallest files, which are not archived.
FORGETFUL = {
    "HOLDFAST_CHANNELS": "2",
    "HOLDFAST_WAL__SEGMENT_BYTES": "65536",
    "HOLDFAST_STREAM_NODE__ARCHIVE": "false",
    "HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "100",
}


def once_loaded(read):
    """The result of a read, once the site has loaded the collection."""

    def attempt():
        try:
            return [read()]
        except MilvusException as refused:
            if "not loaded" not in str(refused):
                raise
            return None

    return wait_until("the collection is loaded", attempt, TIMEOUT)[0]
