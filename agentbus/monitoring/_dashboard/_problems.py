"""Decide what is wrong now. The first view and the notifications both use this list. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from ._fleet import TREND_S, Fleet
from ._history_index import QUIET_S, HistoryIndex, error_of
from ._incidents import Incidents
from ._pending import BudgetUse, LetterSummary, PendingWork

RETRIES = 3
"""After this many failures, retried work is a problem before `TREND_S` has passed."""

_SERIES = {
    "failure": ("Failing", "{agent}.{place} fails", "failure"),
    "restart": ("Restarting", "{agent} was restarted", "restart"),
    "tool_failure": ("Tool", "Tool {place} of {agent} fails", "failure"),
    "model_failure": ("Model", "Model {place} of {agent} fails", "failure"),
    "crash": ("Crashed", "Node {agent} started again without an orderly stop", "time"),
}
"""The label, the title and the unit for each kind of series."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that needs attention.

    Attributes:
        key: Stays the same while the problem lasts.
        count, unit: How often it has occurred, or how much it affects.
        error, stack: The latest error.
        view: The name and the parameters of the view with the details.
        dismissible: Whether the problem may never end by itself.
    """

    key: str
    kind: str
    title: str
    since_s: float
    count: int
    unit: str
    view: tuple[str, dict[str, str]]
    error: str = ""
    stack: str = ""
    agent: str = ""
    severe: bool = True
    dismissible: bool = False

    @property
    def amount(self) -> str:
        return f"{self.count:,} {self.unit}{'s' * (self.count != 1)}"


def find_problems(
    fleet: Fleet,
    history: HistoryIndex,
    incidents: Incidents,
    pending: PendingWork,
    durable_behaviors: dict[str, tuple[str, str]],
    now_s: float,
) -> list[Problem]:
    """Return the severe problems first, and among them the newest first."""
    found = [
        *_nodes(fleet, history, incidents),
        *_agents(fleet, history, now_s),
        *_queues(fleet, history, durable_behaviors, now_s),
        *_letters(pending.letters),
        *_approvals(pending),
        *_budgets(pending.budgets),
    ]
    return sorted(found, key=lambda problem: (not problem.severe, -problem.since_s))


def _nodes(fleet: Fleet, history: HistoryIndex, incidents: Incidents) -> Iterator[Problem]:
    vanished = set[str]()
    for node, started in history.running.items():
        if silence := fleet.vanished(node, started.epoch):
            vanished.add(node)
            yield Problem(
                key=f"vanished/{node}",
                kind="Vanished",
                title=f"Node {node} has vanished",
                since_s=silence.since_s,
                count=silence.misses,
                unit="unanswered round",
                error="The node has started, has not stopped, and does not answer.",
                view=("nodes", {}),
                dismissible=True,
            )
    answering = {node for node, _ in fleet.nodes()}
    for node, incident in incidents.nodes.items():
        if incident.open and node not in vanished and (node in answering or not history.sequence):
            yield Problem(
                key=f"fault/{node}",
                kind="Fault",
                title=f"Node {node} has a fault: {incident.kind}",
                since_s=incident.since_s,
                count=max(len(step.by) for step in incident.steps),
                unit="report",
                error=incident.reason,
                view=("nodes", {}),
            )


def _agents(fleet: Fleet, history: HistoryIndex, now_s: float) -> Iterator[Problem]:
    given_up = set[tuple[str, str]]()
    for (node, agent), entry in history.given_up.items():
        # The agent is back if it answers on its node, or on a node that started later.
        later = (fleet.at_s or 0.0) > entry.at_s
        if any(
            (later and each.node == node) or (each.started and each.started.timestamp() > entry.at_s)
            for each in fleet.named(agent)
        ):
            continue
        given_up.add((node, agent))
        restarts = history.series.get(("restart", agent, ""))
        yield Problem(
            key=f"given_up/{node}/{agent}",
            kind="Given up",
            title=f"{agent} was given up on node {node}",
            since_s=entry.at_s,
            count=1 + (restarts.count if restarts else 0),
            unit="failure",
            error=error_of(entry),
            stack=entry.stack,
            agent=agent,
            view=("agent", {"name": agent}),
            dismissible=True,
        )
    answering = fleet.nodes()
    for (kind, agent, place), series in history.series.items():
        latest, crash = series.latest, kind == "crash"
        if kind not in _SERIES or series.count < 1 or now_s - latest.at_s > QUIET_S:
            continue
        if (latest.node, latest.epoch) in answering if crash else (latest.node, agent) in given_up:
            continue
        label, title, unit = _SERIES[kind]
        yield Problem(
            key=f"{kind}/{agent}/{place}",
            kind=label,
            title=title.format(agent=agent[:200], place=place[:200]).replace(". fails", " fails"),
            since_s=series.since_s,
            count=series.count,
            unit=unit,
            error=error_of(latest),
            stack=latest.stack,
            agent="" if crash else agent,
            view=("history", {"q": agent}) if crash else ("agent", {"name": agent}),
            severe=not crash,
        )


def _queues(
    fleet: Fleet, history: HistoryIndex, behaviors: dict[str, tuple[str, str]], now_s: float
) -> Iterator[Problem]:
    measured_s = fleet.at_s or now_s
    for (kind, name), trend in fleet.queues.items():
        view = ("agent", {"name": trend.agent})
        if trend.retrying_since_s is not None:
            place = behaviors.get(name, ("", ""))
            found = [series for each in ("failure", "refusal") if (series := history.series.get((each, *place)))]
            series = max(found, key=lambda each: each.latest.at_s, default=None)
            if measured_s - trend.retrying_since_s >= TREND_S or (series and series.count >= RETRIES * trend.retrying):
                yield Problem(
                    key=f"retried/{name}",
                    kind="Retried",
                    title=f"{trend.agent} retries the work of {name} again and again",
                    since_s=min(trend.retrying_since_s, series.since_s if series else now_s),
                    count=trend.retrying,
                    unit="event",
                    error=error_of(series.latest) if series else "",
                    stack=series.latest.stack if series else "",
                    agent=trend.agent,
                    view=view,
                    severe=False,
                )
        if trend.grows(measured_s):
            yield Problem(
                key=f"backlog/{kind}/{name}",
                kind="Backlog",
                title=f"The backlog of {name} grows",
                since_s=trend.since_s,
                count=trend.waiting,
                unit="waiting message",
                agent=trend.agent,
                view=view,
                severe=False,
            )


def _letters(letters: list[LetterSummary]) -> Iterator[Problem]:
    groups: dict[str, list[LetterSummary]] = {}
    for letter in letters:
        groups.setdefault(letter.behavior, []).append(letter)
    for behavior, group in groups.items():
        yield Problem(
            key=f"dead/{behavior}",
            kind="Dead letters",
            title=f"{behavior} has dead letters",
            since_s=group[0].at_s,
            count=len(group),
            unit="letter",
            error=group[-1].reason,
            view=("dead-letters", {}),
            severe=False,
        )


def _approvals(pending: PendingWork) -> Iterator[Problem]:
    for each in pending.calls:
        yield Problem(
            key=f"approval/{each.call.id}",
            kind="Approval",
            title=f"{each.name} waits for the approval {each.call.approval}",
            since_s=pending.calls_since_s[each.call.id],
            count=1,
            unit="call",
            view=("approvals", {}),
            severe=False,
        )


def _budgets(budgets: list[BudgetUse]) -> Iterator[Problem]:
    groups: dict[tuple[str, str], list[BudgetUse]] = {}
    for use in budgets:
        if use.since_s is not None:
            groups.setdefault((use.owner, use.name), []).append(use)
    for (owner, name), group in groups.items():
        fullest = group[0]
        yield Problem(
            key=f"budget/{owner}/{name}",
            kind="Budget",
            title=f"Budget {name} of {owner} is {fullest.share:.0%} spent",
            since_s=min(use.since_s or 0.0 for use in group),
            count=len(group),
            unit="account",
            error=f"{fullest.spent} for {fullest.per} {fullest.scope}".rstrip(),
            view=("conversations", {}),
            severe=fullest.share >= 1,
        )
