"""Accepted work in a simulated month without any node, and an entity's receipts under a lasting load.

Run ``python -m bench.downtime``. Both scenarios use the default settings, and the simulation.

* **A month.** Events wait for a durable handler and an entity. Some turns are queued, some sleep between two steps, and
  some have failed. All nodes crash, and start again after 31 days. An operator then retries the failed turns.
* **Receipts.** An entity gets 500 events with ids in each second, for twice the retention of its receipts. The
  retention, the duration and the bucket's largest size are all divided by `SCALE`.

The exit status is 1 if any work is lost or repeated, if the entity stalls, or if its bucket keeps growing.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections import Counter
from contextlib import suppress

from agentbus import Agent, AgentBusError, Context, Message, Node, on, rpc
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._manual_retry import request_retry
from agentbus.entities import Entity, EntityContext, read_states
from agentbus.testing import Simulation
from agentbus.transports._interface import Inspecting

DAY_S = 86400
DOWN_S = 31 * DAY_S
SCALE = 2880
RATE = 500
KEYS = 100


class Order(Message, package="bench.downtime"):
    name: str


class Total(Message, package="bench.downtime"):
    count: int


class Totals(Entity):
    state = Total

    @on(Order, key="name")
    async def count(self, order: Order, ctx: EntityContext[Total]) -> None:
        ctx.state.count += 1

    @rpc(Order, Total, key="name", read_only=True)
    async def read(self, order: Order, ctx: EntityContext[Total]) -> Total:
        return ctx.state


class Shop(Agent):
    def __init__(self, effects: Counter[str], *, is_fixed: bool) -> None:
        self._effects = effects
        self._is_fixed = is_fixed

    @on(Order, durable="books")
    async def book(self, order: Order, ctx: Context) -> None:
        self._effects[f"book {order.name}"] += 1

    @rpc(Order, Order, durable=True)
    async def sell(self, order: Order, ctx: Context) -> Order:
        await ctx.step("charge", self.act, f"charge {order.name}")
        if order.name.startswith("sleeping"):
            await ctx.sleep(3600)
        if order.name.startswith("queued") and not self._is_fixed:
            await asyncio.Event().wait()
        await ctx.step("ship", self.act, f"ship {order.name}")
        return order

    def act(self, effect: str) -> None:
        if effect.startswith("ship failed") and not self._is_fixed:
            raise KeyError(effect)
        self._effects[effect] += 1


async def _total(node: Node, name: str) -> int:
    return (await node.request(Order(name=name), Total, to="totals", timeout_s=60)).count


async def month(sim: Simulation, events: int = 1000, turns: int = 20) -> Counter[int]:
    """Return how many of the expected effects have happened how often. There are `turns` turns of each kind."""
    effects: Counter[str] = Counter()
    web = await sim.node("web")
    await sim.node("old", agents=[Shop(effects, is_fixed=False), Totals()])
    sales = [f"{kind}-{number}" for kind in ("failed", "sleeping", "queued") for number in range(turns)]
    for name in sales:
        with suppress(AgentBusError):
            await web.request(Order(name=name), Order, to="shop", id=name, timeout_s=0.2)
    await _total(web, "any")
    sim.crash("old")
    orders = [str(number) for number in range(events)]
    await asyncio.gather(*(web.publish(Order(name=name), durable=True) for name in orders))
    sim.crash("web")
    await sim.skip(DOWN_S)

    node = await sim.node("new", agents=[Shop(effects, is_fixed=True), Totals()])
    await sim.sleep(300)
    operator = await sim.node("operator")
    for turn in await (await TurnFinder.open(operator)).failed():
        assert turn.failed is not None
        await request_retry(operator, turn.failed, force=True)
    await sim.sleep(10)
    counts = [effects[f"{step} {name}"] for name in sales for step in ("charge", "ship")]
    counts += [effects[f"book {name}"] for name in orders]
    return Counter([*counts, *await asyncio.gather(*(_total(node, name) for name in orders))])


class ScaledTotals(Totals):
    keep_receipts_s = DAY_S / SCALE
    max_bytes = (4 << 30) // SCALE


async def receipts(sim: Simulation, rate: int = RATE) -> tuple[int, list[int]]:
    """Return the largest backlog at the end of a half day, and the bucket's size at each of these times."""
    node = await sim.node("host", agents={"totals": ScaledTotals()})
    broker = node.transport
    assert isinstance(broker, Inspecting)
    most_waiting = 0
    sizes: list[int] = []
    for second in range(1, 2 * DAY_S // SCALE + 1):
        orders = ((Order(name=str(number % KEYS)), f"{second}-{number}") for number in range(rate))
        await asyncio.gather(*(node.publish(order, durable=True, id=name) for order, name in orders))
        await sim.sleep(1)
        if second % (DAY_S // SCALE // 2) == 0:
            states = [each async for _, each in read_states(node, Totals(), name="totals")]
            most_waiting = max(most_waiting, second * rate - sum(state.count for state in states))
            sizes.append((await broker.stream_state("KV_default_entity-totals")).size)
    return most_waiting, sizes


def _report_month() -> bool:
    is_right = True
    for signed in (False, True):
        counts = Simulation(seed=1, signed=signed).run(month)
        lost, once = counts[0], counts[1]
        print(f"a month, identities={signed}: {once} once, {lost} lost, {counts.total() - once - lost} repeated")
        is_right &= once == counts.total()
    return is_right


def _report_receipts() -> bool:
    waiting, sizes = Simulation(seed=1).run(receipts)
    shares = ", ".join(f"{size / ScaledTotals.max_bytes:.0%}" for size in sizes)
    print(f"receipts: a backlog of at most {waiting} events; the bucket's used share after each half day: {shares}")
    return not waiting and sizes[-1] <= 1.1 * sizes[1]


def main() -> int:
    scenarios = {"month": _report_month, "receipts": _report_receipts}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=scenarios, help="run one scenario")
    only = parser.parse_args().only
    results = [run() for name, run in scenarios.items() if only in (None, name)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
