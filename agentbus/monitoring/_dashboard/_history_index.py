"""Summarize the history stream in bounded memory. This module does no I/O.

The stream is the dashboard's only storage. After a restart, reading it again rebuilds this index.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, cast

from ..._inspection._discovery import Service
from ..._lowlevel.telemetry import HistoryEntry, NodeProblem
from ..._support._storage_defaults import HISTORY_S

QUIET_S = 300.0
"""A series of failures ends when none has occurred for this long."""
RECENT = 2000
"""The number of entries in memory. Searches read older entries from the stream."""
MAX_KEYS = 2000
"""The number of series, of agents that were given up, and of conversations."""
MAX_NODES = 20_000
MAX_CAUSES = 10
"""The number of exception types that a series tells apart. Further types count toward the last one."""
FAILURES = ("failure", "refusal", "restart", "given_up", "tool_failure", "model_failure")
REPORTS = ("calls", "stuck", "blocked")
"""The kinds of entries with the details of a problem that a node reports in its discovery replies."""
_ESCAPED_JOINER = re.compile(r"(?<=[^\x00-\x7f])\\u(200[cd])(?=[^\x00-\x7f])")
_WITHOUT_JOINERS = str.maketrans("", "", "\u200c\u200d")


def put_newest[K, V](mapping: dict[K, V], key: K, value: V, limit: int) -> None:
    """Store a value as the newest of a mapping, and drop the oldest value if there are more than `limit`."""
    mapping.pop(key, None)
    mapping[key] = value
    if len(mapping) > limit:
        del mapping[next(iter(mapping))]


def error_of(entry: HistoryEntry) -> str:
    return ": ".join(filter(None, (entry.error_type[:200], with_joiners(entry.text))))


def with_joiners(text: str) -> str:
    """Restore the joiners in words and emoji that `repr` has escaped, as it does in the text of a `KeyError`."""
    return _ESCAPED_JOINER.sub(lambda found: chr(int(found[1], 16)), text)


def detail_text(entry: HistoryEntry, name: str) -> str:
    value = entry.details.get(name)
    return value[:1000] if isinstance(value, str) else ""


def detail_number(entry: HistoryEntry, name: str) -> float:
    value = entry.details.get(name)
    return value if isinstance(value, int | float) and 0 <= value < 1e18 and math.isfinite(value) else 0


def detail_counts(entry: HistoryEntry, name: str) -> dict[str, int]:
    value = entry.details.get(name)
    counts = cast("dict[str, Any]", value) if isinstance(value, dict) else {}
    return {key: count for key, count in counts.items() if isinstance(count, int)}


def matches(entry: HistoryEntry, words: list[str]) -> bool:
    """Return whether the entry contains all these lower-case words. People often type a word without joiners."""
    fields = (entry.kind.replace("_", " "), entry.node, f"{entry.agent}.{entry.behavior}", entry.name, error_of(entry))
    text = " ".join((*fields, entry.stack, *map(_searchable, entry.details.values()))).lower()
    text = text if text.isascii() else text.translate(_WITHOUT_JOINERS)
    return all(word.translate(_WITHOUT_JOINERS) in text for word in words)


def _searchable(detail: object) -> str:
    """Unlike `str`, this does not escape the joiners in the strings of a list or a mapping."""
    return detail if isinstance(detail, str) else json.dumps(detail, ensure_ascii=False)


@dataclass(slots=True)
class FailureSeries:
    """Failures of one kind in one place, without a pause of `QUIET_S`.

    Attributes:
        causes: The part of the series that each exception type has caused, in the order of their first failures.
        handled: For each copy of the agent, the behavior's count of successes after the latest failure, and now.
        redeployed: Whether a copy that started after the latest failure has had a success.
    """

    since_s: float
    count: int
    latest: HistoryEntry
    causes: dict[str, FailureSeries] = field(default_factory=dict[str, "FailureSeries"])
    handled: dict[str, tuple[int, int]] = field(default_factory=dict[str, tuple[int, int]])
    redeployed: bool = False

    @property
    def successes(self) -> int:
        """The number of messages that were certainly handled after the latest failure."""
        return sum(now - first for first, now in self.handled.values())

    def extended(self, entry: HistoryEntry) -> FailureSeries:
        """Return the series with one more entry. After a long pause, that is a new series."""
        if entry.at_s - self.latest.at_s > QUIET_S:
            return FailureSeries(entry.at_s, entry.count, entry)
        return FailureSeries(self.since_s, self.count + entry.count, entry, self.causes)

    def observe(self, copy: Service, asked_s: float) -> None:
        """Note the successes in a copy's reply to a round that began at `asked_s`."""
        counters = copy.counters.get(self.latest.behavior)
        if counters is None or asked_s <= self.latest.at_s:
            return
        is_new = copy.started is not None and copy.started.timestamp() > self.latest.at_s
        first, _ = self.handled.get(copy.id, (0 if is_new else counters.handled, 0))
        put_newest(self.handled, copy.id, (first, counters.handled), MAX_KEYS)
        self.redeployed |= is_new and counters.handled > 0


