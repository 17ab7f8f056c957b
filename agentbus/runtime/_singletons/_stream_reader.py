"""Reads the durable events of a singleton from a position that its checkpoint holds.

A broker's consumer remembers which events were acknowledged, but a checkpoint is a separate write. A crash between the
two writes loses or repeats events. A singleton therefore has no consumer. It follows the stream, settles each event in
memory, and saves the resulting position together with its state.

A position also holds the storage time of its last event. If the stream no longer has that event at that sequence
number, the stream was restored or recreated. After ``agentbus restore``, the reader continues from the end that the
stream had then. Otherwise it continues with the events that were stored later than its last event.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from math import inf

from ... import _upward as upward
from ..._concurrency._tasks import cancel
from ...agents._behavior_specs import OnSpec
from ...errors import ConfigurationError
from ...messaging._durable._log_witness import LogWitness
from ...messaging._durable._restore_marks import restored_end
from ...messaging._durable._rewinds import LogHistory
from ...observability._counters import Backlog
from ...transports._current_reads import next_in_any_replica
from ...transports._domains import DomainTransport
from ...transports._interface import ConsumerSpec, Inspecting, Job, StoredMessage, Transport
from ...transports._stream_specs import DetailedPosition, NoConsumer
from ._stream_position import TIME_TOLERANCE_S, Repetition, StreamPosition

MAX_EVENTS, MAX_BYTES = 4096, 64 << 20
"""The limits of the events that are read ahead. The same limits apply to the events that are open."""
AT_ONCE = 16
"""The number of open events that are read at the same time. Each can be a megabyte in size."""
_REWOUND = "the durable stream was restored or recreated, so reading continues with newer events"


class _Delivery:
    """A `Job` that is settled in memory."""

    __slots__ = ("_reader", "attempt", "body", "headers", "message", "sequence", "stored_at", "subject")

    def __init__(self, reader: StreamReader, message: StoredMessage, attempt: int) -> None:
        self._reader: StreamReader | None = reader
        self.message, self.attempt = message, attempt
        self.subject, self.body, self.headers = message.subject, message.body, message.headers
        self.sequence, self.stored_at = message.sequence, message.time_s

    @property
    def stored_s(self) -> float:
        return self.message.time_s

    def ack(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.finish(self.sequence)

    discard = ack

    def retry(self, delay_s: float = 0.0) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.retry(self, delay_s)

    def progress(self) -> None:
        """Do nothing, because no other process can receive the event."""


class StreamReader:
    """Passes the events that match `spec` to `receiver`, in order unless they are retried. Implements `Consumption`.

    A `ReaderGroup` feeds the reader with messages. An event that is not a retry is *ordered*: it holds back
    the later events of the group's other readers, and the singleton's timers.

    Args:
        behavior: the behavior that handles the events.
        first_attempt: returns the lowest delivery number that an event may have now.

    Attributes:
        changed: called when the reader has advanced or stopped.
        repetition: the part of the position that `OrderedClaims` maintains.
        report: receives the backlog when it has changed.
        running: the start of each running handler, by sequence number.
        lost: the number of open events that `prepare` did not find in the stream.
    """

    def __init__(
        self,
        transport: Transport,
        log: upward.FilteringBoundLogger,
        spec: ConsumerSpec,
        behavior: OnSpec,
        receiver: Callable[[Job], None],
        first_attempt: Callable[[], int],
    ) -> None:
        self._log = log.bind(consumer=spec.name)
        self._transport, self._loop = transport, asyncio.get_running_loop()
        self.spec, self._receiver, self._first_attempt = spec, receiver, first_attempt
        self.behavior, self.repetition = behavior, Repetition()
        self.changed: Callable[[StreamReader], None] = lambda _: None
        self.report: Callable[[Backlog], None] = lambda _: None
        self._last = self._read = (0, 0.0)  # the sequence number and time of the last delivered and the last read event
        self._since_s = 0.0  # after a restore, the events up to this time are skipped
        self._open: dict[int, tuple[int, int]] = {}  # the next delivery number and the size, by sequence number
        self._in_flight: set[int] = set()
        self._ahead: deque[StoredMessage] = deque()
        self._due: deque[StoredMessage] = deque()  # the open events that are to be delivered again
        self._ahead_bytes = self._open_bytes = self._reported_gap = 0
        self._timers: dict[int, asyncio.TimerHandle] = {}
        self._unstarted: OrderedDict[int, None] = OrderedDict()  # the ordered open events that have not started
        self.running: dict[int, float] = {}
        self._running_ordered: set[int] = set()
        self._delivering = False
        self.stopped = False
        self.lost = 0

    @property
    def position(self) -> StreamPosition:
        """The current position."""
        attempts = {sequence: attempt for sequence, (attempt, _) in self._open.items()}
        return StreamPosition(*self._last, attempts, self.spec.filters, self.repetition)

    async def prepare(self, position: StreamPosition | None) -> None:
        """Move to a position, or else to the position of the broker's consumer with the same name.

        Raises:
            StorageFailed, NotConnected: the broker did not answer.
            ConfigurationError: the position of the broker's consumer cannot be adopted.
        """
        if position is not None:
            self.repetition = position.repetition
            await self._check_empty_gap(position)
        if position is None or (self.repetition.until and not position.after):
            position = StreamPosition(await consumer_position(self._transport, self.spec))
        self._last = self._read = await self._rewound(position.after, position.time_s)
        await self.check_history()
        sequences = sorted(
            sequence for sequence in position.open if self._read[0] == position.after or sequence <= self._read[0]
        )
        until_s = self._since_s + TIME_TOLERANCE_S if self._since_s else inf
        for message in await self._messages_at(sequences):
            if message.time_s <= until_s:
                self._note_open(message, position.open[message.sequence])
                self._due.append(message)
        self.lost = len(position.open) - len(self._due)
        if self.lost:
            self._log.error("durable events were dropped before they were handled", count=self.lost)

    async def _rewound(self, sequence: int, time_s: float) -> tuple[int, float]:
        """Return the given event, or the last surviving one if the stream was rewound. `_rewinds` has the rule."""
        if not time_s or not isinstance(self._transport, Inspecting):
            return sequence, time_s
        witness = LogWitness(sequence, time_s)
        history = LogHistory(self._transport, self.spec.stream)
        found = await history.witness_at(sequence)
        if found.time_s and not witness.is_replaced_by(found):
            return witness
        if (end := await self._marked_end(witness)) is not None:
            self._log.info("the checkpoint is ahead of the restored stream", position=sequence, continues_after=end)
        elif await history.has_lost(witness) and (end := await history.surviving_end(witness)) is not None:
            self._log.error(_REWOUND)
        else:
            return witness
        self.repetition = Repetition(refused=tuple(each for each in self.repetition.refused if each <= end))
        return await history.witness_at(end)

    async def _marked_end(self, lost: LogWitness) -> int | None:
        """Return the stream's end after the ``agentbus restore`` that has lost an event, if one has."""
        if not isinstance(self._transport, DomainTransport):
            return None
        layout = await self._transport.stream_layout(self.spec.stream)
        return restored_end(layout.metadata, *lost) if layout else None

    def stop(self) -> None:
        """See `Consumption.stop`."""
        self.stopped = True
        self._read = self._last
        self._ahead.clear()
        cancel(*self._timers.values())
        self.changed(self)

    # -- the order of handlers -------------------------------------------------------------------------------------

    def is_ordered(self, sequence: float) -> bool:
        """Return whether an event that has not started is in its first delivery."""
        return sequence in self._unstarted

    def started(self, sequence: int) -> None:
        """Record that the behavior has started on an event, which may also be a retry or a returned dead letter."""
        self.running[sequence] = self._loop.time()
        if sequence in self._unstarted:
            del self._unstarted[sequence]
            self._running_ordered.add(sequence)
            if self.behavior.concurrency > 1:  # Only its starts are ordered, so the next event need not wait.
                self.deliver_soon()

    def ended(self, sequence: int) -> None:
        """Record the end of what `started` has recorded."""
        self.running.pop(sequence, None)
        self._running_ordered.discard(sequence)
        self.changed(self)

    @property
    def next_start(self) -> float:
        """The lowest sequence number that an ordered event that has not started can have."""
        for sequence in self._unstarted:
            return sequence
        if self._ahead:
            return self._ahead[0].sequence
        return inf if self._since_s else self._read[0] + 1

    @property
    def running_s(self) -> float:
        """The seconds for which the oldest running handler has run, or 0."""
        now = self._loop.time()
        return now - next(iter(self.running.values()), now)

    @property
    def blocked_by_retries(self) -> bool:
        """Whether so many events wait for a retry that no further event can start."""
        if self._unstarted or self._running_ordered or not self._ahead:
            return False
        return not self._can_open(self._ahead[0])

    def remaining(self, end: StoredMessage) -> Hashable:
        """Describe the ordered events up to `end` that have not ended. The result is empty if there are none."""
        running = tuple(sequence for sequence in self._running_ordered if sequence <= end.sequence)
        unread = self._since_s and end.time_s > self._since_s + TIME_TOLERANCE_S
        if self._unstarted and self.next_start <= end.sequence:  # Retries that are ahead in the mailbox count too.
            return self.next_start, tuple(self.running)
        return (self.next_start, running) if unread or self.next_start <= end.sequence else running

    # -- settling --------------------------------------------------------------------------------------------------

    def finish(self, sequence: int) -> None:
        """Move the position past an event, if this reader has delivered it."""
        if sequence in self._in_flight:
            self._in_flight.remove(sequence)
            self._open_bytes -= self._open.pop(sequence)[1]
            if sequence in self._unstarted or self._wants_events():
                self._unstarted.pop(sequence, None)
                self.deliver_soon()

    def retry(self, delivery: _Delivery, delay_s: float) -> None:
        """Deliver an event again after a delay. An event that a stopping agent returns keeps its delivery number."""
        sequence = delivery.sequence
        if sequence not in self._in_flight:
            return
        self._in_flight.remove(sequence)
        if delay_s or not self.stopped:
            self._open[sequence] = delivery.attempt + 1, len(delivery.body)
        if not self.stopped:
            self._unstarted.pop(sequence, None)
            self._timers[sequence] = self._loop.call_later(delay_s, self._retry_now, delivery.message)
            self.deliver_soon()

    def _retry_now(self, message: StoredMessage) -> None:
        del self._timers[message.sequence]
        self._due.append(message)
        self.deliver_soon()

    # -- delivering ------------------------------------------------------------------------------------------------

    def deliver_soon(self) -> None:
        """Deliver the events that are ready, in the next loop iteration."""
        if not self._delivering:
            self._delivering = True
            self._loop.call_soon(self._deliver)

    def _wants_events(self) -> bool:
        """Events are delivered in batches, which share the writes of replay protection."""
        return 2 * len(self._unstarted) <= self.spec.max_in_flight

    def _deliver(self) -> None:
        self._delivering = False
        first_attempt = self._first_attempt()
        while not self.stopped and len(self._in_flight) < self.spec.max_in_flight:
            if self._due:
                if self._in_flight and self._open_bytes > self.behavior.mailbox_bytes:
                    break
                message = self._due.popleft()
            elif self._ahead and self._can_open(self._ahead[0]):
                message = self._ahead.popleft()
                self._ahead_bytes -= len(message.body)
                self._last = (message.sequence, message.time_s) if self._ahead else self._read
                self._note_open(message, 1)
            else:
                break
            self._in_flight.add(message.sequence)
            self._receiver(_Delivery(self, message, max(self._open[message.sequence][0], first_attempt)))
        self.changed(self)

    def _can_open(self, message: StoredMessage) -> bool:
        if self._in_flight and self._open_bytes + len(message.body) > self.behavior.mailbox_bytes:
            return False  # The mailbox would return the event, which would lose its place in the order.
        # A restored stream may use the number of an open event again.
        return len(self._open) < MAX_EVENTS and self._open_bytes < MAX_BYTES and message.sequence not in self._open

    def _note_open(self, message: StoredMessage, attempt: int) -> None:
        self._open[message.sequence] = attempt, len(message.body)
        self._open_bytes += len(message.body)
        if attempt == 1:
            self._unstarted[message.sequence] = None

    # -- reading ahead ---------------------------------------------------------------------------------------------

    @property
    def has_room(self) -> bool:
        """Whether it is worth following the stream for this reader."""
        return len(self._ahead) < MAX_EVENTS // 2 and self._ahead_bytes < MAX_BYTES // 2

    @property
    def read_ahead(self) -> int:
        """The number of events that were read and not delivered yet."""
        return len(self._ahead)

    @property
    def follow_after(self) -> int:
        """Where to follow the stream. The last event is read again, which lets the transport detect a later restore."""
        return 0 if self._since_s else max(0, self._read[0] - 1)

    def report_backlog(self, end: int) -> None:
        """Call `report`. Unread messages up to the sequence number `end` count as waiting."""
        self.report(Backlog(len(self._ahead) + max(0, end - self._read[0]), len(self._timers)))

    async def check_history(self) -> None:
        """Check whether the stream still continues from the last event that was read."""
        sequence, time_s = self._read
        if not time_s or self._since_s:
            return
        found = await next_in_any_replica(self._transport, self.spec.stream, sequence - 1)
        if found is None or (found.sequence == sequence and abs(found.time_s - time_s) > TIME_TOLERANCE_S):
            self._since_s = time_s
        else:
            self.report_gap(sequence, found.sequence)

    async def _check_empty_gap(self, position: StreamPosition) -> None:
        """Report the gaps that `check_history` cannot see, because there is no event at one of their ends."""
        if position.filters and not self.reads_letters and isinstance(self._transport, Inspecting):
            state = await self._transport.stream_state(self.spec.stream)
            if not state.messages or not (position.time_s or position.repetition.until):
                self.report_gap(position.after, state.first)

    @property
    def reads_letters(self) -> bool:
        """Whether this reader receives the dead letters that an operator has returned."""
        return self.spec.name.endswith("--returned")

    @property
    def read_up_to(self) -> int:
        """The sequence number of the last event that was read, or 0 while a restored stream is searched."""
        return 0 if self._since_s else self._read[0]

    def report_gap(self, read: int, first: int) -> None:
        """Log the events between the last one that was read and the stream's first one, if there are any."""
        if first > read + 1 and first != self._reported_gap:
            self._reported_gap = first
            self._log.error(
                "the stream dropped events before this singleton read them, so it may have missed some of its events",
                at_most=first - read - 1,
                remedy="raise the limits with Node(durable=StreamLimits(...))",
            )

    def receive(self, message: StoredMessage, own: bool, restored: bool) -> bool:
        """Take the next message of the group, and return whether there is room for another one.

        Args:
            own: whether the message is for this reader. Other messages only move the position.
            restored: whether the sequence numbers have started again with this message.
        """
        sequence, time_s = self._read
        if restored:
            self._since_s = time_s
        if self._since_s or message.sequence <= sequence:
            is_later = time_s and message.time_s > time_s + TIME_TOLERANCE_S
            if not is_later or (message.sequence < sequence and not self._since_s):
                return True
            if message.sequence <= sequence:
                self.repetition = Repetition()
                self._log.error(_REWOUND)
        self._read, self._since_s = (message.sequence, message.time_s), 0.0
        if own:
            self._ahead.append(message)
            self._ahead_bytes += len(message.body)
        elif self._ahead:
            return True
        else:
            self._last = self._read
        if not self._delivering and self._wants_events():
            self.deliver_soon()
        return len(self._ahead) < MAX_EVENTS and self._ahead_bytes < MAX_BYTES

    async def _messages_at(self, sequences: list[int]) -> list[StoredMessage]:
        """Return the messages that any replica still has. `sequences` must be sorted."""
        found: list[StoredMessage | None] = []
        for start in range(0, len(sequences), AT_ONCE):
            found += await asyncio.gather(*map(self._message_at, sequences[start : start + AT_ONCE]))
        gone_before = 0.0
        for index, sequence in enumerate(sequences):
            if found[index] is None and sequence >= gone_before:
                message = await next_in_any_replica(self._transport, self.spec.stream, sequence - 1)
                gone_before = message.sequence if message else inf
                found[index] = message if gone_before == sequence else None
        return [message for message in found if message is not None]

    async def _message_at(self, sequence: int) -> StoredMessage | None:
        found = await self._transport.after(self.spec.stream, ">", sequence - 1)
        return found if found is not None and found.sequence == sequence else None


