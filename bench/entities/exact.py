"""Runs the shop in three processes through a series of faults, on a log with a duplicate window of one second."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals
from typing import cast

from agentbus import StreamLimits
from agentbus.transports._interface import Inspecting

from ..failover.figure import Figure
from ..failover.fleet import Fleet, Setup, fleet, require
from . import member
from .customers import Customers
from .member import AFTER, BEFORE, BETWEEN, WITHOUT_MARKER, trap_file
from .shop import PAY_WITHIN_S

NODES = ("a", "b", "c")
SETUP = Setup(entities=("orders", "accounts"), log=StreamLimits(duplicate_window_s=1.0))
TRAPS = tuple(itertools.product((AFTER, BETWEEN), (SIGKILL, SIGSTOP)))
FREEZE_S = 8.0
"""Longer than a takeover, so the process wakes up as a former holder."""
SPAN_S = 8.0
"""The time over which each fault's share of the orders is spread."""


class Faults:
    """Causes the faults, each in the next process."""

    def __init__(self, shops: Fleet, folder: Path, options: list[str]) -> None:
        self._shops, self._folder, self._options = shops, folder, options
        self._victims = itertools.cycle(NODES)
        self._servers = itertools.cycle(shops.server.running)
        self.inside_commits = 0

    def plan(self, traps: Sequence[tuple[str, Signals]] = TRAPS) -> list[Callable[[], Awaitable[None]]]:
        return [
            *(partial(self._trap, point, signal) for point, signal in traps),
            partial(self._signal, SIGTERM),
            partial(self._trap, BEFORE, SIGSTOP),
            partial(self._signal, SIGKILL),
            self._restart_broker,
            partial(self._signal, SIGSTOP),
            partial(self.restart_all, PAY_WITHIN_S),
        ]

    async def restart_all(self, after_s: float = 0.0) -> None:
        self._shops.kill_all()
        await asyncio.sleep(after_s)
        await asyncio.gather(*map(self._start, NODES))

    async def _start(self, name: str) -> None:
        await self._shops.start(name, member.__name__, str(self._folder / name), *self._options)

    async def _trap(self, point: str, signal: Signals) -> None:
        name = next(self._victims)
        trap = trap_file(self._folder / name, point, signal)
        trap.touch()
        await require(lambda: not trap.exists(), f"a commit of node {name}")
        self.inside_commits += 1
        await self._recover(name, signal)

    async def _signal(self, signal: Signals) -> None:
        name = next(self._victims)
        self._shops.members[name].send_signal(signal)
        await self._recover(name, signal)

    async def _recover(self, name: str, signal: Signals) -> None:
        if signal == SIGSTOP:
            await asyncio.sleep(FREEZE_S)
            self._shops.members[name].send_signal(SIGCONT)
        else:
            await self._shops.reap(name)
            await asyncio.sleep(1.0)
            await self._start(name)

    async def _restart_broker(self) -> None:
        server = next(self._servers)
        self._shops.server.kill(server)
        await asyncio.sleep(1.0)
        await self._shops.server.restart(server)


async def _send(customers: Customers, orders: range, tasks: asyncio.TaskGroup) -> None:
    for order in orders:
        tasks.create_task(customers.buy(order))
        await asyncio.sleep(SPAN_S / len(orders))


async def _duplicate_window(shops: Fleet) -> Figure:
    state = await cast("Inspecting", shops.caller.transport).stream_state(f"agentbus_{shops.realm}_log")
    return Figure("duplicate window of the log", state.limits.duplicate_window_s, "s", at_most=1)


async def exact(folder: Path, *, identities: bool, orders: int, faults: int, marker: bool = True) -> list[Figure]:
    async with fleet(folder, identities=identities, setup=SETUP) as shops:
        rng, causes = Random(), Faults(shops, folder, [] if marker else [WITHOUT_MARKER])
        customers = Customers(shops.caller, rng, realm=shops.realm)
        await causes.restart_all()
        async with asyncio.TaskGroup() as tasks:
            for number, fault in zip(range(faults), itertools.cycle(causes.plan())):
                share = range(orders * number // faults, orders * (number + 1) // faults)
                sending = tasks.create_task(_send(customers, share, tasks))
                await asyncio.sleep(rng.uniform(0.5, 2.0))
                await fault()
                await sending
        return [
            Figure("faults", faults),
            Figure("kills and freezes inside a commit", causes.inside_commits),
            await _duplicate_window(shops),
            *await customers.audit(causes.restart_all),
        ]


async def without_marker(folder: Path, *, identities: bool, orders: int, faults: int) -> list[Figure]:
    """Test the audit. New holders ignore the marker and send the last commit's events again, which it must detect."""
    figures = await exact(folder, identities=identities, orders=orders, faults=faults, marker=False)
    found = sum(figure.value for figure in figures if figure.at_most == 0)
    counts = [Figure(figure.title, figure.value, figure.unit) for figure in figures]
    return [*counts, Figure("mistakes that the audit found", found, at_least=1)]
