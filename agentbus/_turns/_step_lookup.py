"""Finds the step of each call in a running turn, and holds back a new step until the replay has caught up."""

from __future__ import annotations

import asyncio

from ..agents._repetition._call_arguments import CallArguments, CallSource
from ..agents._repetition._model import Period, Resolution
from ..agents._repetition._recorded_attempt import RecordedAttempt
from ..agents._repetition._running import RUNNING
from ..messaging._durable._retry_policy import PATIENCE_S
from ._completion_order import CompletionOrder
from ._machine import StepCalled, StepId
from ._step_attempts import StepCall
from ._step_matching import Match, StepMatcher
from ._step_scope import StepScope
from ._stop_errors import differing_step, uncancelled_step
from ._turn_facts import TurnFacts

WAIT_S = 60.0
"""How long other tasks may take to reach a recorded step, or to cancel a step again."""
POLL_S = 0.25


class StepLookup:
    """Matches the calls of one run of a handler."""

    def __init__(self, facts: TurnFacts, order: CompletionOrder, agent: object) -> None:
        self._facts = facts
        self._order = order
        self._agent = agent
        self._matchers: dict[str, StepMatcher] = {}  # by the paths of their scopes
        self._awaited_cancellations = 0

    def matcher(self, scope: StepScope) -> StepMatcher:
        """Return the matcher for the steps within a scope."""
        if scope.path not in self._matchers:
            self._matchers[scope.path] = StepMatcher(scope, self._facts, self._agent)
        return self._matchers[scope.path]

    def rewind(self, path: str) -> None:
        """Match the calls within `path` from the start again."""
        for each in [each for each in self._matchers if each.startswith(path)]:
            del self._matchers[each]

    def check_end(self, scope: StepScope) -> None:
        """See `StepMatcher.check_end`."""
        if scope.earlier_paths or scope.path in self._facts.replay.calls_by_scope:
            self.matcher(scope).check_end()

    def describe(self, name: str, source: CallSource, outer: StepScope, handled: BaseException | None) -> Match:
        """Describe a call, which has no step yet."""
        period = Period(self._facts.started_s, self._facts.clock())
        arguments = CallArguments(source, self._agent, period, self._facts.own_ids)
        call = StepCalled(
            StepId(outer.path + name, 0),
            arguments.tie_breaker,
            arguments=arguments.stored(),
            scope=outer.path,
            is_direct=asyncio.current_task() is outer.task,
            is_reaction=handled is not None,
        )
        return Match(call, source, arguments, handled)

    async def match(self, found: Match, outer: StepScope) -> StepCall:
        """Give a call its recorded step, or else a new step. Raises the error that stops the turn."""
        called_s = asyncio.get_running_loop().time()
        matcher = self.matcher(outer)
        if not matcher.find(found):
            missing = await self._wait_for_missing(matcher, found) if matcher.missing(found) else []
            if missing:
                matcher.take(found, self._replaced_step(found, missing))
            else:
                matcher.add(found)
        has_outer_key = bool(outer.read_key) and found.arguments.contains(outer.read_key)
        is_checked = has_outer_key and self._facts.began_in_format_8 and found.call.ordinal is None
        if is_checked and found.arguments.contains(outer.read_key, is_whole=True):
            matcher.receives_key(found)
        if isinstance(attempt := RUNNING.get(), RecordedAttempt):
            attempt.step_called(found.call.key_path)
        return StepCall(found.call.step, outer, found, matcher, called_s, has_outer_key)

    async def _wait_for_missing(self, matcher: StepMatcher, found: Match) -> list[StepCalled]:
        """Give other tasks the time to reach the recorded steps, and return the steps that are still missing."""
        with self._facts.waits.open_work():
            await self._order.wait_to_start()
            waited_s = 0.0
            while (missing := matcher.missing(found)) and waited_s < WAIT_S:
                if found.call.is_direct and missing[0].is_direct:
                    break  # Only this task could reach it.
                await asyncio.sleep(POLL_S)
                waited_s = 0.0 if self._awaited_cancellations else waited_s + POLL_S
                self._facts.raise_if_over()
        return missing

    def _replaced_step(self, found: Match, missing: list[StepCalled]) -> StepCalled:
        """Return the recorded step that an operator has put in the place of a differing call."""
        fitting = [
            call
            for call in missing
            if call.resolution is Resolution.RECORDED
            and (found.call.ordinal is None if call.ordinal is None else call.step.name == found.call.step.name)
        ]
        if not fitting:
            raise self._facts.stop(differing_step(missing[0], found.call))
        namesakes = [call for call in fitting if call.step.name == fitting[0].step.name]
        return max(namesakes, key=lambda call: len(_words(call) & _words(found.call)))

    async def wait_for_cancellation(self, found: Match) -> None:
        """Hold back a step without which the handler has continued, until the replay cancels the step again."""
        after_s = self._facts.replay.failures[found.call.step].cancelled_after_s
        self._awaited_cancellations += 1
        try:
            await asyncio.sleep(WAIT_S + (PATIENCE_S if after_s is None else after_s))
        finally:
            self._awaited_cancellations -= 1
        if found.call.resolution is None:
            raise self._facts.stop(uncancelled_step(found.call))


def _words(call: StepCalled) -> set[str]:
    """Return the values that a call shows. Calls for the same item have the most in common."""
    return set(call.arguments.text.split()) if call.arguments else set()