@dataclass(slots=True)
class Losses:
    """The lost events of one durable name. Each of its nodes counts the same loss, and so does the observer."""

    since_s: float
    latest_s: float = 0.0
    by_reporter: Counter[str] = field(default_factory=Counter[str])


class ReportedExpiry(NamedTuple):
    """An expiry date that a node has written to the history."""

    subject: str
    expires_s: float
    remedy: str
    node: str


def reported_expiries(value: object) -> Iterator[ReportedExpiry]:
    """Parse the ``expiries`` in the details of an entry."""
    for each in cast("list[object]", value)[:10] if isinstance(value, list) else ():
        if isinstance(each, dict):
            entry = HistoryEntry(kind="", details=cast("dict[str, Any]", each))
            subject, remedy, node = (detail_text(entry, name) for name in ("subject", "remedy", "node"))
            yield ReportedExpiry(subject, detail_number(entry, "expires_s"), remedy, node)


def started_agents(entry: HistoryEntry) -> list[str]:
    """Return the agents with which a node has started. A stored entry may lack them."""
    return _detail_names(entry, "agents")


def _detail_names(entry: HistoryEntry, name: str) -> list[str]:
    value = entry.details.get(name)
    return (
        [each[:200] for each in cast("list[object]", value) if isinstance(each, str)] if isinstance(value, list) else []
    )


@dataclass(slots=True)
class TurnTotals:
    """The sum of some ended turns."""

    turns: int = 0
    failed: int = 0
    tool_calls: int = 0
    tokens: float = 0
    cents: float = 0
    last_s: float = 0.0

    @classmethod
    def of(cls, entry: HistoryEntry) -> TurnTotals:
        tokens = detail_number(entry, "input_tokens") + detail_number(entry, "output_tokens")
        calls, failed = sum(detail_counts(entry, "tools").values()), detail_text(entry, "outcome") == "failed"
        return cls(1, int(failed), calls, tokens, detail_number(entry, "cents"), entry.at_s)

    def __add__(self, other: TurnTotals) -> TurnTotals:
        return TurnTotals(
            self.turns + other.turns,
            self.failed + other.failed,
            self.tool_calls + other.tool_calls,
            self.tokens + other.tokens,
            self.cents + other.cents,
            max(self.last_s, other.last_s),
        )


