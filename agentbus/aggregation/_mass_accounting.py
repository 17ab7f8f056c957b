"""A node's accounts: the mass that it holds, and the sums given to and taken from each other node, so that no mass is
lost or made.

Each pair of nodes keeps, for both directions, the sum of all that was given. A packet carries that sum, not the last
gift: the next packet replaces a lost one, and a repeated or late one changes nothing. When a node leaves, the others
undo all that it gave and was given. Then what they hold adds up to what they contributed, without a restart.

References: P. Jesus, C. Baquero, P. S. Almeida, Fault-Tolerant Aggregation by Flow Updating, DAIS 2009; P. S. Almeida
et al., Fault-Tolerant Aggregation: Flow-Updating Meets Mass-Distribution, OPODIS 2011.

Invariant: held = own + all taken - all given.
"""

from __future__ import annotations

from collections.abc import Mapping

from ._model import Key, Mass


class PeerAccount:
    """One other node.

    Attributes:
        given: the sum given to it.
        taken: the sum taken from it.
        heard: lifetime and sequence of the packet with that sum.
        asked: lifetime and number of its last push that was answered.
    """

    __slots__ = ("asked", "given", "heard", "taken")

    def __init__(self) -> None:
        self.given: Mass = {}
        self.taken: Mapping[Key, float] = {}
        self.heard: tuple[int, int] = (0, 0)
        self.asked: tuple[int, int] = (0, 0)


class MassAccounts:
    """The accounts of one node.

    Attributes:
        own: the mass that it contributes.
        held: the mass that it holds now.
        links: by name of the other.
    """

    __slots__ = ("held", "links", "own")

    def __init__(self) -> None:
        self.own: Mass = {}
        self.held: Mass = {}
        self.links: dict[str, PeerAccount] = {}

    def contribute(self, part: Mapping[Key, float], instead: Mapping[Key, float]) -> None:
        """Adds `part` to the own contribution, in place of the former part."""
        for mass in (self.own, self.held):
            _add(mass, instead, -1.0)
            _add(mass, part, 1.0)
        for key in instead:
            if key not in part:
                del self.own[key]

    def link(self, name: str) -> PeerAccount:
        """The link to another node."""
        link = self.links.get(name)
        if link is None:
            link = self.links[name] = PeerAccount()
        return link

    def give(self, link: PeerAccount, gift: Mapping[Key, float]) -> None:
        """Gives; what is negative is taken."""
        _add(link.given, gift, 1.0)
        _add(self.held, gift, -1.0)

    def take(self, link: PeerAccount, given: Mapping[Key, float], life: int, sequence: int) -> bool:
        """Notes the sum that the other node has given. Returns whether it has changed."""
        if (life, sequence) <= link.heard:
            return False
        _add(self.held, link.taken, -1.0)
        _add(self.held, given, 1.0)
        link.taken = given
        link.heard = (life, sequence)
        return True

    def reborn(self, link: PeerAccount, life: int) -> None:
        """The other node has restarted: undoes what its former lifetime gave."""
        if life > link.heard[0]:
            self.take(link, {}, life, 0)

    def strike(self, name: str) -> bool:
        """Removes another node, and undoes all that was given. Returns whether there was a link."""
        link = self.links.pop(name, None)
        if link is None:
            return False
        _add(self.held, link.given, 1.0)
        _add(self.held, link.taken, -1.0)
        return True

    def restart(self) -> None:
        """Begins a new epoch: the node holds its own contribution again."""
        self.held = dict(self.own)
        self.links = {}


def _add(mass: Mass, other: Mapping[Key, float], factor: float) -> None:
    for key, value in other.items():
        mass[key] = mass.get(key, 0.0) + factor * value
