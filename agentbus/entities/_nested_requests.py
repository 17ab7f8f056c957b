"""Recognizes the requests for which the handlers of draining partitions wait.

A draining partition waits for its handlers, and its requests wait for the next holder. That is a deadlock if one of
those handlers has sent such a request, directly or through other agents. The partition therefore still serves a request
that comes later in the causal chain of a draining handler. The handlers of two copies can wait for each other's keys,
so each copy lists its chains in its heartbeat.

A handler can also wait for work of another chain, such as the handler that occupies the requested key. No message shows
that. While a draining handler is *stalled*, the partitions therefore serve the requests of all handlers.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from math import inf
from zlib import crc32

from ..agents._agent_and_node_views import AgentView
from ..messaging._encoding._inbound_message import Inbound
from ._changes import Transaction
from ._machine import Lane
from ._placement import CopyView

MAX_CHAINS = 1024
"""This limits the size of a heartbeat."""
STALLED_S = 1.0
"""A handler from before the drain is stalled if it has run for this long, and is waiting for a reply."""
ALL_CHAINS = 0
"""A copy with a stalled handler lists this chain."""


def _chain_of(inbound: Inbound) -> int:
    return crc32(inbound.caused(0).first.encode())


class NestedRequests:
    """Tracks the draining handlers of one copy.

    Args:
        running: A live view of the running handlers.

    Attributes:
        chains: See `EntityCopy.draining_chains`. Only `update` changes it.
    """

    def __init__(self, host: AgentView, view: CopyView, running: Mapping[Lane, Transaction]) -> None:
        self._host = host
        self._view = view
        self._running = running
        self.chains: dict[int, int] = {}

    def update(self, *, leaving: bool) -> None:
        """Find the draining handlers. `leaving` means that all partitions are about to drain."""
        self.chains = {}
        if not self._running:
            return
        draining = {lane: each for lane, each in self._running.items() if _delays_release(lane, leaving)}
        for transaction in islice(draining.values(), MAX_CHAINS):
            chain = _chain_of(transaction.inbound)
            hops = transaction.inbound.frame.hops
            self.chains[chain] = min(hops, self.chains.get(chain, hops))
        stalled_s = self._host.port.bus.loop.time() - STALLED_S
        # Handlers that began during the drain do not count, because they could keep each other's partitions open.
        if any(each.calls and each.began_s <= min(stalled_s, _drain_s(lane)) for lane, each in draining.items()):
            self.chains[ALL_CHAINS] = 0

    @property
    def is_stalled(self) -> bool:
        """Whether any copy has a stalled handler."""
        return ALL_CHAINS in self.chains or any(
            ALL_CHAINS in each.draining_chains for each in self._view.others.values()
        )

    def is_awaited(self, inbound: Inbound) -> bool:
        """Return whether a draining handler may be waiting for a request."""
        frame = inbound.frame
        if not frame.hops:
            return False
        if self.is_stalled:
            return True
        if self._host.state == "stopping":  # The other agents of stopping nodes are draining too.
            sender = self._view.others.get(frame.epoch)
            if frame.epoch == self._host.epoch or (sender is not None and not sender.eligible and sender.partitions):
                return True
        chain = _chain_of(inbound)
        copies = (self.chains, *(each.draining_chains for each in self._view.others.values()))
        return any(chain in chains and chains[chain] < frame.hops for chains in copies)


def _drain_s(lane: Lane) -> float:
    """Return the loop time at which a lane's partition began to drain."""
    return lane.partition.phase.since_s if lane.partition.draining else inf


def _delays_release(lane: Lane, leaving: bool) -> bool:
    partition = lane.partition
    is_draining = partition.draining or (leaving and partition.active)
    return is_draining and partition.lanes.get(lane.key) is lane  # The lane of a read-only request is not listed.
