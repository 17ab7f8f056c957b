"""The counters of nodes, agents and behaviors, as plain values."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Counters:
    """The counters of one behavior since its agent was added. Restarts do not reset them.

    Attributes:
        received: Messages that entered the mailbox.
        handled: Messages whose handler returned.
        failed: Messages whose handler raised an exception.
        refused: Messages whose handler raised or propagated an `AgentBusError`.
        expired: Requests whose caller stopped waiting before or while they were handled.
        dropped: Messages that did not fit into the mailbox, exceeded their sender's rate limit, or were still queued at
            shutdown.
        malformed: Payloads that could not be parsed.
        dead_lettered: Durable events that became dead letters.
        limited: The dropped messages that exceeded their sender's rate limit.
        busy_s: Seconds spent in handlers, including the time that they waited.
        last_error: The message of the last failure.
        lost: An upper bound on the durable events that the stream's limits dropped before they were handled.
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
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentStatistics:
    """The counters of one agent. `behaviors` is keyed by method name, and `queued` counts messages in its mailboxes."""

    name: str
    state: str
    restarts: int
    queued: int
    behaviors: dict[str, Counters] = field(default_factory=dict[str, Counters])


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatistics:
    """The counters of one node.

    Attributes:
        frames_sent, frames_received, messages_sent, malformed, lost: See `BusCounters`.
        unconfirmed: An upper bound on the live messages that did not reach the broker because the connection was lost
            just after they were sent.
        unhandled: Messages for an agent that has no behavior for their type, and messages that this node sent to an
            agent that does not exist.
        coalesced: Messages that reached a queue group in a shared frame, and were distributed among its local members.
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
