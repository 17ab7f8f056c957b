"""Ties the durable events of an agent with checkpoints to its saves.

An event that is acknowledged before a checkpoint contains it is lost in a crash. There are two remedies:

* `UnsavedEvents` holds each acknowledgement until the next save, so an event changes the saved state at least once.
* `PositionedEvents` is for singletons. The checkpoint also holds the position in the stream, and is taken only between
  durable handlers, so an event changes the saved state exactly once. Acknowledgements are still held, because they
  complete the claims of replay protection, which would refuse an event that must be handled again.

Each instance of an agent has its own object.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from contextvars import Context, ContextVar
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, count
from math import inf
from typing import Protocol

from ... import _upward as upward
from ..._concurrency._tasks import spawn
from ...agents._behavior_specs import OnSpec
from ...errors import NotConnected, StorageFailed
from ...messaging._ports._sending_port import Port
from ...observability._counters import Outage
from ...transports._interface import ConsumerSpec, Job
from .._behaviors._task_errors import failure_of, is_cancelling
from ._former_seeds import FormerSeeds
from ._handler_gate import HandlerGate
from ._ownership_check import OwnershipCheck
from ._reader_group import POLL_S, ReaderGroup
from ._stream_position import Progress, StreamPosition, position_of
from ._stream_reader import MAX_BYTES, MAX_EVENTS, StreamReader

SAVE_EVENTS, SAVE_BYTES = MAX_EVENTS // 4, MAX_BYTES // 4
"""A save starts early when the unsaved events reach one of these limits."""
CAREFUL_AFTER = 3
"""After this many crashes in a row, a singleton stores each attempt, so that an event that kills its process becomes a
dead letter."""
MAX_WAIT_S = 30.0
"""Seconds after which a singleton's save stops waiting for handlers, because they may be waiting for its caller."""
STABLE_S = 10.0
"""Seconds of reading events after which the earlier crashes of a singleton no longer count."""
BLOCKED_REPEAT_S = 60.0
"""The shortest time in seconds between two warnings that the same behavior blocks a save."""
OVERDUE_S = 30.0
"""Seconds after which a save that has not happened is reported to monitoring."""
MAX_HANDLED = 1000
"""The number of handled events that an ordinary agent remembers for each consumer."""

Settle = Callable[[bool], None]
"""Settles an event. The argument says whether a checkpoint contains the event."""


class _Host(Protocol):
    """The part of `AgentView` that this module needs."""

    name: str
    port: Port

    @property
    def running(self) -> bool: ...
    @property
    def log(self) -> upward.FilteringBoundLogger: ...
    def task_failed(self, error: BaseException) -> None: ...

    def failed(self, behavior: str, error: Exception) -> None: ...


@dataclass(slots=True, eq=False)
class _RunningHandler:
    owner: UnsavedEvents
    consumer: str
    job: Job
    saved: bool = False


_HANDLER: ContextVar[_RunningHandler | None] = ContextVar("agentbus_durable_handler", default=None)


