"""Find the nodes that have vanished, crash, or have a fault. This module does no I/O.

The history shows which nodes should run. Such a node has vanished if it does not answer, and has crashed if a
successor has started. A successor has the same name, or names the node as killed in its ``started`` entry. Crash loops
are named after the program, and a program is named after the first agent that it hosts.
"""

from __future__ import annotations

from collections.abc import Iterator

from ..._inspection._problem_tracking import Problem
from ..._lowlevel.telemetry import HistoryEntry
from ..._support._storage_defaults import HUB
from ..._support._subjects import node_of
from ._fleet import Fleet
from ._history_index import QUIET_S, HistoryIndex, detail_text, started_agents
from ._incidents import Incidents

CRASH_LOOP = 3
"""This many crashes of one program are a crash loop."""
PATIENCE_S = 25.0
"""A node at a site, or one that has just crashed, is reported after this many seconds. A lost uplink or a crash loop is
then found first."""
NODES: tuple[str, dict[str, str]] = ("nodes", {})


def node_problems(fleet: Fleet, history: HistoryIndex, incidents: Incidents, now_s: float) -> Iterator[Problem]:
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


def causes_of_absence(history: HistoryIndex, agent: str, now_s: float) -> tuple[str, ...]:
    """Return the keys of the problems that would explain why an agent does not run."""
    entry = history.hosts.get(agent)
    if entry is None:
        return ()
    keys = f"given_up/{entry.node}/{agent}", f"crash_loop/{_program(entry)}", f"vanished/{entry.node}"
    return *keys, f"restart/{agent}/", f"crash/{history.first_name(entry.node, now_s)}/"


def lost_agents(fleet: Fleet, history: HistoryIndex, node: str) -> list[str]:
    """Return the agents of a silent node's last answer, or else the agents with which it has started."""
    if (entry := history.running.get(node)) is None:
        return []
    silence = fleet.silent.get((node, entry.epoch))
    return silence.agents if silence and silence.agents else started_agents(entry)


def _program(entry: HistoryEntry) -> str:
    return next(iter(started_agents(entry)), node_of(entry.node))


def _crashes(fleet: Fleet, history: HistoryIndex, vanished: dict[str, HistoryEntry], now_s: float) -> Iterator[Problem]:
    answering, down = fleet.nodes(), {history.first_name(node, now_s) for node in vanished}
    loops: dict[str, tuple[float, int, str]] = {}  # the start, the number of crashes and a host, by program
    for (kind, node, _), series in history.series.items():
        latest = series.latest
        if kind != "crash" or series.count < 1 or now_s - latest.at_s > QUIET_S or (node, latest.epoch) in answering:
            continue
        if (count := series.count + (node in down)) >= CRASH_LOOP:
            since_s, before, host = loops.get(_program(latest), (series.since_s, 0, detail_text(latest, "host")))
            loops[_program(latest)] = min(since_s, series.since_s), before + count, host
        yield Problem(
            key=f"crash/{node}/",
            title=f"Node {node} started again without an orderly stop",
            since_s=series.since_s,
            count=series.count,
            view=("history", {"q": node}),
            causes=(f"crash_loop/{_program(latest)}",),
        )
    for program, (since_s, count, host) in loops.items():
        yield Problem(
            key=f"crash_loop/{program}",
            title=f"The process of {program} keeps crashing",
            since_s=since_s,
            count=count,
            error=f"Host: {host}" * bool(host),
            view=("history", {"q": program}),
        )
    for node, entry in vanished.items():
        if silence := fleet.vanished(node, entry.epoch):
            site, facts = detail_text(entry, "site"), {"Host": detail_text(entry, "host")}
            crashed = ("crash", history.first_name(node, now_s), "") in history.series
            facts["Agents"] = ", ".join(started_agents(entry)[:10])
            yield Problem(
                key=f"vanished/{node}",
                title=f"Node {node} has vanished",
                since_s=silence.since_s,
                after_s=0.0 if silence.observed else max(silence.answered_s, entry.at_s),
                count=silence.misses,
                error="\n".join(f"{name}: {text}" for name, text in facts.items() if text),
                view=("history", {"q": node}),
                own_for_s=PATIENCE_S if crashed or site not in ("", HUB) else 0.0,
                causes=(f"uplink/{site}", f"expired/{node_of(node)}", f"crash_loop/{_program(entry)}"),
            )
