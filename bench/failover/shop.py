"""Sends customers to a shop through a series of faults. Each of the shop's two singletons has two processes."""

from __future__ import annotations

import asyncio
import itertools
import random
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from agentbus import AgentBusError, Node

from .figure import Figure
from .fleet import PATIENCE_S, Fleet, RunFailed, fleet
from .shop_agents import CANCELLED, PAYMENT_LIMIT_S, Books, Holder, Inspect, Orders, Paid, Placed
from .shop_audit import Purchase, Results, audit

HOSTS = {"orders": ("a", "b"), "books": ("c", "d")}
LONG_S = PAYMENT_LIMIT_S + 2.0
SLOWEST_PAYMENT_S = 8.0


async def _publish(node: Node, event: Placed | Paid) -> None:
    """Retry under the order's id until the event is acknowledged, as a web handler would."""
    deadline_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline_s:
        with suppress(AgentBusError):
            await node.publish(event, durable=True, id=f"order-{event.order}")
            return
        await asyncio.sleep(0.5)
    raise RunFailed(f"waited {PATIENCE_S:g} s for the broker to store order {event.order}")


async def _buy(node: Node, order: int, after_s: float) -> Purchase:
    """Place an order. Of five customers, one never pays, one pays at once, and three take their time."""
    await asyncio.sleep(after_s)
    cents, placed_s = random.randint(1, 200), time.time()
    await _publish(node, Placed(order=order))
    if order % 5 == 0:
        return Purchase(cents, placed_s, None)
    await asyncio.sleep(0 if order % 5 == 1 else random.uniform(0, SLOWEST_PAYMENT_S))
    await _publish(node, Paid(order=order, cents=cents))
    return Purchase(cents, placed_s, time.time())


async def _holder(shops: Fleet, agent: str, *, after: Holder | None = None, with_state: bool = False) -> Holder:
    """Wait for a holder that is newer than `after`. Raises `RunFailed`."""
    deadline_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline_s:
        with suppress(AgentBusError):
            holder = await shops.caller.request(Inspect(with_state=with_state), Holder, to=agent, timeout_s=1.0)
            if after is None or holder.token > after.token:
                return holder
        await asyncio.sleep(0.1)
    raise RunFailed(f"waited {PATIENCE_S:g} s for a holder of {agent}")


async def _start_missing(shops: Fleet) -> None:
    for agent, names in HOSTS.items():
        for name in sorted(names - shops.members.keys()):
            await shops.start(name, "agentbus", "run", f"bench.failover.shop_agents:{agent.title()}")


async def _kill(shops: Fleet, agent: str) -> None:
    holder = await _holder(shops, agent)
    shops.members[holder.node].kill()
    await shops.reap(holder.node)
    await _holder(shops, agent, after=holder)
    await _start_missing(shops)


async def _kill_with_standby(shops: Fleet, agent: str) -> None:
    for name in HOSTS[agent]:
        shops.members[name].kill()
        await shops.reap(name)
    await asyncio.sleep(LONG_S)
    await _start_missing(shops)


async def _freeze(shops: Fleet, agent: str, for_s: float) -> None:
    process = shops.members[(await _holder(shops, agent)).node]
    process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(for_s)
    process.send_signal(signal.SIGCONT)


async def _upgrade(shops: Fleet) -> None:
    for name in itertools.chain(*HOSTS.values()):
        shops.members[name].terminate()
        await shops.reap(name)
        await _start_missing(shops)


async def _restart_broker(shops: Fleet, after_s: float) -> None:
    shops.server.kill(0)
    await asyncio.sleep(after_s)
    await shops.server.restart(0)


FAULTS: tuple[tuple[Callable[[Fleet], Awaitable[None]], float], ...] = (
    (partial(_kill, agent="orders"), 7.0),
    (partial(_freeze, agent="orders", for_s=LONG_S), 17.0),
    (_upgrade, 7.0),
    (partial(_restart_broker, after_s=1.0), 7.0),
    (partial(_kill_with_standby, agent="orders"), 19.0),
    (partial(_kill, agent="books"), 6.0),
    (partial(_freeze, agent="orders", for_s=7.0), 10.0),  # The holder keeps its lease, and wakes up with a backlog.
    (partial(_restart_broker, after_s=LONG_S), 19.0),
    (partial(_kill, agent="orders"), 6.0),
    (partial(_freeze, agent="books", for_s=LONG_S), 16.0),
)
"""Each fault, and the seconds over which its share of the orders is spread. Orders arrive at a constant rate."""


async def _trade(shops: Fleet, orders: int, faults: int) -> dict[int, Purchase]:
    plan = list(itertools.islice(itertools.cycle(FAULTS), faults))
    left_s, customers = sum(span_s for _, span_s in plan), list[asyncio.Task[Purchase]]()
    async with asyncio.TaskGroup() as tasks:
        for fault, span_s in plan:
            share, end_s = round((orders - len(customers)) * span_s / left_s), time.monotonic() + span_s
            left_s -= span_s
            for index in range(share):
                customers.append(tasks.create_task(_buy(shops.caller, len(customers), span_s * index / share)))
            await asyncio.sleep(random.uniform(0.5, 2.0))
            await fault(shops)
            await asyncio.sleep(end_s - time.monotonic())
    return {order: customer.result() for order, customer in enumerate(customers)}


async def _results(shops: Fleet) -> Results:
    orders, books = Orders(), Books()
    orders.restore((await _holder(shops, "orders", with_state=True)).state)
    books.restore((await _holder(shops, "books", with_state=True)).state)
    notices = [(entry["order"], at_s) for name in HOSTS["orders"] for at_s, entry in shops.entries(name, CANCELLED)]
    return Results(orders.paid, orders.cancelled, [(order, cents) for order, cents in books.entries.values()], notices)


async def _settle(shops: Fleet, purchases: Mapping[int, Purchase]) -> None:
    """Wait until every order has ended and every payment is booked. The audit reports what is still missing."""
    deadline_s = time.monotonic() + PATIENCE_S
    paid = {order for order, each in purchases.items() if each.paid_s is not None}
    while time.monotonic() < deadline_s:
        results = await _results(shops)
        if purchases.keys() <= {*results.paid, *results.cancelled} and paid <= {order for order, _ in results.booked}:
            return
        await asyncio.sleep(1.0)


async def shop(folder: Path, *, identities: bool, orders: int, faults: int) -> list[Figure]:
    async with fleet(folder, identities=identities) as shops:
        await _start_missing(shops)
        purchases = await _trade(shops, orders, faults)
        await _settle(shops, purchases)
        await _upgrade(shops)  # New processes report the results, so the results come from the stored states.
        return [Figure("faults", faults), *audit(purchases, await _results(shops))]
