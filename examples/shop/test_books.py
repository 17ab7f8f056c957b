"""Searches for faults that make the books wrong, in a simulation: ``pytest examples/shop``."""

from __future__ import annotations

import asyncio

from agentbus.testing import Simulation, explore

from .agents import Accounts, Orders
from .audit import mistakes, read_books
from .couriers import Bike, Taxi, Van
from .customers import DELAYS_S, buy


async def shopping(sim: Simulation) -> None:
    """Customers pay in time, late or never, while the branches fail."""
    await sim.node("couriers", agents=[Van(), Taxi(), Bike()])
    for branch in ("a", "b"):
        await sim.node(branch, agents=[Orders(), Accounts()])
    web = await sim.node("web")
    # The broker does not fail, because these customers do not retry.
    async with sim.chaos("a", "b", kinds=["crash", "stop", "pause", "disconnect", "freeze"]):
        purchases = await asyncio.gather(*(buy(web, f"order-{n}", delay_s) for n, delay_s in enumerate(DELAYS_S)))
    assert list(mistakes(purchases, await read_books(web, purchases))) == []


def test_books_are_exact() -> None:
    explore(shopping, runs=50)
