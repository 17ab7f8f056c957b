"""Finds the highest rate at which a limit holds, by one test after another."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import Any

from ..errors import AgentBusError
from ._bottleneck import KEPT, LINK, REFUSALS
from ._generator import Sending
from ._rate_search import Search, messages_for
from ._rates import steady
from ._result import Found
from ._targets import Target
from ._test_run import Plan, Progress, trial
from ._thresholds import Condition

GUESS_S = 1.0
"""Seconds of sending as fast as possible, from which the search has its first rate."""
GUESS_WIDTH = 16
SHARE = 0.75
"""The first rate, as a share of that."""
GUESSES_OF_EVENTS = (10.0, 100.0, 1000.0)
"""Rates of events that are tried until the agents fall behind. At full speed, nothing would hold the sender back."""
LOWEST = 1 / 50
"""The lowest rate that is tried, as a share of the first."""
SPOILED = 10
"""So many tests are repeated because other work on its machine has held the generator up; then they count."""
SETTLE_S = 30.0
"""Seconds that agents have to come back after an overload."""
ALONE = 10
"""So many messages, one after another, show how long one takes that waits for no other."""
GONE = LINK | {"NoResponders"}
"""Errors where the agents or the broker are not there."""
BUSY = REFUSALS | GONE
"""Errors of agents that are not back yet."""
AWAY = "the agents or the broker are gone"
SWAMPED = "the agents still work at the events of the last test (begin with a lower --rate when they are done)"
QUICK = 3
"""So many answers in time, one after another, show that no other message waits."""


@dataclass(slots=True)
class Finding:
    """What a search has found.

    Attributes:
        limit: what it was for.
        held: the test of the highest rate at which the limit held; None: there is none.
        failures: how many tests of that rate broke the limit before.
        broke: the test of the lowest at which it broke, likewise.
        alone_s: how long a message takes that waits for no other, if that is more than the limit; else 0.
        guess: the test from which the search had its first rate; or the first one, if that was ended before its time.
        spoiled: how many tests were repeated because the generator was held up.
        interrupted: whether it was ended before its time.
        obstacle: why it could not go on; empty if it could.
    """

    limit: Condition
    held: Found | None = None
    failures: int = 0
    spoiled: int = 0
    broke: Found | None = None
    alone_s: float = 0.0
    guess: Found | None = None
    interrupted: bool = False
    obstacle: str = ""

    @property
    def rate(self) -> float:
        """The highest rate: as it was measured; 0 if there is none."""
        return self.held.rate if self.held is not None else 0.0


Begin = Callable[[Plan], None]
"""Is told of each test before it."""
Step = Callable[[Found, bool], None]
"""Is told of each test, and whether the limit held."""


class Finder:
    """Searches.

    Args:
        make: makes a target for each test.
        limit: the latency that a percentile may have.
        plan: the least that each test lasts, and its messages under way.
        names: of nodes, by epoch.
        stop: ends the search at once.
        begin: told of each test before it.
        progress: told each second.
        tell: told of each test.
    """

    def __init__(
        self,
        make: Callable[[], Target[Any]],
        limit: Condition,
        plan: Plan,
        names: Mapping[int, str],
        stop: asyncio.Event,
        begin: Begin,
        progress: Progress,
        tell: Step,
    ) -> None:
        self._make = make
        self._limit = limit
        self._plan = plan
        self._names = names
        self._stop = stop
        self._begin = begin
        self._progress = progress
        self._tell = tell

    async def find(self, first: float | None = None) -> Finding:
        """Searches from that rate on; None: from one that it finds out."""
        finding = Finding(self._limit)
        if first is None:
            first = await self._guess(finding)
        search = Search(first, first * LOWEST) if first else None
        while search and search.rate is not None and not (finding.alone_s or finding.obstacle or self._stop.is_set()):
            rate = search.rate
            found = await self._step(rate)
            if found.interrupted:
                finding.guess = finding.guess or found
                break
            held = self._holds(found)
            self._tell(found, held)
            if held:  # each rate that is tried is above those that held
                finding.held, finding.failures = found, search.failures
            elif found.spoiled and finding.spoiled < SPOILED:
                finding.spoiled += 1
                finding.obstacle = await self._settle(found)
                continue
            search.tell(held)
            if not held:
                if search.broke in (rate, inf):
                    finding.broke = found
                finding.obstacle = await self._settle(found)
                if first == rate == search.broke and not finding.obstacle:
                    finding.alone_s = await self._alone_s()
        finding.interrupted = self._stop.is_set()
        return finding

    def _holds(self, found: Found) -> bool:
        """Whether the agents kept the limit, at the rate that was asked for."""
        one, limit = found.generator, self._limit
        return found.at(limit.percentile) <= limit.value >= found.target.behind_s and one.sent >= KEPT * one.due

    async def _guess(self, finding: Finding) -> float:
        """The first rate; 0 if nothing is answered."""
        target = self._make()
        if not target.answered:
            return await self._guess_events(finding)
        width = min(GUESS_WIDTH, self._plan.in_flight)
        plan = replace(self._plan, rate=None, duration_s=GUESS_S, in_flight=width)
        self._begin(plan)
        finding.guess = await trial(target, plan, self._names, self._stop, self._progress)
        return SHARE * finding.guess.rate

    async def _guess_events(self, finding: Finding) -> float:
        """The same for events. The rates rise in steps, so that no test leaves the agents a long backlog."""
        for rate in GUESSES_OF_EVENTS:
            plan = replace(self._plan, rate=steady(rate, GUESS_S), duration_s=GUESS_S)
            self._begin(plan)
            found = finding.guess = await trial(self._make(), plan, self._names, self._stop, self._progress)
            finding.obstacle = await self._settle(found)
            if finding.obstacle or found.interrupted or not found.succeeded:
                return 0.0
            if found.target.behind_s > GUESS_S:
                return SHARE * found.succeeded / (GUESS_S + found.target.behind_s)
        return GUESSES_OF_EVENTS[-1]

    async def _step(self, rate: float) -> Found:
        percentile = self._limit.percentile
        duration_s = max(self._plan.duration_s, messages_for(percentile) / rate)
        paced = steady(rate, duration_s)
        plan = replace(
            self._plan,
            rate=paced,
            duration_s=duration_s,
            percentile=percentile,
            limit_s=self._limit.value,
            most_late=int(paced.due * (1 - percentile / 100) + 1e-9),
        )
        self._begin(plan)
        return await trial(self._make(), plan, self._names, self._stop, self._progress)

    async def _settle(self, found: Found) -> str:
        """Waits until agents are quick again, so that the next test begins with an empty backlog. What was answered
        does not wait any more, but agents may still work at what was given up. Returns the obstacle, if any."""
        after = found.generator
        if not found.target.answered:  # the test has waited for them
            if found.target.gone or (not after.answered and GONE & after.failures.keys()):
                return AWAY
            return SWAMPED if found.target.swamped else ""
        if not (after.failures or after.open):
            return ""
        quick_s = max(self._limit.value, 3 * after.since_sent.at(0.0))
        target, quick = self._make(), 0
        began_s = there_s = time.monotonic()
        while quick < QUICK and time.monotonic() < began_s + SETTLE_S and not self._stop.is_set():
            took_s, error = await _one(target)
            if error not in GONE:
                there_s = time.monotonic()
            elif time.monotonic() - there_s >= min(self._plan.timeout_s, SETTLE_S / 2):
                return AWAY
            away = error in BUSY  # another error is an answer as any
            quick = quick + 1 if took_s <= quick_s and not away else 0
            if away:
                await asyncio.sleep(0.1)
        return ""

    async def _alone_s(self) -> float:
        """How long a message takes that waits for no other: the shortest of some. 0 if that is within the limit, or
        not known."""
        target, shortest_s = self._make(), inf
        for _ in range(ALONE):
            if self._stop.is_set() or not target.answered:
                return 0.0
            took_s, error = await _one(target)
            shortest_s = min(shortest_s, inf if error else took_s)
            if shortest_s <= self._limit.value:
                return 0.0
        return shortest_s


async def _one(target: Target[Any]) -> tuple[float, str]:
    """Sends one message: how long it takes, and the type of its error, if it fails."""
    began_s, error = time.monotonic(), ""
    try:
        ended_s = await target.act(Sending(0, began_s, began_s))
    except AgentBusError as failed:
        ended_s, error = None, type(failed).__name__
    return (ended_s or time.monotonic()) - began_s, error
