"""The operator's procedures. Each method runs the commands from the manual page that its docstring names."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path

from ...machines.hosts import HOSTS, Machines
from ...machines.manual import OPERATOR, ROOT
from ...machines.market import Market
from ...partitions.network import RunFailed
from . import bank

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
    billing="Billing",
    support="Support",
    assistant="Assistant",
    approvals="approvals",
)
SECOND_RELEASE = {
    "catalog": "Catalog",
    "orders": "ConfirmingOrders",
}
_PRINTER = agents("labels", printer="Printer")
_LOCAL_AGENTS = {
    SHOPS[0]: agents("first_release", van="van"),
    PARTNER: _SENSOR | agents("first_release", north="north", south="south", pager="Pager"),
    ARCHIVE: agents("photos", archive="Archive"),
}


def _node_command(node: str, hosted: Mapping[str, str]) -> str:
    arguments = " ".join(f"{name}={agent}" for name, agent in hosted.items())
    return f'AGENTBUS_HOME="$HOME/{node}" AGENTBUS_JOIN="$TOKEN" agentbus run --heal --node-name {node} {arguments}'


class Operator:
    """Starts and stops the servers and the application.

    Attributes:
        release: The agents of the next shop node.
        failed_commands: The failures of commands that should succeed at the first attempt.
    """

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.release = FIRST_RELEASE
        self.failed_commands = 0
        self._market = Market(machines, DEFAULT_VALID_S)
        self._logs: dict[tuple[str, str], Path] = {}  # of the running services, by machine and role
        self._node_numbers = count(1)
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

    def run_counted(self, command: str) -> None:
        """Run a command that should succeed at once. After a failure, count it, and repeat it to continue the run."""
        try:
            self.run(command)
        except RunFailed as error:
            self.failed_commands += 1
            self.report(str(error))
            self.repeat(command)

    def set_up(self, old_version: Path) -> None:
        """Follow docs/deployment.md, with the version of agentbus that is installed in `old_version`."""
        self.machines.variables["PYTHONPATH"] = f"{old_version}{os.pathsep}{ROOT}"
        self.report(self.run("agentbus --version"))
        hosts = " ".join(f"--host {host}" for host in HOSTS)
        self.run(f"agentbus realm init prod {hosts} --entity orders --entity accounts")
        for host in HOSTS:
            self._market.copy_file(host)
            self._start_server(host)
        self.wait_for_replicas()
        hosted = {*FIRST_RELEASE}.union(SECOND_RELEASE, _PRINTER, *_LOCAL_AGENTS.values())
        names = " ".join(f"--agent {name}" for name in sorted(hosted))
        output = self.repeat(f"agentbus realm join-token prod --heal {names}")
        self.machines.variables["TOKEN"] = re.findall(r"\S{500,}", output)[0]
        for node in ("dashboard", "auditor"):
            self.run(f"agentbus identity enroll {node}.id --realm-dir prod --node {node} --role operator --valid 365d")
        self.start_bank()
        self.deploy(PARTNER, *SHOPS)
        self._restart_dashboard()
        self.restart_customers("events")

    def upgrade(self) -> None:
        """Follow docs/upgrading.md. Refunds that wait for their approval continue afterwards."""
        self.back_up("before-upgrade.backup")
        self._stop_everything()
        del self.machines.variables["PYTHONPATH"]
        self.report(self.run("agentbus --version"))
        for host in HOSTS:
            self._start_server(host)
        self.report(self.repeat("agentbus realm push prod"))
        for host in HOSTS:
            self._market.copy_file(host)
        self.wait_for_replicas()
        self.start_bank()
        self.deploy(PARTNER, *SHOPS)
        self.restart_customers("events")
        self._restart_dashboard()
        self.report(self.run(DOCTOR))
        self.back_up("after-upgrade.backup")

    def deploy(self, *machines: str) -> None:
        """Follow docs/guides/services.md. Start the new nodes together, and then stop the old nodes together.

        Like a container without storage, each node has a new name and a new key.
        """
        old = {machine: log for machine in machines if (log := self._logs.get((machine, "node")))}
        hosted = {each: (self.release if each in SHOPS else {}) | _LOCAL_AGENTS.get(each, {}) for each in machines}
        self._start_nodes("node", hosted)
        self.machines.stop(old, PATIENCE_S)

    def deploy_in_turn(self, *machines: str) -> None:
        for machine in machines:
            self.deploy(machine)

    def start_printers(self, *machines: str) -> list[str]:
        """Start a worker on each machine, and return the names of their nodes."""
        return self._start_nodes("printer", dict.fromkeys(machines, _PRINTER))

    def stop_printers(self, *machines: str) -> None:
        self.machines.stop({machine: self._logs.pop((machine, "printer")) for machine in machines}, PATIENCE_S)

    def restart_server(self, host: str) -> None:
        """Follow docs/deployment.md. All replicas must be current."""
        self.stop(host, "server")
        self._start_server(host)
        self.wait_for_replicas()

    def wait_for_replicas(self) -> None:
        self.repeat("agentbus cluster prod", lambda output: "all replicas are current" in output)

    def rotate(self) -> None:
        """Rotate the agents' signing key, as in docs/guides/operating-a-realm.md."""
        self.run("agentbus realm rotate prod agent")
        for host in HOSTS:
            self._market.copy_file(host)
        self.repeat(DOCTOR, lambda output: not re.search("nodes .* behind", output))

    def replace_machine(self, host: str, down_s: float) -> None:
        """Follow docs/deployment.md. The machine loses its power and its disk, so its node crashes too."""
        self.machines.power_off(host)
        del self._logs[host, "node"]
        self.machines.replace_disk(host)
        self.pause(down_s)
        self.machines.power_on(host)
        self._market.copy_file(host)
        self._start_server(host)
        self.deploy(host)
        self.wait_for_replicas()

    def back_up(self, file: str) -> None:
        """Follow docs/guides/backup.md."""
        self.run_counted(f"agentbus backup {file} --realm-dir prod")

    def restore(self, file: str) -> None:
        """Follow docs/guides/backup.md."""
        self._stop_everything()
        for host in HOSTS:
            shutil.rmtree(self.machines.home(host) / ".local")
            self._start_server(host, "--no-enroller")
        self.repeat(f"agentbus restore {file} --realm-dir prod")
        for host in HOSTS:
            self.stop(host, "server")
            self._start_server(host)
        self.start_bank()
        self.deploy(PARTNER, *SHOPS, ARCHIVE)
        self._restart_dashboard()

    def restart_customers(self, mode: str) -> None:
        self.stop(OPERATOR, "customers")
        self.start_client("customers", mode)

    def start_client(self, program: str, arguments: str) -> None:
        command = f'AGENTBUS_JOIN="$TOKEN" python -m {PACKAGE}.{program} {arguments}'
        self._start(program, {OPERATOR: command}, "node started")

    def start_bank(self) -> None:
        self._start("bank", {bank.HOST: f"python -m {PACKAGE}.bank"}, bank.URL)

    def stop(self, machine: str, role: str) -> None:
        if log := self._logs.pop((machine, role), None):
            self.machines.stop({machine: log}, PATIENCE_S)

    def _stop_everything(self) -> None:
        """Stop the customers first, so that none of their calls fails, and the servers last."""
        order = {"customers": 0, "bank": 2, "server": 3}
        for machine, role in sorted(self._logs, key=lambda service: order.get(service[1], 1)):
            self.stop(machine, role)

    def _start_nodes(self, role: str, hosted: Mapping[str, Mapping[str, str]]) -> list[str]:
        """Start a node with the given agents on each machine, and return the names of the nodes."""
        names = {machine: f"node-{next(self._node_numbers)}" for machine in hosted}
        self._start(role, {each: _node_command(names[each], hosted[each]) for each in hosted}, "node started")
        return [*names.values()]

    def _restart_dashboard(self) -> None:
        self.stop(OPERATOR, "dashboard")
        self._start("dashboard", {OPERATOR: "agentbus dashboard --identity dashboard.id"}, "http://")

    def _start_server(self, host: str, options: str = "") -> None:
        self._start("server", {host: f"agentbus server {host}.server {options}"}, "tls://")

    def _start(self, role: str, commands: Mapping[str, str], ready: str) -> None:
        """Start a service on each machine, and wait until all of them have printed `ready`. Raises `RunFailed`."""
        logs = {(machine, role): self.machines.start(machine, command) for machine, command in commands.items()}
        if not self.wait(lambda: all(ready in log.read_text("utf-8") for log in logs.values())):
            raise RunFailed(f"a {role} did not start on {', '.join(commands)} within {PATIENCE_S:g} s.")
        self._logs |= logs
