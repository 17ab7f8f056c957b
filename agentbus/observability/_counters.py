"""The counters of nodes, agents and behaviors, and a tracker that finds the agents whose counters have changed."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import Protocol, cast

from .._support._failure_classification import classify
from ..errors import ModelRefused, RequestFailed, Unauthorized, error_text

AT_ONCE = 1_000
"""The minimum number of agents that one poll may check."""
LOOKS = 10
"""The number of polls in which a pass over mostly idle agents completes, however many agents there are."""
CHANGED = 4
"""One poll returns at most one in `CHANGED` of the agents that it may check, because copying counters is slow."""
_ANSWERS = (RequestFailed, Unauthorized, ModelRefused)
"""The errors with which a healthy handler declines a message, or reports that another agent has failed."""


def is_answer(error: BaseException) -> bool:
    """Return whether a healthy handler may raise this error, or each error of this group."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_answer, cast("BaseExceptionGroup[BaseException]", error).exceptions))
    return isinstance(error, _ANSWERS)


@dataclass(slots=True)
class Counters:
    """The counters of one behavior since its agent was added. Restarts do not reset them.

    The broker does not record which subscribers were waiting for the events that it has dropped. A subscriber of a rare
    event type may therefore log a possible loss although nothing was lost, and an event that is dropped between two
    attempts is not counted as `lost`.

    Attributes:
        received: Messages that entered the mailbox.
        handled: Messages whose handler returned.
        failed: Messages whose handler raised an exception.
        refused: Messages whose handler raised or propagated an `AgentBusError`, or a group of only such errors.
        expired: Requests whose caller stopped waiting before or while they were handled.
        dropped: Messages that did not fit into the mailbox, exceeded their sender's rate limit, or were still queued at
            shutdown.
        malformed: Payloads that could not be parsed.
        dead_lettered: Durable events that became dead letters.
        limited: The dropped messages that exceeded their sender's rate limit.
        busy_s: Seconds spent in handlers, including the time that they waited.
        last_error: The message of the last failure.
        lost: Durable events that are known to have been dropped from the stream before they were handled. More may
            have been lost. If the node cannot tell whose events were dropped, it only logs an error.
        broken: The refused messages whose error concerns the agent's own resources, such as its storage or its model.
            Deliberate refusals and failed requests to other agents do not count.
        retried: The failed and broken messages that were further attempts at a durable event, or further failures of
            one key of an entity.
        overdue: The expired requests whose handler was still running at a deadline of at least one second. Handlers
            that waited for another agent, or that started too late to finish in their usual time, do not count.
    """

    received: int = 0
    handled: int = 0
    failed: int = 0
    refused: int = 0
    expired: int = 0
    dropped: int = 0
    malformed: int = 0
    dead_lettered: int = 0
    busy_s: float = 0.0
    last_error: str = ""
    limited: int = 0
    lost: int = 0
    broken: int = 0
    retried: int = 0
    overdue: int = 0

    def count_error(self, error: Exception) -> None:
        """Count a message whose handler has raised an exception, as refused or as failed."""
        if classify(error).from_agentbus:
            self.refused += 1
        else:
            self.failed += 1

    def note_error(self, error: Exception) -> None:
        """Record the exception of a handler. The caller has counted its message as failed or refused."""
        self.last_error = f"{type(error).__name__}: {error_text(error)}"[:500]
        if not is_answer(error) and classify(error).from_agentbus:
            self.broken += 1

    def note_retry(self, error: Exception) -> None:
        """Record that a further attempt at a durable event has raised an exception."""
        if not is_answer(error):
            self.retried += 1

    @property
    def errors(self) -> int:
        """The number of failed, refused and malformed messages."""
        return self.failed + self.refused + self.malformed

    @property
    def events(self) -> int:
        """The sum of the message counters, which changes with each message."""
        return self.received + self.handled + self.failed + self.refused + self.malformed + self.dropped

    def copy(self) -> Counters:
        """Return a snapshot of the counters."""
        return Counters(
            self.received,
            self.handled,
            self.failed,
            self.refused,
            self.expired,
            self.dropped,
            self.malformed,
            self.dead_lettered,
            self.busy_s,
            self.last_error,
            self.limited,
            self.lost,
            self.broken,
            self.retried,
            self.overdue,
        )


