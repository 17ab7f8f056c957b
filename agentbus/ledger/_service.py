"""The `Ledger` agent, which keeps an audit log of its node.

Records are written in batches, and each batch is durable before its records are acknowledged. Every second, the agent
writes a checkpoint of all durable records and asks its witnesses to cosign it. An unresponsive witness delays nothing
else.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import ClassVar, cast

from google.protobuf.message import Message

from .._concurrency._retry import OutageLog, retry
from .._concurrency._tasks import cancel_and_wait, shielded, spawn, wait_for_event
from .._lowlevel import Handling, bus_of, current_instance, full_name, is_from_own_node, last_save, node_local
from .._lowlevel.decorators import Observer
from .._lowlevel.frames import Cause, DecisionRecord, Frame, RecordGate
from .._lowlevel.telemetry import ProblemReporter
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_start, on_stop
from ..agents._handler_context import Context
from ..agents._middleware import Handler, Middleware
from ..agents._supervision import Supervision
from ..errors import AgentBusError, Closed, ConfigurationError, DeadlineExceeded, LedgerInvalid
from ..faults import Fault, PeerEvent
from ..users import claim_of
from ._codec import HealingAction
from ._cosignatures import CosignatureCollector
from ._log_store import RUNNING, LogStore
from ._log_writer import Log
from ._model import Kind, LedgerConfig, Record
from ._record_queue import LONGEST_S, RecordQueue, Taken
from ._recording_rules import Rules
from ._signed_checkpoints import Note
from ._signing_keys import COSIGNATURE, Key, Signer
from ._witness_machine import Outcome
from ._write_problems import WriteProblems

WITNESSES = 2
"""A ledger with fewer witnesses logs a warning."""
CHECKPOINT_S = 1.0
"""Seconds between two checkpoints."""
WATCH_S = 0.5
"""Seconds between two checks for lost records."""
STOP_S = 11.5
"""Seconds for writing the queued records when the node stops. The number of remaining records is logged as an error."""


class Ledger(Agent):
    """An agent that keeps an append-only, tamper-evident audit log of the events on its node.

    See docs/guides/audit-log.md. This agent is not related to the escrow ledger. The log never waits for a witness.
    An agent's messages leave the node only after the records of these messages, and of the agent's earlier decisions
    and results, are durable. While the queue is full, `publish` and `send` wait if their message would be recorded.
    After a crash, the first new record has the kind `Kind.LOST`.

    The ledger starts before the other agents in ``agents=``, and stops after them. A subclass with its own
    `@on_start` or `@lifespan` starts at its position in the list, so list it first.

    Give ``str(Key.of(signer))`` to auditors and witnesses over a channel that they trust.

    The default rules store the demands, offers, acceptances, usage reports, approvals, disputes and rulings of escrow
    agreements in full, as ``sent`` and ``received`` records.

    Args:
        store: A `Folder` or `InBucket`.
        signer: The log's key, whose name becomes the log's name (its *origin*).
        witnesses: Maps each `Witness` agent's name to ``Key.of(witness_signer, COSIGNATURE)``. There is no default,
            because with ``{}``, the key's owner can rewrite the log unnoticed.
        rules: What to record, by default `DEFAULT`.
        hear: Whether to record the node's sent messages and its decisions about jobs.
        clock: Returns the Unix time.

    Attributes:
        log: The underlying `Log`.
        refused: The `Outcome` of each witness that refuses to cosign.
        broken: The error that has stopped the log, after a takeover by another process or a restore that lost records,
            or None.

    Raises:
        ConfigurationError: `config.quorum` exceeds the number of witnesses, or a witness's key is not of the kind
            `COSIGNATURE`.
    """

    # The log hashes the bytes that it has written, and never serializes a message again, because protobuf can encode
    # the same message in different ways. The node passes sent messages, including replies, to the ledger in the same
    # frames in which it sends them. A ledger scans the log's folder when it starts.

    __agentbus_singleton__ = "an audit log has one writer"
    __agentbus_no_failover__ = "an audit log records the messages of its own node"
    __agentbus_starts_first__ = True
    __agentbus_stops_late__ = True
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init_subclass__(cls, **kwargs: object) -> None:
        super().__init_subclass__(**kwargs)
        # Further start hooks may need the agents that are listed before the ledger.
        cls.__agentbus_starts_first__ = len(cls.behaviors.start) == 1 and not cls.behaviors.lifespans

    def __init__(
        self,
        store: LogStore,
        signer: Signer,
        *,
        witnesses: Mapping[str, Key],
        rules: Rules | None = None,
        config: LedgerConfig | None = None,
        hear: bool = True,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.config = config or LedgerConfig()
        if self.config.quorum > len(witnesses):
            raise ConfigurationError(
                f"a quorum of {self.config.quorum} cannot be reached with {len(witnesses)} witnesses"
            )
        for name, key in witnesses.items():
            if key.kind != COSIGNATURE:
                raise ConfigurationError(f"the key of witness {name!r} signs notes: give Key.of(signer, COSIGNATURE)")
        self.log = Log(store, signer)
        quorum = self.config.quorum or len(witnesses)
        self._cosignatures = CosignatureCollector(self.log, store, witnesses, quorum, self.config.cosign_s)
        self.refused: dict[str, Outcome] = self._cosignatures.refused
        self._store = store
        self._log_key = Key.of(signer)
        self._witnesses = dict(witnesses)
        self._ctx: Context | None = None
        self._hear = hear
        self._intake = RecordQueue(rules or Rules(), room=self.config.queue, whole=self.config.whole, clock=clock)
        self._writer: asyncio.Task[None] | None = None
        self._asker: asyncio.Task[None] | None = None
        self._sealed = asyncio.Event()
        self._ends: list[Callable[[], None]] = []
        self._name = ""
        self._held_types: dict[str, Callable[[], Awaitable[None]]] = {}  # The dictionary of the node's bus.
        self._gate = RecordGate()  # The gate of the node's bus replaces it at the start.
        self._logged_lost = 0
        self._batch: Sequence[Taken] = ()  # The records that are being written.
        self._failure: Closed | None = None  # Set if an unexpected error has ended the writer.
        self._trouble = ""  # The last write error.
        self._seal_trouble = ""  # The error of the last checkpoint.
        self.broken: LedgerInvalid | None = None
        self._closing = False

    # -- public interface ----------------------------------------------------------------------------------------------

    @property
    def _present(self) -> Ledger:
        """The currently hosted instance, which differs from `self` after a restart by supervision."""
        return cast("Ledger", current_instance(self))

    @property
    def witnessed(self) -> Note | None:
        """The newest checkpoint that enough witnesses have cosigned."""
        return self._cosignatures.witnessed

    @witnessed.setter
    def witnessed(self, note: Note | None) -> None:
        self._cosignatures.witnessed = note

    @property
    def lost(self) -> int:
        """The number of records that the queue has dropped."""
        return self._present._intake.lost

    @property
    def waiting(self) -> int:
        """How many records are not written yet."""
        present = self._present
        return len(present._intake) + len(present._batch)

    def put(self, record: Record, payload: bytes = b"") -> bool:
        """Queue a record without waiting, and return whether the rules include it.

        Args:
            record: An `at_us` of 0 means now, and an empty `node` means this node. The fields `size`, `digest` and
                `payload` come from the argument `payload`, as far as the rules allow.

        Raises:
            Busy: Too many records wait. The loss is counted, and recorded in the log.
            LedgerInvalid: Another process writes this log.
            Closed: The agent has ended, or an unexpected error of the store has stopped the writing.
        """
        return self._present._put(record, payload, None, reserve=False)

    def _put(self, record: Record, payload: bytes, written: asyncio.Future[int] | None, *, reserve: bool) -> bool:
        intake = self._intake
        if not (record.at_us and record.node):
            record = replace(record, at_us=record.at_us or intake.now_us(), node=record.node or intake.node)
        return intake.put(record, payload, written, reserve=reserve)

    async def append(self, record: Record, payload: bytes = b"") -> int | None:
        """Add a record, wait until it is durable, and return its number. Return None if the rules exclude the record.

        Raises:
            Busy, Closed: As in `put`.
            LedgerInvalid: A field of the record has the wrong type, or another process writes this log.
            DeadlineExceeded: The record is not durable yet. It is still written as soon as the store accepts it.
        """
        written: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        if not self._present._put(record, payload, written, reserve=True):
            return None
        return await self._in_time(written)

    async def _in_time(self, written: asyncio.Future[int]) -> int:
        try:
            async with asyncio.timeout(self.config.append_s):
                return await written
        except TimeoutError:
            raise self._late() from None

    async def durable(self) -> None:
        """Waits until all records so far are durable. Raises `DeadlineExceeded`, `LedgerInvalid` or `Closed`."""
        if not await wait_for_event(self._present._intake.idle, self.config.append_s):
            raise self._late()
        if error := self._present.broken or self._present._failure:
            raise error

    async def cosigned(self, number: int) -> Note:
        """Return a checkpoint that includes record `number` and that enough witnesses have cosigned.

        If there is none, the ledger makes one at once, and waits for the witnesses.

        Raises:
            ConfigurationError: The ledger has no witnesses.
            LedgerInvalid: The log has no such record, or another process writes this log.
            DeadlineExceeded: The quorum has not signed in time. The error names the missing witnesses.
            StorageFailed: The checkpoint could not be written.
            Closed: The agent is not running.
        """
        ledger = self._present
        collector = ledger._cosignatures
        if not ledger._witnesses:
            raise ConfigurationError("this ledger has no witnesses, so nothing is cosigned. Pass witnesses={...}.")
        if ledger._ctx is not None and not 0 <= number < ledger.log.size:
            raise LedgerInvalid(f"the log has no record {number}. Pass a number that append has returned.")
        try:
            async with asyncio.timeout(self.config.append_s):
                while (note := collector.covering(number)) is None:
                    if ledger.broken or ledger._closing or ledger._ctx is None:
                        raise ledger.broken or Closed("the ledger is not running. Host it on a node.")
                    # A caller's cancellation must not interrupt the write.
                    await shielded(spawn(ledger.log.seal(), f"{ledger._name}: seal", expected=AgentBusError))
                    await collector.collect(ledger._ctx)
                    if collector.covering(number) is None:
                        await asyncio.sleep(self.config.retry_s)
        except TimeoutError:
            raise DeadlineExceeded(
                f"record {number} was not cosigned within {self.config.append_s:g} s. Check these witnesses: "
                f"{', '.join(collector.missing)}"
            ) from None
        return note

    def _late(self) -> DeadlineExceeded:
        why = self._present._trouble or "the log is behind"
        return DeadlineExceeded(f"not logged within {self.config.append_s:g} s: {why}; {self.waiting} records wait")

    def records(self) -> Middleware:
        """Return a node or behavior middleware that records received messages and their handlers' outcomes.

        A handler starts only after the record of its message is durable, and concurrent handlers share one sync. If the
        record cannot be written, the handler does not run, and the message fails with an error of `append`. The
        outcome is durable before the reply is sent, and before a durable event is acknowledged.
        """

        def wrap(handler: Handler) -> Handler:
            async def recorded(message: Message, ctx: Context) -> Message | None:
                ledger = self._present
                if ctx.me == ledger._name:
                    return await handler(message, ctx)
                written = ledger._note_received(ctx, message)
                if written is not None:
                    await ledger._await_received(ctx, message, written)
                try:
                    reply = await handler(message, ctx)
                except Exception as error:
                    with suppress(AgentBusError):  # The handler's own error matters more, and the queue counts a loss.
                        await ledger._note_done(ctx, message, outcome=type(error).__name__)
                    raise
                await ledger._note_done(ctx, message)
                return reply

            return recorded

        return Observer(wrap)

    def _note_received(self, ctx: Context, message: Message) -> asyncio.Future[int] | None:
        """Queue the record of a message, and return a future for its number, unless the rules exclude it."""
        if (record := self._record_of(Kind.RECEIVED, ctx, message)) is None:
            return None
        written: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._intake.put_received(record, message.SerializeToString(deterministic=True), written)
        return written

    async def _await_received(self, ctx: Context, message: Message, written: asyncio.Future[int]) -> None:
        try:
            await self._in_time(written)
        except AgentBusError as error:  # The handler has not run, so the error need not wait for its record.
            if (record := self._record_of(Kind.DONE, ctx, message, type(error).__name__)) is not None:
                with suppress(AgentBusError):  # The queue counts the loss.
                    self._intake.put(record, reserve=True)
            raise

    async def _note_done(self, ctx: Context, message: Message, *, outcome: str = "") -> None:
        if (record := self._record_of(Kind.DONE, ctx, message, outcome)) is None:
            return
        self._intake.put(record, reserve=True)
        written = self._intake.last_written()
        if _ends_without_frame(ctx):
            await self._in_time(written)
        else:  # The reply waits instead of the handler, so that the reply's own record shares this sync.
            self._gate.block((ctx.me,), written)

    def _record_of(self, kind: Kind, ctx: Context, message: Message, outcome: str = "") -> Record | None:
        type_name = full_name(message)
        if not self._intake.wants(kind, ctx.subject, type_name):
            return None
        return Record(
            at_us=self._intake.now_us(),
            kind=kind,
            agent=ctx.me,
            node=ctx.node,
            peer=ctx.sender,
            subject=ctx.subject,
            type=type_name,
            message_id=ctx.message_id,
            outcome=outcome,
            user=claim_of(ctx.user, message),
            cause=ctx.cause,
            first=_first(ctx),
        )

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    @on_start
    async def _begin(self, ctx: Context) -> None:
        self._name, self._intake.node = ctx.me, ctx.node
        self._intake.verify_user = bus_of(ctx).users.user
        await self._store.open(ctx.transport, ctx.realm)
        try:
            await self.log.open()
            if await self._store.read(RUNNING) is None:
                await self._store.write([(RUNNING, b"1")])
            else:
                self._intake.mark_gap()
        except BaseException:
            await self._store.close()
            raise
        self._intake.max_entry = self._store.max_entry
        if self._store.torn:
            ctx.log.warning("the log's journal ended in an interrupted write", bytes=self._store.torn)
        if self.log.mended:
            ctx.log.warning("the log's tiles were damaged, and were rebuilt from its records")
        await self._cosignatures.open()
        self._ctx = ctx
        self._held_types = bus_of(ctx).held_types
        self._gate = bus_of(ctx).gate
        if self._hear:
            self._ends = [ctx.hear_decisions(self._hear_decision), ctx.hear_sent(self._hear_sent)]
            if (departures := bus_of(ctx).departures) is not None:
                departures.observers.append(self._intake.wrapped.note_large)
                self._ends.append(partial(departures.observers.remove, self._intake.wrapped.note_large))
        self._seal_outage = OutageLog(ctx.log, "no checkpoint", "error")
        self._write_problems = WriteProblems(ctx.me)
        node_local(ctx, ProblemReporter).sources[f"{ctx.me}: write"] = self._write_problems.problems
        self._cosignatures.check_for_rollback(self._log_key, ctx)
        self._writer = spawn(self._write(ctx), f"{ctx.me}: write", on_failure=partial(self._writer_failed, ctx))
        self._asker = spawn(self._ask_witnesses(ctx), f"{ctx.me}: witnesses", on_failure=Handling(ctx).host.task_failed)
        if (count := len(self._witnesses)) < WITNESSES:
            ctx.log.warning("fewer than two witnesses: their owner can rewrite the log", witnesses=count)
        ctx.log.info("log opened", origin=self.log.origin, records=self.log.size)

    @on_stop
    @last_save
    async def _end(self, ctx: Context) -> None:
        self._closing = True
        node_local(ctx, ProblemReporter).sources.pop(f"{ctx.me}: write", None)
        while self._ends:
            self._ends.pop()()
        self._intake.take_begun()
        self._intake.arrived.set()
        await cancel_and_wait(self._asker)
        if self._writer is not None:
            _, late = await asyncio.wait({self._writer}, timeout=STOP_S)
            for task in late:
                task.cancel()
                ctx.log.error("records were not written when the node ended", records=self.waiting)
        self._intake.shut = self._intake.shut or Closed("the ledger has ended: nothing is logged any more")
        self._release_senders()
        try:
            if not (self.waiting or self.broken or self._failure):
                await self._store.remove([RUNNING])
            await self.log.seal()
            if self._cosignatures.covering(self.log.size - 1) is None:
                await self._cosignatures.close()  # The last round must not wait behind requests that hang.
            await self._cosignatures.collect(ctx)
        except AgentBusError as error:
            ctx.log.error("no last checkpoint", error=str(error))
        finally:
            await self._cosignatures.close(self.config.cosign_s)
            self._release_senders()
            self._gate.admit_all()
        await self._store.close()

    @contextmanager
    def _holding_messages_of(self, agents: Collection[str]) -> Generator[None]:
        """Make the further messages of `agents` wait for the records that the block adds."""
        intake = self._intake
        queued, lost = len(intake), intake.lost
        yield
        if intake.lost > lost:
            self._gate.refuse(agents, intake.refusal())
        elif len(intake) > queued:
            self._gate.block(agents, intake.last_written())

    def _hear_decision(self, decided: DecisionRecord) -> None:
        with self._holding_messages_of((decided.agent,)):
            self._intake.take_decision(decided)

    def _hear_sent(self, subject: str, frame: Frame) -> None:
        intake = self._intake
        with self._holding_messages_of({*frame.sources} or {frame.source}):
            intake.take_sent(subject, frame, but=self._name)
        if (intake.shut or not intake.has_room.is_set()) and intake.wants(Kind.SENT, subject, frame.type):
            self._held_types[frame.type] = self._wait_for_room

    async def _wait_for_room(self) -> None:
        if not await wait_for_event(self._intake.has_room, self.config.append_s):
            raise self._late()
        if self._intake.shut:
            raise self._intake.shut

    def _release_senders(self) -> None:
        self._intake.has_room.set()
        for name in [name for name, wait in self._held_types.items() if wait == self._wait_for_room]:
            del self._held_types[name]

    # -- the node's decisions ------------------------------------------------------------------------------------------

    @on(Fault, topic="{node}")
    async def _hear_fault(self, fault: Fault, ctx: Context) -> None:
        self._decided(fault, fault.node or ctx.sender, ctx)

    @on(PeerEvent, topic="{node}")
    async def _hear_peer(self, event: PeerEvent, ctx: Context) -> None:
        self._decided(event, ctx.sender, ctx)

    @on(HealingAction, topic="*.{node}")
    async def _hear_healing(self, action: HealingAction, ctx: Context) -> None:
        self._decided(action, ctx.sender, ctx)

    def _decided(self, event: Message, who: str, ctx: Context) -> None:
        if ctx.sender_key and not is_from_own_node(ctx):  # Any member can publish on this node's topic.
            return
        record = Record(
            at_us=0,
            kind=Kind.DECIDED,
            agent=who,
            peer=ctx.sender,
            subject=ctx.subject,
            type=full_name(event),
            message_id=ctx.message_id,
            cause=ctx.cause,
            first=_first(ctx),
        )
        with suppress(AgentBusError):  # The queue counts the loss.
            self._put(record, event.SerializeToString(deterministic=True), None, reserve=True)

    # -- writing ---------------------------------------------------------------------------------------------------

    async def _write(self, ctx: Context) -> None:
        """Writes records until the agent ends and none waits."""
        intake = self._intake
        while True:
            await intake.arrived.wait()
            await asyncio.sleep(0)  # Frames that are completed at the end of this loop iteration share the sync.
            batch = self._batch = intake.take(self.config.batch)
            if intake.has_room.is_set():
                self._release_senders()
            if not batch and self._closing:
                return
            try:
                first = await self._append([entry for entry, _ in batch], ctx)
            except LedgerInvalid as error:
                ctx.log.error(
                    "another process has taken over the log, or the broker has lost records",
                    error=str(error),
                    records=self.waiting,
                )
                self.broken = error
                self._refuse(error)
                return
            except asyncio.CancelledError:
                self._refuse(Closed("the ledger has stopped, and the record may not have been written"))
                raise
            for index, (_, written) in enumerate(batch, first):
                if written is not None and not written.done():
                    written.set_result(index)
            intake.written()
            self._gate.admit_all()
            if self._closing:
                intake.arrived.set()

    @every(WATCH_S)
    async def _watch(self, ctx: Context) -> None:
        """Log lost records at once, and record the chunks so far of long streaming replies.

        The audit log itself can report a loss only after writing has resumed.
        """
        self._intake.take_begun(LONGEST_S)
        error = self.broken or self._failure or self._trouble or self._seal_trouble
        self._write_problems.update(ctx.now(), str(error), self.lost)
        if self.lost > self._logged_lost:
            why = "the log has stopped" if self._intake.shut else "the log is behind"
            ctx.log.error(f"{why}: records were dropped", lost=self.lost - self._logged_lost, all=self.lost)
            self._logged_lost = self.lost

    async def _append(self, entries: list[bytes], ctx: Context) -> int:
        """Write records, and retry until the store accepts them."""

        def failed(error: AgentBusError) -> None:
            self._trouble = str(error)

        first = await retry(
            lambda: self.log.append(entries),
            AgentBusError,
            self.config.retry_s,
            only_if=lambda error: not isinstance(error, LedgerInvalid),
            on_retry=failed,
            outage=OutageLog(ctx.log, "the log can't be written", "error"),
        )
        self._batch, self._trouble = (), ""
        return first

    def _writer_failed(self, ctx: Context, error: BaseException) -> None:
        self._failure = Closed(f"the ledger has stopped writing after {error!r}. Fix the cause, and restart its node")
        self._refuse(self._failure)
        Handling(ctx).host.task_failed(error, restart=False)  # A restart would hide the gap in the log.

    def _refuse(self, error: AgentBusError) -> None:
        """Raise an error for the records that are waiting, and for all further records."""
        self._intake.shut = error
        if self.broken or self._failure:
            self._intake.idle.set()
        for _, written in (*self._batch, *self._intake.take(len(self._intake))):
            if written is not None and not written.done():
                written.set_exception(error)
        self._release_senders()

    # -- checkpoints -----------------------------------------------------------------------------------------------

    @every(CHECKPOINT_S)
    async def _seal(self, ctx: Context) -> None:
        if self.broken:
            return
        try:
            await self.log.seal()
        except AgentBusError as error:
            self._seal_outage.failed(error)
            self._seal_trouble = str(error)
        else:
            self._seal_outage.ended()
            self._seal_trouble = ""
        self._sealed.set()

    async def _ask_witnesses(self, ctx: Context) -> None:
        """Ask the witnesses to cosign each new checkpoint. Checkpoints do not wait, so slow witnesses miss some."""
        while True:
            await self._sealed.wait()
            self._sealed.clear()
            await self._cosignatures.collect(ctx)


def _ends_without_frame(ctx: Context) -> bool:
    """Return whether a handler's result bypasses the gate, as an acknowledgement or a reply to a plain client does."""
    inbound = Handling(ctx).inbound
    return inbound is None or bool(inbound.foreign) or inbound.job is not None


def _first(ctx: Context) -> str:
    """Return the id of the first message of the causal chain, or empty if that is the message being handled."""
    cause = Handling(ctx).cause
    return cause.first if ctx.cause and isinstance(cause, Cause) else ""
