"""One pod as a process: with its own network, the root folder of the image, its volumes, its user and its probes."""

from __future__ import annotations

import base64
import http.client
import os
import re
import shlex
import ssl
import subprocess
import threading
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from network import shell

if TYPE_CHECKING:
    from kubelet import Kubelet

#: Kubernetes waits longer, and longer each time.
RESTART_PAUSE = 2.0


class Pod(threading.Thread):
    """Runs the only container of a pod until the pod is deleted."""

    def __init__(self, kubelet: Kubelet, manifest: dict):
        super().__init__(daemon=True)
        self.kubelet = kubelet
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.folder = kubelet.folder / self.metadata["uid"]
        self.log = kubelet.folder / f"{self.namespace}.{self.name}.log"
        self.network, self.address = kubelet.network.add_pod()
        self.deleted = threading.Event()
        self.process: subprocess.Popen | None = None
        self.is_ready = False
        #: The exit status of each run of its container.
        self.exits: list[int] = []
        self._volumes = threading.Lock()

    def run(self) -> None:
        while not self.deleted.is_set():
            if self.update_volumes() and self._variables() is not None:
                self._run_container()
                if self.exits[-1] == 0 and self.spec["restartPolicy"] == "OnFailure":
                    self._report("Succeeded", False)
                    self.deleted.wait()
            self.deleted.wait(RESTART_PAUSE)
        shell(f"ip netns delete {self.network}")
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.kubelet.api.send("DELETE", self.path, options)

    def _run_container(self) -> None:
        with self.log.open("ab") as log:
            command = self.command(self.container["command"])
            self.process = process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self._report("Running", False)
        probes = {kind: self.container[kind] for kind in ("readinessProbe", "livenessProbe") if kind in self.container}
        due, failures = dict.fromkeys(probes, 0.0), dict.fromkeys(probes, 0)
        while process.poll() is None and not self.deleted.wait(0.2):
            for kind, probe in probes.items():
                if time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + probe["periodSeconds"]
                failures[kind] = 0 if self._passes(probe) else failures[kind] + 1
                has_failed = failures[kind] >= probe["failureThreshold"]
                if kind == "livenessProbe":
                    if has_failed:
                        process.kill()
                elif has_failed if self.is_ready else failures[kind] == 0:
                    self._report("Running", not self.is_ready)
        self._report("Running", False)
        process.terminate()
        try:
            process.wait(self.spec["terminationGracePeriodSeconds"])
        except subprocess.TimeoutExpired:
            process.kill()
        self.exits.append(process.wait())

    def _report(self, phase: str, is_ready: bool) -> None:
        self.is_ready = is_ready
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.address, "conditions": [ready]}
        self.kubelet.api.send("PATCH", f"{self.path}/status", {"status": status})

    def port(self, name: str) -> int:
        """The number of a named port."""
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def _passes(self, probe: dict) -> bool:
        get = probe["httpGet"]
        where = {"host": self.address, "port": self.port(get["port"]), "timeout": probe["timeoutSeconds"]}
        if get["scheme"] == "HTTPS":
            # Probes don't check certificates.
            connection = http.client.HTTPSConnection(**where, context=ssl._create_unverified_context())
        else:
            connection = http.client.HTTPConnection(**where)
        try:
            connection.request("GET", get["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def command(self, words: list[str]) -> list[str]:
        """The command line that runs `words` in this container."""
        root, variables = self.kubelet.image, self._variables()
        script = [f"mount --bind -o ro {root} {root}"]
        for mount in self.container.get("volumeMounts", []):
            target = root / mount["mountPath"].lstrip("/")
            target.mkdir(parents=True, exist_ok=True)
            mode = "ro" if mount.get("readOnly") else "rw"
            script.append(f"mount --bind -o {mode} {self.volume(mount['name'])} {target}")
        script += [f"mount --bind /etc/hosts {root}/etc/hosts", f"mount -t proc proc {root}/proc"]
        user = "--userspec={runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        environment = ["env", "-i", "PATH=/usr/bin:/usr/sbin", *(f"{key}={value}" for key, value in variables.items())]
        program = [*environment, "chroot", user, str(root), *(expand(word, variables) for word in words)]
        return ["ip", "netns", "exec", self.network, "sh", "-ec", "\n".join([*script, f"exec {shlex.join(program)}"])]

    def _variables(self) -> dict[str, str] | None:
        """Its environment, or None if a Secret is missing."""
        variables = {}
        for source in self.container.get("envFrom", []):
            if (found := self._files("secrets", source["secretRef"]["name"])) is None:
                return None
            variables |= {key: value.decode() for key, value in found.items()}
        fields = {"metadata.name": self.name, "spec.nodeName": self.spec["nodeName"]}
        fields |= {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        for variable in self.container.get("env", []):
            if source := variable.get("valueFrom"):
                variables[variable["name"]] = fields.get(source["fieldRef"]["fieldPath"], "")
            else:
                variables[variable["name"]] = expand(variable["value"], variables)
        return variables

    def volume(self, name: str):
        """The folder of a volume. That of a claim outlives the pod."""
        volume = next(volume for volume in self.spec["volumes"] if volume["name"] == name)
        if claim := volume.get("persistentVolumeClaim"):
            return self.kubelet.folder / f"{self.namespace}.{claim['claimName']}"
        return self.folder / name

    def update_volumes(self) -> bool:
        """Writes what ConfigMaps and Secrets have now, and says whether all exist. A deleted one leaves its files."""
        with self._volumes:
            updated = [self._update_volume(volume) for volume in self.spec.get("volumes", [])]
        return all(updated)

    def _update_volume(self, volume: dict) -> bool:
        folder, group = self.volume(volume["name"]), self.spec["securityContext"]["fsGroup"]
        if not folder.exists():
            folder.mkdir(parents=True)
            os.chown(folder, 0, group)
            folder.chmod(0o2775)
        projected = volume.get("projected", {})
        for source in projected.get("sources", [volume]):
            if not (wanted := source.get("secret") or source.get("configMap")):
                continue
            kind = "secrets" if "secret" in source else "configmaps"
            if (files := self._files(kind, wanted.get("secretName") or wanted["name"])) is None:
                return False
            for item in wanted.get("items") or [{"key": key, "path": key} for key in files]:
                file, content = folder / item["path"], files[item["key"]]
                if not file.exists() or file.read_bytes() != content:
                    (new := folder / "..new").write_bytes(content)
                    new.chmod((projected or wanted)["defaultMode"])
                    new.rename(file)
        return True

    def _files(self, kind: str, name: str) -> dict[str, bytes] | None:
        data = self.kubelet.data[kind].get((self.namespace, name))
        decode = base64.b64decode if kind == "secrets" else str.encode
        return None if data is None else {key: decode(value) for key, value in data.items()}


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces each `$(NAME)`."""
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)
