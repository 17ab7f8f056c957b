"""Decide what is wrong now, for the first view, the notifications and the metrics. This module does no I/O."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace

from ..._inspection._broker_problems import ExpiryDate, expiry_problems, server_problems
from ..._inspection._letter_problems import LetterFailure, letter_problems
from ..._inspection._problem_collector import collect
from ..._inspection._problem_tracking import Problem, ProblemTracker
from ..._lowlevel.storage import extensions_of
from ..._lowlevel.telemetry import IDENTITY_EXPIRED, HistoryWriter
from ._agent_problems import agent_problems
from ._fleet import GAP_S
from ._history_index import reported_expiries, with_joiners
from ._network import NetworkFacts
from ._node_problems import causes_of_absence, node_problems
from ._pending import BudgetUse, LetterSummary, PendingWork

MAX_SKEW_S = 60.0
"""The history has the broker's times. With a larger difference, recent failures could seem to be over."""


class ProblemList:
    """Finds the problems in the facts. Call `current` after each poll, so that it can tell how long a symptom lasts."""

    def __init__(self, facts: NetworkFacts) -> None:
        self._facts, self._tracker = facts, ProblemTracker()
        self._polled_s = 0.0  # the time of the last call at which all sources had been polled

    def current(self) -> list[Problem]:
        """Return the severe problems first, and among them the newest first. Effects are included."""
        facts, now_s = self._facts, time.time()
        first_look = now_s - self._polled_s > GAP_S
        self._polled_s = now_s if facts.polled else self._polled_s
        known_s = now_s if facts.node.transport.connected else facts.polled_s or now_s
        reports = [replace(each, for_s=each.for_s + known_s - at_s) for each, at_s in facts.fleet.reports.values()]
        services, history = facts.fleet.services.values(), facts.history
        found = collect(facts.broker, services, reports, known_s, self._own_symptoms(known_s), history.details)
        symptoms = map(self._with_absence, _with_further_causes(found))
        return self._tracker.update(symptoms, now_s, first_look=first_look, dismissed=history.dismissed)

    def _with_absence(self, problem: Problem) -> Problem:
        """Attribute unanswered calls and waiting work to the loss of their agent's node."""
        history, agent = self._facts.history, problem.agent
        if problem.kind in ("no_subscriber", "singleton", "entity_unheld"):
            agent = agent or history.durables.get(problem.key.partition("/")[2], "")
        elif problem.kind != "calls" or self._facts.fleet.named(agent):
            return problem
        return replace(problem, causes=(*problem.causes, *causes_of_absence(history, agent, time.time())))

    def _own_symptoms(self, now_s: float) -> Iterator[Problem]:
        """Yield the symptoms in the facts that only the dashboard tracks."""
        facts, history = self._facts, self._facts.history
        yield from expiry_problems(expiries(facts), time.time())
        yield from node_problems(facts.fleet, history, facts.incidents, now_s)
        yield from agent_problems(facts.fleet, history, facts.durable_behaviors, now_s)
        yield from _letters(facts.pending.letters)
        yield from _approvals(facts.pending)
        yield from _budgets(facts.pending.budgets)
        yield from self._blind_spots(
            tuple(each.key for each in server_problems(facts.broker) if each.kind != "replicas")
        )

    def _blind_spots(self, servers: tuple[str, ...]) -> Iterator[Problem]:
        facts, transport = self._facts, self._facts.node.transport
        if not transport.connected:
            refusal = extensions_of(transport).refusal
            expired = facts.node.not_ready == IDENTITY_EXPIRED
            yield Problem(
                key="broker/",
                title="The broker refuses the dashboard" if refusal or expired else "The broker is not reachable",
                since_s=facts.polled_s or 0.0,
                error=str(refusal or f"No server answers at {transport.url}.")[:1000],
                own_remedy="Check the dashboard's credentials." if refusal or expired else "",
                causes=(f"expired/{facts.node.name}",),
            )
        elif errors := {source: error for source, error in facts.errors.items() if source != "Notifications"}:
            yield Problem(
                key="unreadable/",
                title="The dashboard cannot read all facts",
                error="\n".join(f"{source}: {error[:500]}" for source, error in errors.items()),
                causes=servers,
            )
        if error := facts.errors.get("Notifications"):
            yield Problem(key="unreadable/webhook", title="Notifications cannot be posted", error=error)
        if abs(ahead_s := facts.broker.cluster.clock_ahead_s) > MAX_SKEW_S:
            yield Problem(
                key="unreadable/clock",
                title="The dashboard's clock differs from the broker's clock",
                error=f"It is {abs(ahead_s):.0f} s {'ahead' if ahead_s > 0 else 'behind'}.",
                own_remedy="Synchronize the clocks.",
            )


def _with_further_causes(problems: list[Problem]) -> Iterator[Problem]:
    """Let the failures of each exception type explain what the failures of their handler explain."""
    by_handler: dict[str, list[str]] = {}
    for each in problems:
        if each.kind == "failure":
            by_handler.setdefault("/".join(each.key.split("/")[:3]), []).append(each.key)
    for each in problems:
        yield replace(each, causes=tuple(key for cause in each.causes for key in by_handler.get(cause, (cause,))))


def expiries(facts: NetworkFacts) -> list[ExpiryDate]:
    """Return the known expiry dates. What the broker shows now replaces what a node has reported earlier."""
    reports = [entry.details.get("expiries") for entry in facts.history.running.values()]
    reports.append(facts.node.bus.shared(HistoryWriter).expiries())
    reported = (expiry for report in reports for expiry in reported_expiries(report))
    return list({each.node or each.subject: each for each in (*reported, *facts.broker.expiries)}.values())


def _letters(letters: list[LetterSummary]) -> Iterator[Problem]:
    return letter_problems(LetterFailure(each.behavior, each.at_s, with_joiners(each.reason)) for each in letters)


def _approvals(pending: PendingWork) -> Iterator[Problem]:
    for each in pending.calls:
        yield Problem(
            key=f"approval/{each.call.id}",
            title=f"{each.name} waits for the approval {each.call.approval}",
            since_s=pending.calls_since_s[each.call.id],
            view=("approvals", {}),
        )


def _budgets(budgets: list[BudgetUse]) -> Iterator[Problem]:
    groups: dict[tuple[str, str], list[BudgetUse]] = {}
    for use in budgets:
        if use.since_s is not None:
            groups.setdefault((use.owner, use.name), []).append(use)
    for (owner, name), group in groups.items():
        fullest = group[0]
        yield Problem(
            key=f"budget/{owner}/{name}" + "/spent" * (fullest.share >= 1),
            title=f"Budget {name} of {owner} is {'spent' if fullest.share >= 1 else 'nearly spent'}",
            since_s=min(use.since_s or 0.0 for use in group),
            count=len(group),
            error=f"{fullest.share:.0%}: {fullest.spent} for {fullest.per} {fullest.scope}".rstrip(),
            view=("conversations", {}),
        )
