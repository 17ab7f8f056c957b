"""Imitate the scheduler, the kubelet and the DNS of a cluster with one node.

A real kubelet would change the machine's cgroups and kernel settings. This one supports what the example needs: pods in
the namespace ``default`` that have one container, init containers, a user and an fsGroup.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path
from typing import NoReturn

from . import network, volumes
from .container import PODS, Container
from .control_plane import KubernetesApi, Resource

POLL_S = 1.0
SECRETS_S = 10.0
"""Seconds between two updates of a pod's mounted secrets."""


class Pod(threading.Thread):
    """Runs a pod until `deleted` is set."""

    def __init__(self, api: KubernetesApi, resource: Resource, number: int, logs: Path) -> None:
        super().__init__(name=resource["metadata"]["name"], daemon=True)
        self.resource = resource
        self.address = str(ip_address("10.88.1.1") + number)
        self.ready = False
        self.deleted = threading.Event()
        self._api = api
        self._spec = resource["spec"]
        self._network = f"pod{number}"
        self._log = logs / f"{self.name}.log"
        self._restarts = 0

    def run(self) -> None:
        self._api.http.post(
            f"pods/{self.name}/binding", json={"metadata": {"name": self.name}, "target": {"name": "node"}}
        )
        network.attach(self._network, f"{self.address}/16")
        (PODS / self.name / "volumes").mkdir(parents=True)
        (PODS / self.name / "network").symlink_to(f"/run/netns/{self._network}")
        try:
            (main,) = self._spec["containers"]
            succeeded = all(self._supervise(each) for each in (*self._spec.get("initContainers", ()), main))
            self._report("Succeeded" if succeeded else "Failed", ready=False)
        finally:
            network.detach(self._network)
            shutil.rmtree(PODS / self.name)

    def _supervise(self, spec: Resource) -> bool:
        """Restart a container as the pod's policy requires, and return whether it has succeeded."""
        policy, is_main = self._spec["restartPolicy"], spec in self._spec["containers"]
        pause_s = 0.0
        while not self.deleted.wait(pause_s):
            try:
                self._prepare_volumes()
                container = Container(self.resource, spec, dict(self._variables(spec)), self._log)
            except volumes.MissingResource as error:
                self._note(str(error))
                pause_s = 5.0
                continue
            status = self._watch(container) if is_main else container.process.wait()
            self._note(f"{spec['name']} exited with status {status}")
            finished = status == 0 and not (is_main and policy == "Always")
            if finished or policy == "Never" or self.deleted.is_set():
                return status == 0
            pause_s = min(10.0 * 2**self._restarts, 300.0)
            self._restarts += 1
            self._report("Running" if is_main else "Pending", ready=False)
        return False

    def _watch(self, container: Container) -> int:
        self._report("Running", ready=False)
        updated_s = time.monotonic()
        while container.process.poll() is None and container.alive and not self.deleted.wait(POLL_S):
            container.run_due_probes(self.address)
            if container.ready != self.ready:
                self._report("Running", ready=container.ready)
            if time.monotonic() > updated_s + SECRETS_S:
                updated_s = time.monotonic()
                with suppress(volumes.MissingResource):
                    self._prepare_volumes()
        return container.stop()

    def _prepare_volumes(self) -> None:
        for volume in self._spec.get("volumes", ()):
            volumes.prepare(
                self._api, volume, PODS / self.name / "volumes" / volume["name"], self._spec["securityContext"]
            )

    def _variables(self, spec: Resource) -> Iterator[tuple[str, str]]:
        for each in spec.get("env", ()):
            source = each.get("valueFrom", {})
            if field := source.get("fieldRef"):
                yield each["name"], self.resource["metadata"][field["fieldPath"].removeprefix("metadata.")]
            elif key := source.get("secretKeyRef"):
                if secret := volumes.read_secret(self._api, key["name"], optional=key.get("optional", False)):
                    yield each["name"], secret[key["key"]].decode()
            else:
                yield each["name"], each.get("value", "")

    def _report(self, phase: str, *, ready: bool) -> None:
        self.ready = ready
        now = datetime.now(UTC).isoformat(timespec="seconds")
        state = {"running": {"startedAt": now}} if phase == "Running" else {}
        container = {"name": self._spec["containers"][0]["name"], "ready": ready, "restartCount": self._restarts}
        status = {
            "phase": phase,
            "podIP": self.address,
            "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}],
            "containerStatuses": [container | {"state": state}],
        }
        self._api.patch(f"pods/{self.name}/status", {"status": status})

    def _note(self, text: str) -> None:
        with self._log.open("a") as log:
            print(f"kubelet: {text}", file=log)


def run(api: KubernetesApi, logs: Path) -> NoReturn:
    """Run the pods that the API server lists."""
    pods: dict[str, Pod] = {}  # by uid, including the pods that have ended
    while True:
        for claim in api.items("persistentvolumeclaims"):
            if not volumes.claim_folder(claim).exists():
                volumes.provision(api, claim, logs.parent)
        listed = {each["metadata"]["uid"]: each for each in api.items("pods")}
        running = {pod.name: pod for pod in pods.values() if pod.is_alive()}
        for uid in pods.keys() - listed.keys():
            pods[uid].deleted.set()
        for uid, resource in listed.items():
            name = resource["metadata"]["name"]
            if "deletionTimestamp" in resource["metadata"]:
                if name in running:
                    running[name].deleted.set()
                else:
                    api.http.request(
                        "DELETE", f"pods/{name}", json={"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
                    )
            elif uid not in pods and name not in running:
                pods[uid] = running[name] = Pod(api, resource, len(pods), logs)
                pods[uid].start()
        network.publish_names(_dns_records(api.items("services"), [*running.values()]))
        time.sleep(POLL_S)


def _dns_records(services: list[Resource], pods: list[Pod]) -> Iterator[tuple[str, str]]:
    for service in services:
        name, spec = service["metadata"]["name"], service["spec"]
        for pod in pods:
            labels = pod.resource["metadata"].get("labels", {})
            selected = "selector" in spec and spec["selector"].items() <= labels.items()
            if selected and (pod.ready or spec.get("publishNotReadyAddresses")):
                yield pod.address, name
                if pod.resource["spec"].get("subdomain") == name:
                    yield pod.address, f"{pod.name}.{name}"
