"""Merge the problems that nodes report themselves, and link them to their effects. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from statistics import mode

from ..runtime._discovery_protocol import NodeProblem
from ._problem_tracking import Problem

MAX_LINES = 10
_REMEDIES = {
    "NoResponders": "Start the agent, or correct the name that the caller uses.",
    "NoBids": "Start an agent that bids for this job. agentbus why shows the bidders' reasons.",
    "DeadlineExceeded": "Run agentbus handlers {agent} to see where its handlers wait.",
    "SchemaMismatch": "Give the caller and the agent compatible versions of the message types.",
    "Busy": "Raise the agent's concurrency, or start more copies of the agent.",
    "HandlerFailed": "Fix the error that the agent's log shows.",
    "stuck": "Run agentbus handlers {agent} to see where it waits. Give that call a timeout, or set stuck_after_s= if "
    "the handler may take this long.",
}
_LIBRARY = re.compile(r"[/\\](agentbus|(site|dist)-packages|lib(64)?[/\\]python[\d.]+t?|Lib)[/\\]|^<frozen ")
_AGENTBUS = re.compile(r"[/\\]agentbus[/\\]")
_DELAYS = ("stalled", "backlog", "entity_overdue", "dropped")
"""The kinds of problems that a stuck or blocking handler causes in its own agent."""
_ABSENCES = ("given_up", "singleton", "entity_unheld", "entity_storage", "restart")
_EXPLANATIONS = {
    "DeadlineExceeded": ("blocked", "stuck", *_ABSENCES),
    "Busy": ("blocked", "stuck", *_ABSENCES),
    "HandlerFailed": ("failure", "model_failure", *_ABSENCES),
    "AllFailed": ("failure", "blocked", "stuck"),
    "NoResponders": _ABSENCES,
}
"""The kinds of problems of an agent that explain each outcome at its callers."""
_ALARMS = {"anomaly": "is anomalous", "stuck": "has stopped changing", "silent": "has no readings"}
_SCOPES = {"node": "on one node", "several": "on several nodes", "fleet": "across the fleet"}


def with_reports(
    others: Iterable[Problem],
    reports: Iterable[NodeProblem],
    now_s: float,
    details: Callable[[NodeProblem], tuple[str, str]] = lambda _: ("", ""),
) -> Iterator[Problem]:
    """Yield the other problems and the reported ones. `details` returns the error message and the stack of a report."""
    groups: dict[str, list[NodeProblem]] = {}
    for report in reports:
        groups.setdefault(_key(report), []).append(report)
    problems = [*others, *(_merged(key, group, now_s, *details(group[0])) for key, group in groups.items())]
    problems = _with_failed_nodes(problems, groups)
    keys: dict[tuple[str, str], list[str]] = {}  # by kind and agent
    for each in problems:
        keys.setdefault((each.kind, each.agent), []).append(each.key)
    for key, group in groups.items():
        for report in group:
            keys.setdefault((f"gets {report.outcome}", report.caller), []).append(key)
            keys.setdefault((f"{report.kind} on", report.node), []).append(key)
            if report.kind == "witness":
                keys.setdefault(("does not cosign", report.subject), []).append(key)
    for each in problems:
        kinds, subject = (), each.agent
        if each.kind == "calls":
            outcome = groups[each.key][0].outcome
            kinds = (f"gets {outcome}", "gets NoResponders", "does not cosign", *_EXPLANATIONS.get(outcome, ()))
        elif each.kind in ("failure", "retried"):
            kinds = (f"gets {each.error.partition(':')[0]}",)
        elif each.kind in _DELAYS:
            kinds = "blocked", "stuck"
        elif each.kind in ("vanished", "fault"):
            kinds, subject = ("blocked on", "clock on"), each.key.partition("/")[2]
        elif each.kind == "crash":
            kinds, subject = ("blocked on",), each.key.split("/")[1]
        causes = [key for kind in kinds for key in keys.get((kind, subject), ())] if subject else []
        if each.kind == "calls" and all(("clock on", report.node) in keys for report in groups[each.key]):
            causes = keys["clock on", groups[each.key][0].node]
        yield replace(each, causes=(*causes, *each.causes)) if causes else each


def own_frame(stack: Sequence[str]) -> str:
    """Return the innermost frame outside all libraries. For an installed application, return its handler's frame."""
    own = [frame for frame in stack if not _LIBRARY.search(frame)]
    return own[-1] if own else next((frame for frame in stack if not _AGENTBUS.search(frame)), stack[-1])


def _key(report: NodeProblem) -> str:
    if report.kind == "calls":
        return f"calls/{report.agent or report.subject}/{report.outcome}"
    if report.kind == "incident":
        return f"incident/{report.outcome}/{report.subject}"
    return f"{report.kind}/{report.agent or report.node}/{report.subject}"


