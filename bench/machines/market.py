"""A cluster that is set up with the manual's commands, and the ride market that runs on it."""

from __future__ import annotations

import math
import re
import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from agentbus.security._token_enrolment import stored_identity

from ..partitions.network import RunFailed
from . import manual
from .figures import Figure, Sample, read_samples, till_figures
from .hosts import HOSTS, Machines
from .load import HISTORY, ORDERING
from .manual import OPERATOR, Step

POLL_S = 0.25
WAIT_S = 150.0
"""Seconds after which a wait counts as stuck."""
CATCH_UP_S = 60.0
"""Seconds in which the till must have booked the last fare."""
_RIDES = "examples.rides.agents"
AGENTS = {
    "a": f"{_RIDES}:CooperativeCab {_RIDES}:Till --set stand=0",
    "b": f"{_RIDES}:CompetitiveCab {_RIDES}:Till --set stand=5",
    "c": f"{_RIDES}:HybridCab {_RIDES}:Till --set stand=10",
    OPERATOR: "bench.machines.load:Load",
}
"""The arguments that replace the manual's agent on each machine."""


class Market:
    """Types the manual's commands, and observes the riders, the till and the nodes' identities.

    The commands change in four ways. ``scp`` becomes a local copy, the servers get ``--valid``, the join token admits
    any agent, and the nodes run the agents of the ride market.

    Attributes:
        typed: The steps that have been carried out. Commands that only observe are not steps.
    """

    def __init__(self, machines: Machines, valid_s: int) -> None:
        self.machines = machines
        self.valid_s = valid_s
        self.typed: list[Step] = []
        self._server_logs: dict[str, Path] = {}
        self._steps = manual.steps("Set up the cluster")

    def set_up(self) -> Sequence[Figure]:
        """Set up the cluster and all nodes, and wait for the first fares."""
        for step in self._steps:
            self._type(step)
        first = len(self.typed)
        further = (*HOSTS[1:], OPERATOR)
        for machine in further:
            self.start_node(machine)
        self.wait("the first identities", lambda: all(self.validity_left_s(machine) > 0 for machine in AGENTS))
        self.order_rides()
        return (
            Figure("steps to a secure cluster with one node", first, at_most=8),
            Figure("steps for each further node", (len(self.typed) - first) / len(further), at_most=1),
        )

    def copy_file(self, host: str) -> None:
        self._type(Step(OPERATOR, f"scp prod/{host}.server {host}:"))

    def start_server(self, host: str) -> None:
        self._type(Step(host, f"agentbus server {host}.server"))

    def kill_server(self, host: str) -> None:
        self.machines.kill(host, self._server_logs.pop(host))

    def start_node(self, machine: str) -> None:
        self._type(Step(machine, self._steps[-1].command))

    def _type(self, step: Step) -> None:
        self.typed.append(step)
        machines = self.machines
        match step.command.split():
            case ["scp", source, target]:
                shutil.copy(machines.home(step.machine) / source, machines.home(target.removesuffix(":")))
            case ["agentbus", "realm", "init", *_]:
                output = machines.run(step.machine, f"{step.command} --agent '*'")
                machines.variables["TOKEN"] = re.findall(r"\S{500,}", output)[0]
            case ["agentbus", "server", _]:
                log = machines.start(step.machine, f"{step.command} --valid {self.valid_s}")
                self._server_logs[step.machine] = log
                self.wait(
                    f"the server on {step.machine}", lambda: re.search(r"^url +tls:", log.read_text("utf-8"), re.M)
                )
            case ["AGENTBUS_JOIN=TOKEN", *words, _]:
                machines.start(step.machine, f'AGENTBUS_JOIN="$TOKEN" {" ".join(words)} {AGENTS[step.machine]}')
            case _:
                raise RunFailed(f"the benchmark does not know the command `{step.command}` of {manual.PAGE}.")

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for a condition. Raises `RunFailed` if it takes too long, or if a command ends meanwhile."""
        if not self.wait_at_most(WAIT_S, condition):
            raise RunFailed(f"waited {WAIT_S:g} s in vain for {what}.")

    def wait_at_most(self, duration_s: float, condition: Callable[[], object] = lambda: False) -> bool:
        """Return whether a condition came true in time. Raises `RunFailed` if a command ends meanwhile."""
        deadline_s = time.monotonic() + duration_s
        while not condition():
            self.machines.check_services()
            if time.monotonic() > deadline_s:
                return False
            time.sleep(POLL_S)
        return True

    def validity_left_s(self, machine: str) -> float:
        """Return the seconds until a machine's stored identity expires, or minus infinity if there is none."""
        files = self.machines.home(machine).glob(".local/state/agentbus/identities/*/*.id")
        identities = filter(None, map(stored_identity, files))
        return max((each.enrolled.expires_s - time.time() for each in identities), default=-math.inf)

    def replicas_are_current(self) -> bool:
        """Ask ``agentbus cluster``, as the manual demands before the next machine may stop."""
        try:
            self.machines.run(OPERATOR, manual.steps("Check the cluster")[0].command)
        except RunFailed:  # A server is offline, or a replica is not current.
            return False
        return True

    def samples(self, source: str) -> list[Sample]:
        """Return the samples of ``riders`` or ``till``."""
        history = self.machines.home(OPERATOR) / HISTORY
        return read_samples(history.read_text("utf-8"), source) if history.exists() else []

    def latest(self, source: str) -> Sample:
        return (self.samples(source) or [Sample(source=source, at_s=0.0, rides=0, cents=0)])[-1]

    def order_rides(self) -> None:
        """Let the riders order rides, and wait until the till books them."""
        before = self.latest("riders").rides
        (self.machines.home(OPERATOR) / ORDERING).touch()
        self.wait("the till to book new fares", lambda: self.latest("till").rides >= before + 10)

    def settle(self) -> Sequence[Figure]:
        """Stop the riders, let the till catch up, and compare the two counts."""
        (self.machines.home(OPERATOR) / ORDERING).unlink()
        closed_s = time.monotonic() + POLL_S
        self.wait("the last ride", lambda: (last := self.latest("riders")).at_s > closed_s and not last.riding)
        paid = self.latest("riders")
        # The till gets two more seconds, in which a fare that is booked twice would show.
        if self.wait_at_most(CATCH_UP_S, lambda: self.latest("till").rides >= paid.rides):
            self.wait_at_most(2.0)
        return till_figures(paid, self.latest("till"))
