"""Searches for faults that make a scenario fail, and shrinks them to those that matter."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Coroutine, Iterator, Sequence
from itertools import zip_longest
from random import Random
from typing import Any
from unittest import SkipTest

from ..errors import AgentBusError, Closed, ConfigurationError
from ._fault_kinds import KINDS, SERVICE_KINDS
from ._fault_plans import PlannedFault
from ._service_fault_plans import ServiceFaultPlanner
from ._simulation import LIMIT_S, Simulation
from ._simulation_errors import NotDeterministic
from ._simulation_event_log import Event

Scenario = Callable[[Simulation], Coroutine[Any, Any, object]]


def explore(
    scenario: Scenario, *, runs: int = 200, seed: int = 0, limit_s: float = LIMIT_S, signed: bool = False
) -> None:
    """Run a scenario with many fault plans, and raise its first failure. See docs/guides/explore.md.

    The scenario does its work inside `Simulation.chaos`, and then asserts what must always hold. It first runs twice
    without faults, which shows whether it is deterministic, and where it can be interrupted. A plan that fails is
    shrunk until each remaining fault is needed. The scenario's own exception is then raised, with a note that lists
    these faults and the line that replays them.

    A run also fails if agentbus stops work that it cannot repeat safely, even if the scenario handles that error.

    If Ctrl-C or a timeout interrupts the shrinking, a note on that exception shows how to replay the failure.

    Two of every five plans target the fake services that the agents have called in earlier runs. The time of a run
    grows with ``settle_s``, and with the number of copies and timers. A dependence on the order of a set is not
    detected as nondeterminism, because that order differs only between processes.

    Args:
        scenario: An async function that takes a `Simulation`. It must create all its state itself.
        runs: The number of plans to try.
        seed: The seed of the first run. It increases by one for each later run.
        limit_s: The limit of virtual time for each run.
        signed: Whether all messages are signed, as in a realm with identities. See `Simulation`.

    Raises:
        SimulationFailed: agentbus has stopped work. The message shows the calls and the remedy.
        NotDeterministic: Two runs with the same seed and the same faults differed.
        ConfigurationError: The scenario has no chaos block.
    """
    __tracebackhide__ = True
    if type(runs) is not int or runs < 1:
        raise ConfigurationError(f"runs={runs!r} is invalid. Use a whole number of at least 1.")
    trial = Trial(scenario, seed, [], limit_s, signed=signed)
    trial.check_determinism()
    if trial.failure is not None:
        raise trial.explained("The scenario fails without any fault.")
    if not trial.profile.kinds:
        raise ConfigurationError(
            "the scenario has no chaos block, so explore cannot inject faults. "
            "Put its work inside `async with sim.chaos():`, and its assertions after that block."
        )
    planner = ServiceFaultPlanner(trial.profile)
    for run in range(runs):
        trial = Trial(scenario, seed + run, planner.plan(Random(f"{seed + run}/plan")), limit_s, signed=signed)
        if trial.failure is not None:
            trial.check_determinism()
            trial = _shrink(trial)
            trial.check_determinism()
            cause = {0: "without any fault.", 1: "after this fault:"}.get(len(trial.injected), "after these faults:")
            raise trial.explained(f"Run {run + 1} fails {cause}")
        planner.learn(trial.profile, trial.injected)
    trial.check_determinism()  # Recovery code can be nondeterministic too.


class Trial(Simulation):
    """A simulation that runs when it is created, and keeps its failure instead of raising it."""

    def __init__(
        self, scenario: Scenario, seed: int, plan: Sequence[PlannedFault], limit_s: float, *, signed: bool = False
    ) -> None:
        super().__init__(seed, limit_s=limit_s, faults=plan, signed=signed, fail_on_stopped_work=True)
        self.plan = plan
        self.profile = self._chaos.profile
        self.injected = self._chaos.injected
        self.failure: BaseException | None = None
        self._scenario = scenario
        try:
            self._run(scenario)
        except BaseException as error:
            if self._loop is None or not _is_test_failure(error):
                raise
            self.failure = error

    def repeat(self, plan: Sequence[PlannedFault]) -> Trial:
        """Run the scenario with the same seed again."""
        return Trial(self._scenario, self.seed, plan, self.limit_s, signed=self._signed)

    @property
    def outcome(self) -> str:
        """Identifies a failure by its type and place. Its message may change with the faults."""
        if self.failure is None:
            return "no failure"
        *_, (frame, line) = traceback.walk_tb(self.failure.__traceback__)
        return f"{type(self.failure).__name__} at {frame.f_code.co_filename}:{line}"

    @property
    def replay_line(self) -> str:
        """The Python expression that repeats this run."""
        name = getattr(self._scenario, "__name__", "")
        return f"{self._constructor_call()}.run({name if name.isidentifier() else 'scenario'})"

    def check_determinism(self) -> None:
        """Repeat this run, and raise `NotDeterministic` if its events or its outcome differ."""
        again = self.repeat(self.plan)
        for first, second in zip_longest([self.outcome, *self.log], [again.outcome, *again.log]):
            if _without_content(first) != _without_content(second):
                raise NotDeterministic(
                    "the scenario is not deterministic, so its failures cannot be replayed. Create all of its state "
                    "inside the scenario, and use ctx.rng and ctx.clock() instead of uuid, secrets and time.\n"
                    f"Two runs of {self._constructor_call()} differ here:\n  {first}\n  {second}"
                ) from self.failure or again.failure

    def explained(self, heading: str) -> BaseException:
        """Return the failure, with the fault report in place of the long note that `Simulation.run` has added."""
        failure = self.failure
        assert failure is not None
        story = [f"  {line}" for line in self._chaos.story]
        lines = [heading, *story, *(_hints(failure, self.injected) if self.injected else ()), "To replay it:"]
        failure.__notes__[-1] = "\n".join([*lines, f"  {self.replay_line}"])
        return failure


def _without_content(entry: object) -> object:
    """A message may hold the system time or a UUID, and a subject may hold a digest of such a message."""
    return entry._replace(subject="", size=0, digest=0) if isinstance(entry, Event) else entry


def _is_test_failure(error: BaseException) -> bool:
    """`pytest.fail` and `pytest.raises` do not raise an `Exception`. A timeout of the test raises the same type."""
    if isinstance(error, SkipTest):
        return False
    modules = [frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(error.__traceback__)]
    return isinstance(error, Exception) or (type(error).__name__ == "Failed" and "pytest_timeout" not in modules)


def _hints(failure: BaseException, injected: Sequence[PlannedFault]) -> Iterator[str]:
    if any(fault.kind in SERVICE_KINDS for fault in injected):
        yield "If your real services cannot fail in this way, write sim.chaos(without=['service'])."
    if isinstance(failure, Closed):
        yield "A Node object cannot be used after a restart. Make the scenario's calls from a node without agents."
    elif isinstance(failure, AgentBusError) and failure.retryable:
        yield "Any call can fail during a fault. Catch AgentBusError in the scenario, or retry as a real client would."


def _shrink(trial: Trial) -> Trial:
    """Simplify the plan for as long as the scenario fails in the same way."""
    while True:
        attempts = (trial.repeat(plan) for plan in _simpler_plans(trial.plan, trial.injected))
        try:
            simpler = next((each for each in attempts if each.outcome == trial.outcome), None)
        except BaseException as interruption:  # Shrinking can take minutes, so a timeout must not lose the failure.
            interruption.add_note(
                f"explore was shrinking a plan that fails with {trial.outcome}. To replay it:\n  {trial.replay_line}"
            )
            raise
        if simpler is None:
            return trial
        trial = simpler


def _simpler_plans(plan: Sequence[PlannedFault], injected: Sequence[PlannedFault]) -> Iterator[list[PlannedFault]]:
    if any(fault not in injected for fault in plan):
        yield [fault for fault in plan if fault in injected]
    if len(plan) > 2:
        yield from ([fault] for fault in plan)
    for index in reversed(range(len(plan))):
        yield [*plan[:index], *plan[index + 1 :]]
    # A fault may be needed only because it delays the work until the time of a later fault.
    for index in range(len(plan) - 1):
        shift_s = plan[index + 1].at_s - plan[index].at_s
        later = [each._replace(at_s=round(each.at_s - shift_s, 3)) for each in plan[index + 1 :]]
        yield [*plan[:index], *later]
    for index, fault in enumerate(plan):
        if fault.kind in SERVICE_KINDS and fault.skip:
            yield [*plan[:index], fault._replace(skip=0), *plan[index + 1 :]]
        if fault.kind == "service_outage":
            yield [*plan[:index], fault._replace(kind="service_error"), *plan[index + 1 :]]
        for for_s in KINDS[fault.kind].durations_s:
            if for_s < fault.for_s:
                yield [*plan[:index], fault._replace(for_s=for_s), *plan[index + 1 :]]
