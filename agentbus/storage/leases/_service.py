"""Runs the effects of `LeaseMachine` against a store, with one task for each wanted lease.

The store must read from its leader and write by compare-and-set. No holder loses its lease while the store is
unavailable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from types import TracebackType
from typing import Protocol, Self

from ..._concurrency._tasks import cancel, spawn, wait_for_event
from ..._support._subjects import worker_number
from ..._support._validation import check_duration
from ...errors import AgentBusError, Closed, Conflict, DeadlineExceeded, StorageFull
from ...runtime._node_state import nodes
from .._bucket_reserve import using_reserve
from .._key_value_bucket import Bucket
from .._store_access import get_confirmed
from ._codec import decode, encode
from ._machine import LeaseMachine
from ._model import (
    Acquired,
    Done,
    Effect,
    Erase,
    Event,
    Found,
    Holder,
    LeaseConfig,
    LeaseRecord,
    Leave,
    Lost,
    Nudge,
    Read,
    Refused,
    Tick,
    Unknown,
    Want,
    Write,
)
from ._operation_timeout import operation_timeout


class LeaseEntry(Protocol):
    """The entry of a key in a store."""

    @property
    def value(self) -> bytes: ...
    @property
    def revision(self) -> int: ...


class LeaseStore(Protocol):
    """A store for leases, such as `agentbus.storage.Bucket`.

    It must support compare-and-set, and answer reads from its leader if it is replicated.
    """

    async def get(self, key: str) -> LeaseEntry | None: ...
    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int: ...
    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int: ...
    async def delete(self, key: str, *, revision: int | None = None) -> object: ...


async def _get_unconfirmed(store: LeaseStore, key: str) -> LeaseEntry | None:
    """Poll a lease. A stale result is harmless, because only a conditional write can take the lease."""
    return await (store.get(key, confirmed=False) if type(store) is Bucket else store.get(key))


async def _get_confirmed(store: LeaseStore, key: str) -> LeaseEntry | None:
    """Read a lease without the risk of a stale result. The reads of a user's own store must never be stale."""
    if isinstance(store, Bucket):
        return await get_confirmed(store, key)
    return await getattr(store, "get_confirmed", store.get)(key)


def _notify(callback: Callable[..., None] | None, key: str, value: object) -> None:
    """Run a user's callback. Its error is only logged, because the lease must still be renewed."""
    try:
        if callback is not None:
            callback(key, value)
    except Exception as error:
        message = f"a callback of the lease {key!r} failed"
        asyncio.get_running_loop().call_exception_handler({"message": message, "exception": error})


Judge = Callable[[Holder], bool]
"""A function that takes a `Holder`, and returns whether that holder has ended. A holder has ended if it has failed, was
replaced by a later run of the same agent, or is quarantined as faulty. Its lease can then be taken over before it is
stale.
"""


