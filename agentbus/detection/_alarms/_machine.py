"""Spread the alarms of all nodes, and the reported incidents, by anti-entropy gossip. This module does no I/O.

In each round, a node compares a hash of its table with a random other node. Only if the hashes differ do the two
nodes exchange their versions, and then the newer entries. The traffic of a calm fleet therefore does not depend on
the number of nodes or metrics.

The live node with the smallest name reports the incidents. Before it reports, it exchanges tables with all nodes, and
half of them must name the same reporter. If nodes seem to have failed, they must also name the same failed nodes. A
node that was cut off or has just started thus learns what has been reported, and reports nothing from an outdated view.

A deployment changes the member list all the time, so the nodes need not agree on the other members. The next nodes in
line also time the pending changes, and pass them to a new reporter.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from hashlib import blake2b
from itertools import islice

from ... import _upward as upward
from ._model import ENDED, KINDS, SILENT, ChangeKey, IncidentRecord, NodeEntry, Packet, StreamState, Subject, Version

CUT_OFF_S = 300.0
"""How long a failed node counts towards the size of the fleet. After that, the survivors report without a majority."""
ESTABLISHED_S = 30.0
"""A node that joins an established fleet, and fails within this time, does not count towards the size of the fleet.
Otherwise, one container that keeps crashing under new names would add up to a failed majority."""
FORGET_S = 3600.0
"""How long the streams of a failed node count as silent."""
CONFIRMED_ROUNDS = 6
"""For how many rounds an answer confirms the reporter and the failed nodes."""
CANDIDATES = 4
"""The number of nodes that time the pending changes, including the reporter."""
JOINING_S = 3.0
"""A new node's entry can arrive before the node is a member. For this long, the node does not count as failed."""
MAX_PENDING = 500
"""The limit for the pending changes in a packet."""
MAX_UNWATCHED = 100
"""How many ended incidents are stored for metrics that no node watches any more."""
HANDLERS = "handlers"
"""The metric that is silent if a node with watched handlers fails. The metrics below it then raise no incidents."""
PACKET_BYTES = 200_000
"""The approximate limit for the entries of a packet, and for its incidents. Later exchanges carry the rest."""


