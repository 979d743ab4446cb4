"""Follows docs/operations/cluster.md word for word, on containers with systemd and the Debian package. Needs root.

It fails if an acknowledged row is missing, or if a call fails at any time but the loss of a machine.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import socket
import ssl
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import pytest
from machines import Machine, Network, isolate
from pymilvus import MilvusClient, MilvusException
from server import PROJECT, find_binary, wait_until

PAGE = PROJECT / "docs/operations/cluster.md"
FIRST, SECOND, LOST, SUCCESSOR, EXTRA = (f"10.0.0.{number}" for number in range(1, 6))
STANDALONE = "10.0.0.8"
#: The operator's computer. It also runs the buckets and the load balancer.
OPERATOR = "10.0.0.9"
PUBLIC_PORTS = (19530, 9091)
INTERNAL_PORTS = (19531, 19540, 19579, 19580)
CALL_TIMEOUT = 20
#: A call may fail if it begins within this many seconds after the loss of a machine.
LOSS_SECONDS = 5
BOOKS = 500

#: The machines that join later, as lines for the page's settings of HAProxy.
LATER_SERVERS = f"server node-4 {SUCCESSOR}:19530\nserver node-5 {EXTRA}:19530\n"
#: Connects all clients to the machine that will be lost, for as long as it runs.
WORST_CASE = "use-server node-3 if TRUE\n"
#: Makes the load balancer show the state of each server.
STATISTICS = f"listen statistics\nbind {OPERATOR}:9002\nmode http\nstats uri /\n"
#: Settings for another HAProxy, because the mock of S3 listens only on the loopback address.
BUCKET_RELAY = f"listen buckets\nbind {OPERATOR}:9000\ntimeout connect 5s\nserver mock 127.0.0.1:9001\n"


def blocks(heading: str, *languages: str) -> list[tuple[str, str]]:
    """The language and the text of the code blocks in a section of the page."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [block for block in re.findall(r"^```(\w+)\n(.*?)^```", section, re.M | re.S) if block[0] in languages]


def commands(heading: str) -> list[str]:
    """The shell commands in a section of the page, without their output."""
    found = []
    for language, text in blocks(heading, "sh", "console"):
        found += [text] if language == "sh" else re.findall(r"^\$ ((?:.*\\\n)*.*)", text, re.M)
    return found


def servers_down() -> set[str]:
    """The names of the servers to which the load balancer sends no clients."""
    with urllib.request.urlopen(f"http://{OPERATOR}:9002/;csv", timeout=10) as page:
        return set(re.findall(r"^holdfast,(node-\d+),.*,DOWN,", page.read().decode(), re.M))


def row(key: int) -> dict:
    return {"id": key, "vector": [1.0, key % 7, key % 11, key % 13], "title": f"title {key}"}


def check_rows(client: MilvusClient, collection: str, keys) -> None:
    """Fails unless the collection has these rows, with their values."""
    stored = client.query(collection, "id >= 0", output_fields=["*"], consistency_level="Strong", timeout=60)
    by_key = {found["id"]: found for found in stored}
    wrong = [key for key in keys if by_key.get(key) != row(key)]
    assert not wrong, f"{collection} lacks these rows, or has other values: {wrong}"


