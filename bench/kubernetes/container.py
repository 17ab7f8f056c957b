"""Run one container with bubblewrap: as PID 1, with its pod's user and mounts, and on a read-only image."""

from __future__ import annotations

import json
import math
import re
import shlex
import signal
import socket
import subprocess
import time
from collections import Counter
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import psutil

from .._harness.processes import ROOT
from .control_plane import Resource
from .network import HOSTS

TOOLS = ROOT / ".venv-kubernetes"
PODS = Path("/run/pods")
"""Each pod has a folder here with its volumes, a link to its network, and the script for ``kubectl exec``."""


class Container:
    """A running container. `ready` and `alive` are the results of its probes."""

    def __init__(self, pod: Resource, spec: Resource, variables: dict[str, str], log: Path) -> None:
        self._spec = spec
        self._grace_s = pod["spec"]["terminationGracePeriodSeconds"]
        self._started = "startupProbe" not in spec
        self._began_s = time.monotonic()
        self._probed_s: dict[str, float] = {}
        self._failures = Counter[str]()
        self.ready = "readinessProbe" not in spec
        self.alive = True

        name, user = pod["metadata"]["name"], pod["spec"]["securityContext"]
        image = json.loads((TOOLS / "image.json").read_text())["OCIv1"]["config"]
        as_user = shlex.split(
            f"""setpriv --reuid {user["runAsUser"]} --regid {user["runAsGroup"]} --groups {user["fsGroup"]}
            --bounding-set -all --inh-caps -all --no-new-privs
            env --ignore-environment --default-signal --chdir {image["WorkingDir"]} HOSTNAME={name}"""
        )
        as_user += [*image["Env"], *(f"{key}={value}" for key, value in variables.items())]
        command = [
            re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), word)
            for word in spec.get("command", []) + spec.get("args", []) or image["Cmd"]
        ]
        with log.open("a") as output:
            self.process = subprocess.Popen(
                [*self._sandbox(name), *as_user, *command], stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        enter = f"nsenter --target $(pgrep --parent {self.process.pid}) --mount --net --pid --uts --root"
        (PODS / name / "exec").write_text(f'exec {enter} {shlex.join(as_user)} "$@"\n')

    def _sandbox(self, name: str) -> list[str]:
        root = (TOOLS / "rootfs").resolve()
        words = ["nsenter", f"--net={PODS / name / 'network'}", "bwrap", "--ro-bind", str(root), "/"]
        words += f"--unshare-pid --as-pid-1 --new-session --unshare-uts --hostname {name}".split()
        words += f"--proc /proc --dev /dev --perms 1777 --tmpfs /dev/shm --ro-bind {HOSTS} /etc/hosts".split()
        for mount in self._spec.get("volumeMounts", ()):
            (root / mount["mountPath"].lstrip("/")).mkdir(parents=True, exist_ok=True)
            source = (PODS / name / "volumes" / mount["name"]).resolve()
            words += ["--ro-bind" if mount.get("readOnly") else "--bind", str(source), mount["mountPath"]]
        return words

    def run_due_probes(self, address: str) -> None:
        for kind in ("readinessProbe", "livenessProbe") if self._started else ("startupProbe",):
            probe = self._spec.get(kind)
            if not probe or time.monotonic() < self._probed_s.get(kind, -math.inf) + probe["periodSeconds"]:
                continue
            if time.monotonic() < self._began_s + probe.get("initialDelaySeconds", 0):
                continue
            self._probed_s[kind] = time.monotonic()
            if self._passes(probe, address):
                self._failures[kind] = 0
                self._started = True
                self.ready |= kind == "readinessProbe"
                continue
            self._failures[kind] += 1
            if self._failures[kind] >= probe["failureThreshold"]:
                self.ready = False
                self.alive = kind == "readinessProbe"

    def _passes(self, probe: Resource, address: str) -> bool:
        action = probe.get("tcpSocket") or probe["httpGet"]
        ports = {each.get("name"): each["containerPort"] for each in self._spec.get("ports", ())}
        port = ports.get(action["port"]) or action["port"]
        try:
            if "tcpSocket" in probe:
                socket.create_connection((address, port), probe["timeoutSeconds"]).close()
                return True
            with closing(HTTPConnection(address, port, probe["timeoutSeconds"])) as connection:
                connection.request("GET", action["path"])
                return connection.getresponse().status < 400
        except OSError, HTTPException:
            return False

    def stop(self) -> int:
        """Send SIGTERM, and SIGKILL after the grace period. Return the exit status."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            with suppress(psutil.NoSuchProcess):
                for first_process in psutil.Process(self.process.pid).children():
                    first_process.send_signal(number)
            with suppress(subprocess.TimeoutExpired):
                return self.process.wait(self._grace_s)
        return self.process.wait()
