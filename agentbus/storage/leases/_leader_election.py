"""Leader election: one process holds a realm-wide lease and works, and the others stand by.

`LeaderElection` acquires, watches and releases the lease for singletons, data owners, clerks and coordinators. They
differ only in when a holder counts as ended, and in what a candidate does while another one leads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Literal

from ..._concurrency._tasks import race, wait_for_event
from ..._support._storage_defaults import default
from ...errors import Closed, NotConnected, StorageFailed, StorageFull, Unauthorized
from ...messaging._bus import Bus
from ...messaging._sites._site_placement import hub_of
from .._key_value_bucket import Bucket, UnconfirmedBucket
from .._store_access import get_confirmed
from .._store_interface import Entry
from ._codec import decode
from ._holder_liveness import HolderLiveness
from ._model import Holder, LeaseConfig, LeaseRecord
from ._service import Leases

if TYPE_CHECKING:
    from ...agents._handler_context import Context
    from ...runtime._node import Node

BUCKET = "checkpoints"
"""The bucket of the leases, which every realm has. An agent may write the keys below its own name."""
BUCKET_BYTES = default(256 << 20)
POLL_S = 0.25
"""Seconds between two checks of a lease."""
CONFIG = LeaseConfig(renew_s=1.0, poll_s=0.5, stale_s=12.0)
MISSED_POLLS = 3
"""A leader counts as dead after this many polls in a row find no subscriber on its node. A node that has only
lost its connection reconnects sooner."""
CRASH_S = 6.0
"""A connection that ends later than this after the last renewal may have been closed for not answering pings."""


async def open_election_bucket(node: Node | Context | Bus) -> Bucket:
    """Open the bucket that holds the leases of a realm's leaders. In a realm with sites, it is at the hub."""
    bus = node if isinstance(node, Bus) else node._port().bus  # pyright: ignore[reportPrivateUsage]
    hub = await hub_of(bus.transport, bus.subjects.realm)
    return await UnconfirmedBucket.open(
        bus.transport, BUCKET, realm=bus.subjects.realm, max_bytes=BUCKET_BYTES, site=hub
    )


@contextmanager
def bucket_needed_by(subject: str) -> Generator[None]:
    """Explain the errors of opening the bucket. `subject` starts the sentence "... needs the bucket"."""
    needs = f"{subject} needs the bucket {BUCKET!r}"
    try:
        yield
    except Unauthorized as error:
        remedy = f"Let agents write the keys below their own names with `agentbus realm change DIR --bucket {BUCKET}`"
        raise Unauthorized(f"{needs}: {error}. {remedy}.") from error
    except StorageFailed as error:
        kind = StorageFull if isinstance(error, StorageFull) else StorageFailed
        raise kind(f"{needs} in JetStream: {error}") from error


async def is_renewed(bucket: Bucket, key: str, *, renewals: int) -> bool:
    """Return whether a leader renews a lease. The answer is False after this many missed renewals."""
    first = await get_confirmed(bucket, key)
    for _ in range(round(renewals * CONFIG.renew_s / POLL_S)):
        entry = first and await get_confirmed(bucket, key)
        if first is None or entry is None or entry.revision != first.revision:
            return entry is not None
        await asyncio.sleep(POLL_S)
    return False


