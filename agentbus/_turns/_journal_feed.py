"""Sends the values of a journal from their writer to the node that waits for the turn's reply.

A watch for each turn would need a consumer, on which all servers of a cluster must agree. A shared watch would send
every journal to every host. The journal therefore names the inbox of its reader, and a writer sends each value there
after the broker has stored it. Values that hold only steps are mostly left out.

These updates are live messages, and can be lost. The journal stays the source of truth, and `JournalReader` reads it
directly after a gap or a silence. All other readers get only a notice (see `_journal_tail`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress

from google.protobuf.message import DecodeError

from .._concurrency._tasks import wait_for_event
from ..errors import AgentBusError, SchemaMismatch
from ..messaging._bus import Bus
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import full_name
from ..messaging._ports._sending_port import Port
from ..storage._store_interface import Entry as Value
from ..transports._interface import Subscription
from ._codec import HEAD, JournalUpdate
from ._machine import TurnClaimed

BUFFERED_UPDATES = 256
"""The most updates that wait for a slow reader, which then reads the older values directly."""
POLLS_PER_S = 50.0
"""The rate at which all readers of a node together check their silent journals for lost updates."""


class JournalFeeds:
    """Sends and receives the updates of a node. Get it with `Bus.shared`.

    Attributes:
        inbox: The subject on which this node receives updates.
        ports: The port of each agent whose turns this node runs.
        is_closed: Whether the node has stopped.
    """

    def __init__(self, bus: Bus) -> None:
        self.inbox = bus.inbox
        self.ports: dict[str, Port] = {}
        self.is_closed = False
        self._bus = bus
        self._followers: dict[Subscription, Callable[[], None]] = {}
        self._open: dict[str, list[JournalFeed]] = {}  # by the key prefix of the journal
        bus.hear(full_name(JournalUpdate), self._receive)

    def open(self, key: str, *, is_caller: bool = False) -> JournalFeed:
        """Start to collect the updates of a journal, until the result is closed."""
        feed = JournalFeed(self, key, is_caller=is_caller)
        self._open.setdefault(key, []).append(feed)
        return feed

    def close(self, feed: JournalFeed) -> None:
        """Undo `open`."""
        self._open[feed.key].remove(feed)
        if not self._open[feed.key]:
            del self._open[feed.key]

    def follow(self, key: str, wake: Callable[[], None]) -> Subscription:
        """Call `wake` at each notice of a journal, and when the node stops."""

        def receive(*_: object) -> None:
            wake()

        subscription = self._bus.transport.subscribe(self._bus.subjects.journal(key), receive)
        self._followers[subscription] = wake
        return subscription

    def unfollow(self, subscription: Subscription) -> None:
        """Undo `follow`."""
        del self._followers[subscription]
        subscription.unsubscribe()

    async def aclose(self) -> None:
        """Wake the followers, because the node stops."""
        self.is_closed = True
        for wake in self._followers.values():
            wake()

    @property
    def poll_pause_s(self) -> float:
        """The pause between a reader's polls that keeps the node at `POLLS_PER_S`, however many turns are queued."""
        return (len(self._open) + len(self._followers)) / POLLS_PER_S

    def notify(self, key: str) -> None:
        """Make the followers of a journal read it."""
        with suppress(AgentBusError):
            self._bus.transport.send(self._bus.subjects.journal(key), b"")

    def send(self, update: JournalUpdate, inboxes: Iterable[str]) -> None:
        """Pass an update to this node's readers, and send it to the other inboxes."""
        self._deliver(update)
        if len(update.value) > self._bus.transport.max_payload // 2:
            update = JournalUpdate(journal=update.journal, first=update.first, number=update.number)
        port = self.ports.get(_agent_of(update.journal))
        for inbox in dict.fromkeys(inboxes):
            if port is not None and inbox != self.inbox and self._bus.subjects.is_inbox(inbox):
                with suppress(AgentBusError):
                    port.put(inbox, update, 0, "")

    def _receive(self, inbound: Inbound) -> None:
        for payload in inbound.frame.payloads:
            try:
                update = JournalUpdate.FromString(payload)
            except DecodeError:
                raise SchemaMismatch("the update of a turn's journal is damaged") from None
            if _agent_of(update.journal) == inbound.frame.source:  # Only this agent may write the journal.
                self._deliver(update)

    def _deliver(self, update: JournalUpdate) -> None:
        for feed in self._open.get(update.journal, ()):
            feed.put(update)


