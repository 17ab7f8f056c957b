"""Find the nodes that have vanished, crash, or have a fault. This module does no I/O.

A program that has no fixed node name gets a new name at each start. Crashes are therefore counted by program, and a
program is named after the first agent that it hosts.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

from ..._inspection._problem_tracking import Problem
from ..._lowlevel.telemetry import HistoryEntry
from ..._support._storage_defaults import HUB
from ..._support._subjects import node_of, worker_name, worker_number
from ._fleet import GAP_S, Fleet
from ._history_index import QUIET_S, HistoryIndex, detail_text, started_agents
from ._incidents import Incidents

CRASH_LOOP = 3
"""This many crashes of one program are a crash loop."""
PATIENCE_S = 25.0
"""A node at a site, or one that has just crashed, is reported after this many seconds. A lost uplink or a crash loop is
then found first."""
_GENERATED = re.compile(r"node-\d+-[0-9a-f]+")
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


def causes_of_absence(history: HistoryIndex, agent: str) -> tuple[str, ...]:
    """Return the keys of the problems that would explain why an agent does not run."""
    entry = history.hosts.get(agent)
    if entry is None:
        return ()
    keys = f"given_up/{entry.node}/{agent}", f"crash_loop/{_program(entry)}", f"vanished/{entry.node}"
    return *keys, f"restart/{agent}/", f"crash/{entry.node}/", f"crash/{_lasting_name(entry)}/"


def _program(entry: HistoryEntry) -> str:
    return next(iter(started_agents(entry)), node_of(entry.node))


def _crashes(fleet: Fleet, history: HistoryIndex, vanished: dict[str, HistoryEntry], now_s: float) -> Iterator[Problem]:
    answering, down = fleet.nodes(), {*vanished, *map(_lasting_name, vanished.values())}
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
            crashed = any(("crash", name, "") in history.series for name in (node, _lasting_name(entry)))
            facts["Agents"] = ", ".join(started_agents(entry)[:10])
            yield Problem(
                key=f"vanished/{node}",
                title=f"Node {node} has vanished",
                since_s=silence.since_s,
                count=silence.misses,
                error="\n".join(f"{name}: {text}" for name, text in facts.items() if text),
                view=NODES,
                own_for_s=PATIENCE_S if crashed or site not in ("", HUB) else 0.0,
                causes=(f"uplink/{site}", f"expired/{node_of(node)}", f"crash_loop/{_program(entry)}"),
            )


def count_replaced_nodes(fleet: Fleet, history: HistoryIndex) -> None:
    """Count a vanished node with a generated name as crashed, if its program has started again on the same host."""
    runs: dict[str, list[HistoryEntry]] = {}
    for entry in history.running.values():
        if _GENERATED.fullmatch(node_of(entry.node)) and detail_text(entry, "host"):
            runs.setdefault(_lasting_name(entry), []).append(entry)
    for name, entries in runs.items():
        entries.sort(key=lambda entry: entry.epoch)
        for at, entry in enumerate(entries):
            if (silence := fleet.vanished(entry.node, entry.epoch)) is None:
                continue
            # A copy that started while this node still answered is not its successor.
            after_s = silence.since_s - GAP_S if silence.agents else entry.at_s
            if later := [each for each in entries[at + 1 :] if each.kind == "started" and each.at_s > after_s]:
                del history.running[entry.node]
                history.count(replace(entry, kind="crash", agent=name, at_s=later[0].at_s))


def _lasting_name(entry: HistoryEntry) -> str:
    """Return a name that all runs of a program on one host share."""
    return worker_name(f"{_program(entry)}@{detail_text(entry, 'host')}", worker_number(entry.node))
