"""Find the agents that fail, fall behind, or lose messages. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime

from ..._inspection._problem_tracking import Problem
from ._fleet import MIN_BACKLOG, TREND_S, Fleet, QueueTrend
from ._history_index import QUIET_S, FailureSeries, HistoryIndex, error_of

RETRIES = 3
"""After this many failures, retried work is a problem before `TREND_S` has passed."""
ABSENT_S = 30.0
"""Calls to an absent agent are a problem when they have failed for this many seconds. A restart ends sooner."""

_TITLES = {
    "failure": "{agent}.{place} fails",
    "restart": "{agent} was restarted",
    "tool_failure": "Tool {place} of {agent} fails",
    "model_failure": "Model {place} of {agent} fails",
    "dropped": "{agent} drops messages",
}
"""The title for each kind of series."""
_SAVES = ("save_when_due", "save_at_the_end")
"""The behaviors of `CheckpointedAgent`, whose names mean nothing to its user."""


def agent_problems(
    fleet: Fleet, history: HistoryIndex, behaviors: dict[str, tuple[str, str]], now_s: float
) -> Iterator[Problem]:
    """`behaviors` has the agent and the behavior of each durable name whose events are being retried."""
    yield from _given_up(fleet, history)
    yield from _failures(history, now_s)
    yield from _queues(fleet, history, behaviors, now_s)
    for name, losses in history.losses.items():
        yield Problem(
            key=f"lost/{name}",
            title=f"Events of {name} were lost",
            since_s=losses.since_s,
            count=max(losses.by_reporter.values()),
            error=f"The last loss was found at {datetime.fromtimestamp(losses.latest_s, UTC):%H:%M:%S} UTC.",
            view=("broker", {}),
            causes=(f"no_subscriber/{name}", f"stalled/{name}", f"at_risk/{name}", f"backlog/durable/{name}"),
        )


def is_internal(behavior: str, description: str) -> bool:
    """Return whether agentbus has added a behavior to an agent for its own use."""
    return behavior in _SAVES or (behavior.startswith("_") and description.partition(" ")[2].startswith("agentbus."))


def _given_up(fleet: Fleet, history: HistoryIndex) -> Iterator[Problem]:
    first: dict[tuple[str, str], str] = {}  # One error on several nodes is one cause.
    for (node, agent), entry in history.given_up.items():
        # The agent is back if it answers on its node, or on a node that started later.
        later = (fleet.at_s or 0.0) > entry.at_s
        if any(
            (later and each.node == node) or (each.started and each.started.timestamp() > entry.at_s)
            for each in fleet.named(agent)
        ):
            continue
        restarts, key = history.series.get(("restart", agent, "")), f"given_up/{node}/{agent}"
        yield Problem(
            key=key,
            title=f"{agent} was given up on node {node}",
            since_s=entry.at_s,
            count=1 + (restarts.count if restarts else 0),
            error=error_of(entry),
            stack=entry.stack,
            agent=agent,
            view=("agent", {"name": agent}),
            causes=(first.setdefault((agent, entry.error_type), key),),
        )


def _failures(history: HistoryIndex, now_s: float) -> Iterator[Problem]:
    current = {key: each for key, each in history.series.items() if now_s - each.latest.at_s <= QUIET_S}
    models = {
        (key[1], each.latest.error_type): "/".join(key) for key, each in current.items() if key[0] == "model_failure"
    }
    for (recorded, agent, place), series in current.items():
        kind, latest = recorded, series.latest
        if kind == "refusal" and latest.error_type == "NoResponders" and ("failure", agent, place) not in current:
            # A handler that keeps calling an absent agent is not refusing a request.
            lasting = series.count >= RETRIES and latest.at_s - series.since_s >= ABSENT_S > now_s - latest.at_s
            kind = "failure" if lasting else kind
        saving = kind == "failure" and place in _SAVES
        # The last save of a singleton times out in each outage of the broker, and its successor loses nothing.
        if kind in _TITLES and series.count > 0 and not (saving and latest.error_type == "TimeoutError"):
            title = "{agent} cannot save its checkpoint" if saving else _TITLES[kind]
            title = title.format(agent=agent[:200], place=place[:200]).replace(". fails", " fails")
            for suffix, part in _parts(kind, series, now_s):
                given_up = f"given_up/{part.latest.node}/{agent}"
                causes = {
                    "failure": (given_up, models.get((agent, part.latest.error_type), "")),
                    "restart": (given_up, f"failure/{agent}/{part.latest.behavior}"),
                    "dropped": (f"backlog/mailbox/{agent}", f"restart/{agent}/"),
                }
                problem = Problem(
                    key=f"{kind}/{agent}/{place}" + f"/{suffix}" * bool(suffix),
                    title=title + f" with {suffix}" * bool(suffix),
                    since_s=part.since_s,
                    latest_s=part.latest.at_s,
                    count=part.count,
                    error=error_of(part.latest),
                    stack=part.latest.stack,
                    agent=agent,
                    view=("agent", {"name": agent}),
                    causes=causes.get(kind, ()),
                )
                yield _with_recovery(problem, series, history.retried_s)


def _parts(kind: str, series: FailureSeries, now_s: float) -> Iterator[tuple[str, FailureSeries]]:
    """Yield a series for each current exception type. The first type has no suffix, so its problem keeps its key."""
    if not kind.endswith("failure") or series.latest.kind == "refusal":
        yield "", series
        return
    for at, (error_type, part) in enumerate(series.causes.items()):
        if now_s - part.latest.at_s <= QUIET_S:
            yield (error_type or "another error") if at else "", part


def _with_recovery(problem: Problem, series: FailureSeries, retried_s: float) -> Problem:
    """Report that a fix has worked. Successes alone do not show that, because a handler may fail only now and then."""
    count = series.successes
    if not count or not (series.redeployed or retried_s > series.latest.at_s):
        return problem
    remedy = (
        f"The handler has succeeded {count:,} time{'s' * (count != 1)} since its last failure. Retry any failed work "
        f"that is left. This problem ends {QUIET_S / 60:.0f} minutes after the last failure."
    )
    return replace(problem, recovered=True, own_remedy=remedy)


def _queues(
    fleet: Fleet, history: HistoryIndex, behaviors: dict[str, tuple[str, str]], now_s: float
) -> Iterator[Problem]:
    measured_s = fleet.at_s or now_s
    for (kind, name), trend in fleet.queues.items():
        view = ("agent", {"name": trend.agent})
        if trend.retrying_since_s is not None:
            place = behaviors.get(name, ("", ""))
            found = [series for each in ("failure", "refusal") if (series := history.series.get((each, *place)))]
            untrusted = history.series.get(("refusal", trend.agent, ""))  # An untrusted event reaches no behavior.
            if untrusted and untrusted.latest.at_s >= trend.retrying_since_s - TREND_S:
                found.append(untrusted)
            series = max(found, key=lambda each: each.latest.at_s, default=None)
            if measured_s - trend.retrying_since_s >= TREND_S or (series and series.count >= RETRIES * trend.retrying):
                yield Problem(
                    key=f"retried/{name}",
                    title=f"{trend.agent} retries the work of {name} again and again",
                    since_s=min(trend.retrying_since_s, series.since_s if series else now_s),
                    count=trend.retrying,
                    error=error_of(series.latest) if series else "",
                    stack=series.latest.stack if series else "",
                    agent=trend.agent,
                    view=view,
                    causes=(f"failure/{place[0]}/{place[1]}",),
                )
        if trend.grows(measured_s):
            # A few failures do not explain a backlog, and must not hide a slow handler.
            restarts = history.series.get(("restart", trend.agent, ""))
            causes = [f"retried/{name}"] * (trend.retrying >= MIN_BACKLOG)
            causes += [f"restart/{trend.agent}/"] * bool(restarts and restarts.count >= RETRIES)
            yield Problem(
                key=f"backlog/{kind}/{name}",
                title=f"The backlog of {name} grows",
                since_s=trend.since_s,
                count=trend.waiting,
                error=_slowest_handler(trend, measured_s - trend.since_s),
                agent=trend.agent,
                view=view,
                causes=(*causes, f"entity_storage/{trend.agent}", f"backlog/mailbox/{trend.agent}"),
            )


def _slowest_handler(trend: QueueTrend, elapsed_s: float) -> str:
    """Describe where the agent's time has gone while its backlog grew. Only finished handlers report their time."""
    name, (count, busy_s) = max(trend.work.items(), key=lambda each: each[1][1], default=("", (0, 0.0)))
    if not count or busy_s < elapsed_s / 10:
        return (
            f"The handlers of {trend.agent} have finished almost no work for {elapsed_s:.0f} s. One of them may hang."
        )
    return (
        f"{trend.agent}.{name} has taken {busy_s / count * 1000:,.0f} ms for each message while the backlog has grown."
    )