def _agent_of(journal: str) -> str:
    return journal.partition(".")[0]


class JournalFeed:
    """The updates for one reader. Create it with `JournalFeeds.open`.

    Attributes:
        is_caller: Whether the reader is the caller of a parked turn, and not the host that has accepted the request.
    """

    def __init__(self, feeds: JournalFeeds, key: str, *, is_caller: bool) -> None:
        self.key = key
        self.is_caller = is_caller
        self._feeds = feeds
        self._updates: deque[JournalUpdate] = deque(maxlen=BUFFERED_UPDATES)
        self._arrived = asyncio.Event()

    def close(self) -> None:
        self._feeds.close(self)

    def is_served_by(self, claim: TurnClaimed) -> bool:
        """Return whether the process that has claimed the turn sends its updates to this node."""
        return self._feeds.inbox == (claim.caller_inbox if self.is_caller else claim.reader_inbox)

    def put(self, update: JournalUpdate) -> None:
        self._updates.append(update)
        self._arrived.set()

    @property
    def is_ahead(self) -> bool:
        """Whether an update is waiting. If `next` has returned None, the wanted value is then known to be stored."""
        return bool(self._updates)

    async def next(self, number: int, timeout_s: float) -> Value | None:
        """Return the value with this number, or an earlier value again. Return None if it must be read directly."""
        if (value := self._pop(number)) is None:
            self._arrived.clear()
            if timeout_s > 0 and await wait_for_event(self._arrived, timeout_s):
                return self._pop(number)
        return value

    def _pop(self, number: int) -> Value | None:
        while self._updates and (update := self._updates[0]).first <= number:
            if number < update.number:  # The writer has left this value out.
                return Value(key=f"{self.key}.{number}", value=HEAD, revision=0)
            if number == update.number and not update.value:
                break
            self._updates.popleft()
            if update.value:
                return Value(key=f"{self.key}.{update.number}", value=update.value, revision=0)
        return None


class UpdateSender:
    """Sends the updates of one writer of a journal.

    Attributes:
        inboxes: The receivers. The writer sets them from the journal's first value, and from each claim.
    """

    PROGRESS_S = 1.0
    """After this silence, any value is sent, so that the reader does not start to read each step directly."""

    def __init__(self, feeds: JournalFeeds | None, key: str) -> None:
        self.inboxes: tuple[str, ...] = ()
        self._feeds = feeds
        self._key = key
        self._left_out = range(1)  # the latest values that no reader needs, at first only the record of the request
        self._sent_at = 0.0
        self._unsent: list[JournalUpdate] = []

    def stored(self, number: int, value: bytes, *, is_needed: bool, may_wait: bool) -> None:
        """Report a value that the broker has acknowledged.

        Args:
            is_needed: Whether an entry of the value `concerns_readers`.
            may_wait: Whether the update can share the frame of the next update.
        """
        if is_needed and self._feeds is not None:
            self._feeds.notify(self._key)
        first = self._left_out.start if self._left_out.stop == number else number
        now = asyncio.get_running_loop().time()
        if not is_needed and now - self._sent_at < self.PROGRESS_S:
            self._left_out = range(first, number + 1)
        elif self._feeds is not None:
            self._sent_at = now
            self._unsent.append(JournalUpdate(journal=self._key, first=first, number=number, value=value))
            while self._unsent and not may_wait:
                self._feeds.send(self._unsent.pop(0), self.inboxes)