class UnsavedEvents:
    """Holds the acknowledgements of an agent's durable events until a checkpoint contains the events.

    Args:
        host: the agent.
        save: saves a checkpoint inside `commit`.

    Attributes:
        due: whether a save is needed before the usual time.
        started: whether the start hooks and the subscriptions have succeeded.
        converted: whether the state comes from another `checkpoint_version`, durable name or kind of agent.
        inherited: by consumer, the events that the state contains although that consumer has not delivered them.
        former_seeds: the seeds of ids that the handlers have taken over from earlier releases.
        declarations: those of this release and of the releases that have started before it.
        ownership: checks that no newer copy has taken over, unless the agent is a singleton.
        closed: whether this instance of the agent will not save again.
        next_save_s: the loop time by which the agent should save again.
        save_error: why the last periodic save failed, or an empty string.
    """

    def __init__(self, host: _Host, save: Callable[[], Awaitable[None]]) -> None:
        self._host = host
        self.save = save
        self._held: list[Settle] = []
        self._bytes = self._largest = 0
        self._must_write = False
        self._handled = defaultdict[str, deque[int]](lambda: deque(maxlen=MAX_HANDLED))
        self._with_gaps: set[str] = set()
        self._lock = asyncio.Lock()
        self._may_save = asyncio.Event()
        self._early: asyncio.Task[None] | None = None
        self.due = self.started = self.converted = self.closed = False
        self.inherited: Mapping[str, StreamPosition] = {}
        self.former_seeds: FormerSeeds = {}
        self.declarations: tuple[object, ...] = ()
        self.ownership: OwnershipCheck | None = None
        self.next_save_s, self.save_error = inf, ""

    async def begin(self) -> None:
        """Complete the agent's start, before its first handler. Raises the errors of `save`."""
        self.started = True
        self._may_save.set()
        try:
            # A singleton's save fences the previous holder even if that holder has never saved.
            if self.converted or self.progress() is not None:
                await self.save()
        except BaseException:
            self.started = False
            self._may_save.clear()
            raise
        self.begin_reading()

    def begin_reading(self) -> None:
        """Start to read the durable events, unless the broker delivers them."""

    async def postpones_save(self) -> bool:
        """Return whether a save must be left to `begin`. A durable handler relies on its save, so it waits instead."""
        if self.started or not (self.converted or self.closed):
            return False
        if self.closed or (running := _HANDLER.get()) is None or running.owner is not self:
            return True
        await self._may_save.wait()
        return False

    def outage(self) -> Outage | None:
        """Return for how long a save has been overdue, or None if that is less than `OVERDUE_S`."""
        late_s = self._host.port.bus.loop.time() - self.next_save_s
        return Outage(late_s, self.save_error) if late_s >= OVERDUE_S and not self.closed else None

    async def handle(self, consumer: str, job: Job, handler: Callable[[], Awaitable[object]], *, last: bool) -> bool:
        """Run a durable handler, and return whether a save has started inside it.

        Args:
            last: whether this is the event's last attempt. The event is then saved at once, because a later event that
                kills the process would turn it into a dead letter.
        """
        running = _RunningHandler(self, consumer, job)
        token = _HANDLER.set(running)
        try:
            await self._call(running, partial(self._call_and_save, running, handler) if last else handler)
        finally:
            _HANDLER.reset(token)
        return running.saved

    async def _call(self, running: _RunningHandler, handler: Callable[[], Awaitable[object]]) -> None:
        try:
            await handler()
        except BaseException:
            self._with_gaps.add(running.consumer)
            raise
        self._handled[running.consumer].append(running.job.sequence)

    def handled_around_gaps(self) -> dict[str, list[int]]:
        """Return the last handled events of each consumer for which a handler has failed or was cancelled."""
        return {name: list(each) for name, each in self._handled.items() if name in self._with_gaps}

    async def _call_and_save(self, running: _RunningHandler, handler: Callable[[], Awaitable[object]]) -> None:
        await handler()
        if not running.saved:
            with suppress(StorageFailed, NotConnected):  # The event stays held, and a later save includes it.
                await self.save()

    def dead_lettered(self) -> None:
        """Record that an event has become a dead letter."""

    def hold(self, job: Job, settle: Settle, *, saved: bool, capacity: int) -> None:
        """Keep a handled event until the next save.

        Args:
            saved: the result of `handle`.
            capacity: how many unacknowledged events the broker delivers.
        """
        if self.closed:
            settle(False)
            return
        self._held.append(settle)
        size = len(job.body)
        self._bytes, self._largest = self._bytes + size, max(self._largest, size)
        # An event that leaves the state unchanged still needs a write, which shows that no newer copy has taken over.
        self._must_write |= not saved
        if saved or self._is_filling_up(capacity):
            self._save_early()

    def _is_filling_up(self, capacity: int) -> bool:
        """The transport assumes that all events are as large as the largest recent event."""
        return 2 * len(self._held) >= capacity or len(self._held) * self._largest >= SAVE_BYTES

    def _save_early(self) -> None:
        self.due = True
        if self._early is None or self._early.done():
            self._early = spawn(self._save_while_due(), f"{self._host.name}: save", context=Context())

    async def _save_while_due(self) -> None:
        try:
            with suppress(StorageFailed, NotConnected):  # The agent's timer tries again, and logs the error.
                while self.due and not self.closed:
                    self.due = False
                    await self.save()
        except Exception as error:
            self._host.failed("save_when_due", error)

    @asynccontextmanager
    async def commit(self) -> AsyncGenerator[bool]:
        """Surround a save, which must take its snapshot before it awaits anything.

        Yields whether a write is needed even if the state is unchanged. If the block succeeds, the events that were
        handled before it are acknowledged.
        """
        if (running := _HANDLER.get()) is not None and running.owner is self:
            self._saving_in(running)
        await self._begin_save()
        held, size, must_write = len(self._held), self._bytes, self._must_write
        self.due = self._must_write = False
        try:
            yield must_write
        except BaseException:
            self.due, self._must_write = self.due or held > 0, self._must_write or must_write
            raise
        finally:
            self._lock.release()
        saved, self._held = self._held[:held], self._held[held:]
        self._bytes -= size
        self._largest = self._largest if self._held else 0
        for settle in saved:
            settle(True)

    def _saving_in(self, running: _RunningHandler) -> None:
        running.saved = True

    async def _begin_save(self) -> None:
        """Acquire the lock at a moment in which a snapshot may be taken."""
        await self._lock.acquire()

    def progress(self) -> Progress | None:
        """Return the progress to save with the state."""
        return None

    def close(self, *, crash: bool = False) -> None:
        """Return the unsaved events to the stream, unless the process is to end as in a crash."""
        self.closed = True
        if self.ownership is not None:
            self.ownership.close()
        if self._early is not None and self._early is not asyncio.current_task():
            self._early.cancel()
        held, self._held = self._held, []
        for settle in () if crash else held:
            settle(False)


