"""Run a series of load tests to find the highest rate that meets a latency limit.

1. The search sends as fast as possible for a second. The first test runs at three quarters of that throughput. Events
   can be sent faster than they are handled, so for events the search instead tries 10, 100 and 1,000 per second, until
   the agents fall behind.
2. If the first rate misses the limit, the search sends a few messages one at a time. If each of them is too slow as
   well, the search ends, because neither a lower rate nor more agents can help.
3. The search raises the rate until the limit is missed, and then bisects to within 5%.
4. A test of p90 sends at least 100 messages, a test of p99 1,000, and a test of p99.9 10,000, so that ten messages can
   be late. With slow agents, a search therefore takes minutes. A test ends early once it cannot meet the limit.
5. A rate counts as too high only after three failed tests. A failed test is discarded if other work on the machine
   delayed the generator, up to ten times in one search. The result shows how many tests met the limit, and how many
   were discarded.
6. Before each test, the search waits until the agents have finished the previous messages. It stops if the agents or
   the broker are unreachable for the timeout, or if events are still queued after 30 s.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import Any

from ..errors import AgentBusError, NoBids
from ._bottleneck_diagnosis import KEPT, LINK, REFUSALS
from ._generator import ScheduledMessage
from ._pass_fail_thresholds import Condition
from ._rate_search import RateSearch, messages_for
from ._request_targets import Target
from ._result import LoadResult
from ._send_rate_profiles import steady
from ._single_run import LoadPlan, Progress, trial

GUESS_S = 1.0
"""The length of the initial test at full speed, from which the first rate is estimated, in seconds."""
GUESS_WIDTH = 16
SHARE = 0.75
"""The first rate, as a share of the rate at full speed."""
GUESSES_OF_EVENTS = (10.0, 100.0, 1000.0)
"""The event rates that are tried until the agents fall behind. At full speed, nothing would slow the sender down."""
LOWEST = 1 / 50
"""The lowest rate that is tried, as a share of the first."""
SPOILED = 10
"""The maximum number of tests that are repeated because other work on the machine delayed the generator."""
SETTLE_S = 30.0
"""Seconds that agents get to recover from an overload."""
ALONE = 10
"""The number of sequential messages that measure the latency without queueing."""
GONE = LINK | {"NoResponders"}
"""The errors that mean that the agents or the broker are unavailable."""
BUSY = REFUSALS | GONE | {"NoBids"}
"""The errors that mean that the agents have not recovered yet."""
AWAY = "the agents or the broker are gone"
SWAMPED = "the agents are still processing the events of the last test (wait for them, and start with a lower --rate)"
QUICK = 3
"""The number of consecutive fast replies that show that the backlog is empty."""


@dataclass(slots=True)
class MaxRateResult:
    """The result of a search for the highest rate.

    Attributes:
        limit: the latency limit.
        held: the test with the highest rate that met the limit, or None.
        failures: the number of earlier tests at that rate that missed the limit.
        broke: the test with the lowest rate that missed the limit, or None.
        alone_s: the latency of a single message without queueing if it exceeds the limit, and otherwise 0.
        guess: the test that gave the first rate, or the first test if it was interrupted.
        spoiled: the number of tests that were repeated because the generator was delayed.
        interrupted: whether the search was interrupted.
        obstacle: why the search could not continue, or an empty string.
    """

    limit: Condition
    held: LoadResult | None = None
    failures: int = 0
    spoiled: int = 0
    broke: LoadResult | None = None
    alone_s: float = 0.0
    guess: LoadResult | None = None
    interrupted: bool = False
    obstacle: str = ""

    @property
    def rate(self) -> float:
        """The highest measured rate that met the limit, or 0."""
        return self.held.rate if self.held is not None else 0.0


Begin = Callable[[LoadPlan], None]
"""Called before each test."""
Step = Callable[[LoadResult, bool], None]
"""Called after each test, with its result and whether it met the limit."""


class MaxRateRunner:
    """Runs tests at the rates that the search chooses, and lets the agents recover between the tests.

    Args:
        make: creates the target for each test.
        limit: the allowed latency at a percentile.
        plan: the minimum duration of each test, and its limit of messages in flight.
        names: the node names by epoch.
        stop: ends the search at once.
        begin: called before each test.
        progress: called every second.
        tell: called after each test.
    """

    def __init__(
        self,
        make: Callable[[], Target[Any]],
        limit: Condition,
        plan: LoadPlan,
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

    async def find(self, first: float | None = None) -> MaxRateResult:
        """Search from the rate `first`. With None, estimate the first rate with an initial test."""
        finding = MaxRateResult(self._limit)
        if first is None:
            first = await self._guess(finding)
        search = RateSearch(first, first * LOWEST) if first else None
        while search and search.rate is not None and not (finding.alone_s or finding.obstacle or self._stop.is_set()):
            rate = search.rate
            found = await self._step(rate)
            if found.interrupted:
                finding.guess = finding.guess or found
                break
            held = self._holds(found)
            self._tell(found, held)
            if held:  # Every new rate is above all rates that met the limit.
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

    def _holds(self, found: LoadResult) -> bool:
        """Return whether the agents met the limit at the requested rate."""
        one, limit = found.generator, self._limit
        return found.at(limit.percentile) <= limit.value >= found.target.behind_s and one.sent >= KEPT * one.due

    async def _guess(self, finding: MaxRateResult) -> float:
        """Estimate the first rate. Return 0 if no message succeeds."""
        target = self._make()
        if not target.answered:
            return await self._guess_events(finding)
        width = min(GUESS_WIDTH, self._plan.in_flight)
        plan = replace(self._plan, rate=None, duration_s=GUESS_S, in_flight=width)
        self._begin(plan)
        finding.guess = await trial(target, plan, self._names, self._stop, self._progress)
        return SHARE * finding.guess.rate

    async def _guess_events(self, finding: MaxRateResult) -> float:
        """Estimate the first rate for events. The rate rises in steps, so that no test leaves a long backlog."""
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

    async def _step(self, rate: float) -> LoadResult:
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

    async def _settle(self, found: LoadResult) -> str:
        """Wait until the agents respond quickly again, so that the next test starts without a backlog.

        Agents may still be working on requests that the generator has given up. Returns the reason why the search
        cannot continue, or an empty string.
        """
        after = found.generator
        if not found.target.answered:  # The test itself has waited for the subscribers.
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
            away = error in BUSY  # Any other error counts as a reply.
            quick = quick + 1 if took_s <= quick_s and not away else 0
            if away:
                await asyncio.sleep(0.1)
        return ""

    async def _alone_s(self) -> float:
        """Return the lowest latency of a few sequential messages, or 0 if it meets the limit or is unknown."""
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
    """Send one message. Return its latency, and the error type if it failed."""
    began_s, error = time.monotonic(), ""
    try:
        ended_s = await target.act(ScheduledMessage(0, began_s, began_s))
    except AgentBusError as failed:
        ended_s, error = None, type(failed).__name__
        if isinstance(failed, NoBids) and not failed.refusals:  # Not even a refusal arrived, so the bidders are gone.
            error = "NoResponders"
    return (ended_s or time.monotonic()) - began_s, error
