"""Sends one heartbeat for all entity classes of a node, so that their copies need not store one each second.

The node heartbeat is a live message. It lists the node's working copies, and confirms that the last stored heartbeat of
each still applies. It can only keep a copy alive. If it is missing, `_heartbeats` returns to stored heartbeats, and
only those can show that a running copy has failed. A lost or refused node heartbeat therefore moves no partition.

The message uses the subject of one class that the sender shares with its receivers. Every realm with entities permits
that subject, and nodes without the class receive nothing. The signature limits the message to the sender's own copies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import Context
from typing import NamedTuple

from google.protobuf.message import DecodeError

from .._concurrency._tasks import cancel
from .._support._subjects import node_of
from ..errors import AgentBusError
from ..messaging._bus import Bus
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import full_name
from ..messaging._ports._sending_port import Port
from ._codec import EntityNodeHeartbeat
from ._model import bucket_name
from ._placement import HEARTBEAT_S, CopyView


class LocalCopy(NamedTuple):
    """A copy on this node. `working_revision` returns the revision of its stored heartbeat, or 0 if it has trouble."""

    port: Port
    view: CopyView
    working_revision: Callable[[], int]


class NodeHeartbeat:
    """Sends and receives the heartbeats for one node: ``bus.shared(NodeHeartbeat)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._copies: dict[str, LocalCopy] = {}
        self._timer: asyncio.TimerHandle | None = None

    @contextmanager
    def including(self, name: str, copy: LocalCopy) -> Generator[None]:
        """Report a copy to the other nodes, and pass their reports to its view."""
        subscription = self._bus.listen(self._subject(name), self._receive, full_name(EntityNodeHeartbeat))
        if not self._copies:
            self._schedule()
        self._copies[name] = copy
        try:
            yield
        finally:
            if self._copies.get(name) is copy:  # A restart may have replaced it already.
                del self._copies[name]
            if not self._copies:
                cancel(self._timer)
            subscription.unsubscribe()

    def _subject(self, name: str) -> str:
        return f"{self._bus.subjects.realm}.entity.{bucket_name(name)}.nodes"

    def _schedule(self) -> None:
        self._timer = self._bus.loop.call_later(HEARTBEAT_S, self._send, context=Context())

    def _send(self) -> None:
        self._schedule()
        if not any(copy.view.others for copy in self._copies.values()):
            return
        working = {name: revision for name, copy in self._copies.items() if (revision := copy.working_revision())}
        heartbeat = EntityNodeHeartbeat(revisions=working)
        reached: set[int] = set()
        for name in sorted(working, key=lambda each: -len(self._copies[each].view.others)):
            copy = self._copies[name]
            if copy.view.others.keys() - reached:
                with suppress(AgentBusError):
                    copy.port.put_alone(self._subject(name), heartbeat, 0, "")
                    reached.update(copy.view.others)

    def _receive(self, inbound: Inbound) -> None:
        frame = inbound.frame
        if frame.epoch == self._bus.epoch or inbound.subject != self._subject(frame.source):
            return
        try:
            heartbeat = EntityNodeHeartbeat.FromString(frame.payloads[0])
        except DecodeError:
            return
        now = self._bus.loop.time()
        for name, revision in heartbeat.revisions.items():
            if (copy := self._copies.get(name)) is None:
                continue
            sender = copy.view.others.get(frame.epoch)
            if sender is None or self._is_signed_by(inbound, sender.node):
                copy.view.node_heartbeat(frame.epoch, revision, now)

    def _is_signed_by(self, inbound: Inbound, node: str) -> bool:
        if self._bus.guard is None:
            return True
        return inbound.opened is not None and inbound.opened.node in (node, node_of(node))
