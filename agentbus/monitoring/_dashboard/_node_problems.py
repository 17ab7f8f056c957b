"""Find the nodes that have vanished, crash, have a fault, or cannot store. This module does no I/O.

A program that has no fixed node name gets a new name at each start. Crashes are therefore counted by program, and a
program is named after the first agent that it hosts.
"""

from __future__ import annotations

from collections.abc import Iterator

from ..._inspection._problem_tracking import Problem
from ..._subjects import node_of
from ...messaging._realm_event_history import HistoryEntry
from ...messaging._site_placement import HUB
from ._fleet import Fleet
from ._history_index import QUIET_S, HistoryIndex, detail_text, started_agents
from ._incidents import Incidents

CRASH_LOOP = 3
"""This many crashes of one program are a crash loop."""
SITE_S = 25.0
"""A node at a site is reported after this many seconds, so that a lost uplink is found first."""
NODES: tuple[str, dict[str, str]] = ("nodes", {})


def node_problems(
    fleet: Fleet, history: HistoryIndex, incidents: Incidents, servers: tuple[str, ...], now_s: float
) -> Iterator[Problem]:
    """`servers` are the keys of the broker's problems that can keep a node from storing."""
    vanished = {node: entry for node, entry in history.running.items() if fleet.vanished(node, entry.epoch)}
    yield from _crashes(fleet, history, vanished, now_s)
    answering = {node for node, _ in fleet.nodes()}
    for node, incident in incidents.nodes.items():
        if incident.open and node not in vanished and (node in answering or not history.sequence):
            yield Problem(
                key=f"fault/{node}",
                title=f"Node {node} has a fault: {incident.kind}",
                since_s=incident.since_s,
                count=max(len(step.by) for step in incident.steps),
                error=incident.reason,
                view=NODES,
            )
    failing = {each.node: outage for each in fleet.services.values() if (outage := each.outages.get("storage"))}
    longest = max(failing, key=lambda node: failing[node].for_s, default="")
    for node, outage in failing.items():
        yield Problem(
            key=f"cannot_store/{node}",
            title=f"Node {node} cannot store data",
            since_s=(fleet.at_s or now_s) - outage.for_s,
            error=outage.error[:1000],
            view=("broker", {}),
            causes=(*servers, *[f"cannot_store/{longest}"] * (outage.error == failing[longest].error)),
        )


def causes_of_absence(history: HistoryIndex, agent: str) -> tuple[str, ...]:
    """Return the keys of the problems that would explain why an agent does not run."""
    entry = history.hosts.get(agent)
    if entry is None:
        return ()
    keys = f"given_up/{entry.node}/{agent}", f"crash_loop/{_program(entry)}", f"vanished/{entry.node}"
    return *keys, f"restart/{agent}/"


def _program(entry: HistoryEntry) -> str:
    return next(iter(started_agents(entry)), node_of(entry.node))


def _crashes(fleet: Fleet, history: HistoryIndex, vanished: dict[str, HistoryEntry], now_s: float) -> Iterator[Problem]:
    answering = fleet.nodes()
    loops: dict[str, tuple[float, int]] = {}  # the start and the number of crashes, by program
    for (kind, node, _), series in history.series.items():
        latest = series.latest
        if kind != "crash" or series.count < 1 or now_s - latest.at_s > QUIET_S or (node, latest.epoch) in answering:
            continue
        if (count := series.count + (node in vanished)) >= CRASH_LOOP:
            since_s, before = loops.get(_program(latest), (series.since_s, 0))
            loops[_program(latest)] = min(since_s, series.since_s), before + count
        yield Problem(
            key=f"crash/{node}/",
            title=f"Node {node} started again without an orderly stop",
            since_s=series.since_s,
            count=series.count,
            view=("history", {"q": node}),
            causes=(f"crash_loop/{_program(latest)}",),
        )
    replaced = set[str]()
    for program, runs in _runs_under_new_names(vanished).items():
        if now_s - runs[-1].at_s <= QUIET_S:
            loops.setdefault(program, (runs[0].at_s, len(runs)))
        elif fleet.named(program):  # The loop is over, and its node names will never return.
            replaced |= {node_of(entry.node) for entry in runs}
    for program, (since_s, count) in loops.items():
        title, view = f"The process of {program} keeps crashing", ("history", {"q": program})
        yield Problem(key=f"crash_loop/{program}", title=title, since_s=since_s, count=count, view=view)
    for node, entry in vanished.items():
        if node_of(node) not in replaced and (silence := fleet.vanished(node, entry.epoch)):
            site = detail_text(entry, "site")
            yield Problem(
                key=f"vanished/{node}",
                title=f"Node {node} has vanished",
                since_s=silence.since_s,
                count=silence.misses,
                error=f"Its agents: {', '.join(agents[:10])}" if (agents := started_agents(entry)) else "",
                view=NODES,
                own_for_s=SITE_S if site not in ("", HUB) else 0.0,
                causes=(f"uplink/{site}", f"expired/{node_of(node)}", f"crash_loop/{_program(entry)}"),
            )


def _runs_under_new_names(vanished: dict[str, HistoryEntry]) -> dict[str, list[HistoryEntry]]:
    """Return the latest series of starts of each program that has vanished at least `CRASH_LOOP` times."""
    series: dict[str, dict[str, HistoryEntry]] = {}
    for entry in sorted(vanished.values(), key=lambda each: each.at_s):
        if entry.kind == "started":
            runs = series.setdefault(_program(entry), {})
            if runs and entry.at_s - next(reversed(runs.values())).at_s > QUIET_S:
                runs.clear()
            runs[node_of(entry.node)] = entry
    return {program: list(runs.values()) for program, runs in series.items() if len(runs) >= CRASH_LOOP}
