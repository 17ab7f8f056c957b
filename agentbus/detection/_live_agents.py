"""The nodes of all living agents, by a view that may have thousands of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..peers import Peer, PeerId, PeerView


class Living:
    """A `PeerView` that also knows the node of each agent. It looks through the agents again only after a change.

    Args:
        peers: the view. A tuple that it returns again has not changed; anything else is looked through each time.
    """

    def __init__(self, peers: PeerView) -> None:
        self._peers = peers
        self._seen: Sequence[Peer] | None = None
        self._nodes: Mapping[PeerId, str] = {}

    @classmethod
    def of(cls, peers: PeerView) -> Living:
        """The view itself if it knows the nodes, else one that does."""
        return peers if isinstance(peers, Living) else cls(peers)

    def alive(self) -> Sequence[Peer]:
        """See `PeerView.alive`."""
        return self._peers.alive()

    def get(self, name: str) -> Peer | None:
        """See `PeerView.get`."""
        return self._peers.get(name)

    def nodes(self) -> Mapping[PeerId, str]:
        """The node of each living agent; the same mapping until something changes."""
        alive = self.alive()
        if alive is not self._seen or not isinstance(alive, tuple):
            self._seen, self._nodes = alive, {peer.id: peer.node for peer in alive}
        return self._nodes
