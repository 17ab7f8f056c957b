"""Implements `Context.sleep` in a durable turn.

The journal has two steps for each sleep. The first holds the duration and the due time. The second marks the end, so
that a race between a sleep and a step has the same winner in each replay. A sleep undoes nothing, so it does not count
as a step that follows an error (see `_reopening`).

Sleeps have no names. A replayed call gets the next sleep with its duration, or else the next sleep by position, because
the duration may be random. A sleep that the replay has passed needs an equal duration, because the handler may have
skipped that sleep once its time was up. The positions restart after each failed step. If that step succeeds in a retry
of the turn, the handler takes another path, whose sleeps must not be mistaken for the finished pauses of a retry loop.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from itertools import chain
from math import inf

from ._codec import encode_outcome
from ._machine import SLEEP, StepFinished, StepId
from ._step_runner import StepRunner
from ._waiting import LONG_S, SHORT_S, is_within_work


class TurnSleeps:
    """The sleeps of one run of a turn's handler."""

    def __init__(self, steps: StepRunner) -> None:
        self._steps = steps
        self._replay = steps.facts.replay
        self._waits = steps.facts.waits
        self._clock = steps.facts.clock
        self._recorded: dict[str, dict[float, deque[StepId]]] = {}  # the sleeps of earlier runs, by name and duration

    async def sleep(self, seconds: float) -> None:
        """See `Context.sleep`."""
        self._steps.raise_if_interrupted()
        start = self._match(seconds)
        self._steps.errors.sleep_called(self._steps.scope.path)
        end = StepId(f"{start.name}, ended", start.number)
        with self._waits.open_work():
            if self._replay.has_finished(end):
                await self._steps.order.wait(end)
                return
            await self._steps.order.wait_to_start()
            if not self._replay.has_finished(start):
                due_s = self._clock() + seconds
                await self._store(start, [seconds, due_s])
        _, due_s = self._steps.outcome_of(start)
        await self._wait_until(due_s)
        with self._waits.open_work():
            await self._store(end, None)
            await self._steps.order.finished(end, is_alone=False)

    def _match(self, seconds: float) -> StepId:
        scope = self._steps.scope
        name = _sleep_name(scope.path, scope.last_failure)
        # In an earlier run, the error of another task may have arrived on the other side of this call.
        others = (_sleep_name(scope.path, failure) for failure in (None, *self._replay.failures))
        equal = (self._next_equal(each, seconds) for each in chain([name], others))
        if (step := next(filter(None, equal), None)) is None:
            step = self._replay.unreached(name)
            while self._replay.ended_at.get(step, inf) < scope.replayed_until:
                step = self._replay.unreached(name, step.number + 1)
        elif asyncio.current_task() is scope.task:
            self._steps.lookup.matcher(scope).passed(step)
        self._replay.reach(step)
        return step

    def _next_equal(self, name: str, seconds: float) -> StepId | None:
        if name not in self._recorded:
            self._recorded[name] = self._by_duration(name)
        equal = self._recorded[name].get(seconds)
        while equal and self._replay.has_reached(equal[0]):
            equal.popleft()
        return equal[0] if equal else None

    def _by_duration(self, name: str) -> dict[float, deque[StepId]]:
        found: dict[float, deque[StepId]] = defaultdict(deque)
        for step in sorted(each for each in self._replay.outcomes if each.name == name):
            seconds, _ = self._steps.outcome_of(step)
            found[seconds].append(step)
        return found

    async def _store(self, step: StepId, value: list[float] | None) -> None:
        self._steps.raise_if_interrupted()
        self._steps.facts.add(StepFinished(step, encode_outcome(value)))
        await self._steps.flush()

    async def _wait_until(self, due_s: float) -> None:
        # Parking would run an enclosing step again, and so repeat the effects that it has had before the sleep.
        may_park = not is_within_work() and due_s - self._clock() > SHORT_S
        revision = None
        while (left_s := due_s - self._clock()) > 0.001:  # A timer can fire slightly early.
            if may_park:
                revision = await self._waits.wait(revision, left_s, is_timer=True, is_long=left_s > LONG_S)
            else:
                with self._waits.pausing():
                    await asyncio.sleep(left_s)


def _sleep_name(path: str, last_failure: StepId | None) -> str:
    return path + SLEEP + ("" if last_failure is None else f" after {last_failure.name} {last_failure.number}")