def _merged(key: str, group: Sequence[NodeProblem], now_s: float, text: str, stack: str) -> Problem:
    first = group[0]
    if first.kind == "incident":
        return _incident(key, group, now_s)
    agent = first.agent or first.responder
    lines = [*map(_line, group[:MAX_LINES]), text, f"At {own_frame(stack.splitlines())}" if stack else ""]
    return Problem(
        key=key,
        title=_title(first),
        since_s=now_s - max(each.for_s for each in group),
        count=sum(max(1, each.count) for each in group),
        error="\n".join(filter(None, lines)),
        stack=stack,
        agent=agent,
        view=("agent", {"name": agent}) if agent.replace("-", "_").isidentifier() else ("history", {"q": first.kind}),
        own_remedy=_REMEDIES.get(first.outcome or first.kind, "").format(agent=agent or "AGENT"),
    )


def _incident(key: str, group: Sequence[NodeProblem], now_s: float) -> Problem:
    """Every node lists the fleet's incidents, so take the version that most nodes have."""
    usual = mode((each.scope, each.detail) for each in group)
    agreeing = (each for each in group if (each.scope, each.detail) == usual)
    report = max(agreeing, key=lambda each: each.escalations)
    alarm, scope = _ALARMS.get(report.outcome, "has an alarm"), _SCOPES.get(report.scope, "on some nodes")
    return Problem(
        key=key,
        title=f"The metric {report.subject} {alarm} {scope}",
        since_s=now_s - report.for_s,
        count=report.count,
        error=". ".join(filter(None, (report.detail, report.reading))),
        escalations=report.escalations,
        scope=report.scope,
        view=("nodes", {}),
    )


def _with_failed_nodes(problems: Sequence[Problem], groups: Mapping[str, Sequence[NodeProblem]]) -> list[Problem]:
    """Give the silent metrics of failed nodes one common cause, so that they get one notification."""
    by_key = {each.key: each for each in problems}
    silenced: dict[str, list[str]] = {}  # the keys of the incidents, by failed nodes
    for key, group in groups.items():
        if failed := [each.failed_nodes for each in group if each.failed_nodes]:
            silenced.setdefault(mode(failed), []).append(key)
    for names, keys in silenced.items():
        nodes, metrics = names.split(", "), sorted(groups[key][0].subject for key in keys)
        causes = tuple(key for node in nodes for key in (f"vanished/{node}", f"fault/{node}", f"crash/{node}/"))
        # A cause that is reported late must not get a second notification.
        delay_s = max((by_key[key].own_for_s for key in causes if key in by_key), default=0.0)
        common = Problem(
            key=f"incident/failed/{names}",
            title=f"The metrics of the failed node{'s' * (len(nodes) > 1)} {names} have no readings",
            since_s=min(by_key[key].since_s for key in keys),
            count=len(nodes),
            error=f"Metrics: {', '.join(metrics[:MAX_LINES])}" + ", ..." * (len(metrics) > MAX_LINES),
            scope=by_key[keys[0]].scope,
            view=("nodes", {}),
            own_for_s=delay_s,
            causes=causes,
        )
        by_key[common.key] = common
        for key in keys:
            by_key[key] = replace(by_key[key], causes=(common.key, *causes), own_for_s=delay_s)
    return list(by_key.values())


def _title(report: NodeProblem) -> str:
    place = ".".join(filter(None, (report.agent, report.subject)))
    if report.kind == "stuck":
        return f"{place} is stuck"
    if report.kind == "blocked":
        return f"{place or f'Code on node {report.node}'} has blocked the event loop"
    if report.kind == "forked":
        return f"The voter {report.agent} has stopped, because its log has forked"
    if report.kind == "witness":
        return f"The witness {report.subject} does not cosign the log of {report.agent}"
    if report.kind == "audit":
        return f"The audit log of {report.agent} lacks records"
    if report.kind == "board":
        return f"The blackboard {report.agent} is nearly full"
    if report.kind == "clock":
        return f"The clock of node {report.node} differs from the broker's by {report.count:,} s"
    if report.agent:
        return f"Most calls to {report.agent} fail with {report.outcome}"
    responder = f" (last received by {report.responder})" if report.responder else ""
    return f"Most calls of {report.subject}{responder} fail with {report.outcome}"


def _line(report: NodeProblem) -> str:
    if report.kind == "calls":
        return f"Node {report.node}: {report.count:,} of its last {report.calls:,} calls of {report.subject} failed."
    if report.detail:
        return f"Node {report.node}: {report.detail}."
    return f"Node {report.node}." if report.count else f"Node {report.node}: the handler has ended or was cancelled."
