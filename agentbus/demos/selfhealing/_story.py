"""The output of ``--short``, which describes the run in plain sentences while it happens.

Every agent reports each step of a repair, so a run has hundreds of events. The story has one sentence for each step.
A sentence is printed when the event that proves it arrives, so the order can differ between runs.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator

from rich.console import Console

from agentbus._text._terminal_escaping import printable

from ._anomalies import Anomalies
from ._event_recorder import RunRecorder
from ._fault_outcomes import FaultOutcome, outcome
from ._run_result import HealingResult
from ._run_settings import HealingPlan
from ._timeline import Injection, RunEvent, RunEventKind, State

WIDTH = 100
"""The longest line, in characters."""
NAMED_ANOMALIES = 5
FAULT_SENTENCES = {
    "kill": "The demo kills {victim} with SIGKILL, and notifies nobody. Work stops on {shards}.",
    "lie": "The demo corrupts {victim}, which still answers every ping, but computes wrong scores.",
}
FAULT_TITLES = {"kill": "An agent dies", "lie": "An agent publishes wrong scores"}
FAULT_NAMES = {"kill": "The crash of {victim} was", "lie": "The wrong scores of {victim} were"}

Step = tuple[str, str]
"""The name of a step, by which repeated reports are recognized, and its sentence."""


class Story:
    """Prints the introduction, the steps and the result of a run with the faults ``kill`` and ``lie``."""

    def __init__(self, console: Console, plan: HealingPlan) -> None:
        self._console = console
        self._plan = plan
        self._printed: set[str] = set()  # The steps since the latest fault.
        self._ready: set[str] = set()  # The agents that have started.

    def introduce(self) -> None:
        """Print what the demo is about to do."""
        plan = self._plan
        self._print(
            f"{plan.agents} agents search {len(plan.records):,} records of {plan.source} for anomalies. Each agent "
            "runs in its own process, and none is in charge. They monitor each other by gossip, in which each agent "
            "passes what it knows to a few others. The demo will break two agents, and the rest must repair the damage."
        )
        self._heading("The agents start")

    def show(self, recorder: RunRecorder, event: RunEvent) -> None:
        """Print the steps that this event completes."""
        if event.what is RunEventKind.INJECTED:
            self._printed.clear()
            self._heading(FAULT_TITLES[event.text])
        for step, sentence in self._steps(recorder, event):
            if step not in self._printed:
                self._printed.add(step)
                style = {"fault": "red", "healed": "green"}.get(step)
                self._print(sentence, prefix=f"{event.at_s:6.1f} s  ", style=style)

    def conclude(self, result: HealingResult) -> None:
        """Print the anomalies, the time of each repair, and the check of the scores."""
        self._heading("The result")
        self._print(_describe_anomalies(result.anomalies), prefix="  Anomalies  ")
        for number, repair in enumerate(result.outcomes, start=1):
            self._print(_describe_repair(repair), prefix=f"  Repair {number}   ")
        answer = result.answer
        check = f"{answer.equal:,} of {answer.records:,} scores match a fault-free run in one process, bit for bit."
        if answer.ok:
            check += " None was lost or counted twice."
        else:
            check += f" {answer.differing:,} differ, {answer.lost:,} are lost, and {answer.twice:,} were counted twice."
        if answer.records > len(self._plan.records):
            check += " The records were repeated until the repairs had finished."
        self._print(check, prefix="  Check      ")
        for problem in result.problems_found():
            self._print(problem, prefix="  Problem    ", style="yellow")
        self._console.print()
        if result.ok:
            self._print("Both faults were healed, and every score is exact.", style="bold green")
        else:
            self._print("The demo FAILED. If this machine is overloaded, try again when it is idle.", style="bold red")

    def _steps(self, recorder: RunRecorder, event: RunEvent) -> Iterator[Step]:
        faults = recorder.timeline.faults
        if not faults:
            yield from self._start_steps(recorder, event)
        elif "healed" not in self._printed:
            yield from _reported_steps(recorder, faults[-1], event)
            yield from self._measured_steps(outcome(recorder.timeline, faults[-1]))
        is_verdict = event.what in (RunEventKind.FAILED, RunEventKind.CONVICTED)
        if is_verdict and not any(event.about in fault.victims for fault in faults):
            yield f"false alarm {event.about}", f"False alarm: {event.sentence()}."

    def _start_steps(self, recorder: RunRecorder, event: RunEvent) -> Iterator[Step]:
        plan = self._plan
        if event.what is RunEventKind.UP:
            self._ready.add(event.who)
        if len(self._ready) < plan.agents:
            return
        yield "ready", f"All {plan.agents} agents are running."
        if len(recorder.holders) == plan.shards and len(set(recorder.holders.values())) > 1:
            yield "divided", f"The agents share the work in {plan.shards} parts, called shards."
        if event.what is RunEventKind.COMMITTED:
            yield "scoring", "They give each record an anomaly score, and recompute each other's scores as a check."
            if event.top_score >= plan.threshold:
                yield "anomaly", f"{event.who} finds the first anomaly, with a score of {event.top_score:.2f} out of 1."

    def _measured_steps(self, repair: FaultOutcome) -> Iterator[Step]:
        """Yield the steps that need reports from several agents."""
        victim = repair.fault.victims[0]
        if repair.agree_s is not None:
            verdict = "is dead" if repair.fault.kind == "kill" else "cannot be trusted"
            yield "agreed", f"The news has spread. All {self._plan.agents - 1} others agree that {victim} {verdict}."
        if repair.recover_s is not None:
            yield "recovered", f"Correct scores are arriving again for {_shards(repair.fault.shards)}."
        if repair.healed:
            yield "healed", f"{victim} is back in a new process, and the others have accepted it."
            if repair.fault.kind == self._plan.faults[-1]:
                yield "rest", "The agents finish scoring and checking the records."

    def _heading(self, title: str) -> None:
        self._console.print()
        self._print(title, style="bold")

    def _print(self, text: str, *, prefix: str = "", style: str | None = None) -> None:
        wrapped = textwrap.fill(
            printable(text),
            min(WIDTH, self._console.width),
            initial_indent=prefix,
            subsequent_indent=" " * len(prefix),
            break_on_hyphens=False,
        )
        self._console.print(wrapped, style=style, markup=False, emoji=False, highlight=False)


def _reported_steps(recorder: RunRecorder, fault: Injection, event: RunEvent) -> Iterator[Step]:
    """Yield the step of a repair that a single event shows, if any."""
    who = event.who
    victim = fault.victims[0]
    if event.about not in ("", victim):
        return
    match event.what, fault.kind:
        case RunEventKind.INJECTED, kind:
            yield "fault", FAULT_SENTENCES[kind].format(victim=victim, shards=_shards(fault.shards))
        case RunEventKind.SUSPECTED, "kill":
            yield "suspected", f"{victim} does not answer a ping. {who} spreads the suspicion by gossip."
        case RunEventKind.FAILED, "kill":
            yield "detected", f"{victim} has not refuted the suspicion in time, so {who} declares it dead."
        case RunEventKind.REHOST_REQUESTED, "kill":
            yield "restart", f"{who} requests a new process for {victim}, and the demo starts one."
        case RunEventKind.COMMITTED, "lie" if who == victim and not event.right:
            yield "wrong", f"{victim} publishes {event.records:,} wrong scores for shard {event.shard}."
        case RunEventKind.CONVICTED, "lie" if event.text == "lying":
            yield "detected", f"Other agents recompute the scores, get different results, and convict {victim} by vote."
        case RunEventKind.ACTED, "lie" if recorder.states[victim] is State.QUARANTINED:
            yield "quarantine", f"They quarantine {victim}, so it gets no work, and its results are ignored."
        case RunEventKind.ENDED, "lie" if who == victim:
            yield "restart", f"{victim} exits, because the others have asked it to restart."
        case RunEventKind.CLAIMED, _ if who != victim and event.shard in fault.shards:
            how = (
                f", and recomputes {event.records:,} untrusted scores" if event.records else " from its last checkpoint"
            )
            yield f"shard {event.shard}", f"{who} takes over shard {event.shard}{how}."
        case _:
            pass


def _describe_anomalies(anomalies: Anomalies) -> str:
    text = f"The agents flagged {anomalies.flagged:,} records"
    if anomalies.known:
        text += f", including {anomalies.confirmed:,} of the {anomalies.known:,} known anomalies"
    if anomalies.top:
        text += f". The highest scores went to {_numbered('record', anomalies.top[:NAMED_ANOMALIES])}"
    return f"{text}."


def _describe_repair(repair: FaultOutcome) -> str:
    subject = FAULT_NAMES[repair.fault.kind].format(victim=repair.fault.victims[0])
    if repair.detect_s is None:
        return f"{subject} not detected."
    work = "did not resume" if repair.recover_s is None else f"resumed after {repair.recover_s:.1f} s"
    agent = "did not return" if repair.return_s is None else f"was back after {repair.return_s:.1f} s"
    return f"{subject} detected after {repair.detect_s:.1f} s. The work {work}, and the agent {agent}."


def _shards(numbers: Iterable[int]) -> str:
    return _numbered("shard", numbers)


def _numbered(noun: str, numbers: Iterable[int]) -> str:
    """Return a phrase such as "shard 1" or "shards 1, 2 and 3"."""
    *others, last = map(str, numbers)
    return f"{noun}s {', '.join(others)} and {last}" if others else f"{noun} {last}"