class Load:
    """Writes rows and reads them back: with pymilvus, and over REST, where no retry hides a failure."""

    def __init__(self, client: MilvusClient, folder: Path):
        self.client = client
        self.tls = ssl.create_default_context(cafile=folder / "ca.pem")
        self.token = (folder / "root.token").read_text().strip()
        self.keys = itertools.count()
        self.acknowledged: list[int] = []
        self.failures: list[str] = []
        self.slowest = 0.0
        self.lost_at = float("inf")
        self.stopping = threading.Event()
        client.create_collection("events", dimension=4, num_shards=6, consistency_level="Strong")
        ways = (self.with_pymilvus, self.over_rest)
        self.threads = [threading.Thread(target=self.repeat, args=[way], daemon=True) for way in ways]
        for thread in self.threads:
            thread.start()

    def with_pymilvus(self, key: int) -> list[dict]:
        self.client.insert("events", row(key), timeout=CALL_TIMEOUT)
        self.acknowledged.append(key)
        return self.client.search("events", [row(key)["vector"]], filter=f"id == {key}", timeout=CALL_TIMEOUT)[0]

    def over_rest(self, key: int) -> list[dict]:
        self.post("insert", data=[row(key)])
        self.acknowledged.append(key)
        return self.post("query", filter=f"id == {key}")

    def post(self, call: str, **fields):
        request = urllib.request.Request(
            f"https://{OPERATOR}:19530/v2/vectordb/entities/{call}",
            json.dumps({"collectionName": "events", **fields}).encode(),
            {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=CALL_TIMEOUT, context=self.tls) as response:
            answer = json.load(response)
        assert answer["code"] == 0, answer
        return answer["data"]

    def repeat(self, write_and_read) -> None:
        while not self.stopping.wait(0.3):
            key = next(self.keys)
            began = time.monotonic()
            try:
                if [int(found["id"]) for found in write_and_read(key)] != [key]:
                    self.failures.append(f"a Strong read missed row {key}")
            except Exception as error:  # noqa: BLE001
                failure = f"{time.strftime('%T')} {write_and_read.__name__} failed: {error}"
                print(failure)
                if not began - LOSS_SECONDS <= self.lost_at <= time.monotonic():
                    self.failures.append(failure)
            self.slowest = max(self.slowest, time.monotonic() - began)

    def report(self) -> None:
        """Waits until more writes have succeeded, and prints the longest wait since the last report."""
        wanted = len(self.acknowledged) + 6
        wait_until("writes succeed", lambda: len(self.acknowledged) >= wanted, timeout=60)
        print(f"-- {len(self.acknowledged)} rows; the slowest write with its read took {self.slowest:.1f} s")
        self.slowest = 0.0

    def finish(self) -> None:
        """Stops the clients, and judges what they saw."""
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        check_rows(self.client, "events", self.acknowledged)
        assert not self.failures, "\n".join(self.failures)


class Drill:
    """The page's prerequisites, and a method for each of its tasks."""

    def __init__(self, network: Network, package: Path):
        self.network = network
        self.operator = network.boot(OPERATOR)
        self.home = self.operator.root / "home/admin"
        self.folder = self.home / "cluster"
        #: The variables and functions that the page has defined in the operator's shell.
        self.definitions = ""
        self.followed: set[str] = set()
        self.python: dict = {}
        shutil.copy(package, self.home / "holdfast.deb")
        shutil.copy(find_binary().with_name("holdfast-mock-s3"), self.home)
        (self.home / "credentials").write_text(blocks("Set it up", "ini")[0][1])
        (self.home / "buckets.cfg").write_text(BUCKET_RELAY)
        self.operator.run("""
            sudo dpkg -i holdfast.deb
            sudo systemctl stop holdfast etcd
            sudo systemd-run ~/holdfast-mock-s3 9001
            sudo haproxy -D -n 500 -f buckets.cfg
        """)
        for bucket in ("books", "backups"):
            urllib.request.urlopen(urllib.request.Request(f"http://{OPERATOR}:9000/{bucket}", method="PUT")).close()

    def boot_later(self, host: str) -> None:
        """Starts a machine that HAProxy has been checking, and waits until ssh reaches it despite those failed lookups."""
        self.network.boot(host)
        self.operator.run(f"timeout 60 sh -c 'until ssh admin@{host} true; do sleep 0.5; done'")

    def type(self, command: str) -> str:
        """Runs a command in the operator's shell."""
        print(f"$ {command}")
        output = self.operator.run(self.definitions + command, show=True)
        for definition in re.findall(r"^export [^\n]*|^\w+\(\) \{.*?^\}", command, re.M | re.S):
            self.definitions += definition + "\n"
        return output

    def follow(self, heading: str) -> list[str]:
        """Runs a section's shell commands and then its Python, and returns the output of each command."""
        print(f"\n## {heading} ({time.strftime('%T')})")
        self.followed.add(heading)
        outputs = [self.type(command) for command in commands(heading)]
        for _, code in blocks(heading, "python"):
            exec(code, self.python)
        return outputs

    def check_machines(self, *numbers: int) -> None:
        """Fails unless exactly these nodes are log-nodes and members of etcd, and the tier is `zones`."""
        names = {f"node-{number}" for number in numbers}
        logs = self.operator.run(self.definitions + "holdfast ctl wal status")
        assert set(re.findall(r"\bnode-\d+", logs)) == names, logs
        with urllib.request.urlopen(f"https://{FIRST}:19580/members", context=self.tls(19580)) as answer:
            members = json.load(answer)
        assert {member.get("name") for member in members} == names, members
        assert not any(member.get("isLearner") for member in members), members
        self.operator.run(
            self.definitions + "timeout 60 sh -c 'until holdfast ctl check --expect zones; do sleep 3; done'"
        )

    def tls(self, port: int, with_certificate: bool = True) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.folder / ("ca.pem" if port in PUBLIC_PORTS else "peer-ca.pem"))
        if with_certificate:
            context.load_cert_chain(self.folder / "operator.pem", self.folder / "operator.key")
        return context

    def connect(self, host: str, port: int, with_certificate: bool = True) -> ssl.SSLSocket:
        connection = socket.create_connection((host, port), timeout=10)
        return self.tls(port, with_certificate).wrap_socket(connection, server_hostname=host)

    def certificate(self, host: str, port: int) -> bytes:
        with self.connect(host, port) as connection:
            return connection.getpeercert(binary_form=True)

    def log_in(self, token: str) -> MilvusClient:
        ca = str(self.folder / "ca.pem")
        return MilvusClient(f"https://{OPERATOR}:19530", token=token, secure=True, server_pem_path=ca)

    def processes(self, service: str) -> set[str]:
        """The ids that systemd gave to the current runs of a service on the three lasting machines."""
        show = f"sudo systemctl show --value --property InvocationID {service}"
        return {self.network.machines[host].run(show) for host in (FIRST, SECOND, SUCCESSOR)}

    def set_up(self) -> None:
        for host in (FIRST, SECOND, LOST):
            self.network.boot(host)
        self.follow("Set it up")
        check = self.follow("Check it")[1]
        advice = re.findall(r"-> (.*)", check[check.index("for tier backups") :])
        assert [it.replace("LOCATION", "s3://backups/daily") for it in advice] == [commands("Check it")[2]], check
        self.start_clients()

    def start_clients(self) -> None:
        # The page's client has a relative path, which pymilvus reads again whenever it reconnects.
        os.chdir(self.network.folder)
        Path("cluster").symlink_to(self.folder)
        balancer = blocks("Connect your applications", "haproxy")[0][1]
        (self.home / "balancer.cfg").write_text(balancer + LATER_SERVERS + WORST_CASE + STATISTICS)
        self.operator.run("sudo install -m 644 cluster/ca.pem /etc/haproxy/; sudo haproxy -D -n 500 -f balancer.cfg")
        # HAProxy takes a server for healthy until its first check has failed.
        wait_until("HAProxy misses the later machines", lambda: servers_down() == {"node-4", "node-5"}, timeout=60)
        self.follow("Connect your applications")
        self.client = self.python["client"]
        self.load = Load(self.log_in(self.python["token"]), self.folder)

    def refuse_strangers(self) -> None:
        for host, port in itertools.product((FIRST, SECOND, LOST), INTERNAL_PORTS):
            refusal = pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED|BAD_CERTIFICATE")
            with refusal, self.connect(host, port, with_certificate=False) as connection:
                connection.recv(1)
        for token in ("", "root:Milvus"):
            with pytest.raises(MilvusException):
                self.log_in(token).list_collections()

    def move_in(self) -> None:
        machine = self.network.boot(STANDALONE)
        self.type(f"prepare {STANDALONE}")
        fill_standalone(machine)
        self.follow("Move a standalone server's data in")
        self.network.destroy(STANDALONE)
        check_rows(self.log_in("reader:password-of-reader"), "books", range(BOOKS))
        check_rows(self.client, "novels", range(BOOKS))
        with pytest.raises(MilvusException):
            self.log_in("root:the-old-password").list_collections()
        keys = self.type("holdfast keys status")
        for database in ("default", "shop"):
            assert re.search(rf"^{database} +unlocked", keys, re.M), keys
            assert not re.search(rf"^{database} +plain", keys, re.M), keys
        self.check_machines(1, 2, 3)

    def fill(self) -> None:
        """Leaves some rows in segments, and some only in the log."""
        self.client.insert("books", [row(key) for key in range(BOOKS, 3 * BOOKS)])
        self.client.flush("books")
        self.client.insert("books", [row(key) for key in range(3 * BOOKS, 4 * BOOKS)])

    def lose(self) -> None:
        print(f"\n{LOST} is lost ({time.strftime('%T')})")
        self.load.lost_at = time.monotonic()
        self.network.destroy(LOST)

    def replace(self) -> None:
        self.boot_later(SUCCESSOR)
        self.follow("Replace a machine")
        self.check_machines(1, 2, 4)

    def renew(self) -> None:
        ports = list(itertools.product((FIRST, SECOND, SUCCESSOR), PUBLIC_PORTS + INTERNAL_PORTS))
        old = {self.certificate(host, port) for host, port in ports}
        processes = self.processes("holdfast holdfast-etcd")
        self.follow("Renew the certificates")
        for host, port in ports:
            file = self.folder / f"node-{host[-1]}" / ("server.pem" if port in PUBLIC_PORTS else "peer.pem")
            new = ssl.PEM_cert_to_DER_cert(file.read_text())
            assert new not in old
            wait_until(f"{host}:{port} presents its new certificate", lambda: self.certificate(host, port) == new)
        assert self.processes("holdfast holdfast-etcd") == processes, "a service has restarted"

    def add(self) -> None:
        self.boot_later(EXTRA)
        self.follow("Add a machine")
        self.check_machines(1, 2, 4, 5)
        self.follow("Scale it")

    def remove(self) -> None:
        self.follow("Remove a machine")
        self.network.machines[EXTRA].run("test ! -e /etc/holdfast/cluster; ! pgrep --uid holdfast")
        self.network.destroy(EXTRA)
        self.check_machines(1, 2, 4)

    def change_setting(self) -> None:
        self.type("""printf '[proxy]\\nconnection_age_max = "17m"\\n' >> cluster/settings.toml""")
        self.follow_with_restarts("Change a setting")
        self.network.machines[SUCCESSOR].run("sudo grep 17m /etc/holdfast/cluster/holdfast.toml")

    def upgrade(self) -> None:
        self.operator.run("""
            dpkg-deb --raw-extract holdfast.deb next
            sed -i '/^Version:/s/$/+next/' next/DEBIAN/control
            rm -f holdfast.deb
            dpkg-deb --root-owner-group -Znone --build next holdfast.deb
        """)
        self.follow_with_restarts("Upgrade")
        assert "+next" in self.network.machines[SUCCESSOR].run("dpkg-query --show holdfast")

    def follow_with_restarts(self, heading: str) -> None:
        before = self.processes("holdfast")
        self.follow(heading)
        assert before.isdisjoint(self.processes("holdfast")), "a node has not restarted"
        self.check_machines(1, 2, 4)

    def run(self) -> None:
        steps = [self.set_up, self.refuse_strangers, self.move_in, self.fill, self.lose, self.replace, self.renew]
        for step in [*steps, self.add, self.remove, self.change_setting, self.upgrade]:
            signal.alarm(600)
            step()
            self.load.report()
        self.follow("Watch it")
        check_rows(self.client, "books", range(4 * BOOKS))
        self.load.finish()
        for heading in re.findall(r"^## (.*)", PAGE.read_text(), re.M):
            assert heading in self.followed or not blocks(heading, "sh", "console", "python"), f"not run: {heading}"


