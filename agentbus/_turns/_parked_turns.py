"""Stores the waits of durable turns, wakes the turns, and notices when the log drops one of their events.

A parked turn has no task. Its event was returned to the log with a delay, and a second negative acknowledgement ends
that delay. So the original event comes back, with its ids, user and budget. Each waiting turn has a `WaitingTurn`
under ``AGENT.parked.DIGEST``, which all hosts of the agent watch::

    none -- register --> waiting in its handler -- park --> parked (has an address)
    waiting or parked -- wake_turn --> woken
    any -- admit, unregister --> none

`park`, `wake_turn` and `admit` use compare-and-set, because waking a running turn would deliver it to a second process.
Until the turn ends, `register` and `unregister` also use compare-and-set, because a delayed write from an earlier run
would erase the address of a parked turn. A negative acknowledgement can be lost, so it is repeated while a turn stays
woken.

`wake_turn` and `admit` start with the wait that the watch has reported. They read it only if their write conflicts.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from google.protobuf.message import DecodeError

from .._concurrency._retry import repeat
from .._concurrency._tasks import OwnedTasks, cancel, restarting
from ..agents._agent import has_one_holder
from ..agents._behavior_specs import TURNS_OF
from ..agents._handler_context import Context, host_of
from ..errors import AgentBusError, CheckpointInvalid, Conflict
from ..messaging._bus import Bus
from ..messaging._encoding._serialization import full_name
from ..messaging._requests._request_call import DurableMethod
from ..runtime._durable._durable_worker import DurableWorker
from ..storage._bucket_reserve import using_reserve
from ..storage._key_follower import BucketKeyFollower
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed, read_confirmed
from ..storage._store_interface import Delete, Entry
from ..transports._interface import ConsumerSpec, Inspecting, Job, Redelivering, address_of
from ..transports._stream_specs import DetailedPosition
from ._codec import SUBMITTED_FORMAT, LimitPlace, TurnAsked, WaitingTurn
from ._journal_store import BUCKET, JournalStore
from ._journal_writer import FORGOTTEN_S, key_of
from ._recursive_turns import RecursiveTurns
from ._resumed_turns import ResumedTurns, is_woken_for

if TYPE_CHECKING:
    from .._support._line import Rank
    from ._backlog import TurnBacklog
    from ._limits._model import LimitTerms

QUEUED = ".parked.queued="
"""Follows the agent's name in the keys of `_backlog`, which share the watch of the waits."""
REDELIVERY_S = 3600.0
"""The longest delay of a parked event. It lets the turn continue even if its wake-up was lost."""
MAX_RESIDENT = 32
"""The most turns of a behavior that wait in their handlers in one process, even if it has many more slots."""
CROWD = 1024
"""With this many waiting turns in the realm, all are parked, because a handler keeps renewing its leases."""
CHECK_S = 5.0
"""Seconds between two checks for lost wake-ups and dropped events, while any turn waits."""
REPEATED_WAKE_UPS = 64
"""The most wake-ups that one check repeats."""
STRANDED_S = 60.0
"""Seconds within which a process that has a method deletes its probe, even after a restart. See `_stranded_turns`."""


class _KnownWait(NamedTuple):
    """The part of a `WaitingTurn` that each host keeps in memory."""

    revision: int
    sequence: int
    is_redelivered: bool
    is_parked: bool
    is_woken: bool
    value: bytes


async def wake_turn(ctx: Context, turn: str) -> None:
    """Wake a turn of this agent, in any process. Nothing happens unless it waits. Raises the errors of the storage."""
    bus, key = host_of(ctx).port.bus, wait_key(ctx.me, turn)
    bucket = await bus.shared(JournalStore).bucket()
    entry = bus.shared(ParkedTurnsByBehavior).watched(key)
    while True:
        if entry is None or _decode(entry).woken:  # The watch may lag, so only a read can show that nothing is to do.
            entry = await get_confirmed(bucket, key)
        if entry is None or _decode(entry).woken:
            return None
        with suppress(Conflict):
            return await _send_wake_up(bus, bucket, entry)
        entry = None


async def read_wait(bucket: Bucket, agent: str, turn: str) -> WaitingTurn | None:
    """Return the stored wait of a turn, if any."""
    entry = await get_confirmed(bucket, wait_key(agent, turn))
    return None if entry is None else _decode(entry)