TIME_BOUNDS_S = (0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0)
"""The upper bounds of the buckets of a `TimeHistogram`."""


class TimeHistogram:
    """The times of one behavior's handlers. `counts` has one more bucket than `TIME_BOUNDS_S`, for longer times."""

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(TIME_BOUNDS_S) + 1)
        self.sum_s = 0.0

    def add(self, took_s: float, count: int = 1) -> None:
        """Count messages that took `took_s` together."""
        self.counts[bisect_left(TIME_BOUNDS_S, took_s / count)] += count
        self.sum_s += took_s

    def cumulative(self) -> Iterator[tuple[float, int]]:
        """Yield the upper bound of each bucket in seconds, and the number of times up to that bound."""
        return zip((*TIME_BOUNDS_S, inf), accumulate(self.counts), strict=True)

    def merge(self, *others: TimeHistogram) -> None:
        """Add the counts of other histograms."""
        self.counts = list(map(sum, zip(self.counts, *(other.counts for other in others), strict=True)))
        self.sum_s += sum(other.sum_s for other in others)


@dataclass(slots=True)
class ToolCounters:
    """The calls of one tool, which the agent that runs the tool counts.

    Attributes:
        calls: Calls that have ended.
        failures: Calls that raised an exception, timed out or had invalid arguments.
        busy_s: Seconds spent in calls, without the wait for an approval.
        last_error: The type of the last failure.
    """

    calls: int = 0
    failures: int = 0
    busy_s: float = 0.0
    last_error: str = ""


@dataclass(slots=True)
class ModelCounters:
    """The calls of one model, which the agent that calls the model's server counts.

    Attributes:
        calls, failures, busy_s, last_error: See `ToolCounters`.
        input_tokens, output_tokens: The tokens that the server has reported.
        cents: The cost of those tokens, if the model has a price.
    """

    calls: int = 0
    failures: int = 0
    input_tokens: int = 0
    output_tokens: int = 0
    cents: float = 0.0
    busy_s: float = 0.0
    last_error: str = ""


@dataclass(frozen=True, slots=True)
class Backlog:
    """The unfinished events of one durable name, at most 5 s ago. All agents with that name share them.

    Attributes:
        waiting: Events in the stream that no agent has fetched yet.
        retrying: Events that have failed or were delivered again, and are not settled yet.
    """

    waiting: int = 0
    retrying: int = 0


@dataclass(frozen=True, slots=True)
class Outage:
    """Something that has not worked for `for_s` seconds, and its latest error."""

    for_s: float = 0.0
    error: str = ""


