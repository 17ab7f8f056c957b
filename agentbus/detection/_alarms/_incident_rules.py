"""Decide when an incident starts, grows and ends. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from ._machine import FORGET_S, AlarmTable
from ._model import (
    ANOMALY,
    ENDED,
    FLEET,
    GROWN,
    LEARNING,
    NODE,
    SCOPES,
    SEVERAL,
    SILENT,
    STARTED,
    IncidentRecord,
    StreamState,
    Subject,
)

WORSE = 2.0
"""An incident has worsened if a severity is this many times the reported severity."""
WORSE_AT_START = 4.0
"""The factor for a new alarm, whose severity comes from few readings."""
WORSE_ELSEWHERE, SEVERE = 4.0, 0.5
"""The factor and the least severity for further nodes, which often just follow the worst node by a few readings."""
REPLACEMENT_S = 900.0
"""How long an incident waits for the replacements of its nodes, while other nodes show that the metric is normal."""
UNDECIDED_S = 86_400.0
"""How long an incident stays open while no node can tell whether it is over."""


def with_reading(incident: IncidentRecord, streams: Mapping[str, StreamState]) -> IncidentRecord:
    """Return the incident with the latest reading of its `value_node`, or else of the most affected node."""

    def rank(node: str) -> tuple[bool, bool, float]:
        return streams[node].kind == incident.kind, node == incident.value_node, abs(streams[node].severity)

    node = max((node for node in incident.nodes if node in streams and streams[node].reading), key=rank, default="")
    return replace(incident, value_node=node, reading=streams[node].reading) if node else incident


def scope_of(kind: str, streams: Mapping[str, StreamState]) -> str:
    """Return the scope of the alarms of one kind.

    The fleet is a majority of the live nodes that could raise such an alarm. Two of three nodes are not enough,
    because one noisy node would then turn the problem of one other node into a problem of the fleet.
    """
    if sum(each.kind == kind for each in streams.values()) < 2:
        return NODE
    kinds = [each.kind for each in streams.values() if not each.node_failed]
    alarms = kinds.count(kind)
    able = len(kinds) if kind == SILENT else sum(each in ("", ANOMALY, kind) for each in kinds)
    is_whole_pair = alarms == able == 2 and len(streams) <= 3
    return FLEET if is_whole_pair or alarms > max(2, able / 2) else SEVERAL


class IncidentRules:
    """Compares the alarms with the reported incidents.

    Args:
        settle_s: How long a change must last before it is reported. The alarms of other nodes arrive meanwhile.
        window_s: The minimum time for which an incident outlasts its scope while some alarms remain.
    """

    def __init__(self, table: AlarmTable, settle_s: float, window_s: float, new_id: Callable[[], str]) -> None:
        self._table, self._settle_s, self._window_s, self._new_id = table, settle_s, window_s, new_id
        self._shrunk_at: dict[Subject, float] = {}

    @property
    def has_changes(self) -> bool:
        return self._table.is_reporter and bool(self._table.pending_since)

    def due(self, now: float, clock_s: float) -> list[IncidentRecord]:
        """Return the changes that this node must report. They are returned again until the table has recorded them."""
        table = self._table
        subjects = table.subjects() if table.is_candidate else set[Subject]()
        self._shrunk_at = {subject: at for subject, at in self._shrunk_at.items() if subject in subjects}
        changes = {
            (subject, change.revision, change.state == ENDED): change
            for subject in sorted(subjects)
            if (change := self._change(subject, now, clock_s))
        }
        has_quorum = bool(changes) and table.is_reporter and table.has_quorum(now)
        table.pending_since = {key: table.pending_since.get(key, now) for key in changes}
        return [
            with_reading(replace(change, id=change.id or self._new_id()), table.streams(change.metric))
            for key, change in changes.items()
            if has_quorum and now - table.pending_since[key] >= self._settle_s
        ]

    def _change(self, subject: Subject, now: float, clock_s: float) -> IncidentRecord | None:
        metric, kind = subject
        streams, known = self._table.streams(metric), self._table.incidents.get(subject)
        nodes = {node for node, each in streams.items() if each.kind == kind}
        scope, shrunk_at = scope_of(kind, streams), self._shrunk_at.pop(subject, now)
        severities = {node: each.severity for node, each in sorted(streams.items()) if each.kind in ("", kind)}
        rise, fall = (tuple(size for size, _ in _by_scope(severities, sign)) for sign in (1, -1))
        if known is None or known.state == ENDED:
            # The webhook treats a quick return as the same problem, unless the number of escalations has changed.
            is_worse = known is not None and bool(nodes.difference(known.nodes) or _worsened_node(known, severities))
            return IncidentRecord(
                revision=known.revision + 1 if known else 1,
                id="",
                metric=metric,
                kind=kind,
                state=STARTED,
                scope=scope,
                nodes=tuple(sorted(nodes)),
                watchers=len(streams),
                started_s=clock_s,
                escalations=known.escalations + is_worse if known else 0,
                rise=rise,
                fall=fall,
            )
        ended = replace(known, revision=known.revision + 1, state=ENDED)
        growth = SCOPES.index(scope) - SCOPES.index(known.scope)
        if nodes.isdisjoint(known.nodes) and any(_has_recovered(known, streams.get(node)) for node in known.nodes):
            return ended
        if not nodes:  # The affected nodes have stopped or restarted, which repairs nothing by itself.
            self._shrunk_at[subject] = shrunk_at
            is_recent_failure = kind == SILENT and known.reading is None and clock_s - known.started_s < FORGET_S
            if is_recent_failure and not all(map(self._table.knows, known.nodes)):
                return None
            return ended if now - shrunk_at >= _patience_s(known, streams) else None
        rise, fall = (_without_gaps(*sizes, known, streams) for sizes in ((rise, known.rise), (fall, known.fall)))
        affected = tuple(sorted(nodes.union(known.nodes)))
        changed = replace(ended, state=known.state, nodes=affected, watchers=max(len(streams), len(affected)))
        if growth > 0:
            changed = replace(changed, state=GROWN, scope=scope, value_node="")
        if node := _worsened_node(known, severities):
            return replace(
                changed, state=GROWN, escalations=known.escalations + 1, rise=rise, fall=fall, value_node=node
            )
        if growth < 0 and _has_shrunk(known, streams):
            # The nodes recover one after another. A node that does not recover gets an incident of its own, because it
            # would otherwise keep this incident open, and hide the next one.
            self._shrunk_at[subject] = shrunk_at
            hold_s = max(self._window_s, *(streams[node].hold_s for node in nodes))
            return ended if now - shrunk_at >= hold_s else None
        # An improvement is recorded without an event, so that a relapse is reported.
        has_improved = any(WORSE * new < old for new, old in zip(rise + fall, known.rise + known.fall, strict=True))
        has_changed = growth > 0 or has_improved or affected != known.nodes
        return replace(changed, rise=rise, fall=fall) if has_changed else None


def _is_undecided(state: StreamState) -> bool:
    """A new stream gets a reading when it has found that an open incident does not affect it."""
    return state.kind == LEARNING and state.reading is None


def _has_recovered(known: IncidentRecord, state: StreamState | None) -> bool:
    return state is not None and state.kind != known.kind and not state.node_failed and not _is_undecided(state)


def _patience_s(known: IncidentRecord, streams: Mapping[str, StreamState]) -> float:
    """Return how long an incident outlasts its nodes."""
    if known.kind == SILENT and known.reading is None:  # Its nodes had failed, and are forgotten now.
        return 0.0
    live = [each for each in streams.values() if not each.node_failed]
    if not live or any(map(_is_undecided, live)):
        return UNDECIDED_S
    has_replacement = any(each.kind == LEARNING for each in live)
    return 0.0 if has_replacement else REPLACEMENT_S


def _has_shrunk(known: IncidentRecord, streams: Mapping[str, StreamState]) -> bool:
    """Return whether recoveries have narrowed the scope. Nodes that join, leave or restart do not narrow it."""
    recovered = sum(_has_recovered(known, streams.get(node)) for node in known.nodes)
    remaining = len(known.nodes) - recovered
    return recovered > 0 and remaining <= (max(2, known.watchers / 2) if known.scope == FLEET else 1)


def _without_gaps(
    sizes: tuple[float, ...], reported: tuple[float, ...], known: IncidentRecord, streams: Mapping[str, StreamState]
) -> tuple[float, ...]:
    """Keep the reported deviation of each scope that lacks nodes. A node that restarts has not improved."""
    witnesses = sum(
        each.kind == known.kind or (node in known.nodes and _has_recovered(known, each))
        for node, each in streams.items()
    )
    ranks = _ranks(sum(each.kind in ("", known.kind) for each in streams.values()))
    return tuple(
        new if rank < witnesses else max(new, old) for rank, new, old in zip(ranks, sizes, reported, strict=True)
    )


def _ranks(nodes: int) -> tuple[int, ...]:
    """Return the rank of the node that completes each scope."""
    return 0, 1, max(2, nodes // 2)


def _by_scope(severities: Mapping[str, float], sign: int) -> list[tuple[float, str]]:
    """Return the deviation in one direction that each scope has reached, and a node with that deviation."""
    ranked = sorted(((max(0.0, sign * severity), node) for node, severity in severities.items()), reverse=True)
    return [ranked[rank] if rank < len(ranked) else (0.0, "") for rank in _ranks(len(ranked))]


def _worsened_node(known: IncidentRecord, severities: Mapping[str, float]) -> str:
    """Return the node that deviates most among those that are much worse than reported, or an empty string."""
    worse: list[str] = []
    for sign, reported in ((1, known.rise), (-1, known.fall)):
        for node, severity in severities.items():
            if sign * severity > (WORSE if node in known.nodes else WORSE_AT_START) * reported[0]:
                worse.append(node)
        # One node's outage must not hide the outage of several nodes, or of the fleet.
        for (size, node), earlier in zip(_by_scope(severities, sign), reported, strict=True):
            if size > max(SEVERE, WORSE_ELSEWHERE * earlier):
                worse.append(node)
    return max(worse, key=lambda node: abs(severities[node]), default="")