class HistoryIndex:
    """What the dashboard remembers of the history.

    Attributes:
        sequence: The sequence number of the newest entry.
        running: The latest ``started`` or ``running`` entry of each node that should run, by name. A node leaves this
            table only if it stops, is replaced, or is dismissed.
        retired: When each node was replaced under another name, or was dismissed.
        retried_s: When an operator last retried failed work on the page.
        series: By kind, agent, and behavior, tool or model. The kind ``crash`` has a node instead of an agent.
        given_up: By node and agent.
        conversations: By agent and session.
        hosts: The latest ``started`` entry of a node with an agent, by the agent's name.
        durables: The agent that has last started with each durable name.
        losses: By durable name.
        dismissed: When each problem was dismissed, by key.
    """

    def __init__(self) -> None:
        self.sequence = 0
        self.recent: deque[HistoryEntry] = deque(maxlen=RECENT)
        self.running: dict[str, HistoryEntry] = {}
        self.retired: dict[str, float] = {}
        self.retried_s = 0.0
        self.series: dict[tuple[str, str, str], FailureSeries] = {}
        self.given_up: dict[tuple[str, str], HistoryEntry] = {}
        self.conversations: dict[tuple[str, str], TurnTotals] = {}
        self.hosts: dict[str, HistoryEntry] = {}
        self.durables: dict[str, str] = {}
        self.losses: dict[str, Losses] = {}
        self.dismissed: dict[str, float] = {}
        self._reports: dict[tuple[str, ...], HistoryEntry] = {}
        self._first_names: dict[str, str] = {}  # see `first_name`
        self._hours: dict[int, TurnTotals] = {}
        self._restored_ends: list[int] = []
        self._site = ""

    def expect_restores(self, ends: list[int], site: str) -> None:
        """Set the sequence numbers at which restores have cut off the stream, which is stored at `site`."""
        self._restored_ends = ends
        self._site = site

    def add(self, entry: HistoryEntry) -> None:
        """Add the next entry of the stream."""
        if any(self.sequence < end < entry.sequence for end in self._restored_ends):  # The last entry was unreadable.
            self._forget_restored_nodes()
        self.sequence = entry.sequence
        self.recent.append(entry)
        self._apply(entry)
        if entry.sequence in self._restored_ends:
            self._forget_restored_nodes()

    def _forget_restored_nodes(self) -> None:
        """The nodes were stopped for the restore, which has lost their ``stopped`` entries. Other sites still run."""
        self.running = {
            node: entry for node, entry in self.running.items() if detail_text(entry, "site") not in ("", self._site)
        }

    def _apply(self, entry: HistoryEntry) -> None:
        match entry.kind:
            case "started" | "running":
                self._started(entry)
            case "stopped":
                self._stopped(entry)
            case "given_up":
                put_newest(self.given_up, (entry.node, entry.agent), entry, MAX_KEYS)
            case "turn":
                self._turn(entry)
            case "action" if detail_text(entry, "action") == "dismiss":
                self.dismiss(detail_text(entry, "problem"), entry.at_s)
            case "action" if detail_text(entry, "action").startswith("retry"):
                self.retried_s = entry.at_s
            case "lost":
                self._count_loss(entry.name[:200], entry.node, entry.count, entry.at_s)
            case kind if kind in REPORTS:
                key = entry.node, kind, entry.agent, entry.behavior, entry.error_type
                put_newest(self._reports, key, entry, MAX_KEYS)
            case kind if kind in FAILURES:
                self.count(entry)
            case _:
                pass

    def details(self, report: NodeProblem) -> tuple[str, str]:
        """Return the error message and the stack of a reported problem, if they are known."""
        entry = self._reports.get((report.node, *report.key))
        return (entry.text, entry.stack) if entry else ("", "")

    def count(self, entry: HistoryEntry) -> None:
        """Add a failure to its series."""
        key = (entry.kind, entry.agent, "" if entry.kind == "restart" else entry.name or entry.behavior)
        series = self.series.get(key, FailureSeries(entry.at_s, 0, entry)).extended(entry)
        causes, cause = series.causes, entry.error_type[:200]
        if cause not in causes and len(causes) >= MAX_CAUSES:
            cause = next(reversed(causes))
        causes[cause] = causes.get(cause, FailureSeries(entry.at_s, 0, entry)).extended(entry)
        put_newest(self.series, key, series, MAX_KEYS)

    def count_successes(self, services: Iterable[Service], asked_s: float) -> None:
        """Add the replies of a round to the series of failing behaviors."""
        failing: dict[str, list[FailureSeries]] = {}
        for (kind, agent, _), series in self.series.items():
            if kind == "failure":
                failing.setdefault(agent, []).append(series)
        for service in services:
            for series in failing.get(service.name, ()):
                series.observe(service, asked_s)

    def first_name(self, node: str, now_s: float) -> str:
        """Return the name under which a node's crashes are counted. A chain of recent successors shares one name."""
        first = self._first_names.get(node, node)
        crashes = self.series.get(("crash", first, ""))
        return first if crashes is not None and now_s - crashes.latest.at_s <= QUIET_S else node

    def _count_loss(self, durable: str, reporter: str, count: int, at_s: float) -> None:
        """Add lost events."""
        losses = self.losses.get(durable) or Losses(at_s)
        losses.latest_s = max(losses.latest_s, at_s)
        if reporter in losses.by_reporter or len(losses.by_reporter) < MAX_KEYS:
            losses.by_reporter[reporter] += count
        put_newest(self.losses, durable, losses, MAX_KEYS)

    def dismiss(self, problem: str, at_s: float) -> None:
        """Forget the facts behind a problem. If the facts come from the broker, remember to hide the problem."""
        match problem.split("/"):
            case ["vanished", node]:
                self._retire(node, at_s)
            case ["given_up", node, agent]:
                self.given_up.pop((node, agent), None)
            case ["lost", durable]:
                self.losses.pop(durable, None)
            case _:
                put_newest(self.dismissed, problem, at_s, MAX_KEYS)

    def totals(self, now_s: float) -> TurnTotals:
        """Sum the turns of this hour and of the 24 hours before it."""
        first = (now_s - HISTORY_S) // 3600
        return sum((totals for hour, totals in self._hours.items() if hour >= first), TurnTotals())

    def expire(self, now_s: float) -> None:
        """Forget what is over, or older than the stream."""
        oldest_s = now_s - HISTORY_S
        while self.recent and self.recent[0].at_s < oldest_s:
            self.recent.popleft()
        self.series = {key: each for key, each in self.series.items() if now_s - each.latest.at_s <= QUIET_S}
        self.given_up = {key: each for key, each in self.given_up.items() if each.at_s >= oldest_s}
        self.losses = {key: each for key, each in self.losses.items() if each.latest_s >= oldest_s}
        self.dismissed = {key: at_s for key, at_s in self.dismissed.items() if at_s >= oldest_s}
        self.conversations = {key: each for key, each in self.conversations.items() if each.last_s >= oldest_s}

    def _started(self, entry: HistoryEntry) -> None:
        self._retire_stopped_nodes(entry)
        before = self.running.get(entry.node)
        if before is not None and before.epoch > entry.epoch:
            return
        if before is not None and before.epoch < entry.epoch:
            self.count(replace(before, kind="crash", agent=entry.node, at_s=entry.at_s))
        elif before is None and entry.kind == "started":
            self._replace_killed_node(entry)
        self.retired.pop(entry.node, None)
        put_newest(self.running, entry.node, entry, MAX_NODES)
        for agent in started_agents(entry):
            put_newest(self.hosts, agent, entry, MAX_NODES)
        if isinstance(durables := entry.details.get("durables"), dict):
            for name, agent in cast("dict[str, object]", durables).items():
                put_newest(self.durables, name[:200], str(agent)[:200], MAX_NODES)
        for key, failure in list(self.given_up.items()):
            if failure.node == entry.node and failure.epoch < entry.epoch:
                del self.given_up[key]

    def _retire_stopped_nodes(self, entry: HistoryEntry) -> None:
        """A node reports the orderly stops that its predecessors could not store, such as during an outage."""
        for node, epoch in detail_counts(entry, "stopped").items():
            if node in self.running and self.running[node].epoch == epoch:
                self._retire(node, entry.at_s)

    def _replace_killed_node(self, entry: HistoryEntry) -> None:
        """A new node replaces one of the nodes that it has found dead. A copy that ran beside them replaces none."""
        killed = next((node for node in _detail_names(entry, "killed") if node in self.running), None)
        if killed is None:
            return
        first = self.first_name(killed, entry.at_s)
        self.count(replace(self.running[killed], kind="crash", agent=first, at_s=entry.at_s))
        put_newest(self._first_names, entry.node, first, MAX_KEYS)
        self._retire(killed, entry.at_s)

    def _retire(self, node: str, at_s: float) -> None:
        self.running.pop(node, None)
        put_newest(self.retired, node, at_s, MAX_KEYS)

    def _stopped(self, entry: HistoryEntry) -> None:
        started, crashes = self.running.get(entry.node), self.series.get(("crash", entry.node, ""))
        if started is not None and started.epoch == entry.epoch:
            del self.running[entry.node]
        elif crashes is not None and crashes.latest.epoch == entry.epoch:
            crashes.count -= 1  # The new process started before the old process stopped, so that was no crash.

    def _turn(self, entry: HistoryEntry) -> None:
        turn, hour = TurnTotals.of(entry), int(entry.at_s // 3600)
        key = (entry.agent, detail_text(entry, "session"))
        if not (key[1] or turn.tokens or turn.tool_calls):  # A workflow is no conversation.
            return
        put_newest(self.conversations, key, self.conversations.get(key, TurnTotals()) + turn, MAX_KEYS)
        put_newest(self._hours, hour, self._hours.get(hour, TurnTotals()) + turn, 25)