@dataclass(frozen=True, slots=True)
class RunningTurn:
    """A turn that has not ended. `started_s` is a Unix time."""

    id: str = ""
    behavior: str = ""
    session: str = ""
    durable: bool = False
    started_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class EntityStatistics:
    """The work of one running copy of an entity class.

    Attributes:
        partitions: The partitions that the copy holds.
        backlog: Its unfinished events. Events that it has not read yet are estimated by an upper bound.
        retrying: The keys whose event or reminder has failed, and is retried.
        overdue_reminders: The keys with a reminder that is more than 5 s late.
        stalled_keys: The keys whose handler has run for more than a minute.
        commits: The commits since the start of the copy.
        missing_types: The recorded types that the copy does not handle. It holds no partition while there are any.
        bucket_full: Whether the bucket refuses commits because it is full.
        error: The reason why the copy currently cannot use its storage, or an empty string.
    """

    partitions: tuple[int, ...] = ()
    backlog: int = 0
    retrying: int = 0
    overdue_reminders: int = 0
    stalled_keys: int = 0
    commits: int = 0
    missing_types: tuple[str, ...] = ()
    bucket_full: bool = False
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitStatistics:
    """The use of one `limit` by one copy of an agent.

    Attributes:
        waiting: The calls that wait for a permit. The copy that keeps the limit also counts the parked turns.
        running: The calls that hold a slot.
        started: The permits that were used.
        paused: 1 while this copy knows that a ``Retry-After`` pauses the limit, and otherwise 0.
    """

    waiting: int = 0
    running: int = 0
    started: int = 0
    paused: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentStatistics:
    """The counters of one agent.

    Attributes:
        queued: The messages in its mailboxes.
        behaviors: The counters by method name. A durable turn counts once, when it ends.
        tools, models: The counters by name, from the first call on.
        durables: The backlog of each durable name.
        limits: The use of each limit, by name.
        turns: The oldest 64 of its running turns.
        entity: The partitions and the backlog of an entity, or None for other agents.
        skipped_repetitions: The number of repeated messages that were skipped. It includes the events and requests that
            the agent received but did not handle again, and the durable events that the agent published but that were
            not stored again.
    """

    name: str
    state: str
    restarts: int
    queued: int
    behaviors: dict[str, Counters] = field(default_factory=dict[str, Counters])
    tools: dict[str, ToolCounters] = field(default_factory=dict[str, ToolCounters])
    models: dict[str, ModelCounters] = field(default_factory=dict[str, ModelCounters])
    durables: dict[str, Backlog] = field(default_factory=dict[str, Backlog])
    limits: dict[str, LimitStatistics] = field(default_factory=dict[str, LimitStatistics])
    turns: tuple[RunningTurn, ...] = ()
    entity: EntityStatistics | None = None
    skipped_repetitions: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatistics:
    """The counters of one node.

    Attributes:
        frames_sent, frames_received, messages_sent, malformed, lost: See `BusCounters`.
        storage_outages: How often the node was connected to a cluster, but could not store data for several seconds.
        unconfirmed: An upper bound on the live messages that did not reach the broker because the connection was lost
            just after they were sent.
        unhandled: Messages for an agent that has no behavior for their type, and messages that this node sent to an
            agent that does not exist.
        coalesced: Messages that reached a queue group in a shared frame, and were distributed among its local members.
        skipped_repetitions: The total of `AgentStatistics.skipped_repetitions`, including the node's own events.
        open_calls: Requests that are waiting for a reply.
        agents: The counters of each agent, by name.
    """

    name: str
    realm: str
    connected: bool
    frames_sent: int
    frames_received: int
    messages_sent: int
    malformed: int
    lost: int
    unhandled: int
    coalesced: int
    open_calls: int
    agents: dict[str, AgentStatistics] = field(default_factory=dict[str, AgentStatistics])
    unconfirmed: int = 0
    storage_outages: int = 0
    skipped_repetitions: int = 0


class CountedAgent(Protocol):
    """An agent with counters."""

    def events(self) -> int:
        """Return the sum of the agent's message counters, which changes with each message."""
        ...

    def statistics(self) -> AgentStatistics:
        """Return a snapshot of the agent's counters."""
        ...


class ActivityTracker:
    """Tracks which agents have been active since a reader's last poll.

    Checking all agents at once would block the event loop of a large node, so each poll checks only a slice of them.

    Args:
        agents: The node's agents by name. The mapping is read again for each pass.
    """

    def __init__(self, agents: Mapping[str, CountedAgent]) -> None:
        self._agents = agents
        self._known: dict[str, int | None] = {}  # None: messages were queued, so read the agent again
        self._round: list[str] = []
        self._looked = self._part = 0
        self._gone: set[str] = set()

    @property
    def complete(self) -> bool:
        """Whether the next poll starts a new pass."""
        return self._looked >= len(self._round)

    def look(self) -> list[AgentStatistics]:
        """Check the next slice of agents.

        Returns:
            The statistics of agents that are new, have counted a message since the last poll, or have or had queued
            messages.
        """
        if self.complete:
            self._begin()
        changed: list[AgentStatistics] = []
        for name in self._round[self._looked : self._looked + self._part]:
            if len(changed) * CHANGED >= self._part:
                break
            self._looked += 1
            agent = self._agents.get(name)
            if agent is None:
                continue
            events = agent.events()
            if self._known.get(name) == events:
                continue
            statistics = agent.statistics()
            self._known[name] = None if statistics.queued else events
            changed.append(statistics)
        return changed

    def take_gone(self) -> set[str]:
        """Return the agents that were removed since the last call."""
        gone, self._gone = self._gone, set()
        return gone

    def _begin(self) -> None:
        self._round, self._looked = list(self._agents), 0
        self._part = max(AT_ONCE, -(-len(self._round) // LOOKS))
        gone = self._known.keys() - self._agents.keys()
        for name in gone:
            del self._known[name]
        self._gone |= gone