class Lease:
    """One lease that an agent wants or holds. Get it from `Leases.lease` or `Leases.acquire`.

    Attributes:
        key: The key of the lease in the store.
        lost: An `asyncio.Event` that is set when the lease is lost or released, and cleared when it is acquired again.
    """

    def __init__(self, leases: Leases, key: str, machine: LeaseMachine) -> None:
        self.key = key
        self.lost = asyncio.Event()
        self._held = asyncio.Event()
        self._leases = leases
        self._machine = machine
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._events: list[Event] = []
        self._failure: Exception | None = None

    @property
    def token(self) -> int | None:
        """The fencing token while the lease is held, otherwise None."""
        return self._machine.token

    @property
    def holder(self) -> Holder | None:
        """The holder at the last read or write, or None."""
        return self._machine.holder

    @property
    def sure(self) -> bool:
        """Whether this agent holds the lease, and renewed it so recently that no other agent can consider it stale.

        A later run of the same holder takes the lease over at once. If two running processes use one holder name, both
        can therefore be sure for a moment.

        Otherwise, at most one holder is sure, unless a `judge` reports a live holder as ended. A restore of a backup
        also ends all leases, which are then acquired again. For up to `stale_s`, both the new holder and an old holder
        that has not reconnected can be sure.
        """
        return self._machine.sure(asyncio.get_running_loop().time())

    async def held(self, *, timeout_s: float) -> int:
        """Wait until the lease is held, and return the token.

        Raises:
            DeadlineExceeded: The time is up, or the store or the judge has raised an unexpected error.
        """
        check_duration("timeout_s", timeout_s)
        try:
            async with asyncio.timeout(timeout_s):
                while self.token is None and self._failure is None:
                    self._held.clear()
                    await self._held.wait()
        except TimeoutError:
            who = f"{self.holder} has it" if self.holder else "no holder was seen"
            if self._leases.unavailable:
                who = f"the store does not answer. {self._leases.uplink_hint}".rstrip()
            raise DeadlineExceeded(f"lease {self.key!r}: not acquired within {timeout_s:g} s; {who}") from None
        if self.token is None:
            raise DeadlineExceeded(f"lease {self.key!r} cannot be acquired: {self._failure!r}") from self._failure
        return self.token

    def want(self, *, patience_s: float = 0.0) -> None:
        """Start trying to acquire the lease in the background.

        The agent waits `patience_s` before it takes a free lease or an ended holder's lease. Another call changes that
        value.
        """
        check_duration("patience_s", patience_s)
        self._tell(Want(patience_s=patience_s))

    def leave(self) -> None:
        """Start to release the lease, or stop trying to acquire it. This returns at once."""
        self._tell(Leave())

    def nudge(self) -> None:
        """Check now whether a wanted lease is available."""
        self._tell(Nudge())

    async def release(self, *, timeout_s: float = 2.0) -> None:
        """Release the lease and wait for the result. After the timeout, the lease is left to go stale."""
        self.leave()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.token is not None:
                    await self.lost.wait()

    async def withdraw(self, *, timeout_s: float = 2.0) -> None:
        """Like `release`, but first wait for any attempt to acquire the lease."""
        self.leave()
        if self._task is not None:
            await asyncio.wait([self._task], timeout=timeout_s)

    def sure_for(self, seconds: float) -> bool:
        """Return whether the lease is held, and cannot become stale within `seconds`."""
        return self._machine.sure(asyncio.get_running_loop().time() + seconds)

    def _tell(self, event: Event) -> None:
        if self._leases.closed and self.token is None:
            if isinstance(event, Want):
                raise Closed(f"lease {self.key!r}: these leases are closed")
            return
        self._events.append(event)
        self._wake.set()
        if self._task is None or self._task.done():
            self._task, self._failure = self._leases.spawn(self), None

    def end(self) -> asyncio.Task[None] | None:
        cancel(self._task)
        return self._task

    async def drive(self) -> None:
        """Acquire, renew and release the lease until it is neither wanted nor held, or the transport closes.

        `want` starts this loop.
        """
        try:
            with suppress(Closed):
                await self._drive()
        except Exception as error:
            self._failure = error
            self._held.set()
            raise

    async def _drive(self) -> None:
        loop = asyncio.get_running_loop()
        machine = self._machine
        due_s = loop.time()  # a timer may fire slightly early, so time never counts as less than this
        while True:
            events, self._events = self._events or [Tick()], []
            self._wake.clear()
            for event in events:
                await self._carry_out(machine.handle(event, max(due_s, loop.time())))
            due_s = loop.time()
            if self._events:
                continue
            deadline = machine.next_deadline()
            if deadline is None:
                return
            if not await wait_for_event(self._wake, max(0.0, deadline - loop.time())):
                due_s = deadline

    async def _carry_out(self, effects: list[Effect]) -> None:
        loop = asyncio.get_running_loop()
        while effects:
            effect = effects.pop(0)
            match effect:
                case Acquired(token):
                    self.lost.clear()
                    self._held.set()
                    self._leases.acquired(self, token)
                case Lost(reason):
                    self.lost.set()
                    self._leases.was_lost(self, reason)
                case _:
                    held_at = 0 if self.token is None else self._machine.revision
                    answer = await self._leases.ask(self.key, effect, held_at)
                    effects += self._machine.handle(answer, loop.time())


