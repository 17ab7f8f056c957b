"""Decide whether the stored heartbeat of an entity's copy still applies.

A working copy stores its heartbeat rarely, and only the other copies may receive its node's heartbeat. A tool therefore
pings the copies whose stored heartbeats are too old to prove anything.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing

from ..entities._codec import EntityCopy
from ..entities._placement import REFRESH_S
from ..errors import DeadlineExceeded, NoResponders, Unauthorized
from ..transports.nats._transport import NatsTransport
from ._discovery import read_reply_origin
from ._queries import CommandConnection

STALE_S = 5.0
"""A stored heartbeat proves for this many seconds that its copy is running."""
PING_S = 2.0


class CopyLiveness:
    """Checks the copies for one reading of a realm. It pings each node only once, however many classes it hosts."""

    def __init__(self, link: CommandConnection) -> None:
        self._link = link
        self._has_answered: dict[str, bool] = {}  # by the node's epoch

    async def running(self, name: str, heartbeats: Sequence[tuple[EntityCopy, float]]) -> list[EntityCopy]:
        """Return the running copies of an entity, given each stored heartbeat with its age in seconds."""
        unproven = {
            str(copy.epoch)
            for copy, age_s in heartbeats
            if copy.accepts_node_heartbeats and STALE_S <= age_s < REFRESH_S + STALE_S
        }
        if unknown := unproven - self._has_answered.keys():
            silent = await self._silent(name, unknown)
            self._has_answered.update({epoch: epoch not in silent for epoch in unknown})
        confirmed = {epoch for epoch in unproven if self._has_answered[epoch]}
        return [copy for copy, age_s in heartbeats if age_s < STALE_S or str(copy.epoch) in confirmed]

    async def _silent(self, name: str, epochs: set[str]) -> set[str]:
        subject = f"$SRV.PING.{name}"
        silent = set(epochs)
        if isinstance(self._link.transport, NatsTransport):
            self._link.transport.expect_denial(subject, self._link.next_inbox)
        try:
            async with aclosing(self._link.answers(subject, b"", None, idle_s=PING_S)) as answers:
                while silent:
                    body, _ = await anext(answers)
                    silent.discard(read_reply_origin(body).epoch)
        except Unauthorized:  # The stored heartbeats are then the only evidence.
            silent.clear()
        except DeadlineExceeded, NoResponders:
            pass
        return silent
