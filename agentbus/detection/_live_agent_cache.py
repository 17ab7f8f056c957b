"""A cached map from live agents to their nodes, for fleets with thousands of agents."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..peers import Peer, PeerId, PeerView


class LiveAgents:
    """A `PeerView` that also maps each agent to its node. The map is rebuilt only after a change.

    Args:
        peers: the underlying view. If it returns the same tuple again, nothing has changed. Any other result is scanned
            on every call.
    """

    def __init__(self, peers: PeerView) -> None:
        self._peers = peers
        self._seen: Sequence[Peer] | None = None
        self._nodes: Mapping[PeerId, str] = {}

    @classmethod
    def of(cls, peers: PeerView) -> LiveAgents:
        """Wrap the view, unless it is already wrapped."""
        return peers if isinstance(peers, LiveAgents) else cls(peers)

    def alive(self) -> Sequence[Peer]:
        """See `PeerView.alive`."""
        return self._peers.alive()

    def get(self, name: str) -> Peer | None:
        """See `PeerView.get`."""
        return self._peers.get(name)

    def nodes(self) -> Mapping[PeerId, str]:
        """Return the node of each live agent. The same object is returned until something changes."""
        alive = self.alive()
        if alive is not self._seen or not isinstance(alive, tuple):
            self._seen, self._nodes = alive, {peer.id: peer.node for peer in alive}
        return self._nodes