class Leases:
    """The leases that one agent wants or holds in one store.

    Args:
        me: The agent that will hold the leases.
        judge: Returns whether a holder has ended. Without it, only released or stale leases are taken over.
        on_acquired: Called with the key and the fencing token.
        on_lost: Called with the key and the reason, also after a release.

    Attributes:
        closed: Whether leases can no longer be acquired.
        full: Whether the store has no room for a lease.
        unavailable: Whether the store's last operation failed, or its first operation has not ended yet.
    """

    _acquires_from_reserve = False
    """Whether a full bucket admits a new lease. It always admits the renewal and the release of a lease."""

    def __init__(
        self,
        store: LeaseStore,
        me: Holder,
        *,
        config: LeaseConfig | None = None,
        judge: Judge | None = None,
        on_acquired: Callable[[str, int], None] | None = None,
        on_lost: Callable[[str, str], None] | None = None,
    ) -> None:
        # The workers of a node host agents of the same name, so only the node's name tells their holders apart.
        worker = next((node.name for node in nodes if worker_number(node.name)), "")
        self.me = replace(me, node=me.node or worker)
        self.config = config or LeaseConfig()
        self._store = store
        self._judge = judge
        self._on_acquired = on_acquired
        self._on_lost = on_lost
        self._leases: dict[str, Lease] = {}
        self.closed = False
        self.full = False
        self.unavailable = False
        self._answered = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def lease(self, key: str) -> Lease:
        """Return the lease of a key, without trying to acquire it."""
        if key not in self._leases:
            now = asyncio.get_running_loop().time()
            self._leases[key] = Lease(self, key, LeaseMachine(self.me, self.config, now))
        return self._leases[key]

    async def acquire(self, key: str, *, timeout_s: float = 30.0) -> Lease:
        """Acquire a lease. After the timeout, stop trying and raise `DeadlineExceeded`."""
        lease = self.lease(key)
        lease.want()
        try:
            await lease.held(timeout_s=timeout_s)
        except BaseException:
            lease.leave()
            raise
        return lease

    def nudge(self) -> None:
        """Check all wanted leases now, because a holder may have ended."""
        for lease in self._leases.values():
            lease.nudge()

    async def close(self, *, timeout_s: float = 2.0) -> None:
        """Releases all leases, within `timeout_s`."""
        self.closed, leases = True, list(self._leases.values())
        try:
            await asyncio.gather(*(lease.release(timeout_s=timeout_s) for lease in leases if lease.token is not None))
        finally:
            await self.abandon()

    async def abandon(self) -> None:
        """Close without releasing the leases, which then go stale."""
        self.closed = True
        if tasks := [task for lease in self._leases.values() if (task := lease.end()) is not None]:
            await asyncio.wait(tasks)

    # -- called by a lease -----------------------------------------------------------------------------------------

    @property
    def uplink_hint(self) -> str:
        """See `Bucket.uplink_hint`."""
        return getattr(self._store, "uplink_hint", "")

    def spawn(self, lease: Lease) -> asyncio.Task[None]:
        return spawn(lease.drive(), f"{self.me}: lease {lease.key}", on_failure=self._failed)

    def _failed(self, error: BaseException) -> None:
        """Handle an unexpected error that has ended the task of a lease."""
        self.unavailable = True

    def acquired(self, lease: Lease, token: int) -> None:
        _notify(self._on_acquired, lease.key, token)

    def was_lost(self, lease: Lease, reason: str) -> None:
        _notify(self._on_lost, lease.key, reason)

    async def ask(self, key: str, effect: Effect, held_at: int = 0) -> Event:
        """Perform a store operation of `LeaseMachine` within `ask_s`. `held_at` is the held revision, or 0."""
        self.unavailable = self.unavailable or not self._answered
        event = await self._try(key, effect, held_at)
        self._answered = True
        self.unavailable = isinstance(event, Unknown) and not self.full
        return event

    async def _try(self, key: str, effect: Effect, held_at: int) -> Event:
        try:
            async with operation_timeout(self._store, self.config):
                is_takeover = isinstance(effect, Write) and effect.expected > 0
                with using_reserve(held_at > 0 or is_takeover or self._acquires_from_reserve):
                    answer = await self._ask(key, effect, held_at)
            self.full = self.full and isinstance(effect, Read)
            return answer
        except Conflict:
            return Refused()
        except Closed:
            raise
        except StorageFull:
            self.full = True
            return Unknown()
        except AgentBusError, TimeoutError:
            return Unknown()

    async def _ask(self, key: str, effect: Effect, held_at: int) -> Event:
        match effect:
            case Read():
                entry = await _get_unconfirmed(self._store, key)
                if (0 if entry is None else entry.revision) < held_at:
                    entry = await _get_confirmed(self._store, key)  # a stale read must not end the lease
                if entry is None:
                    return Found(record=None, revision=0)
                record = decode(entry.value)
                return Found(record=record, revision=entry.revision, over=self._over(record))
            case Write():
                value = encode(effect.record)
                if effect.expected == 0:
                    return Done(await self._store.create(key, value, ttl_s=self.config.ttl_s))
                return Done(await self._store.update(key, value, effect.expected, ttl_s=self.config.ttl_s))
            case Erase():
                await self._store.delete(key, revision=effect.expected)
                return Done(0)
            case _:
                raise TypeError(f"{effect!r} is not a store operation")

    def _over(self, record: LeaseRecord) -> bool:
        return self._judge is not None and self._judge(record.holder)
