"""The riders, who order one ride after another and count what they pay."""

from __future__ import annotations

import asyncio
import random

from agentbus import AgentBusError, Node

from .agents import Fare, Ride

PAUSE_S = 0.05
RIDE_S = 30.0
"""The time limit for one ride. It is generous, so that a busy machine does not interrupt a payment."""


class Riders:
    """Orders rides until `ordering` is set to False.

    Attributes:
        fares: the fare of each completed ride.
        failed: the number of orders that failed, for example because no cab made a bid in time.
    """

    def __init__(self) -> None:
        self.ordering = True
        self.fares: list[Fare] = []
        self.failed = 0

    async def ride(self, node: Node) -> None:
        """Order rides from the dispatcher. The last ride is completed before this method returns."""
        rng = random.Random(1)
        while self.ordering:
            ride = Ride(pickup=rng.randint(0, 10), km=rng.randint(1, 9))
            try:
                self.fares.append(await node.request(ride, Fare, to="dispatcher", timeout_s=RIDE_S))
            except AgentBusError:
                self.failed += 1
            await asyncio.sleep(PAUSE_S)
