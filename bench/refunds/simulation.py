"""Runs refunds in virtual time, with crashes, deployments and outages that a seed selects."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

from agentbus._concurrency._tasks import background
from agentbus.conversations import Model
from agentbus.testing import Simulation

from ..entities.customers import insist
from ..failover.figure import Figure
from .people import Customers, Refund, figures
from .shop import Accounts, Assistant, Till, desk, scripted

REFUNDS_PER_SEED = 5
FAULTS_PER_SEED = 4
SETTLE_S = 60.0
"""The time after the last answer in which a repeated payment or approval is still noticed."""
_KINDS = ("crash", "crash", "deployment", "deployment", "broker", "connection", "model", "bank")


class OutsideSystems:
    """The bank and the model's server. `down` names the one that is unreachable."""

    def __init__(self) -> None:
        self.down = ""
        self.bank_calls: list[tuple[str, str]] = []

    def bank(self, order: str, key: str) -> None:
        self.bank_calls.append((order, key))
        if self.down == "bank":
            raise ConnectionResetError("the bank's confirmation was lost")

    async def model(self, messages: list[Any], tools: list[Any]) -> AsyncIterator[Any]:
        if self.down == "model":
            raise ConnectionRefusedError("the model's server is down")
        async for piece in scripted(messages, tools):
            yield piece


async def _cause_fault(sim: Simulation, name: str, outside: OutsideSystems) -> None:
    kind = sim.rng.choice(_KINDS)
    for_s = sim.rng.choice((0.1, 2.0, 10.0, 40.0))
    sim.note(f"fault: {kind}, {name}, {for_s} s")
    if kind in ("model", "bank"):
        outside.down = kind
        await sim.sleep(for_s)
        outside.down = ""
    elif kind == "connection":
        sim.disconnect(name)
        await sim.sleep(for_s)
        sim.reconnect(name)
    else:
        name = "broker" if kind == "broker" else name
        if kind == "deployment":
            await sim.stop(name)
        else:
            sim.crash(name)
        await sim.sleep(for_s)
        await insist(partial(sim.restart, name))


async def scenario(sim: Simulation, orders: range) -> list[Refund]:
    web = await sim.node("customers")
    customers = Customers(web, sim.rng)
    approver = customers.approver.pair.public
    outside = OutsideSystems()
    names: list[str] = []
    for copy in range(sim.rng.choice((1, 2))):
        hosts = {"front": [Assistant(outside.bank, Model(outside.model))], "back": [Till(outside.bank), Accounts()]}
        for role, agents in hosts.items():
            names.append(f"{role}-{copy}")
            await sim.node(names[-1], agents=[*agents, desk(approver)], drain_s=sim.rng.choice((0.1, 5.0)))
    sim.link(delay_s=(0.001, 0.02))
    async with background(customers.approver.run(web), "approver"):
        async with asyncio.TaskGroup() as tasks:
            for order in orders:
                tasks.create_task(customers.ask(order, within_s=5.0))
            for _ in range(FAULTS_PER_SEED):
                await sim.sleep(sim.rng.uniform(0.5, 8.0))
                await _cause_fault(sim, sim.rng.choice(names), outside)
        await sim.sleep(SETTLE_S)
    return await customers.audit(outside.bank_calls)


def run_seed(seed: int) -> list[Refund]:
    orders = range(seed * REFUNDS_PER_SEED, (seed + 1) * REFUNDS_PER_SEED)
    return Simulation(seed).run(partial(scenario, orders=orders))


async def simulation(_folder: Path, *, seeds: range) -> list[Figure]:
    refunds: list[Refund] = []
    for seed in seeds:
        refunds += await asyncio.to_thread(run_seed, seed)  # It needs its own event loop.
    return [Figure("faults", FAULTS_PER_SEED * len(seeds)), *figures(refunds)]
