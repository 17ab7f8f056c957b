"""Implements `Context.sleep` in a durable turn.

The journal has two steps for each sleep. The first holds the duration, the due time and the call site (see
`_call_sites`). The second marks the end, so that a race between a sleep and a step has the same winner in each replay.
A sleep undoes nothing, so it does not count as a step that follows an error (see `_reopening`).

A replay may skip a sleep whose time has passed, and a release may add or remove one. A call must then not get the due
time of another sleep, so it ignores records from other call sites, and records that precede an already replayed step.
It matches the next remaining record with the same duration or due time, or else the next record from its own call site,
because the duration may be random. If a release has rewritten the call site, and the times differ too, no match is
certain. The call then starts a new sleep, which can end late, but not early.

The records are numbered again after each failed step. If that step succeeds in a retry of the turn, the handler takes
another path, whose sleeps must not be mistaken for the finished pauses of a retry loop.
"""

from __future__ import annotations

import asyncio
from bisect import bisect
from collections import defaultdict, deque
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import NamedTuple

from ._call_sites import CallSite
from ._codec import encode_outcome
from ._machine import SLEEP, StepFinished, StepId
from ._step_matching import StepMatcher
from ._step_runner import StepRunner
from ._waiting import LONG_S, SHORT_S, is_within_work

DUE_TOLERANCE_S = 0.01
"""The due times of ``sleep(until_s - ctx.clock())`` differ by less than half of this from run to run."""


class _RecordedSleep(NamedTuple):
    step: StepId
    place: list[int]  # empty in a journal of version 0.5.0
    calls_before: int  # the number of the application's steps that were called before the sleep started
    is_followed: bool  # whether such a step was called after its end


type _Key = tuple[str, float] | None
"""A duration, a rounded due time, or None for all sleeps."""


class TurnSleeps:
    """The sleeps of one run of a turn's handler."""

    def __init__(self, steps: StepRunner) -> None:
        self._steps = steps
        self._replay = steps.facts.replay
        self._waits = steps.facts.waits
        self._clock = steps.facts.clock
        # The records that a call may still get. Each attempt at a step has its own matcher, and so starts again.
        self._recorded: dict[tuple[StepMatcher, str, bool], dict[_Key, deque[_RecordedSleep]]] = {}

    async def sleep(self, seconds: float, due_s: float, site: CallSite) -> None:
        """See `Context.sleep`. `due_s` is the due time that the call has asked for."""
        self._steps.raise_if_interrupted()
        is_direct = asyncio.current_task() is self._steps.scope.task
        start = self._match(seconds, due_s, site, is_direct=is_direct)
        self._replay.reach(start)
        self._steps.errors.sleep_called(self._steps.scope.path)
        end = _end_of(start)
        with self._waits.open_work():
            if self._replay.has_finished(end):
                await self._steps.order.wait(end)
                return
            await self._steps.order.wait_to_start()
            if not self._replay.has_finished(start):
                await self._store(start, [seconds, due_s, *site.stored(is_direct=is_direct)])
        await self._wait_until(self._steps.outcome_of(start)[1])
        with self._waits.open_work():
            await self._store(end, None)
            await self._steps.order.finished(end, is_alone=False)

    def _match(self, seconds: float, due_s: float, site: CallSite, *, is_direct: bool) -> StepId:
        scope, place = self._steps.scope, site.stored(is_direct=is_direct)
        name = _sleep_name(scope.path, scope.last_failure)
        unused = partial(self._unused, site=site, place=place, is_direct=is_direct)
        # In an earlier run, the error of another task may have arrived on the other side of this call.
        names = chain([name], (_sleep_name(scope.path, failure) for failure in (None, *self._replay.failures)))
        by_duration = (sleep for each in names for sleep in unused(each, ("seconds", seconds)))
        by_due_time = unused(name, ("due", due_s // DUE_TOLERANCE_S)) if seconds > DUE_TOLERANCE_S else ()
        equal = next(chain(by_duration, by_due_time), None)
        unequal = next((each for each in unused(name, None) if each.place in ([], place) or each.is_followed), None)
        # A random duration may equal the duration of a sleep that the task reaches only after further steps.
        if equal and not (is_direct and unequal and unequal.calls_before < equal.calls_before):
            if is_direct:
                self._steps.lookup.matcher(scope).passed(equal.step)
            return equal.step
        if unequal:
            return unequal.step
        step = self._replay.unreached(name)
        while self._replay.has_finished(step):
            step = self._replay.unreached(name, step.number + 1)
        return step

    def _unused(
        self, name: str, key: _Key, site: CallSite, place: list[int], *, is_direct: bool
    ) -> Iterator[_RecordedSleep]:
        """Yield the records that a call may match, in the order in which their sleeps started."""
        scope = self._steps.scope
        matcher = self._steps.lookup.matcher(scope)
        if (matcher, name, is_direct) not in self._recorded:
            self._recorded[matcher, name, is_direct] = self._read(name)
        sleeps = self._recorded[matcher, name, is_direct].get(key, deque())
        # The steps of other tasks do not prove that a task has passed a sleep, so an equal sleep stays available.
        passed = scope.replayed_until if key is None else -1
        if is_direct:
            passed = min(scope.replayed_until, matcher.own_position)
        while sleeps and (self._replay.has_reached(sleeps[0].step) or self._replay.ended_at[sleeps[0].step] < passed):
            sleeps.popleft()
        for each in sleeps:
            if not self._replay.has_reached(each.step) and not (each.place and site.is_elsewhere(place, each.place)):
                yield each

    def _read(self, name: str) -> dict[_Key, deque[_RecordedSleep]]:
        found: dict[_Key, deque[_RecordedSleep]] = defaultdict(deque)
        steps = [step for step in self._replay.outcomes if step.name == name]
        calls = sorted(self._replay.called_at.values()) if steps else []
        for step in steps:
            seconds, due_s, *place = self._steps.outcome_of(step)
            ended_at = self._replay.ended_at.get(_end_of(step))
            is_followed = ended_at is not None and bisect(calls, ended_at) < len(calls)
            sleep = _RecordedSleep(step, place, bisect(calls, self._replay.ended_at[step]), is_followed)
            due_keys = (("due", (due_s + side * DUE_TOLERANCE_S) // DUE_TOLERANCE_S) for side in (-0.5, 0.5))
            for key in (None, ("seconds", seconds), *due_keys):
                found[key].append(sleep)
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


def _end_of(start: StepId) -> StepId:
    return StepId(f"{start.name}, ended", start.number)
