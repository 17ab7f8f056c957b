"""Sends numbered events and requests, and compares the agent's state with what was confirmed."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import count

from agentbus import AgentBusError, Node

from .table import AGENT, KEYS, TOPIC, Add, Entry, Extra, Numbers, Read

CHECK_S = 3.0
CHECKS = 20


class Load:
    """A publisher and a caller, which each pause for `pause_s` between two messages.

    Attributes:
        events, requests: The numbers that were confirmed.
        failed_requests: A failed request may have been applied, but only once.
    """

    def __init__(self, client: Node, pause_s: float) -> None:
        self._client = client
        self._pause_s = pause_s
        self._numbers = count(1)
        self.events: set[int] = set()
        self.requests: set[int] = set()
        self.failed_requests = 0
        self.extras = False
        self.running = True

    async def publish(self) -> None:
        while self.running:
            number = next(self._numbers)
            event = Entry(key=_key(number), other_key=_key(number + 3), number=number)
            if self.extras and len(self.events) % 2:
                event = Extra(key=event.key, number=number)
            with suppress(AgentBusError):
                await self._client.publish(event, topic=TOPIC, durable=True)
                self.events.add(number)
            await asyncio.sleep(self._pause_s)

    async def call(self) -> None:
        while self.running:
            number = next(self._numbers)
            request = Add(key=_key(number), number=number)
            try:
                await self._client.request(request, Numbers, to=AGENT, timeout_s=5.0)
            except AgentBusError:
                self.failed_requests += 1
            else:
                self.requests.add(number)
            await asyncio.sleep(self._pause_s)

    async def check(self) -> None:
        """Raise `AssertionError` unless the agent catches up, and its state then keeps the guarantee."""
        violations = ""
        for _ in range(CHECKS):
            await asyncio.sleep(CHECK_S)
            try:
                violations = await self._violations()
            except AgentBusError as error:
                violations = str(error)
            if not violations:
                return
        raise AssertionError(violations)

    async def _violations(self) -> str:
        """Describe how the state breaks the documented guarantee, or return an empty string."""
        applied = Counter[int]()
        for key in KEYS:
            applied.update((await self._client.request(Read(key=key), Numbers, to=AGENT)).numbers)
        lost = (self.events | self.requests) - applied.keys()
        twice = {number for number, times in applied.items() if times > 1}
        return f"lost: {sorted(lost)}; applied twice: {sorted(twice)}" if lost or twice else ""


def _key(number: int) -> str:
    return KEYS[number // 2 % len(KEYS)]