class AlarmTable:
    """One node's copy of the fleet's alarms and incidents.

    Attributes:
        incidents: The latest incident of each subject.
        pending_since: When each unreported change was first seen. `IncidentRules` renews it in each round.
    """

    def __init__(self, name: str, life: int, rng: upward.Random) -> None:
        self._name, self._rng = name, rng
        self._entries = {name: NodeEntry((life, 0), {})}
        self.incidents: dict[Subject, IncidentRecord] = {}
        self.pending_since: dict[ChangeKey, float] = {}
        self._now = 0.0  # the time of the last call of `set_members`
        self._live = {name}
        self._candidates = [name]
        self._joining_until: dict[str, float] = {}
        self._view = b""  # a hash of the reporter and the failed nodes
        self._unreachable: set[str] = set()  # the nodes that were absent while this node had no majority
        self._digest = b""  # Empty after a change.
        self._absent_since: dict[str, float] = {}
        self._reported_absent: set[str] = set()
        self._known_since: dict[str, float] = {}
        self._confirmed: dict[str, int] = {}
        self._round = 0

    @property
    def reporter(self) -> str:
        return self._candidates[0]

    @property
    def is_reporter(self) -> bool:
        return self._name == self.reporter

    @property
    def is_candidate(self) -> bool:
        return self._name in self._candidates

    @property
    def may_be_cut_off(self) -> bool:
        return self._unconfirmed_failures(self._now) > 0

    def has_quorum(self, now: float) -> bool:
        """Return whether half of the fleet has just confirmed this node's view."""
        failed = self._unconfirmed_failures(now)
        return (
            2 * (1 + sum(map(self._has_confirmed, self._live))) >= len(self._live) + len(self._joining_until) + failed
        )

    def knows(self, node: str) -> bool:
        """Return whether a node has an entry. After a restart of all survivors, a failed node has none."""
        return node in self._entries

    def metrics(self) -> set[str]:
        return {metric for entry in self._entries.values() for metric in entry.metrics}

    def streams(self, metric: str) -> dict[str, StreamState]:
        """Return the state of a metric on each node that watches it."""
        return {
            node: entry.metrics[metric] if self._is_present(node) else StreamState(SILENT, node_failed=True)
            for node, entry in self._entries.items()
            if metric in entry.metrics
        }

    def subjects(self) -> set[Subject]:
        """Return the subjects that have an alarm or an open incident."""
        return {subject for subject, each in self.incidents.items() if each.state != ENDED} | {
            (metric, state.kind if self._is_present(node) else SILENT)
            for node, entry in self._entries.items()
            for metric, state in entry.metrics.items()
            if (state.kind in KINDS if self._is_present(node) else not metric.startswith(f"{HANDLERS}/"))
        }

    def set_own(self, metrics: Mapping[str, StreamState]) -> None:
        if metrics != self._entries[self._name].metrics:
            self._revise(self._name, metrics)

    def set_members(self, nodes: Iterable[str], now: float) -> None:
        self._now = now
        self._known_since = {node: self._known_since.get(node, now) for node in self._entries}
        if (live := {*nodes, self._name}) != self._live:
            self._confirmed = {node: at for node, at in self._confirmed.items() if node in live}
            self._live = live
            self._candidates = sorted(live)[:CANDIDATES]
        self._joining_until = {node: at for node, at in self._joining_until.items() if now < at and node not in live}
        absent = (node for node in self._entries if not self._is_present(node))
        self._absent_since = {node: self._absent_since.get(node, now) for node in absent}
        # A majority has confirmed these failures, so they do not suggest that this node is cut off.
        silent = (each.nodes for each in self.incidents.values() if each.kind == SILENT and each.state != ENDED)
        self._reported_absent = self._absent_since.keys() & self._reported_absent.union(*silent)
        for node, since in list(self._absent_since.items()):
            if now - since >= FORGET_S and self._entries[node].metrics:
                self._revise(node, {})  # The empty entry keeps gossip from bringing the old entry back.
            if now - since >= 2 * FORGET_S:
                del self._entries[node], self._absent_since[node]
        self._update_view(now)

    def leave(self) -> list[tuple[str, Packet]]:
        """Announce to all nodes that this node watches nothing any more."""
        self._revise(self._name, {})
        packet = replace(self._packet(4, self._round), entries={self._name: self._entries[self._name]})
        return [(node, packet) for node in sorted(self._live - {self._name})]

    def record(self, incident: IncidentRecord) -> None:
        known = self.incidents.get(incident.subject)
        if known is None or incident > known:
            self.incidents[incident.subject] = incident
            self._digest = b""

    def start_round(self, *, confirm: bool) -> list[tuple[str, Packet]]:
        """Open an exchange with a random node. With `confirm`, also ask all nodes that have not answered recently."""
        self._round += 1
        others = sorted(self._live - {self._name})
        chosen = self._rng.choice(others) if others else ""
        packet = self._packet(1, self._round)
        if confirm:
            packet = replace(packet, reporter=self.reporter)
        return [(node, packet) for node in others if node == chosen or (confirm and not self._has_confirmed(node))]

    def receive(self, packet: Packet) -> Packet | None:
        """Merge a packet, and return the reply."""
        for incident in packet.incidents:
            self.record(incident)
        for node, entry in packet.entries.items():
            if node not in self._entries and node not in self._live:
                self._meet(node, packet.absent_s.get(node))
            self._merge(node, entry)
        if packet.step == 2 and packet.round <= self._round:
            self._note_confirmation(packet)
        reply = self._packet(packet.step + 1, packet.round)
        if packet.step == 1 and packet.reporter:
            pending = {key: self._now - since for key, since in islice(self.pending_since.items(), MAX_PENDING)}
            reply = replace(reply, reporter=self.reporter, pending=pending)
        if reply.digest == packet.digest or packet.step == 4:
            return reply if packet.step == 1 else None
        if packet.step < 3:
            versions = {node: entry.version for node, entry in self._entries.items()}
            reply = replace(reply, versions=versions, incidents=self._some_incidents())
        if packet.step == 1:
            return reply
        entries = self._newer_than(packet.versions)
        absent_s = {node: self._now - since for node, since in self._absent_since.items() if node in entries}
        return replace(reply, entries=entries, absent_s=absent_s)

    def _update_view(self, now: float) -> None:
        failed = {node for node in self._absent_since if self._entries[node].metrics}
        if (view := _hash([f"reporter {self.reporter}", *failed])) != self._view:
            self._view = view
            self._confirmed.clear()
        # After a partition, the nodes return one by one. What this node saw without them must settle again.
        if not self._unreachable.isdisjoint(self._live):
            self.pending_since.clear()
        is_minority = self._unconfirmed_failures(now) > len(self._live)
        self._unreachable = failed if is_minority else self._unreachable & failed

    def _meet(self, node: str, absent_s: float | None) -> None:
        """Note a node that is no member. A failure keeps its age, or a fleet of young nodes would never forget it."""
        if absent_s is not None:
            self._absent_since[node] = self._now - min(absent_s, FORGET_S)
        else:
            self._joining_until[node] = self._now + JOINING_S

    def _note_confirmation(self, packet: Packet) -> None:
        is_routine = packet.reporter == self._name and not self.may_be_cut_off
        if is_routine or packet.members == self._view:
            self._confirmed[packet.source] = packet.round
            for key, lasted_s in packet.pending.items():
                self.pending_since[key] = min(self.pending_since.get(key, self._now), self._now - lasted_s)

    def _is_present(self, node: str) -> bool:
        return node in self._live or node in self._joining_until

    def _unconfirmed_failures(self, now: float) -> int:
        absent = (each for each in self._absent_since.items() if each[0] not in self._reported_absent)
        return sum(now - since < CUT_OFF_S for node, since in absent if self._counts_as_failure(node, since))

    def _counts_as_failure(self, node: str, absent_since: float) -> bool:
        """Return whether the absence of a node suggests that this node is cut off."""
        started, joined = (self._known_since.get(each, self._now) for each in (self._name, node))
        is_short_lived = joined - started >= ESTABLISHED_S > absent_since - joined
        return bool(self._entries[node].metrics) and not is_short_lived

    def _has_confirmed(self, node: str) -> bool:
        return node in self._confirmed and self._round - self._confirmed[node] <= CONFIRMED_ROUNDS

    def _revise(self, node: str, metrics: Mapping[str, StreamState]) -> None:
        life, revision = self._entries[node].version
        # A removal by another node gets an odd number, so that it never ties with a change by the node itself.
        revision = (revision | 1) + (node == self._name)
        self._entries[node], self._digest = NodeEntry((life, revision), metrics), b""

    def _merge(self, node: str, entry: NodeEntry) -> None:
        known = self._entries.get(node)
        if known is not None and entry.version <= known.version:
            return
        self._entries[node], self._digest = entry, b""
        if known is not None and node == self._name:  # The others have given this node up, so it refutes that.
            self._revise(node, known.metrics)

    def _packet(self, step: int, number: int) -> Packet:
        if not self._digest:
            self._forget_incidents()
            versions = [f"{node} {entry.version}" for node, entry in self._entries.items() if entry.metrics]
            self._digest = _hash([*versions, *(f"{each.id} {each.revision}" for each in self.incidents.values())])
        return Packet(source=self._name, step=step, round=number, members=self._view, digest=self._digest)

    def _forget_incidents(self) -> None:
        """Drop the oldest ended incidents of metrics that no node watches. The others outvote outdated copies."""
        if len(self.incidents) > MAX_UNWATCHED:
            watched = self.metrics()
            unwatched = [each for each in self.incidents.values() if each.state == ENDED and each.metric not in watched]
            for each in sorted(unwatched, key=lambda each: (each.started_s, each.id))[:-MAX_UNWATCHED]:
                del self.incidents[each.subject]

    def _newer_than(self, versions: Mapping[str, Version]) -> dict[str, NodeEntry]:
        found: dict[str, NodeEntry] = {}
        size = 0
        for node, entry in self._entries.items():
            if size < PACKET_BYTES and (entry.version > versions[node] if node in versions else entry.metrics):
                found[node] = entry
                size += sum(
                    len(metric.encode()) + (60 if each.reading else 24) for metric, each in entry.metrics.items()
                )
        return found

    def _some_incidents(self) -> list[IncidentRecord]:
        known = list(self.incidents.values())
        size = sum(165 + len(each.metric + each.value_node) + len(", ".join(each.nodes)) for each in known)
        return known if size <= PACKET_BYTES else self._rng.sample(known, 1 + len(known) * PACKET_BYTES // size)


def _hash(lines: Iterable[str]) -> bytes:
    return blake2b("\n".join(sorted(lines)).encode(), digest_size=8).digest()
