"""Accounts of the mass that a node has sent and received, which ensure that mass is conserved.

Each pair of nodes keeps a running total of the transfers in each direction. A packet carries that total instead of the
last transfer. The next packet therefore replaces a lost packet, and a repeated or late packet changes nothing. When a
node leaves, the other nodes undo all transfers to and from it. Their masses then add up to their contributions again,
without a restart.

References: P. Jesus, C. Baquero, P. S. Almeida, Fault-Tolerant Aggregation by Flow Updating, DAIS 2009; P. S. Almeida
et al., Fault-Tolerant Aggregation: Flow-Updating Meets Mass-Distribution, OPODIS 2011.
"""

from __future__ import annotations

from collections.abc import Mapping

from ._model import Key, Mass


class PeerAccount:
    """The account with one other node.

    Attributes:
        given: The total sent to the node.
        taken: The total received from the node.
        heard: The lifetime and sequence number of the packet that carried `taken`.
        asked: The lifetime and number of the node's last push that was answered.
    """

    __slots__ = ("asked", "given", "heard", "taken")

    def __init__(self) -> None:
        self.given: Mass = {}
        self.taken: Mapping[Key, float] = {}
        self.heard: tuple[int, int] = (0, 0)
        self.asked: tuple[int, int] = (0, 0)


class MassAccounts:
    """The accounts of one node. The invariant is ``held = own + all taken - all given``.

    Attributes:
        own: The mass that the node contributes.
        held: The mass that the node currently holds.
        links: The accounts with other nodes, by name.
    """

    __slots__ = ("held", "links", "own")

    def __init__(self) -> None:
        self.own: Mass = {}
        self.held: Mass = {}
        self.links: dict[str, PeerAccount] = {}

    def contribute(self, part: Mapping[Key, float], instead: Mapping[Key, float]) -> None:
        """Replace the part `instead` of this node's contribution with `part`."""
        for mass in (self.own, self.held):
            _add(mass, instead, -1.0)
            _add(mass, part, 1.0)
        for key in instead:
            if key not in part:
                del self.own[key]

    def link(self, name: str) -> PeerAccount:
        """Return the account with another node, and create it if necessary."""
        link = self.links.get(name)
        if link is None:
            link = self.links[name] = PeerAccount()
        return link

    def give(self, link: PeerAccount, gift: Mapping[Key, float]) -> None:
        """Transfer mass to another node. Negative values are transferred from that node."""
        _add(link.given, gift, 1.0)
        _add(self.held, gift, -1.0)

    def take(self, link: PeerAccount, given: Mapping[Key, float], life: int, sequence: int) -> bool:
        """Record the total that another node has sent. Return False if the packet is outdated."""
        if (life, sequence) <= link.heard:
            return False
        _add(self.held, link.taken, -1.0)
        _add(self.held, given, 1.0)
        link.taken = given
        link.heard = (life, sequence)
        return True

    def reborn(self, link: PeerAccount, life: int) -> None:
        """Undo the transfers of a node's previous lifetime, if the node has restarted."""
        if life > link.heard[0]:
            self.take(link, {}, life, 0)

    def strike(self, name: str) -> bool:
        """Remove another node, and undo all transfers with it. Return whether it had an account."""
        link = self.links.pop(name, None)
        if link is None:
            return False
        _add(self.held, link.given, 1.0)
        _add(self.held, link.taken, -1.0)
        return True

    def restart(self) -> None:
        """Start a new epoch, in which the node holds only its own contribution."""
        self.held = dict(self.own)
        self.links = {}


def _add(mass: Mass, other: Mapping[Key, float], factor: float) -> None:
    for key, value in other.items():
        mass[key] = mass.get(key, 0.0) + factor * value
