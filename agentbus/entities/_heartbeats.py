"""Announces a copy in the bucket, and follows the other copies and the recorded types there.

The copy stores a heartbeat after each change. It also stores one each second while `_node_heartbeat` is not enough,
because the copy has trouble with its storage, or because any copy asks for stored heartbeats.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from typing import Any

from google.protobuf.message import DecodeError

from .._concurrency._tasks import wait_for_event
from .._support._storage_defaults import FORGOTTEN_S
from ..agents._agent_and_node_views import AgentView
from ..errors import StorageFull
from ..storage import Put
from ._codec import EntityCopy
from ._follower import PacedFollower
from ._model import TYPES_KEY
from ._node_heartbeat import LocalCopy, NodeHeartbeat
from ._placement import HEARTBEAT_S, REFRESH_S, CopyView, RunningCopy
from ._store import EntityStore
from ._types import RecordedTypes


class CopyHeartbeats:
    """Keeps `view` and `types` current.

    Args:
        received: Called after each message, because the next heartbeat can withdraw a claim to a partition.
        changed: Called after each batch of messages.
    """

    def __init__(
        self,
        host: AgentView,
        store: EntityStore,
        view: CopyView,
        types: RecordedTypes,
        received: Callable[[], None],
        changed: Callable[[], None],
    ) -> None:
        bus = host.port.bus
        self._host = host
        self._bus = bus
        self._store = store
        self._view = view
        self._types = types
        self._received = received
        self._changed = changed
        filters = [store.bucket.pattern("copy.*"), store.bucket.subject(TYPES_KEY)]
        self._reader = PacedFollower(store.transport, store.bucket.name, filters)
        self._own = EntityCopy(node=bus.name, epoch=bus.epoch)
        self._announced: dict[str, Any] = {}
        self._urgent = asyncio.Event()
        self._stopped = False
        self._after = 0
        self._stored_us = 0  # the wall clock at the last stored heartbeat, because its expiry follows a wall clock too
        self._stored_on = host.connections  # the connection of that heartbeat

    def announce(
        self, eligible: bool, partitions: Iterable[int], chains: Mapping[int, int], *, standby: bool = False
    ) -> None:
        """Set the content of the heartbeat. A change is sent at once."""
        content: dict[str, Any] = {
            "eligible": eligible,
            "partitions": sorted(partitions),
            "types": [] if self._stopped else list(self._types.handled),
            "requests": [] if self._stopped else sorted(self._view.requests),
            "claims_keys": self._view.claims_keys,
            "standby": standby,
            "draining_chains": dict(chains),
            "accepts_node_heartbeats": self._view.check_node_heartbeats(self._bus.loop.time()),
        }
        if content == self._announced:  # Each tick calls this method, and building the message is slow.
            return
        self._announced = content
        own = EntityCopy(node=self._bus.name, epoch=self._bus.epoch, **content)
        if own != self._own:
            self._own = own
            self._urgent.set()

    async def send(self) -> None:
        """Write one heartbeat."""
        self._urgent.clear()
        bucket = self._store.bucket
        read = self._after
        connection = self._host.connections
        change = Put(f"copy.{self._bus.epoch:x}", self._own.SerializeToString(), ttl_s=FORGOTTEN_S)
        try:
            with self._store.timed():
                (self._reader.expected,) = await bucket.write([change], bucket.new_id(), 5 * HEARTBEAT_S)
        except StorageFull:
            raise self._store.note_full() from None
        self._stored_us = self._bus.clock_us()
        self._stored_on = connection
        if self._reader.expected <= read:  # The bucket was restored or recreated.
            self._after = 0
            self._types.bucket_replaced()

    def withdraw_types(self) -> None:
        """Let `announce` report that this copy has stopped handling its types, so that they can be removed at once."""
        self._stopped = True

    async def send_last(self) -> None:
        """Report that this copy has stopped."""
        self.withdraw_types()
        self.announce(False, (), {})
        await self.send()

    async def keep_sending(self) -> None:
        """Write a heartbeat each second, unless the node's heartbeat is enough."""
        now = self._bus.loop.time
        copy = LocalCopy(self._host.port, self._view, self._working_revision)
        with self._bus.shared(NodeHeartbeat).including(self._host.name, copy):
            while True:
                next_s = now() + HEARTBEAT_S
                if self._must_store() or not self._view.skip_heartbeat(now()):
                    await self._store.persist(self.send)
                await wait_for_event(self._urgent, min(next_s - now(), self._until_refresh_s()))

    def _working_revision(self) -> int:
        """See `LocalCopy`. After a reconnect, only a write shows whether the bucket is still the same."""
        is_connected = self._store.transport.connected and self._stored_on == self._host.connections
        is_working = is_connected and self._store.is_responsive and self._view.is_current(self._bus.loop.time())
        return self._reader.expected if is_working else 0

    def _must_store(self) -> bool:
        has_come_back = 0 < self._working_revision() <= self._after
        return self._urgent.is_set() or not has_come_back or self._until_refresh_s() < 0.01  # A timer can be early.

    def _until_refresh_s(self) -> float:
        return REFRESH_S - abs(self._bus.clock_us() - self._stored_us) / 1e6

    async def follow(self) -> None:
        """Receive the heartbeats of all copies."""
        with closing(self._reader):
            while True:
                for message in await self._store.persist(lambda: self._reader.read(self._after, 64)):
                    self._after = message.sequence
                    with suppress(DecodeError):
                        self._receive(message.subject, message.body, message.sequence)
                    self._received()
                self._changed()

    def _receive(self, subject: str, body: bytes, revision: int) -> None:
        if subject.endswith(TYPES_KEY):
            self._types.receive(body, revision)
        elif body:
            copy = EntityCopy.FromString(body)
            self._view.heartbeat(
                RunningCopy(
                    copy.node,
                    copy.epoch,
                    copy.eligible,
                    frozenset(copy.partitions),
                    self._bus.loop.time(),
                    types=tuple(copy.types),
                    requests=frozenset(copy.requests),
                    claims_keys=copy.claims_keys,
                    standby=copy.standby,
                    draining_chains=dict(copy.draining_chains),
                    revision=revision,
                    accepts_node_heartbeats=copy.accepts_node_heartbeats,
                )
            )
