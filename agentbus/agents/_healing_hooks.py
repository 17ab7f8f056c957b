"""The callbacks through which the core reaches the services of self-healing, which are in higher layers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection

from ..errors import ConfigurationError
from ..messaging._bus import Bus
from ..peers import PeerId, PeerView

Accuse = Callable[[str, PeerId, str, str], Awaitable[None]]
"""Takes the kind of fault, the accused agent, the agent's node and the evidence."""


class HealingHooks:
    """The callbacks of one node's detection and healer: ``bus.shared(HealingHooks)``.

    Attributes:
        given_up: called with the name of an agent that supervision has given up, and the reason. It returns whether the
            healer restarts the node. The attribute is None if the node has no healer.
        trusted: called with an agent whose probation has ended. The attribute is None if the node has no detection.
        automatic: whether the node hosts the services because of ``healing=``, so that no program has wired them.
    """

    def __init__(self, _: Bus) -> None:
        self.given_up: Callable[[str, str], bool] | None = None
        self.trusted: Callable[[PeerId], Awaitable[None]] | None = None
        self.automatic = False
        self._accuse: Accuse | None = None
        self._kinds: Collection[str] = ()
        self._evidence_bytes = 0

    def detect_with(self, accuse: Accuse | None, kinds: Collection[str] = (), evidence_bytes: int = 0) -> None:
        """Set the function that takes accusations of these kinds, or remove it."""
        self._accuse, self._kinds, self._evidence_bytes = accuse, kinds, evidence_bytes

    def can_check(self, kind: str) -> bool:
        """Return whether the node's detection has a reproducer for this kind of fault."""
        return kind in self._kinds

    async def accuse(self, peers: PeerView, agent: object, kind: str, evidence: object) -> bool:
        """Accuse an agent as `Context.accuse` describes, and return whether the agent is running."""
        if self._accuse is None:
            raise ConfigurationError("accuse: this node does not run fault detection. Start it with healing=True.")
        if not self.can_check(kind):
            raise ConfigurationError(
                f"accuse: no reproducer can check an accusation of the kind {kind!r}. Start every node with "
                f"healing=Healing(reproducers={{{kind!r}: ...}})."
            )
        if not isinstance(evidence, str) or len(evidence.encode()) > self._evidence_bytes:
            raise ConfigurationError(
                f"accuse: the evidence must be a string of at most {self._evidence_bytes} bytes. Store larger evidence "
                "elsewhere, and pass its key."
            )
        if not isinstance(agent, str | PeerId):
            raise ConfigurationError(f"accuse: a {type(agent).__name__} is not an agent. Pass a name or a PeerId.")
        found = [peer for peer in peers.alive() if agent in (peer.id, peer.id.name)]
        if len(found) > 1:
            raise ConfigurationError(
                f"accuse: {len(found)} running agents have the name {agent!r}. Pass a PeerId, such as "
                "`deal.winners[0].peer` or `PeerId(ctx.sender, ctx.sender_epoch)`."
            )
        if found:
            await self._accuse(kind, found[0].id, found[0].node, evidence)
        return bool(found)
