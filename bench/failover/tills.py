"""A till with one standby, and the publisher of its fares."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from agentbus import AgentBusError, Node

from .agents import Ask, Books, Fare
from .fleet import MEMBER, NODES, PATIENCE_S, Fleet, RunFailed

PLAIN = (MEMBER, "till")
SUPERVISED = ("agentbus", "run", "--heal", "bench.failover.agents:Till")
_AT_ONCE = 256


async def start_tills(fleet: Fleet, count: int = 2, program: Sequence[str] = PLAIN) -> None:
    """Start members until the fleet has `count` candidates."""
    for name in NODES:
        if name not in fleet.members and len(fleet.members) < count:
            await fleet.start(name, *program)


async def books_when(caller: Node, condition: Callable[[Books], bool] = lambda _: True) -> Books:
    """Ask the till until its reply meets the condition. Raises `RunFailed`."""
    deadline_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline_s:
        with suppress(AgentBusError):
            if condition(books := await caller.request(Ask(), Books, to="till", timeout_s=1.0)):
                return books
        await asyncio.sleep(0.1)
    raise RunFailed(f"waited {PATIENCE_S:g} s for a holder of the till")


async def stored_fares(caller: Node) -> int:
    """Return the number of fares in the log."""
    subject = caller.subjects.durable(Fare.DESCRIPTOR.full_name)
    return sum((await caller.transport.subjects(caller.streams.log, subject)).values())


class Publisher:
    """Publishes numbered fares. A failed attempt may have been stored, so its number is never used again.

    Attributes:
        acknowledged: The numbers of the fares that the broker has acknowledged.
        unknown: The numbers of the failed attempts.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._numbers = itertools.count()
        self._slots = asyncio.Semaphore(_AT_ONCE)
        self.acknowledged: set[int] = set()
        self.unknown: set[int] = set()

    async def publish(self, count: int, span_s: float = 0.0) -> None:
        """Publish evenly during `span_s` seconds, until `count` more fares are acknowledged. Raises `RunFailed`."""
        began_s = time.monotonic()
        try:
            async with asyncio.timeout(span_s + PATIENCE_S), asyncio.TaskGroup() as tasks:
                for index in range(count):
                    await asyncio.sleep(began_s + span_s * index / count - time.monotonic())
                    tasks.create_task(self._store_one())
        except TimeoutError:
            raise RunFailed(f"waited {PATIENCE_S:g} s for the broker to store fares") from None

    async def _store_one(self) -> None:
        async with self._slots:
            for number in self._numbers:
                try:
                    await self._node.publish(Fare(number=number), durable=True)
                except AgentBusError:
                    self.unknown.add(number)
                    await asyncio.sleep(0.5)
                else:
                    self.acknowledged.add(number)
                    return