class PositionedEvents(UnsavedEvents):
    """The durable events of one term of a singleton.

    Args:
        loaded: the progress in the checkpoint that the term starts from.

    Attributes:
        torn: whether a durable handler was cancelled. The state may then contain half of an event, and is never saved.
    """

    def __init__(self, host: _Host, save: Callable[[], Awaitable[None]], loaded: Progress) -> None:
        super().__init__(host, save)
        self._loaded = loaded
        self._stable_s = inf
        self._readers: dict[str, StreamReader] = {}
        self._readers_of: dict[str, list[StreamReader]] = {}
        self._groups: dict[str, ReaderGroup] = {}
        self._gate = HandlerGate[_RunningHandler]()
        self._warned_s: dict[str, float] = {}
        self.torn = False

    @property
    def _earlier_crashes(self) -> int:
        return self._loaded.crashes if self._host.port.bus.loop.time() < self._stable_s else 0

    def unique_name(self, consumer: str) -> str:
        """Return the name of a behavior's position. See `Progress.positions`."""
        names = chain([consumer], (f"{consumer}#{number}" for number in count(2)))
        return next(name for name in names if name not in self._readers)

    async def read(
        self, spec: ConsumerSpec, behavior: OnSpec, receiver: Callable[[Job], None], *, owner: str, group: str
    ) -> tuple[ReaderGroup, StreamReader]:
        """Prepare to deliver a consumer's events from `begin` on. Raises the errors of `StreamReader.prepare`.

        Args:
            owner: the name under which these events are passed to `handle`.
            group: readers with the same group keep one order.
        """
        # The worker stores attempts from the second delivery on.
        crashes = 1 if behavior.exact or (behavior.stuck_after_s or inf) < inf else CAREFUL_AFTER
        transport, log, name = self._host.port.bus.transport, self._host.log, self.unique_name(spec.name)
        reader = StreamReader(
            transport, log, spec, behavior, receiver, lambda: 2 if self._earlier_crashes >= crashes else 1
        )
        await reader.prepare(position_of(self._loaded.positions, name, spec.filters))
        self._readers[name] = reader
        self._readers_of.setdefault(owner, []).append(reader)
        if group not in self._groups:
            self._groups[group] = ReaderGroup(transport, log.bind(durable=group), spec.stream)
        self._groups[group].add(reader)
        return self._groups[group], reader

    def begin_reading(self) -> None:
        if not self._groups or self._stable_s < inf:
            return
        self._stable_s = self._host.port.bus.loop.time() + STABLE_S
        for group in self._groups.values():
            group.begin(self._host.task_failed)

    async def _call(self, running: _RunningHandler, handler: Callable[[], Awaitable[object]]) -> None:
        while self._is_full() or not self._gate.try_enter(running):
            await self._gate.changed()
        try:
            await handler()
        except BaseException as raised:
            error = failure_of(raised)
            if error is None or (is_cancelling() and not self._host.running):
                self.torn |= not running.saved
            if error is None or not running.saved:
                raise
            self._host.failed("save_checkpoint", error)  # The position has moved, so a retry would count twice.
        else:
            self._finish(running)
        finally:
            self._gate.leave(running)

    def _is_full(self) -> bool:
        return len(self._held) >= MAX_EVENTS or self._bytes >= MAX_BYTES

    def _finish(self, running: _RunningHandler) -> None:
        for reader in self._readers_of[running.consumer]:
            reader.finish(running.job.sequence)

    def dead_lettered(self) -> None:
        """Save the new position, so that the next holder does not handle the event again."""
        self._save_early()

    def _saving_in(self, running: _RunningHandler) -> None:
        if running in self._gate.running:  # Otherwise the caller is a task that has outlived the handler.
            running.saved = True
            self._finish(running)
            self._gate.leave(running)

    def _is_filling_up(self, capacity: int) -> bool:
        return len(self._held) >= SAVE_EVENTS or self._bytes >= SAVE_BYTES

    async def _begin_save(self) -> None:
        for group in self._groups.values():
            if group.readers[0].stopped:  # The last checkpoint should have the latest position.
                with suppress(StorageFailed, NotConnected, TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await group.advance_if_idle()
        try:
            async with asyncio.timeout(None if asyncio.current_task() is self._early else MAX_WAIT_S):
                await self._lock_between_handlers()
        except TimeoutError:
            self._save_early()
            raise StorageFailed(
                f"the checkpoint was not saved within {MAX_WAIT_S:g} s, because a durable handler or another save is "
                "still running. It will be saved when they have ended. Do not call save_checkpoint while you hold a "
                "lock that a durable handler needs."
            ) from None

    def _blocks_save(self, running: _RunningHandler) -> None:
        now, behavior = self._host.port.bus.loop.time(), self._readers_of[running.consumer][0].behavior.name
        if now - self._warned_s.get(behavior, -inf) >= BLOCKED_REPEAT_S:
            self._warned_s[behavior] = now
            self._host.log.warning(
                "a checkpoint has waited for a second, because a durable handler is still running",
                behavior=behavior,
                sequence=running.job.sequence,
                remedy="if the handler sends a request to a singleton that saves before it replies, publish a durable "
                "event instead",
            )

    async def _lock_between_handlers(self) -> None:
        await self._lock.acquire()
        try:
            await self._gate.drain(self._blocks_save)
            if self.torn:
                raise StorageFailed("the checkpoint was not saved, because a running durable handler was cancelled")
        except BaseException:
            self._lock.release()
            raise

    @asynccontextmanager
    async def commit(self) -> AsyncGenerator[bool]:
        async with super().commit() as must_write:
            yield must_write
        self._gate.notify()

    def progress(self) -> Progress:
        if self._host.running:  # All readers have started, so any other position belongs to a removed behavior.
            removed = {name: replace(each, filters=()) for name, each in self._loaded.positions.items()}
            self._loaded = replace(self._loaded, positions=removed)
        positions = self._loaded.positions | {name: reader.position for name, reader in self._readers.items()}
        ending = not self._host.running and bool(self._readers) and all(one.stopped for one in self._readers.values())
        return Progress(0 if ending else self._earlier_crashes + 1, positions)
