"""Finds out whether the holder of a lease has ended: by the peers' view, and by asking the broker for its node."""

from __future__ import annotations

from contextlib import suppress

from ...errors import AgentBusError
from ...messaging._port import Port
from ...messaging._serialization import Pace
from ...peers import PeerView
from ._model import Holder


class HolderLiveness:
    """Watches the holder of one lease, for ``Leases(judge=...)``; it is called at each look. A wrong verdict costs a
    change of the holder, and no more: the former one's token is refused.

    Args:
        port: asks the broker.
        peers: the living agents, as far as this node knows.
        looks: after so many looks in a row at which nobody listened on a node, it has ended. A node that has lost its
            link for a moment should be back before.
    """

    def __init__(self, port: Port, peers: PeerView, *, looks: int) -> None:
        self._port = port
        self._peers = peers
        self._looks = looks
        self._holder: Holder | None = None
        self._seen = False  # by the peers' view
        self._nobody = False  # listened when it was asked last
        self._gone = 0

    def __call__(self, holder: Holder) -> bool:
        """Whether it has ended."""
        bus = self._port.bus
        if holder.node == bus.node:  # in this life it gives the lease back itself
            return holder.epoch < bus.epoch
        if holder != self._holder:
            self._holder, self._seen, self._nobody, self._gone = holder, False, False, 0
        alive = any((peer.node, peer.id.epoch) == (holder.node, holder.epoch) for peer in self._peers.alive())
        self._gone = self._gone + 1 if self._nobody else 0
        if self._gone >= self._looks or (self._seen and not alive):
            return True
        self._seen = alive
        self._ask(holder)
        return False

    def _ask(self, holder: Holder) -> None:
        self._nobody = False

        def nobody() -> None:
            self._nobody = self._holder == holder

        with suppress(AgentBusError):  # there is no link: nothing is known
            self._port.notify(self._port.bus.inbox_of(holder.node, holder.epoch), Pace(), nobody)
