"""Sends requests with ids through faults, on three servers with identities.

Each request adds one to a counter, and its reply is the new count. So the replies for a key with N requests must be the
numbers from 1 to N, and the final count must be N. At the end, every request is sent once more to new processes.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import time
from collections import Counter
from functools import partial
from pathlib import Path
from random import Random
from signal import SIGCONT, SIGKILL, SIGSTOP

from agentbus import Node
from agentbus.errors import AgentBusError

from ..failover.figure import Figure
from ..failover.fleet import Setup, fleet
from .contender import for_each
from .counter import NAME, Change, Count, copy
from .customers import insist
from .exact import SPAN_S, Faults
from .member import BEFORE, COUNTERS, STORED
from .scale import until_shared

SETUP = Setup(servers=3, entities=(NAME,))
KEYS = 200
FROZEN_S = 25.0
"""Longer than the broker needs to notice a frozen connection."""


class _Caller:
    """Sends numbered requests, and keeps the first reply to each."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.replies: dict[int, int] = {}
        self.attempts = Counter[int]()

    async def send(self, number: int, timeout_s: float = 5.0) -> int:
        self.attempts[number] += 1
        change = Change(key=number % KEYS, amount=1)
        reply = await self._node.request(change, Count, to=NAME, id=f"change-{number}", timeout_s=timeout_s)
        self.replies.setdefault(number, reply.value)
        return reply.value

    async def audit(self) -> list[Figure]:
        different: list[int] = []

        async def repeat(number: int) -> None:
            if await insist(partial(self.send, number)) != self.replies[number]:
                different.append(number)

        await for_each(list(self.attempts), repeat)
        expected = Counter(number % KEYS for number in self.attempts)
        counts = Counter[int]()
        for key in expected:
            counts[key] = (await insist(partial(self._node.request, Change(key=key, amount=0), Count, to=NAME))).value
        distinct = {(number % KEYS, reply) for number, reply in self.replies.items()}
        return [
            Figure("requests applied twice", (counts - expected).total(), at_most=0),
            Figure("lost requests", (expected - counts).total(), at_most=0),
            Figure("requests with another request's reply", len(self.replies) - len(distinct), at_most=0),
            Figure("repetitions with a different reply", len(different), at_most=0),
        ]


async def resent(folder: Path, *, requests: int, faults: int) -> list[Figure]:
    async with fleet(folder, identities=True, setup=SETUP) as place:
        rng = Random()
        caller = _Caller(place.caller)
        causes = Faults(place, folder, [COUNTERS])
        traps = [(point, signal) for point in (STORED, BEFORE) for signal in (SIGKILL, SIGSTOP)]
        await causes.restart_all()

        async def send(share: range) -> None:
            for number in share:
                tasks.create_task(insist(partial(caller.send, number)))
                await asyncio.sleep(SPAN_S / len(share))

        async with asyncio.TaskGroup() as tasks:
            for number, fault in zip(range(faults), itertools.cycle(causes.plan(traps))):
                sending = tasks.create_task(send(range(requests * number // faults, requests * (number + 1) // faults)))
                await asyncio.sleep(rng.uniform(0.5, 2.0))
                await fault()
                await sending
        repeated = sum(count > 1 for count in caller.attempts.values())
        await causes.restart_all()
        return [
            Figure("faults", faults),
            Figure("kills and freezes inside a commit", causes.inside_commits),
            Figure("answered requests", len(caller.replies), at_least=requests),
            Figure("requests that the caller sent again", repeated, at_least=1),
            *await caller.audit(),
        ]


async def frozen(folder: Path, *, requests: int = 500) -> list[Figure]:
    """Send each request only once, with a timeout of 30 s."""
    async with (
        fleet(folder, identities=True, setup=SETUP) as place,
        copy(place, "a") as first,
        copy(place, "b") as second,
    ):
        caller = _Caller(place.caller)
        times_s: list[float] = []

        async def fails(number: int) -> bool:
            await asyncio.sleep(FROZEN_S * number / requests)
            started_s = time.perf_counter()
            try:
                await caller.send(number, timeout_s=30.0)
            except AgentBusError:
                return True
            finally:
                times_s.append(time.perf_counter() - started_s)
            return False

        await until_shared(first, second)
        os.kill(second.pid, SIGSTOP)
        failures = sum(await asyncio.gather(*map(fails, range(requests))))
        os.kill(second.pid, SIGCONT)
        return [
            Figure(f"failed requests of {requests}", failures, at_most=0),
            Figure("longest wait for a reply", max(times_s), "s"),
            *await caller.audit(),
        ]