async def _send_wake_up(bus: Bus, bucket: Bucket, entry: Entry) -> None:
    wait = _decode(entry)
    wait.woken = True
    with using_reserve():  # A full bucket gets room when turns end.
        await bucket.update(entry.key, wait.SerializeToString(), entry.revision)
    if wait.address and isinstance(bus.transport, Redelivering):
        bus.transport.redeliver(wait.address)


MAX_FORGIVEN_DELIVERIES = 100
"""Until this delivery, progress resets a turn's attempts. A turn may crash its process after each of its steps."""


def wait_key(agent: str, turn: str) -> str:
    """Return the storage key of a turn's wait."""
    return key_of(agent, turn).replace(".turns.", ".parked.")


def _decode(entry: Entry) -> WaitingTurn:
    try:
        return WaitingTurn.FromString(entry.value)
    except DecodeError:
        return WaitingTurn()


class ParkedTurns:
    """The waiting turns of one durable behavior. Implements `Parking` and `Consumption`.

    Args:
        worker: The worker that runs the turns.
        consumer: Its consumer.
        fail_dropped: Ends a turn whose event is gone, and returns whether the turn was still open.
        fail_if_stranded: Returns whether no copy has the method of the turn with this id, and may then end the turn.
    """

    def __init__(
        self,
        worker: DurableWorker,
        consumer: ConsumerSpec,
        fail_dropped: Callable[[WaitingTurn], Awaitable[bool]],
        fail_if_stranded: Callable[[str], Awaitable[bool]],
    ) -> None:
        self._worker = worker
        self._consumer = consumer
        self._fail_dropped = fail_dropped
        self._fail_if_stranded = fail_if_stranded
        self._methods = {spec.name for spec in worker.host.behaviors.rpc if spec.durable}
        self._bus = worker.host.port.bus
        self._agent = worker.host.name
        self._behavior = worker.spec.name.removeprefix(TURNS_OF)
        self._bucket = self._bus.shared(JournalStore).bucket
        self._follower = BucketKeyFollower(
            self._bus.transport, self._bus.subjects.realm, BUCKET, f"{self._agent}.parked.*"
        )
        self._tasks = OwnedTasks()
        self._known: dict[str, _KnownWait] = {}  # by key, in the order of the last change
        self._foreign: dict[str, str] = {}  # by key, the method and signals of each wait that this copy lacks
        self._has_foreign = asyncio.Event()
        self._probes: set[str] = set()  # the keys of the stored probes that this behavior can answer
        self._woken: set[int] = set()  # the revisions that were woken and still parked at the last check
        self._resident: set[str] = set()  # the turns that wait in their handlers here
        self._on_wake: dict[str, tuple[int, Callable[[], None]]] = {}  # by key, with the registered revision
        self._on_parked: dict[str, list[Callable[[], None]]] = {}  # by key
        self.resumed = ResumedTurns()
        self._backlog: TurnBacklog | None = None
        self._queued_prefix = f"{self._agent}{QUEUED}{self._behavior}="
        self._spec = next(spec for spec in worker.host.behaviors.rpc if spec.name == self._behavior)
        self._signals = sorted(map(full_name, self._spec.signals))
        self.recursion = RecursiveTurns(worker, DurableMethod(self._agent, self._behavior), self._resident)

    def start(self) -> None:
        """Start watching the stored waits."""
        self._bus.shared(ParkedTurnsByBehavior)[self._agent, self._behavior] = self
        check = partial(repeat, self._check, AgentBusError, CHECK_S)
        for work in partial(self._follower.run, self._note), check, self._watch_foreign:
            self.run_until_stopped(work, "parked turns")
        is_ordered = self._spec.priority or self._spec.tenant or self._handler_limits()
        if is_ordered and not has_one_holder(self._worker.host.agent):
            self._open_backlog()

    def _handler_limits(self) -> list[LimitTerms]:
        limits = (getattr(each, "__agentbus_limit__", None) for each in self._worker.host.middleware_of(self._spec))
        return [limit.terms for limit in limits if limit is not None]

    def paced[M: Callable[..., Any]](self, job: Job, rank: Rank, method: M) -> M:
        """Let the backlog count a turn until its middleware calls the returned method. See `StartPacing`."""
        if (backlog := self._backlog) is None:
            return method

        def call(*arguments: object) -> object:
            backlog.pace(job.sequence, None)
            return method(*arguments)

        backlog.pace(job.sequence, rank)
        return cast("M", call)

    def _open_backlog(self) -> TurnBacklog:
        if self._backlog is None:
            from ._backlog import TurnBacklog

            limits = self._handler_limits()
            self._backlog = TurnBacklog(
                self._worker, self._consumer, self._spec, self._queued_prefix, self._follower, self._known, limits
            )
            self._worker.intake = self._backlog
        return self._backlog

    def run_until_stopped(self, work: Callable[[], Awaitable[object]], name: str) -> None:
        """Start a task that `stop` cancels."""
        self._tasks.spawn(restarting(work), f"{self._agent}: {name}", context=contextvars.Context())

    def stop(self) -> None:
        """See `Consumption.stop`."""
        cancel(*self._tasks)
        self.recursion.stop()
        if self._backlog is not None:
            self._backlog.stop()
        self._known.clear()
        if (limits := self._worker.host.limits) is not None:
            limits.parked.forget(self._behavior)

    def counts(self) -> tuple[int, int]:
        """See `Parking.counts`."""
        return len(self._known), sum(wait.is_redelivered for wait in self._known.values())

    def watched(self, key: str) -> Entry | None:
        """Return a wait as the watch has last reported it. It may be stale."""
        known = self._known.get(key)
        return None if known is None else Entry(key=key, value=known.value, revision=known.revision)

    # -- a turn that runs here ---------------------------------------------------------------------------------------

    @property
    def is_stopping(self) -> bool:
        """See `DurableWorker.is_stopping`."""
        return self._worker.is_stopping

    async def revision(self, turn: str) -> int:
        """Return the revision that `register` would replace."""
        revision, _ = await read_confirmed(await self._bucket(), wait_key(self._agent, turn))
        return revision

    async def register(self, turn: str, job: Job, revision: int) -> int:
        """Store that a turn waits in its handler, and return the new revision. Raises `Conflict`."""
        bucket = await self._bucket()
        self._follower.retry_now()
        value = self._record(turn, job).SerializeToString()
        return await bucket.update(wait_key(self._agent, turn), value, revision)

    def on_wake(self, turn: str, revision: int, wake: Callable[[], None]) -> None:
        """Call `wake` once when this revision of a turn's wait has been replaced."""
        key = wait_key(self._agent, turn)
        if key in self._known and self._known[key].revision > revision:
            wake()
        else:
            self._on_wake[key] = revision, wake

    def may_stay(self, turn: str, job: Job, is_long: bool) -> bool:
        """Return whether a turn may wait in its handler. It must do so on a transport that cannot wake it."""
        if is_long or len(self._known) >= CROWD:
            self._resident.discard(turn)
        elif len(self._resident) < min(MAX_RESIDENT, self._worker.spec.concurrency // 2):
            self._resident.add(turn)
        return turn in self._resident or not (address_of(job) and isinstance(self._bus.transport, Redelivering))

    def leave(self, turn: str) -> None:
        """Undo `on_wake` and `may_stay`."""
        self._resident.discard(turn)
        self._on_wake.pop(wait_key(self._agent, turn), None)

    async def unregister(self, turn: str, revision: int | None = None) -> None:
        """Remove a turn's wait. After a failure, a check removes it once the event is settled."""
        with suppress(AgentBusError):
            await self._delete(wait_key(self._agent, turn), revision)

    async def park(self, turn: str, job: Job, revision: int, until_s: float, limits: Iterable[LimitPlace] = ()) -> None:
        """Return a turn's event to the log. Raises `Conflict` if a wake-up came first."""
        wait = self._record(turn, job)
        wait.address = address_of(job)
        wait.until_s = until_s
        wait.limits.extend(limits)
        await (await self._bucket()).update(wait_key(self._agent, turn), wait.SerializeToString(), revision)
        job.retry(min(REDELIVERY_S, max(0.0, until_s - self._bus.clock_us() / 1e6)))

    def name_turn(self, message: TurnAsked, event_id: str) -> None:
        """See `Parking.name_turn`."""
        if message.format == SUBMITTED_FORMAT:
            message.id = event_id

    async def admit(self, job: Job, message: TurnAsked, reset_attempts: Callable[[], Awaitable[None]]) -> bool:
        """See `Parking.admit`."""
        key = wait_key(self._agent, message.id)
        if job.attempt == 1 and key not in self._known:  # A restored consumer counts its deliveries from 1 again.
            return True
        if (entry := self.watched(key)) is not None and is_woken_for(_decode(entry), job):
            with suppress(Conflict):
                await self._resume(job, entry, reset_attempts)
                return True
        was_parked = False
        while (entry := await get_confirmed(await self._bucket(), key)) is not None:
            wait = _decode(entry)
            if wait.sequence != job.sequence:  # A repeated request has another event for the same turn.
                break
            with suppress(Conflict):
                if not wait.woken and wait.until_s > self._bus.clock_us() / 1e6 + CHECK_S:
                    await self.park(message.id, job, entry.revision, wait.until_s, wait.limits)
                    return False
                if was_parked := bool(wait.until_s):
                    await self._resume(job, entry, reset_attempts)
                else:
                    await self._delete(key, entry.revision)
                break
        if not was_parked and 1 < job.attempt <= MAX_FORGIVEN_DELIVERIES and await self._has_progressed(message.id):
            await reset_attempts()
        return True

    async def _resume(self, job: Job, entry: Entry, reset_attempts: Callable[[], Awaitable[None]]) -> None:
        """Remove the wait of a parked turn. Raises `Conflict`."""

        async def end_wait() -> None:
            await reset_attempts()  # After a crash, only the wait would show that the attempts must be reset.
            await self._delete(entry.key, entry.revision)

        wait = _decode(entry)
        await self.resumed.add(job, wait, await self._bus.shared(JournalStore).journal(self._agent, wait.id), end_wait)

    async def _has_progressed(self, turn: str) -> bool:
        """Return whether the last attempt has finished a step. A stall looks like a crash, but such a turn can end."""
        try:
            return (await (await self._bus.shared(JournalStore).journal(self._agent, turn)).read()).has_progressed
        except CheckpointInvalid:  # The attempt reports the damage.
            return False

    @contextmanager
    def on_parked(self, turn: str, notify: Callable[[], None]) -> Generator[None]:
        """Call `notify` whenever any process parks a turn during the block, and at once if the turn is parked."""
        key = wait_key(self._agent, turn)
        self._on_parked.setdefault(key, []).append(notify)
        try:
            if key in self._known and self._known[key].is_parked:
                notify()
            yield
        finally:
            self._on_parked[key].remove(notify)
            if not self._on_parked[key]:
                del self._on_parked[key]

    def _record(self, turn: str, job: Job) -> WaitingTurn:
        return WaitingTurn(
            id=turn, behavior=self._behavior, sequence=job.sequence, deliveries=job.attempt, signals=self._signals
        )

    async def _delete(self, key: str, revision: int | None) -> None:
        await (await self._bucket()).commit([Delete(key, revision, ttl_s=FORGOTTEN_S)])

    # -- the turns of all hosts --------------------------------------------------------------------------------------

    def _note(self, entry: Entry) -> None:
        key = entry.key
        if QUEUED in key:
            if key.startswith(self._queued_prefix) and (self._backlog is not None or not entry.deleted):
                self._open_backlog().note(entry)
            return
        wait = _decode(entry)
        self._known.pop(key, None)
        self._foreign.pop(key, None)
        if wait.limits or self._worker.host.limits is not None:
            self._worker.host.open_limits().parked.note(self._behavior, key, wait)
        lacks_signals = wait.behavior == self._behavior and any(each not in self._signals for each in wait.signals)
        if wait.id and (lacks_signals or wait.behavior not in self._methods):
            self._foreign[key] = " ".join((wait.behavior, *wait.signals))
            self._has_foreign.set()
        if wait.behavior == self._behavior and not wait.id and not lacks_signals:
            self._probes.add(key)
        elif wait.behavior == self._behavior and wait.id:
            is_parked = bool(wait.address)
            self._known[key] = _KnownWait(
                entry.revision, wait.sequence, wait.deliveries > 1, is_parked, wait.woken, entry.value
            )
            for notify in self._on_parked.get(key, ()) if is_parked else ():
                notify()
        if key in self._on_wake and self._on_wake[key][0] < entry.revision:
            self._on_wake.pop(key)[1]()
        if self._backlog is not None:
            self._backlog.note_wait(key, wait)

    async def _check(self) -> None:
        for probe in sorted(self._probes):
            self._probes.remove(probe)  # The next probe can arrive before the deletion is acknowledged.
            try:
                await self._delete(probe, None)
            except AgentBusError:
                self._probes.add(probe)
                raise
        if self._known:
            await self._end_dropped()
            await self._repeat_wake_ups()

    async def _watch_foreign(self) -> None:
        while await self._has_foreign.wait():
            try:
                await self._end_stranded()
            except AgentBusError:  # The outage may also have kept the other copies from deleting a probe.
                await asyncio.sleep(STRANDED_S)
            if not self._foreign:
                self._has_foreign.clear()
            await asyncio.sleep(CHECK_S)

    async def _end_stranded(self) -> None:
        remaining: set[str] = set()  # the methods that another copy may have
        for key, method in list(self._foreign.items()):
            if method in remaining:
                continue
            entry = await get_confirmed(await self._bucket(), key)
            if entry is None or await self._fail_if_stranded(_decode(entry).id):
                self._foreign.pop(key, None)
            else:
                remaining.add(method)

    async def _current(self, key: str, known: _KnownWait) -> Entry | None:
        """Read a wait, unless it has changed. The watch misses purges, so a missing wait is forgotten here."""
        entry = await get_confirmed(await self._bucket(), key)
        if entry is None and self._known.get(key) == known:
            del self._known[key]
            if self._backlog is not None:
                self._backlog.note_wait(key, WaitingTurn())
        return entry if entry is not None and entry.revision == known.revision else None

    async def _repeat_wake_ups(self) -> None:
        woken = [(key, wait) for key, wait in self._known.items() if wait.is_woken and wait.is_parked]
        overdue = [(key, wait) for key, wait in woken if wait.revision in self._woken]
        overdue = [(key, wait) for key, wait in overdue if wait.sequence not in (self._backlog or ())]
        self._woken = {wait.revision for _, wait in woken}
        demand = self._worker.demand
        if len(self._worker.held) >= demand.limit + demand.ahead:  # The events probably wait until this host fetches.
            return
        for key, wait in overdue[:REPEATED_WAKE_UPS]:
            if (entry := await self._current(key, wait)) is not None:
                with suppress(Conflict):
                    await _send_wake_up(self._bus, await self._bucket(), entry)

    async def _end_dropped(self) -> None:
        transport = self._bus.transport
        if not isinstance(transport, Inspecting):
            return
        known = self._known.copy()  # A wait that is stored later may be newer than the state of the log.
        log = await transport.stream_state(self._consumer.stream)
        position = await transport.consumer_position(self._consumer.stream, self._consumer.name)
        first = log.first
        is_drained = False
        if isinstance(position, DetailedPosition):
            first = max(first, position.settled_up_to + 1)
            is_drained = not position.unsettled
        for key, wait in known.items():
            is_gone = wait.sequence < first or (is_drained and wait.sequence > log.last)  # A new log starts at 1.
            if is_gone and (entry := await self._current(key, wait)) is not None:
                self._worker.lost(int(await self._fail_dropped(_decode(entry))))
                await self._delete(key, entry.revision)


class ParkedTurnsByBehavior(dict[tuple[str, str], ParkedTurns]):
    """The `ParkedTurns` of a node, by agent and method: ``bus.shared(ParkedTurnsByBehavior)``."""

    def __init__(self, _bus: Bus) -> None:
        super().__init__()

    def watched(self, key: str) -> Entry | None:
        """See `ParkedTurns.watched`."""
        return next(filter(None, (parked.watched(key) for parked in self.values())), None)

    def awaited_by(self, agent: str, method: str) -> set[DurableMethod]:
        """Return the methods for which the turns of a method wait. An empty name stands for all methods."""
        selected = (parked for (owner, name), parked in self.items() if owner == agent and method in ("", name))
        return {each for parked in selected for each in parked.recursion.awaited()}
