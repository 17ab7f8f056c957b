"""A market with one courier for each policy, for the tests of the view of jobs."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random

from agentbus import Agent, AgentBusError, Message, Node, Refused, competitive, cooperative, hybrid

BROKEN_KM = 66
"""Each courier fails at a job of this distance."""


class Delivery(Message, package="depot"):
    km: float
    held: bool = False


def courier(policy, fixed: float, per_km: float, **options) -> Agent:
    class Courier(Agent):
        @policy(Delivery, Delivery, **options)
        async def deliver(self, job, ctx):
            if job.held:
                await asyncio.Event().wait()
            if job.km == BROKEN_KM:
                raise Refused("the road is closed")
            return job

        @deliver.cost
        def cost(self, job):
            return fixed + per_km * job.km if job.km < 100 else None

    return Courier()


def couriers() -> dict[str, Agent]:
    return {
        "bike": courier(cooperative, 4, 2),
        "scooter": courier(hybrid, 6, 1.2, weight=0.5),
        "truck": courier(competitive, 30, 0.2),
        "van": courier(competitive, 9, 0.6),
    }


async def offer(buyer: Node, km: float, *, held: bool = False, **terms) -> None:
    with suppress(AgentBusError):
        await buyer.delegate(Delivery(km=km, held=held), Delivery, **{"deadline_s": 280} | terms)


async def trade(buyer: Node) -> None:
    """Offer 150 jobs, of which two fail."""
    rng = Random(1)
    for number in range(150):
        if number == 110:
            await offer(buyer, 2, held=True, deadline_s=1, patience_s=5)
        else:
            await offer(buyer, 500 if number == 40 else rng.uniform(1, 9))
