"""The locks of ``@rpc(key=...)``: one short-lived lease for each key that is in use.

A site stores its own locks, so that it works without its uplink. With ``key_scope="realm"``, the hub stores them.

A handler's writes carry no fencing token, so a lock is never taken from a holder that may still be working. Another
node takes it only when it has not been renewed for `stale_s`, and its holder gives up `MARGIN_S` earlier. The entry
of a dead holder expires on the server, so a request that arrives later does not have to wait for `stale_s` again.

The key of a dead process is released within 15 s. During an outage, a handler is cancelled before another node takes
its key, unless its process is paused or its event loop is blocked.
"""

from __future__ import annotations

import asyncio
import hashlib
import numbers
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import UTC, date, datetime
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from enum import Enum
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, cast
from uuid import UUID

from ..._concurrency._backoff import backoff_s
from ..._concurrency._tasks import cancel_and_wait, wait_for_event
from ..._support._storage_defaults import STORAGE_S
from ...errors import AgentBusError, Closed, DeadlineExceeded, StorageFailed, StorageFull, Unauthorized
from ...messaging._sites._site_placement import site_of
from .._key_value_bucket import Bucket, UnconfirmedBucket
from .._store_access import check_writable, get_confirmed
from ._leader_election import BUCKET, BUCKET_BYTES, bucket_needed_by, open_election_bucket
from ._model import Holder, LeaseConfig
from ._service import Lease, Leases

if TYPE_CHECKING:
    from ...messaging._bus import Bus
    from .._store_interface import Entry

CONFIG = LeaseConfig(renew_s=1.0, poll_s=0.1, stale_s=12.0, ttl_s=13.0)
MARGIN_S = 1.0
"""Seconds by which a holder gives up before another node can find its lease stale."""
FIRST_POLL_S = 0.004
"""The first pause of a node that waits for a lock. The pauses double up to `CONFIG.poll_s`."""
AT_ONCE = 32
"""The number of locks that a node tries for the first time at once. A burst of keys must not delay the renewals."""
UNAVAILABLE_S = STORAGE_S
"""Seconds after which waiting requests are refused if the bucket does not answer."""
NO_UPLINK_S = 1.0
"""The same for a bucket behind an uplink. The error must come before the caller's deadline."""
RELEASED_S = 2.0
"""Seconds for which the entry of a released lock stays in the bucket."""
_NODE_SCOPE = 'If a lock within each node is enough, add key_scope="node" to the @rpc.'
_MAX_DIGITS = 1000  # a request must not make the node write out a number such as 1e999999999
_EXACT = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)


class RealmLocks:
    """The locks of one behavior. Implements `agentbus.runtime._requests._rpc_key_locking.Locks`.

    Args:
        bus: the node's bus.
        agent: the agent's name.
        scope: distinguishes the behavior from the agent's other behaviors.
        across_sites: whether the locks are stored at the hub, instead of the node's site.
    """

    def __init__(self, bus: Bus, agent: str, scope: str, *, across_sites: bool) -> None:
        self._across_sites = across_sites
        self._bus = bus
        self._agent = agent
        self._scope = scope
        self._holders = bus.shared(_Holders)
        self._bucket: Bucket | None = None

    def name_of(self, key: object) -> str:
        """The bucket key of a lock. Raises `TypeError` for a value that other processes could spell differently."""
        digest = hashlib.sha256(f"{self._scope} {_canonical(key)}".encode()).hexdigest()
        return f"{self._agent}.locks.{digest[:32]}"

    async def open(self) -> None:
        """Opens the bucket, and checks that this node may write locks.

        Raises:
            StorageFailed: the server has no JetStream, or does not answer.
            Unauthorized: the realm does not let the agent write to the bucket.
        """
        try:
            with bucket_needed_by(f"agent {self._agent!r} locks the key= of an @rpc across nodes, which"):
                self._bucket = await self._open_bucket()
                await check_writable(self._bucket, f"{self._agent}.locks.probe")
        except (StorageFailed, Unauthorized) as error:
            raise type(error)(f"{str(error).rstrip('.')}. {_NODE_SCOPE}") from error

    async def _open_bucket(self) -> Bucket:
        if self._across_sites:
            return await open_election_bucket(self._bus)
        transport, realm = self._bus.transport, self._bus.subjects.realm
        return await UnconfirmedBucket.open(
            transport, BUCKET, realm=realm, max_bytes=BUCKET_BYTES, site=site_of(transport)
        )

    @asynccontextmanager
    async def hold(self, name: str, wanted: Callable[[], bool]) -> AsyncGenerator[Callable[[], bool]]:
        """Wait for a lock while it is `wanted`. Yield a function that returns whether the lock is held.

        If the caller is cancelled, the lock is not released and goes stale, because its work may still be running.

        Raises:
            StorageFailed: the bucket is full, or has not answered for `UNAVAILABLE_S`.
            Closed: the node has stopped.
        """
        assert self._bucket is not None
        store, task = _ExpiringStore(self._bucket), asyncio.current_task()
        assert task is not None
        leases = Leases(store, self._holders.new(), config=CONFIG)
        lease = leases.lease(name)
        self._holders.tasks.add(task)
        try:
            await self._acquire(leases, lease, store, wanted)
            yield partial(lease.sure_for, MARGIN_S)
            await lease.withdraw()
        finally:
            self._holders.tasks.discard(task)
            await leases.abandon()

    async def _acquire(self, leases: Leases, lease: Lease, store: _ExpiringStore, wanted: Callable[[], bool]) -> None:
        async with self._holders.trying:
            if not wanted():
                return
            lease.want()
            await wait_for_event(store.tried, CONFIG.ask_s)
        doublings = 0
        while wanted() and lease.token is None:
            if self._bus.closed:
                raise Closed("the node has stopped")
            store.check(leases.unavailable)
            pause_s = backoff_s(doublings, FIRST_POLL_S)
            with suppress(DeadlineExceeded):
                await lease.held(timeout_s=pause_s)
            if pause_s < CONFIG.poll_s:  # most handlers are quick, so the first polls come early
                doublings += 1
                lease.nudge()

    async def let_others_in(self) -> None:
        """Waits until the nodes that wait for a lock have polled it."""
        await asyncio.sleep(1.5 * CONFIG.poll_s)