def fill_standalone(machine: Machine) -> None:
    """Gives the package's server logins, a user, two databases and rows."""
    machine.run("""
        echo root:the-old-password > root.token
        printf the-old-password | sudo tee /etc/holdfast/root-password
        sudo sed -i 's/^#\\([^ ]\\)/\\1/' /etc/holdfast/holdfast.toml
        sudo systemctl restart holdfast
    """)
    client = MilvusClient(f"http://{machine.host}:19530", token="root:the-old-password")
    client.create_collection("books", dimension=4)
    client.insert("books", [row(key) for key in range(BOOKS)])
    client.flush("books")
    client.create_alias("books", "novels")
    client.create_user("reader", "password-of-reader")
    client.create_role("readers")
    client.grant_privilege_v2("readers", "CollectionReadOnly", "books", "default")
    client.grant_role("reader", "readers")
    client.create_database("shop")
    client.use_database("shop")
    client.create_collection("orders", dimension=4)
    client.insert("orders", row(1))
    client.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("package", type=Path, help="the file that `scripts/package deb` has made")
    parser.add_argument("--etcd", type=Path, help="a binary to use in place of Debian 12's etcd")
    options = parser.parse_args()
    isolate()
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGALRM, lambda *_: sys.exit("a step has not ended within ten minutes"))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    folder = Path(tempfile.mkdtemp(prefix="holdfast-machines-"))
    print(f"after a failure, the machines' disks and journals stay in {folder}")
    with contextlib.closing(Network(folder, options.etcd)) as network:
        Drill(network, options.package).run()
    shutil.rmtree(folder)
    print("passed")


if __name__ == "__main__":
    main()
