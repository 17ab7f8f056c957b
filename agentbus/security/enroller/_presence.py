"""Find the nodes that have joined with a token and are no longer connected.

A container without storage gets a new key at each start. Its old identities stay valid for up to an hour, and would
count in every quorum. The enrollers therefore ask the broker whether such a node still subscribes to its inbox. The
probe is an empty message, which the node ignores, and which the broker answers only if nobody has received it.

A probe without an answer thus indicates a connected node, but answers can also be missing for other reasons. For some
seconds after the enroller has renewed its own identity, the probes use its previous connection, which has no
subscriptions. Each round therefore starts and ends with a probe of a name that no node has, and counts only if the
broker answers both.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Iterable
from math import inf
from typing import cast

from ...errors import NotConnected
from ...transports._interface import Headers, Transport
from ...transports.nats._transport import NatsTransport

PROBE_S = 10.0
"""Seconds between two probes of a node."""
ABSENT_S = 30.0
"""Seconds for which a node must be missing before it leaves the voter set. This covers a restart or a reconnect."""


class Presence:
    """Tracks how long each node has been missing."""

    def __init__(self, realm: str) -> None:
        self._realm = realm
        self._probed_s = -inf
        self._missing_s: dict[str, float] = {}

    async def check(self, transport: Transport, nodes: Iterable[str]) -> dict[str, bool]:
        """Probe the nodes if a probe is due. Return True for each absent node, and False for each connected node.

        Raises:
            NotConnected: The probe's result is unknown.
        """
        now_s = asyncio.get_running_loop().time()
        if now_s < self._probed_s + PROBE_S:
            return {}
        self._probed_s, nodes = now_s, list(nodes)
        before, self._missing_s = self._missing_s, {}  # After a failed probe, the time starts again.
        self._missing_s = {node: before.get(node, now_s) for node in await self._missing(transport, nodes)}
        absent = {node: True for node, since_s in self._missing_s.items() if now_s - since_s >= ABSENT_S}
        return {**{node: False for node in nodes if node not in self._missing_s}, **absent}

    async def _missing(self, transport: Transport, nodes: list[str]) -> set[str]:
        if not nodes:
            return set()
        missing, inbox = set[str](), f"{cast('NatsTransport', transport).inbox}.{secrets.token_hex(4)}"

        def receive(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
            missing.add(subject.rpartition(".")[2])

        replies = transport.subscribe(f"{inbox}.*", receive)
        first = secrets.token_hex(8)
        last = secrets.token_hex(8)
        try:
            for node in (first, *nodes, last):
                transport.send(f"{self._realm}.in.{node}.presence", b"", f"{inbox}.{node}")
            await transport.flush()  # The enroller's own server answers, so all replies have arrived by now.
        finally:
            replies.unsubscribe()
        if not missing >= {first, last}:
            raise NotConnected("the broker has not answered the probes of the nodes. The next round tries again.")
        return missing - {first, last}