class ConsumerHasGaps(ConfigurationError):
    """A consumer has handled events after an unfinished one. The broker does not report which events those are."""


async def consumer_position(transport: Transport, spec: ConsumerSpec) -> int:
    """Return the sequence number up to which a consumer of the broker has handled all events, and no later ones."""
    position = await consumer_progress(transport, spec, lambda _: False)
    return position.after


async def consumer_progress(
    transport: Transport, spec: ConsumerSpec, is_handled: Callable[[int], bool]
) -> StreamPosition:
    """Return a consumer's position. Raises `ConsumerHasGaps` unless `is_handled` knows all events after a gap."""
    if not isinstance(transport, Inspecting):
        return StreamPosition()
    try:
        position = await transport.consumer_position(spec.stream, spec.name)
    except NoConsumer:  # A new reader is not owed the events that the stream has already dropped.
        first = (await transport.stream_state(spec.stream)).first
        # A damaged leader seems to have dropped events that the other replicas still have.
        if first > 1 and (kept := await next_in_any_replica(transport, spec.stream, 0)) is not None:
            first = min(first, kept.sequence)
        return StreamPosition(max(0, first - 1))
    if not isinstance(position, DetailedPosition) or not position.unsettled:
        return StreamPosition(position.reached)
    after = position.settled_up_to
    unfinished: list[int] = []
    for pattern in spec.filters:
        sequence = position.settled_up_to
        while len(unfinished) <= position.unsettled:
            message = await transport.after(spec.stream, pattern, sequence)
            if message is None or message.sequence > position.reached:
                break
            sequence = message.sequence
            if is_handled(sequence):
                after = max(after, sequence)
            else:
                unfinished.append(sequence)
    if len(unfinished) > position.unsettled:
        raise ConsumerHasGaps(
            f"the agent cannot continue from the consumer {spec.name!r}, because {position.unsettled} of its events "
            "are still running or waiting for a retry. Run the previous release until `agentbus ps` shows no waiting "
            "or retrying events, and start this release again."
        )
    return StreamPosition(after, open={each: 1 for each in unfinished if each < after})
