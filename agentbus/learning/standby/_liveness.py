"""Finds out whether another coordinator has ended: by the peers' view, and by asking the broker for its node."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from ...errors import AgentBusError
from ...messaging._serialization import Pace
from ...storage.leases import Holder

if TYPE_CHECKING:
    from ...runtime._node import Node

GONE = 3
"""After so many looks in a row at which nobody listened on a coordinator's node, it has ended. A node that has lost its
link for a moment is back before."""


class Judge:
    """Watches the holder of one lease; call it at each look. A wrong verdict costs a change of the coordinator, and no
    more: writes of the former one are refused."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._holder: Holder | None = None
        self._seen = False  # by the peers' view
        self._nobody = False  # listened when it was asked last
        self._gone = 0

    def __call__(self, holder: Holder) -> bool:
        """Whether it has ended."""
        if holder.node == self._node.name:  # in this life it gives the lease back itself
            return holder.epoch < self._node.epoch
        if holder != self._holder:
            self._holder, self._seen, self._nobody, self._gone = holder, False, False, 0
        alive = any((peer.node, peer.id.epoch) == (holder.node, holder.epoch) for peer in self._node.peers.alive())
        self._gone = self._gone + 1 if self._nobody else 0
        if self._gone >= GONE or (self._seen and not alive):
            return True
        self._seen = alive
        self._ask(holder)
        return False

    def _ask(self, holder: Holder) -> None:
        self._nobody = False

        def nobody() -> None:
            self._nobody = self._holder == holder

        with suppress(AgentBusError):  # there is no link: nothing is known
            self._node.port.notify(self._node.bus.inbox_of(holder.node, holder.epoch), Pace(), nobody)
