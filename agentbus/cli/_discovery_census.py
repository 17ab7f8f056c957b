"""Who has answered a question that went to all agents, and how many are missing. Pure.

Each answer of an agent says how many agents of its node answer. Services of other frameworks say nothing of the kind.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from ._discovery_replies import read_told


@dataclass(slots=True)
class Roll:
    """Of one life of a node: who has answered, by id, and how many agents it has."""

    realm: str
    node: str
    agents: int = 0
    answered: set[str] = field(default_factory=set[str])

    @property
    def missing(self) -> int:
        """How many have not answered."""
        return max(0, self.agents - len(self.answered))


class Census:
    """The answers to one question."""

    def __init__(self) -> None:
        self.rolls: dict[tuple[str, str, str], Roll] = {}
        self._incomplete: set[tuple[str, str, str]] = set()

    def add(self, body: bytes) -> None:
        """Takes an answer to ``$SRV``, of whatever framework."""
        told = read_told(body)
        if told.agents:
            key = told.realm, told.node, told.epoch
            roll = self.rolls.setdefault(key, Roll(told.realm, told.node))
            roll.agents = max(roll.agents, told.agents)
            roll.answered.add(told.id)
            (self._incomplete.add if roll.missing else self._incomplete.discard)(key)

    @property
    def complete(self) -> bool:
        """Whether all agents have answered of all nodes that are known."""
        return not self._incomplete


def gaps(censuses: Iterable[Census], realm: str | None) -> list[str]:
    """What is missing, a line for each node; of one realm if it is named."""
    worst: dict[tuple[str, str, str], Roll] = {}
    for census in censuses:
        for key, roll in census.rolls.items():
            if realm in (None, roll.realm) and roll.missing > (worst[key].missing if key in worst else 0):
                worst[key] = roll
    return [
        f"node {roll.node!r}: {roll.missing} of {roll.agents} agents are missing, or their counts: they did not answer "
        "in time; ask for more with --timeout"
        for roll in worst.values()
    ]