class _Holders:
    """Names the lock holders of one node, and ends those that remain when the node stops. See `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._numbers = count(1)
        self.trying = asyncio.Semaphore(AT_ONCE)
        self.tasks: set[asyncio.Task[object]] = set()

    def new(self) -> Holder:
        """A holder with a name of its own. A lease would pass at once to a later holder of the same name."""
        bus = self._bus
        return Holder(name=f"{bus.node}/{bus.epoch:x}/{next(self._numbers)}", epoch=bus.epoch, node=bus.name)

    async def aclose(self) -> None:
        await cancel_and_wait(*self.tasks)


class _ExpiringStore:
    """Stores one lease, and releases it with an empty value that expires.

    A deletion marker would stay in the bucket for every key that was ever used.

    Attributes:
        tried: Set when another holder was seen, or when a write has finished.
    """

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket
        self._time = asyncio.get_running_loop().time
        self._free = 0  # the revision of the empty value
        self._working_s: float | None = None  # when another holder was last seen, which shows that the bucket works
        self.tried = asyncio.Event()
        self._error: AgentBusError | None = None

    def check(self, unavailable: bool) -> None:
        """Raises `StorageFailed` if the lease cannot be acquired because of the bucket."""
        if isinstance(self._error, StorageFull):
            raise self._error
        if self._working_s is None:
            self._working_s = self._time()
        hint = self._bucket.uplink_hint
        if hint and unavailable and self._time() - self._working_s > NO_UPLINK_S:
            raise StorageFailed(f"the bucket {BUCKET!r} with the locks does not answer. {hint}")
        if self._time() - self._working_s > UNAVAILABLE_S:
            cause = f": {self._error}" if self._error else ""
            raise StorageFailed(f"the bucket {BUCKET!r} has not worked for {UNAVAILABLE_S:g} s{cause}")

    async def get(self, key: str) -> Entry | None:
        return self._held(await self._bucket.get(key))

    async def get_confirmed(self, key: str) -> Entry | None:
        return self._held(await get_confirmed(self._bucket, key))

    def _held(self, entry: Entry | None) -> Entry | None:
        self._free = 0 if entry is None or entry.value else entry.revision
        if entry is None or self._free:
            return None
        self._working_s = self._time()
        self.tried.set()
        return entry

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        try:
            if self._free:
                return await self._bucket.update(key, value, self._free, ttl_s=ttl_s)
            return await self._bucket.create(key, value, ttl_s=ttl_s)
        except AgentBusError as error:
            self._error = error
            raise
        finally:
            self.tried.set()

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        return await self._bucket.update(key, value, revision, ttl_s=ttl_s)

    async def delete(self, key: str, *, revision: int | None = None) -> int:
        return await self._bucket.update(key, b"", revision or 0, ttl_s=RELEASED_S)


def _canonical(key: object) -> str:
    """Format a key so that equal keys give the same string in every process."""
    match key:
        case str():
            return ascii(str.__str__(key))
        case bytes():
            return f"bytes:{key.hex()}"
        case numbers.Integral():
            return str(int(key))
        case float() | Decimal():
            return _canonical_number(Decimal(key))
        case datetime() if key.utcoffset() is not None:
            return f"time:{key - datetime.min.replace(tzinfo=UTC)}"
        case date():
            return f"date:{key.isoformat()}"
        case None | UUID():
            return str(key)
        case Enum():
            return _canonical(key.value)
        case tuple():
            return f"({','.join(map(_canonical, cast('tuple[object, ...]', key)))})"
        case _:
            raise TypeError(
                f"a key of the type {type(key).__name__} cannot be locked across nodes. Return a string, bytes, "
                f"a number, a UUID, a date, an enum, or a tuple of these from key=. {_NODE_SCOPE}"
            )


def _canonical_number(number: Decimal) -> str:
    """Format a whole number like an `int`, and any other number without trailing zeros."""
    if not number.is_finite():
        return str(number)
    if number.is_zero() or (number.adjusted() < _MAX_DIGITS and number == number.to_integral_value()):
        return str(int(number))
    return str(number.normalize(_EXACT))
