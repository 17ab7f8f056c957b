"""The operator's procedures. Each method runs the commands from the manual page that its docstring names."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from ...machines.hosts import HOSTS, Machines
from ...machines.manual import OPERATOR, ROOT
from ...machines.market import Market
from ...partitions.network import RunFailed

PACKAGE = "bench.endurance.month"
SHOPS = HOSTS[:2]
"""The machines that run a node of the shop beside their server."""
PARTNER = "d"
"""The machine of a node that is not deployed with the shop, and therefore sees all other nodes come and go."""
ARCHIVE = "e"
PATIENCE_S = 600.0
PAUSE_S = 5.0
DEFAULT_VALID_S = 3600
DOCTOR = "agentbus doctor prod || test $? = 1"
"""The status 1 only means that the command has listed a problem."""


def agents(module: str, **attributes: str) -> dict[str, str]:
    return {name: f"{PACKAGE}.{module}:{attribute}" for name, attribute in attributes.items()}


_SENSOR = agents("first_release", alarms="alarms", sensor="Sensor")
FIRST_RELEASE = _SENSOR | agents(
    "first_release",
    orders="Orders",
    accounts="Accounts",
    books="Books",
    shipping="Shipping",
    assistant="Assistant",
    approvals="approvals",
)
_LOCAL_AGENTS = {
    SHOPS[0]: agents("first_release", van="van"),
    PARTNER: _SENSOR | agents("first_release", north="north", south="south", pager="Pager"),
    ARCHIVE: agents("photos", archive="Archive"),
}


class Operator:
    """Starts and stops the servers and the application.

    Attributes:
        release: The agents of the next shop node.
    """

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.release = FIRST_RELEASE
        self._market = Market(machines, DEFAULT_VALID_S)
        self._logs: dict[tuple[str, str], Path] = {}  # of the running services, by machine and role
        self._nodes = 0
        self._start_s = time.monotonic()

    def report(self, text: str) -> None:
        print(f"{(time.monotonic() - self._start_s) / 60:5.1f} min  {text.strip()}", flush=True)

    def wait(self, condition: Callable[[], object], duration_s: float = PATIENCE_S) -> bool:
        return self._market.wait_at_most(duration_s, condition)

    def pause(self, duration_s: float) -> None:
        self._market.wait_at_most(duration_s)

    def run(self, command: str) -> str:
        return self.machines.run(OPERATOR, command, PATIENCE_S)

    def repeat(self, command: str, accept: Callable[[str], bool] = lambda _: True) -> str:
        """Run a command until it succeeds with an acceptable output. Raises `RunFailed`."""
        deadline_s = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline_s:
            try:
                if accept(output := self.run(command)):
                    return output
            except RunFailed as error:
                self.report(str(error))
            self.pause(PAUSE_S)
        raise RunFailed(f"`{command}` did not give the expected result within {PATIENCE_S:g} s.")

    def set_up(self, old_version: Path) -> None:
        """Follow docs/deployment.md, with the version of agentbus that is installed in `old_version`."""
        self.machines.variables["PYTHONPATH"] = f"{old_version}{os.pathsep}{ROOT}"
        self.report(self.run("agentbus --version"))
        hosts = " ".join(f"--host {host}" for host in HOSTS)
        self.run(f"agentbus realm init prod {hosts} --entity orders --entity accounts")
        for host in HOSTS:
            self._market.copy_file(host)
            self._start_server(host)
        self._wait_for_replicas()
        names = " ".join(f"--agent {name}" for name in sorted({*FIRST_RELEASE}.union(*_LOCAL_AGENTS.values())))
        output = self.repeat(f"agentbus realm join-token prod --heal {names}")
        self.machines.variables["TOKEN"] = re.findall(r"\S{500,}", output)[0]
        for node in ("dashboard", "auditor"):
            self.run(f"agentbus identity enroll {node}.id --realm-dir prod --node {node} --role operator --valid 365d")
        self.deploy(PARTNER, *SHOPS)
        self._restart_dashboard()
        self.restart_customers("transfer")

    def upgrade(self) -> None:
        """Follow docs/upgrading-from-0.3.md. The deployment has neither Prometheus nor a gateway."""
        self.back_up("before-upgrade.backup")
        del self.machines.variables["PYTHONPATH"]
        self.report(self.run("agentbus --version"))
        for host in HOSTS:
            self.stop(host, "server")
            self._start_server(host)
            self._wait_for_replicas()
        self.run("agentbus realm push prod")
        self.deploy_in_turn(*SHOPS, PARTNER)
        self.restart_customers("transfer")
        self._restart_dashboard()
        self.report(self.run(DOCTOR))
        self.back_up("after-upgrade.backup")

    def deploy(self, *machines: str) -> None:
        """Follow docs/guides/services.md. Start the new nodes together, and then stop the old nodes together.

        Like a container without storage, each node has a new name and a new key.
        """
        old = {machine: log for machine in machines if (log := self._logs.get((machine, "node")))}
        self._start("node", {machine: self._node_command(machine) for machine in machines}, "node started")
        self.machines.stop(old, PATIENCE_S)

    def deploy_in_turn(self, *machines: str) -> None:
        for machine in machines:
            self.deploy(machine)

    def rotate(self) -> None:
        """Rotate the agents' signing key, as in docs/guides/operating-a-realm.md."""
        self.run("agentbus realm rotate prod agent")
        for host in HOSTS:
            self._market.copy_file(host)
        self.repeat(DOCTOR, lambda output: not re.search("nodes .* behind", output))

    def replace_machine(self, host: str, down_s: float) -> None:
        """Follow docs/deployment.md. The machine loses its power and its disk, so its node crashes too."""
        self._wait_for_replicas()
        self.machines.power_off(host)
        del self._logs[host, "node"]
        self.machines.replace_disk(host)
        self.pause(down_s)
        self.machines.power_on(host)
        self._market.copy_file(host)
        self._start_server(host)
        self.deploy(host)
        self._wait_for_replicas()

    def back_up(self, file: str) -> None:
        """Follow docs/guides/backup.md."""
        self.repeat(f"agentbus backup {file} --realm-dir prod")

    def restore(self, file: str) -> None:
        """Follow docs/guides/backup.md."""
        for machine, role in sorted(self._logs, key=lambda service: service[1] == "server"):
            self.stop(machine, role)
        for host in HOSTS:
            shutil.rmtree(self.machines.home(host) / ".local")
            self._start_server(host, "--no-enroller")
        self.repeat(f"agentbus restore {file} --realm-dir prod")
        for host in HOSTS:
            self.stop(host, "server")
            self._start_server(host)
        self.deploy(PARTNER, *SHOPS, ARCHIVE)
        self._restart_dashboard()

    def restart_customers(self, tool: str) -> None:
        self.stop(OPERATOR, "customers")
        command = f'AGENTBUS_JOIN="$TOKEN" python -m {PACKAGE}.customers {tool}'
        self._start("customers", {OPERATOR: command}, "node started")

    def stop(self, machine: str, role: str) -> None:
        if log := self._logs.pop((machine, role), None):
            self.machines.stop({machine: log}, PATIENCE_S)

    def _node_command(self, machine: str) -> str:
        hosted = (self.release if machine in SHOPS else {}) | _LOCAL_AGENTS.get(machine, {})
        self._nodes += 1
        node = f"node-{self._nodes}"
        arguments = " ".join(f"{name}={agent}" for name, agent in hosted.items())
        return f'AGENTBUS_HOME="$HOME/{node}" AGENTBUS_JOIN="$TOKEN" agentbus run --heal --node-name {node} {arguments}'

    def _restart_dashboard(self) -> None:
        self.stop(OPERATOR, "dashboard")
        self._start("dashboard", {OPERATOR: "agentbus dashboard --identity dashboard.id"}, "http://")

    def _start_server(self, host: str, options: str = "") -> None:
        self._start("server", {host: f"agentbus server {host}.server {options}"}, "tls://")

    def _wait_for_replicas(self) -> None:
        self.repeat("agentbus cluster prod", lambda output: "all replicas are current" in output)

    def _start(self, role: str, commands: Mapping[str, str], ready: str) -> None:
        """Start a service on each machine, and wait until all of them have printed `ready`. Raises `RunFailed`."""
        logs = {(machine, role): self.machines.start(machine, command) for machine, command in commands.items()}
        if not self.wait(lambda: all(ready in log.read_text("utf-8") for log in logs.values())):
            raise RunFailed(f"a {role} did not start on {', '.join(commands)} within {PATIENCE_S:g} s.")
        self._logs |= logs
