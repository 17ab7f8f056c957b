"""Follow every procedure of the example's page, and check the effect of each."""

from __future__ import annotations

import json
import re
import shutil
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import yaml

from .control_plane import wait_for
from .network import NODE
from .terminal import Terminal

FORWARDED = "--url tls://127.0.0.1:14222"
WARNING = r'.*(?:"level": ?"(?:warning|error|critical)"|\[(?:warning|error)|Traceback|exited with status [1-9]).*'


class Scenario:
    """The phases of the run. `missed` lists the figures that are not as required."""

    def __init__(self, terminal: Terminal) -> None:
        self.missed: list[str] = []
        self._terminal = terminal
        self._posts: list[str] = []

    def run(self) -> None:
        terminal = self._terminal
        terminal.follow("Install")
        terminal.follow("Forward a port", background=True)
        terminal.run(f"until agentbus cluster prod {FORWARDED}; do sleep 5; done")
        terminal.follow("Check the realm")
        self._start_webhook()
        self._start_load()
        self._resize_volumes()
        self._upgrade()
        self._revoke()
        self._back_up_and_restore()
        terminal.follow("Check the realm")
        self._raise_alerts()
        followed, written = len(terminal.followed), len(terminal.procedures)
        self._figure(f"procedures that worked as written: {followed} of {written}", followed == written)

    def _figure(self, text: str, as_required: bool) -> None:
        print(f"  {'ok' if as_required else 'MISSED'}: {text}", flush=True)
        if not as_required:
            self.missed.append(text)

    def _logged(self, pattern: str) -> Counter[str]:
        """Count the lines that match in the logs of all pods."""
        logs = [path.read_text() for path in self._terminal.logs.iterdir()]
        return Counter(line for log in logs for line in re.findall(f"^{pattern}$", log, re.MULTILINE))

    def _last_stored(self) -> int:
        return max(map(int, self._logged(r"stored (\d+)")), default=-1)

    def _await_more_writes(self) -> None:
        wanted = self._last_stored() + 20
        wait_for("the caller's writes", lambda: self._last_stored() >= wanted)

    def _pods(self, names: str) -> set[str]:
        selector = f"--selector 'app.kubernetes.io/name in ({names})'"
        return set(self._terminal.output(f"kubectl get pods {selector} -o jsonpath={{.items[*].metadata.uid}}").split())

    def _start_webhook(self) -> None:
        posts = self._posts

        class Webhook(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                posts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["title"])
                self.send_response_only(204)
                self.end_headers()

        server = HTTPServer((NODE, 0), Webhook)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        (self._terminal.files / "webhook-url").write_text(f"http://{NODE}:{server.server_port}/\n")
        self._terminal.follow("Send the alerts to a person")

    def _start_load(self) -> None:
        shutil.copy(Path(__file__).with_name("workload.py"), self._terminal.files)
        self._terminal.follow("Add an agent, an entity or a bucket")
        self._terminal.run(f"""
            agentbus realm join-token prod --agent journals --agent caller {FORWARDED} > workload-token
            kubectl create secret generic workload --from-file join-token=workload-token --from-file workload.py
        """)
        self._terminal.follow("Update the machine files")
        self._deploy("journals")
        self._deploy("caller")
        self._await_more_writes()

    def _deploy(self, agent: str) -> None:
        """Run an agent of `workload` in a pod like those of the example's agents."""
        text = (self._terminal.files / "agents.yaml").read_text()
        deployment, _ = yaml.safe_load_all(text.replace("greeter", agent).replace("agentbus-join", "workload"))
        deployment["spec"]["replicas"] = 1
        (container,) = deployment["spec"]["template"]["spec"]["containers"]
        container["command"].remove("--heal")
        container["command"][-1] = f"workload:{agent.title()}"
        container["env"].append({"name": "PYTHONPATH", "value": "/etc/agentbus"})
        (self._terminal.files / f"{agent}.json").write_text(json.dumps(deployment))
        self._terminal.run(f"kubectl apply --filename {agent}.json; kubectl rollout status deployment {agent}")

    def _resize_volumes(self) -> None:
        """Follow the page, but with a larger size, because the claims already have the page's size."""
        heading, scripts = "Enlarge the volumes", self._terminal.procedures
        scripts[heading] = scripts[heading].replace("50Gi", "60Gi")
        servers = self._pods("agentbus-server")
        self._terminal.edit("servers.yaml", "50Gi", "60Gi")
        self._terminal.follow(heading)
        self._await_more_writes()
        kept = len(servers & self._pods("agentbus-server"))
        self._figure(f"servers that kept running while their claims were enlarged: {kept}", kept == 3)

    def _upgrade(self) -> None:
        patterns = "greeted", "stored .*", "failed .*", WARNING
        before = {pattern: self._logged(pattern) for pattern in patterns}
        old_pods = self._pods("agentbus-server, greeter")
        self._posts.clear()
        self._terminal.edit("kustomization.yaml", 'newTag: "1"', 'newTag: "2"')
        self._terminal.follow("Upgrade")
        wait_for("the end of the old pods", lambda: not old_pods & self._pods("agentbus-server, greeter"))
        self._await_more_writes()
        greeted, stored, failed, warnings = (self._logged(pattern) - before[pattern] for pattern in patterns)
        for line in (*failed, *warnings, *self._posts):
            print(f"    {line}")
        self._figure(
            f"replacing {len(old_pods)} pods: {greeted.total()} requests to the agent, {stored.total()} pairs of a "
            f"durable event and a request to an entity, {failed.total()} failures, {warnings.total()} warnings, "
            f"{len(self._posts)} notifications",
            bool(greeted) and not (failed or warnings or self._posts),
        )

    def _revoke(self) -> None:
        terminal = self._terminal
        read_identity = "sh -c 'cat $(find $AGENTBUS_HOME -name greeter*.id)'"
        terminal.run(f"umask 077; kubectl exec deployment/greeter -- {read_identity} > pod.id")
        for heading, identity in (("Revoke a join token", "pod.id"), ("Revoke an identity", "backup.id")):
            connect = f"agentbus ps --identity {identity} {FORWARDED}"
            refused_before = "revoked" in terminal.output(connect)
            terminal.follow(heading)
            refused = "revoked" in terminal.output(connect)
            self._figure(f"the servers refuse {identity} after the revocation", refused and not refused_before)
        terminal.follow("Renew the identities")
        terminal.follow("Replace the dashboard's tokens")
        terminal.follow("Update the machine files")

    def _back_up_and_restore(self) -> None:
        """The backup runs under load. It must contain each earlier write once, and none of the later writes."""
        terminal = self._terminal
        at_start = self._last_stored()
        terminal.follow("Take a backup")
        at_end = self._last_stored() + 1  # This write may have been in transit.
        self._await_more_writes()
        terminal.follow("Download a backup")
        terminal.run("kubectl delete deployment caller --cascade=foreground")
        terminal.run("kubectl delete deployment journals --cascade=foreground")
        terminal.follow("Restore a backup")
        self._deploy("journals")
        for journal in ("events", "requests"):
            numbers = self._read_journal(journal)
            self._figure(
                f"restored {journal}: {len(numbers)}, with {at_start + 1} acknowledged before the backup, "
                f"at most {at_end + 1} at its end, and {self._last_stored() + 1} before the restore",
                numbers == list(range(len(numbers))) and at_start < len(numbers) <= at_end + 1,
            )

    def _read_journal(self, journal: str) -> list[int]:
        request = f"""journals read '{{"journal": "{journal}"}}' --timeout 60"""
        self._terminal.run(f"agentbus call {request} --identity backup.id {FORWARDED} --json > journal.json")
        return [int(each) for each in json.loads((self._terminal.files / "journal.json").read_text())["numbers"]]

    def _raise_alerts(self) -> None:
        terminal = self._terminal
        terminal.follow("Open the dashboard and the alerts")
        fetch = "curl --silent --fail --retry 9 --retry-connrefused --output /dev/null"
        terminal.run(f'{fetch} --location --cookie "" "http://127.0.0.1:8470/?token=$(cat token)"')
        terminal.run(f"{fetch} http://127.0.0.1:9090/-/ready")
        usage = terminal.output("kubectl exec agentbus-1 -- df --block-size=1 --output=used,avail /var/lib/agentbus")
        used, free = map(int, usage.split()[-2:])
        fill = f"fallocate --length {(used + free) * 9 // 10 - used} /var/lib/agentbus/other-file"
        self._alert("AgentbusDiskNearlyFull", f"kubectl exec agentbus-1 -- {fill}")
        for command in ("doctor", "cluster"):
            warns = "is nearly full" in terminal.output(f"agentbus {command} prod {FORWARDED}")
            self._figure(f"{command} warns about the disk at 90%", warns)
        self._alert("AgentbusServerDown", "kubectl scale statefulset agentbus --replicas 2")

    def _alert(self, name: str, cause: str) -> None:
        wait_for(f"the absence of {name}", lambda: name not in self._firing())
        self._posts.clear()
        self._terminal.run(cause)
        began_s = time.monotonic()
        wait_for(f"{name} and its notification", lambda: self._firing().get(name) in self._posts)
        print(
            f"  ok: {name} fired, and the webhook was notified, within {time.monotonic() - began_s:.0f} s", flush=True
        )

    def _firing(self) -> dict[str, str]:
        """Return the titles of the alerts that Prometheus has raised, by their names."""
        reply = json.loads(self._terminal.output("curl --silent http://127.0.0.1:9090/api/v1/alerts"))
        labels = [each["labels"] for each in reply["data"]["alerts"] if each["state"] == "firing"]
        return {each["alertname"]: each.get("title", "") for each in labels}
