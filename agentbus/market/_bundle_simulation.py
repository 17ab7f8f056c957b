"""Simulates a team of `BundleAgent`s without a broker or an event loop, for experiments, tests and benchmarks.

The same ``rng`` gives the same run.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

from ._bundle_auction import Beliefs, BundleAgent
from ._model import Tick


class Rounds:
    """Simulates the network between a team of `BundleAgent` objects by delivering their messages round by round.

    Args:
        agents: The team.
        rng: The source of random numbers. The default is a new generator with seed 0.
        loss: The fraction of messages that are lost, 0 to 1.
        delay: Each message is delayed by a random number of rounds, up to this maximum. Later messages may overtake a
            delayed message.

    Attributes:
        messages: The number of messages sent.
    """

    def __init__(
        self, agents: Iterable[BundleAgent], *, rng: Random | None = None, loss: float = 0.0, delay: int = 0
    ) -> None:
        self.agents = {agent.name: agent for agent in agents}
        self.messages = 0
        self.round = 0
        self._rng = rng or Random(0)
        self._loss = loss
        self._delay = delay
        self._flight: dict[int, list[tuple[str, Beliefs]]] = {}

    def run(self, most: int, quiet: int) -> bool:
        """Run until no agent's claims have changed for `quiet` rounds, but for no more than `most` rounds.

        Return True if the claims stopped changing within that limit.

        Args:
            most: The maximum number of rounds.
            quiet: The number of rounds for which the claims must stay the same. It must exceed the team's diameter (the
                number of hops between the two agents that are furthest apart) plus the delay of messages in rounds.
        """
        for _ in range(most):
            self._begin()
            if all(agent.settled(quiet) for agent in self.agents.values()):
                return True
        return False

    def bundles(self) -> dict[str, tuple[str, ...]]:
        """Return the tasks of each agent in execution order."""
        return {name: agent.path for name, agent in self.agents.items()}

    def _begin(self) -> None:
        now = 0.0 if not self.round else max(agent.next_deadline() or 0.0 for agent in self.agents.values())
        self.round += 1
        for agent in self.agents.values():
            for outgoing in agent.handle(Tick(), now):
                self.messages += 1
                if outgoing.to in self.agents and self._rng.random() >= self._loss:
                    due = self.round + self._rng.randint(0, self._delay)
                    self._flight.setdefault(due, []).append(outgoing)
        arrived = self._flight.pop(self.round, [])
        if self._delay:
            self._rng.shuffle(arrived)
        for to, beliefs in arrived:
            self.agents[to].handle(beliefs, now)
