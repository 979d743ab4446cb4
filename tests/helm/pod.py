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

from network import API_ADDRESS, shell

if TYPE_CHECKING:
    from kubelet import Kubelet

#: Kubernetes waits longer, and longer each time.
RESTART_PAUSE = 2.0


class Pod(threading.Thread):
    """Runs the init containers of a pod, and then its only container, until the pod is deleted."""

    def __init__(self, kubelet: Kubelet, manifest: dict):
        super().__init__(daemon=True)
        self.kubelet = kubelet
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.folder = kubelet.folder / self.metadata["uid"]
        self.log = kubelet.folder / f"{self.namespace}.{self.name}.log"
        self.network, self.address = kubelet.network.add_pod(self.namespace in kubelet.ipv6_namespaces)
        self.deleted = threading.Event()
        self.process: subprocess.Popen | None = None
        self.is_ready = False
        #: The exit status of each run of its container.
        self.exits: list[int] = []
        self._volumes = threading.Lock()
        claims = kubelet.api.items(f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims")
        #: The uid of each claim of its namespace, by name.
        self.claims = {claim["metadata"]["name"]: claim["metadata"]["uid"] for claim in claims}

    @property
    def is_down(self) -> bool:
        """Whether its machine is down, or seems so to this pod."""
        return bool({self.spec["nodeName"], self.name} & self.kubelet.down)

    def run(self) -> None:
        steps, policy = list(self.spec.get("initContainers", [])), self.spec["restartPolicy"]
        while self.is_down or not self.deleted.is_set():
            if self.is_down:
                time.sleep(0.2)
                continue
            if self.update_volumes() and self._variables(self.container) is not None:
                code = self._run_container(steps[0] if steps else self.container)
                if not steps:
                    self.exits.append(code)
                elif code == 0:
                    steps.pop(0)
                    continue
                if policy == "Never" or (code == 0 and policy == "OnFailure"):
                    self._report("Failed" if code else "Succeeded", False)
                    self.deleted.wait()
            self.deleted.wait(RESTART_PAUSE)
        shell(f"ip netns delete {self.network}")
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.kubelet.api.send("DELETE", self.path, options)

    def _run_container(self, container: dict) -> int:
        phase = "Running" if container is self.container else "Pending"
        with self.log.open("ab") as log:
            command = self.command(container["command"], container)
            self.process = process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self._report(phase, False)
        probes = {kind: container[kind] for kind in ("readinessProbe", "livenessProbe") if kind in container}
        due, failures = dict.fromkeys(probes, 0.0), dict.fromkeys(probes, 0)
        while process.poll() is None and not self.deleted.wait(0.2):
            if self.is_down:
                process.kill()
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
                    self._report(phase, not self.is_ready)
        self._report(phase, False)
        process.terminate()
        try:
            process.wait(self.spec["terminationGracePeriodSeconds"])
        except subprocess.TimeoutExpired:
            process.kill()
        return process.wait()

    def _report(self, phase: str, is_ready: bool) -> None:
        self.is_ready = is_ready
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.address, "conditions": [ready]}
        # A machine that is down can't report that its containers have ended.
        runs = phase == "Running" and (self.is_down or self.process.poll() is None)
        state = {"name": self.container["name"], "ready": is_ready, "state": {"running" if runs else "waiting": {}}}
        status["containerStatuses"] = [state]
        self.kubelet.api.send("PATCH", f"{self.path}/status", {"status": status})

    def port(self, name: str) -> int:
        """The number of a named port."""
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def _passes(self, probe: dict) -> bool:
        return self.get(probe["httpGet"]["path"], timeout=probe["timeoutSeconds"])[0] == 200

    def get(self, path: str, token: str = "", timeout: float = 30) -> tuple[int, str]:
        """Status and body of an answer at the port of its probes; 0 if there is none."""
        get = self.container["readinessProbe"]["httpGet"]
        where = {"host": self.address, "port": self.port(get["port"]), "timeout": timeout}
        if get["scheme"] == "HTTPS":
            # Probes don't check certificates.
            connection = http.client.HTTPSConnection(**where, context=ssl._create_unverified_context())
        else:
            connection = http.client.HTTPConnection(**where)
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
            answer = connection.getresponse()
            return answer.status, answer.read().decode()
        except (OSError, http.client.HTTPException):
            return 0, ""
        finally:
            connection.close()

    def command(self, words: list[str], container: dict | None = None) -> list[str]:
        """The command line that runs `words` in a container, by default the main one."""
        container = container or self.container
        root, variables = self.kubelet.image, self._variables(container)
        script = [f"mount --bind -o ro {root} {root}"]
        for mount in container.get("volumeMounts", []):
            target = root / mount["mountPath"].lstrip("/")
            target.mkdir(parents=True, exist_ok=True)
            mode = "ro" if mount.get("readOnly") else "rw"
            script.append(f"mount --bind -o {mode} {self.volume(mount['name'])} {target}")
        script += [f"mount --bind /etc/hosts {root}/etc/hosts", f"mount -t proc proc {root}/proc"]
        user = "--userspec={runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        environment = ["env", "-i", "PATH=/usr/bin:/usr/sbin", *(f"{key}={value}" for key, value in variables.items())]
        program = [*environment, "chroot", user, str(root), *(expand(word, variables) for word in words)]
        return ["ip", "netns", "exec", self.network, "sh", "-ec", "\n".join([*script, f"exec {shlex.join(program)}"])]

    def _variables(self, container: dict) -> dict[str, str] | None:
        """Its environment, or None if a Secret is missing."""
        variables = {"KUBERNETES_SERVICE_HOST": API_ADDRESS[0], "KUBERNETES_SERVICE_PORT": str(API_ADDRESS[1])}
        for source in container.get("envFrom", []):
            if (found := self._files("secrets", source["secretRef"]["name"])) is None:
                return None
            variables |= {key: value.decode() for key, value in found.items()}
        fields = {"metadata.name": self.name, "spec.nodeName": self.spec["nodeName"]}
        fields |= {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        for variable in container.get("env", []):
            if source := variable.get("valueFrom"):
                variables[variable["name"]] = fields.get(source["fieldRef"]["fieldPath"], "")
            else:
                variables[variable["name"]] = expand(variable["value"], variables)
        return variables

    def volume(self, name: str):
        """The folder of a volume. That of a claim outlives the pod."""
        volume = next(volume for volume in self.spec["volumes"] if volume["name"] == name)
        if claim := volume.get("persistentVolumeClaim"):
            return self.kubelet.folder / self.claims[claim["claimName"]]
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
            if (token := source.get("serviceAccountToken")) and not (folder / token["path"]).exists():
                path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
                (folder / token["path"]).write_text(self.kubelet.api.call("POST", path, {})["status"]["token"])
            for item in source.get("downwardAPI", {}).get("items", []):
                if not (file := folder / item["path"]).exists():
                    file.write_text(self.metadata[item["fieldRef"]["fieldPath"].removeprefix("metadata.")])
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
