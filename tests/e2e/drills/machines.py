"""Machines for a drill: containers with Debian 12, systemd and sshd, on a network that has no route to any other."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

from server import PROJECT, wait_until

PACKAGES = "systemd-sysv openssh-server sudo adduser ca-certificates etcd-server haproxy prometheus"
#: The address of the drill's own process.
DRILL_HOST = "10.0.0.254"
PATH = "PATH=/usr/local/bin:/usr/sbin:/usr/bin"

#: Runs in the tree that all machines share. It removes the units that configure a kernel, and adds the user admin.
PREPARE = r"""
cd /lib/systemd/system
rm -rf timers.target.wants getty.target.wants /etc/systemd/system/timers.target.wants /etc/systemd/system/*getty*
rm -rf /etc/systemd/system/sysinit.target.wants multi-user.target.wants/getty.target
find sysinit.target.wants -type l ! -name 'systemd-journal*' ! -name systemd-tmpfiles-setup.service -delete
: > /etc/machine-id
: > /etc/resolv.conf
echo '127.0.0.1 localhost machine' > /etc/hosts
echo machine > /etc/hostname
rm /etc/systemd/system/multi-user.target.wants/haproxy.service /etc/systemd/system/multi-user.target.wants/prometheus.service
mkdir /srv/shared
useradd --create-home --shell /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
mkdir ~admin/.ssh
cd ~admin/.ssh
ssh-keygen -q -t ed25519 -N '' -f id_ed25519
cp id_ed25519.pub authorized_keys
echo "10.0.0.* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > known_hosts
echo 'KexAlgorithms curve25519-sha256' > config
chown -R admin: .
"""

#: Becomes the first process of a machine. The kernel's settings are read-only there, and it has no real devices.
BOOT = rf"""
mkdir -p upper work root
mount -t overlay overlay -o lowerdir=../debian,upperdir=upper,workdir=work root
cd root
mount --bind ../../shared srv/shared
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . mnt
umount --lazy /mnt
mount --make-rshared /
exec env -i {PATH} container=drill setpriv \
    --bounding-set -sys_module,-sys_time,-sys_rawio,-sys_boot,-syslog,-audit_control,-audit_read /sbin/init
"""


def shell(script: str, *arguments: object) -> None:
    """Runs a script in the project's folder, and fails if one of its commands fails."""
    subprocess.run(["bash", "-ec", script, "drill", *map(str, arguments)], cwd=PROJECT, check=True)


def isolate() -> None:
    """Starts this program again in namespaces of its own, so that its mounts, links and processes end with it."""
    if os.getpid() != 1:
        # This fills the cache of that script while Debian's mirror can still be reached.
        shell(f". scripts/bare-debian.sh; bare_debian {PACKAGES}")
        flags = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *flags, sys.executable, *sys.argv])


def own_cgroup() -> Path:
    """The folder of this process's control group, of version 2."""
    mounts = subprocess.check_output(["findmnt", "-n", "-t", "cgroup2", "-o", "TARGET"], text=True)
    return Path(mounts.split()[0] + Path("/proc/self/cgroup").read_text().split("0::")[1].strip())


class Machine:
    """A running container with one address. Its disk is in `folder`, and all machines share `/srv/shared`."""

    def __init__(self, host: str, folder: Path):
        self.host = host
        self.folder = folder
        self.link = folder.name
        # systemd tracks its services in this group, and sees no other.
        self.cgroup = own_cgroup() / f"{folder.parent.name}-{folder.name}"
        self.cgroup.mkdir()
        folder.mkdir(exist_ok=True)
        enter = 'echo $$ > "$0/cgroup.procs"; exec unshare --net --mount --pid --uts --ipc --cgroup --fork sh -ec "$1"'
        with (folder / "boot.log").open("w") as log:
            self.process = subprocess.Popen(
                ["sh", "-ec", enter, self.cgroup, BOOT], cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        child = ["pgrep", "--parent", str(self.process.pid)]
        self.pid = int(wait_until(f"{host} starts", lambda: subprocess.run(child, capture_output=True).stdout))
        self.root = Path(f"/proc/{self.pid}/root")

    def connect(self) -> None:
        """Plugs the machine into the network, and waits until it has booted."""
        shell(f"""
            ip link add {self.link} up master switch type veth peer name eth0 netns {self.pid}
            nsenter --target {self.pid} --net sh -ec 'ip address add {self.host}/24 dev eth0; ip link set eth0 up'
        """)
        wait_until("systemd runs", lambda: Path(f"/proc/{self.pid}/comm").read_text() == "systemd\n")
        wait_until(f"sshd runs on {self.host}", (self.root / "run/sshd.pid").exists, timeout=120)

    def start(self, script: str) -> subprocess.Popen:
        """Starts a script as the user admin, in that user's home."""
        enter = f"nsenter --target {self.pid} --net --mount --pid --uts --ipc"
        user = f"setpriv --reuid admin --regid admin --init-groups env -i {PATH}"
        command = [*enter.split(), *user.split(), "bash", "-eo", "pipefail", "-c", f"export HOME=~admin; cd\n{script}"]
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def run(self, script: str, show: bool = False) -> str:
        """Runs a script that must succeed, and returns its output."""
        output = ""
        process = self.start(script)
        with process.stdout:
            for line in process.stdout:
                output += line
                if show:
                    print(line, end="", flush=True)
        assert process.wait() == 0, f"on {self.host}: {script}\n{output}"
        return output

    def hang(self) -> None:
        """Freezes all processes. The kernel still accepts connections."""
        (self.cgroup / "cgroup.freeze").write_text("1")

    def destroy(self) -> None:
        """Kills all processes."""
        subprocess.run(["ip", "link", "delete", self.link], check=False)
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)
        # The parent of a hung machine is frozen too, and could not end.
        (self.cgroup / "cgroup.freeze").write_text("0")
        self.process.wait()
        for group, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(group)


class Network:
    """The machines by their addresses. Call `isolate` first."""

    def __init__(self, folder: Path, etcd: Path | None):
        assert os.getpid() == 1, "the drill must not change the network of the real machine"
        self.folder = folder
        self.machines: dict[str, Machine] = {}
        self.booted = 0
        unpack = f'. scripts/bare-debian.sh; root=$1; bare_debian {PACKAGES}; inside sh -ec "$2"'
        shell(unpack, folder / "debian", PREPARE)
        (folder / "shared").mkdir()
        (folder / "shared").chmod(0o777)
        if etcd:
            shell('install "$1" "$2"', etcd.resolve(), folder / "debian/usr/local/bin/etcd")
        shell(
            f"ip link set lo up; ip link add switch up address 02:00:00:00:00:01 type bridge; ip address add {DRILL_HOST}/24 dev switch"
        )

    def boot(self, host: str, disk: Path | None = None) -> Machine:
        """Starts a new machine, or the destroyed one whose folder is `disk`."""
        self.booted += 1
        machine = self.machines[host] = Machine(host, disk or self.folder / f"machine{self.booted}")
        machine.connect()
        return machine

    def destroy(self, *hosts: str) -> None:
        """Ends machines at one moment, without warning. Their disks stay in the folder."""
        machines = [self.machines.pop(host) for host in hosts]
        # The network is cut first, so that the others see no connection close.
        shell("; ".join(f"ip link set {machine.link} down" for machine in machines))
        for machine in machines:
            machine.destroy()

    def close(self) -> None:
        """Ends all machines."""
        for host in list(self.machines):
            self.destroy(host)
