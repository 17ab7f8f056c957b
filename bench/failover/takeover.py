"""Measures the time from a signal to the holder of a singleton until a successor answers with the complete state.

The caller sends requests at a steady rate with the default timeout, and does not wait for earlier replies. Fares are
published just before each signal, so a successor needs the stored state, and may need the last events too.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals

from agentbus import AgentBusError, Node

from .agents import Ask, Books
from .figure import Figure
from .fleet import Fleet, fleet, until
from .tills import PLAIN, SUPERVISED, Publisher, books_when, start_tills

EVERY_S = 0.05
"""Seconds between two requests."""
AFTER_THAW_S = 2.0
FARES = 100


@dataclass(frozen=True, slots=True)
class Fault:
    title: str
    signal: Signals
    limit_s: float
    program: Sequence[str] = PLAIN


FAULTS = (Fault("SIGTERM", SIGTERM, 0.5), Fault("kill -9", SIGKILL, 3), Fault("SIGSTOP", SIGSTOP, 14))
WITH_PARENT = Fault("kill -9 of parent and child", SIGKILL, 3, SUPERVISED)


class Calls:
    """The outcomes of the requests around one fault, which hits the holder with the fencing token `token`."""

    def __init__(self, token: int, counts: bytes) -> None:
        self._token, self._counts = token, counts
        self._succeeded = False
        self.recovered_s = math.inf
        self.failed = self.stale = 0

    def answered(self, books: Books, now_s: float) -> None:
        """Record a reply. A reply from the former holder is stale if it arrives after a reply from the successor."""
        if books.token <= self._token:
            self.stale += self._succeeded
            return
        self._succeeded = True
        if books.counts == self._counts:
            self.recovered_s = min(self.recovered_s, now_s)

    async def send(self, caller: Node, tasks: asyncio.TaskGroup) -> None:
        """Start requests in `tasks` until this coroutine is cancelled."""
        while True:
            tasks.create_task(self._ask(caller))
            await asyncio.sleep(EVERY_S)

    async def _ask(self, caller: Node) -> None:
        try:
            self.answered(await caller.request(Ask(), Books, to="till"), time.monotonic())
        except AgentBusError:
            self.failed += 1


async def _round(tills: Fleet, publisher: Publisher, fault: Fault) -> tuple[float, Calls]:
    """Cause one fault, and return the seconds until the recovery, with the outcomes of the requests."""
    await start_tills(tills, program=fault.program)
    holder = await books_when(tills.caller)
    process, calls = tills.members[holder.node], Calls(holder.token, b"\1" * (len(publisher.acknowledged) + FARES))
    async with asyncio.TaskGroup() as tasks:
        sending = tasks.create_task(calls.send(tills.caller, tasks))
        await publisher.publish(FARES, random.uniform(1.0, 2.0))  # The signal must not be in step with the renewals.
        began_s = time.monotonic()
        for pid in dict.fromkeys((process.pid, holder.pid)):  # These differ under `agentbus run --heal`.
            os.kill(pid, fault.signal)
        await until(lambda: calls.recovered_s < math.inf)
        if fault.signal is SIGSTOP:
            process.send_signal(SIGCONT)
            await asyncio.sleep(AFTER_THAW_S)
        else:
            await tills.reap(holder.node)
        sending.cancel()
    return calls.recovered_s - began_s, calls


async def measure(folder: Path, fault: Fault, *, identities: bool, rounds: int) -> list[Figure]:
    """Repeat one fault in a new fleet."""
    async with fleet(folder, identities=identities) as tills:
        publisher = Publisher(tills.caller)
        results = [await _round(tills, publisher, fault) for _ in range(rounds)]
    times_s, failed = [time_s for time_s, _ in results], [calls.failed for _, calls in results]
    return [
        Figure(f"{fault.title}, median takeover", statistics.median(times_s), "s", fault.limit_s),
        Figure(f"{fault.title}, longest takeover", max(times_s), "s", fault.limit_s),
        Figure(f"{fault.title}, median of failed requests", statistics.median(failed)),
        Figure(f"{fault.title}, most failed requests", max(failed)),
        Figure(f"{fault.title}, stale answers", sum(calls.stale for _, calls in results), at_most=0),
    ]


async def takeover(folder: Path, *, identities: bool, rounds: int) -> list[Figure]:
    faults = (*FAULTS, WITH_PARENT) if identities else FAULTS
    return [each for fault in faults for each in await measure(folder, fault, identities=identities, rounds=rounds)]