class LeaderElection(Leases):
    """One candidate for one lease. It waits for the lease, and holds it until `end`.

    Args:
        node: the candidate's node, or its context if it is an agent.
        bucket: the bucket that holds the lease.
        key: the key of the lease.
        me: this candidate, or a name that distinguishes it from others on its node.
        ended_by: who may report a holder's end before its lease is stale. ``"membership"`` includes the broker.
        on_lost: see `Leases`.

    Attributes:
        leadership: the lease.
        token: the fencing token of the last acquisition, or 0.
        revision: that token, or a later revision at which `find_rival` saw another holder.
        contested: whether `stand_by` has seen another candidate renew the lease.
        expects_blocking: whether an extended lease is respected even if its holder seems to have crashed.
    """

    _acquires_from_reserve = True

    def __init__(
        self,
        node: Node | Context,
        bucket: Bucket,
        key: str,
        me: Holder | str,
        *,
        ended_by: Literal["membership", "broker"] | None = "membership",
        on_lost: Callable[[str, str], None] | None = None,
    ) -> None:
        port = node._port()  # pyright: ignore[reportPrivateUsage]
        holder = Holder(name=me, epoch=port.bus.epoch, node=port.bus.node) if isinstance(me, str) else me
        judge = ended_by and HolderLiveness(port, node.peers if ended_by == "membership" else None, looks=MISSED_POLLS)
        super().__init__(bucket, holder, config=CONFIG, judge=judge, on_acquired=self._elected, on_lost=on_lost)
        self._bus, self._bucket, self._key = port.bus, bucket, key
        self._changed, self._broken = asyncio.Event(), asyncio.Event()
        self._failure: BaseException | None = None
        self._first_seen_s: dict[Holder, float] = {}
        self.leadership = self.lease(key)
        self.token = self.revision = 0
        self.contested = self.expects_blocking = False

    def extend(self, extra_s: float) -> None:
        """Ask the other candidates to tolerate `extra_s` more without a renewal, until this is called with 0."""
        self.leadership._machine._extend(extra_s, self._bus.loop.time())  # pyright: ignore[reportPrivateUsage]
        if self.leadership.token is not None:
            self.leadership.nudge()

    def _over(self, record: LeaseRecord) -> bool:
        silent_s = self.leadership._machine._unchanged_s  # pyright: ignore[reportPrivateUsage]
        blocked = record.stale_s > CONFIG.stale_s and (self.expects_blocking or silent_s > CRASH_S)
        return not blocked and super()._over(record)

    def _elected(self, _key: str, token: int) -> None:
        self.token = self.revision = token
        self._changed.set()

    def _failed(self, error: BaseException) -> None:
        self._failure = error
        self._changed.set()
        self._broken.set()

    async def elected(self, timeout_s: float | None = None, *, again: bool = False) -> bool:
        """Wait until the lease has been acquired, or is acquired `again`. Return False after the timeout.

        Raises:
            StorageFailed: the task that acquires the lease has failed.
        """
        if again:
            self._changed.clear()
        in_time = self._failure is None and await wait_for_event(self._changed, timeout_s)
        if self._failure is not None:
            raise StorageFailed(f"the lease {self._key!r} cannot be held: {self._failure!r}") from self._failure
        return in_time

    async def held(self) -> int:
        """Ask for the lease, wait for it, and return its fencing token."""
        self.leadership.want()
        await self.elected()
        return self.token

    async def watch[T](self, changed: Callable[[Entry], Awaitable[T | None]]) -> T:
        """Call `changed` with each change of the lease until it has a result. A released lease is tried at once."""
        while True:
            with suppress(StorageFailed, NotConnected):
                async with self._bucket.watch(self._key) as changes:
                    async for change in changes:
                        if change.deleted:
                            self.nudge()
                        if (result := await changed(change)) is not None:
                            return result
            await asyncio.sleep(POLL_S)

    async def stand_by[T](self, look: Callable[[], Awaitable[T | None]]) -> T | None:
        """Wait for the lease and return None, or return the first result of `look` that is not None.

        `look` is called whenever the leader renews or releases the lease.
        """

        async def changed(change: Entry) -> T | None:
            if not change.deleted:
                holder, now = decode(change.value).holder, asyncio.get_running_loop().time()
                self._first_seen_s = {holder: self._first_seen_s.get(holder, now)}
                held_s = now - self._first_seen_s[holder]
                self.contested = holder != self.me and held_s >= CONFIG.renew_s / 2
            return await look()

        async def elected() -> None:
            while not await self.elected(POLL_S):
                if self._bus.closed:  # Neither the lease nor the watch reports this.
                    raise Closed(f"the node has stopped while it waited for the lease {self._key!r}")

        self.leadership.want()
        return await race(self.watch(changed), elected(), name=f"{self._key}: stand by")

    async def find_rival(self, *, confirmed: bool = False) -> Holder | None:
        """Read the lease, and return another holder that has written it since `revision`, which proves it alive."""
        with suppress(StorageFailed, NotConnected):
            entry = await (get_confirmed(self._bucket, self._key) if confirmed else self._bucket.get(self._key))
            if entry is not None and (holder := decode(entry.value).holder) != self.me:
                before, self.revision = self.revision, entry.revision
                return holder if 0 < before < entry.revision else None
        return None

    async def unless_held(self) -> Holder | None:
        """Take the lease if it is free or its holder has died. Otherwise return the living holder."""
        self.leadership.want()
        # The first read is confirmed, because a renewal must be newer than the start of this call.
        while (rival := await self.find_rival(confirmed=not self.revision)) is None:
            if await self.elected(POLL_S):
                break
        return rival

    @property
    def trouble(self) -> str:
        """The reason why nobody can take the lease, or an empty string."""
        return f"the lease's store does not answer. {self.uplink_hint}".strip() if self.unavailable else ""

    async def lost(self) -> None:
        """Wait until the lease, which is held, has been lost, or the task that renews it has failed."""
        await race(self.leadership.lost.wait(), self._broken.wait(), name=f"{self._key}: hold")

    async def end(self) -> None:
        """Release the lease, so that the next candidate can take over."""
        await self.close()
