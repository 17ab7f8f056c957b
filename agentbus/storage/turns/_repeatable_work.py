"""Decides whether work may run again after an outage although its agent lacks `strict_idempotency`. Does no I/O.

A retry runs the whole failed step again, and all code outside the steps. So the error must prove that its own call is
safe to repeat, and each other request of that code must have gone to a receiver with receipts. Only the receiver knows
whether it keeps receipts, so this module returns the receivers that `_outage_retries` has to ask.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import cast

from google.protobuf.message import Message

from ..._support._error_attributes import is_marked
from ..._support._repeatable_errors import UNREPEATABLE, is_repeatable, never_began
from ...messaging._encoding._serialization import full_name
from ._machine import Receiver
from ._step_errors import StepErrors
from ._unrecorded_calls import count_awaits_before, may_have_awaited_after

INTERNAL = "agentbus.wire."
QUESTION = "agentbus.wire.v1.Ask"
"""The only request of agentbus itself that runs the application's code without a step of its own."""
MAX_DEPTH = 16
"""The most levels of wrapped errors that are searched, because a chain of causes can be a cycle."""


def is_internal(message: Message) -> bool:
    """Return whether a request only does the work of agentbus itself."""
    type_name = full_name(message)
    return type_name != QUESTION and type_name.startswith(INTERNAL)


@dataclass(slots=True)
class SentRequest:
    """A request or a job. Implements `CallObserver`."""

    to: str | None
    type_name: str
    has_reply: bool = False
    error: BaseException | None = None

    def replied(self) -> None:
        self.has_reply = True

    def failed(self) -> None:
        self.error = sys.exception()


class RepeatableWork:
    """Tracks the messages of one run of a handler, by the path of their step. The handler has the empty path.

    Args:
        responder_of: Returns the agent that answers a type of request without ``to=``, or an empty string.
        agent: The agent that runs the handler.
    """

    def __init__(self, errors: StepErrors, responder_of: Callable[[str], str], agent: object) -> None:
        self._errors = errors
        self._package = type(agent).__module__.partition(".")[0]
        self._responder_of = responder_of
        self._unfinished: dict[str, list[SentRequest]] = {"": []}
        self._unsafe: set[str] = set()

    def step_started(self, path: str) -> None:
        self._unfinished[path] = []

    def step_finished(self, path: str) -> None:
        self._unfinished.pop(path, None)

    def request_sent(self, path: str, message: Message, to: str | None) -> SentRequest:
        """Register a request or a job, and return the object that receives its outcome."""
        sent = SentRequest(to, full_name(message))
        if path in self._unfinished and not is_internal(message):
            self._unfinished[path].append(sent)
        return sent

    def forbid(self, path: str) -> None:
        """Record that the code has had an effect that no receipt covers."""
        self._unsafe.add(path)

    def of_failed_step(self, path: str, error: BaseException) -> set[Receiver] | None:
        """Return the receivers that must keep receipts if this code runs again, or None if it must not run again."""
        return self._receivers(path) if self._is_safe(error, self._unfinished.get(path, []), MAX_DEPTH) else None

    def check_earlier_calls(self, path: str, error: BaseException, inner_steps: int) -> None:
        """Forbid the retry of a step that has awaited more than its requests and inner steps before it failed."""
        known_calls = inner_steps + sum(each.has_reply for each in self._unfinished.get(path, ()))
        for _ in range(MAX_DEPTH):
            is_from_inner_step = self._errors.step_of(error) is not None
            if count_awaits_before(error, self._package) > max(0, known_calls - is_from_inner_step):
                self.forbid(path)
            if is_from_inner_step or error.__cause__ is None:
                return
            error = error.__cause__

    def of_handler(self, error: BaseException) -> set[Receiver] | None:
        """Like `of_failed_step`, for a handler that has ended, together with the steps that it has interrupted."""
        receivers = self.of_failed_step("", error)
        for path, requests in self._unfinished.items():
            if path and receivers is not None:
                waits_for_reply = bool(requests) and not requests[-1].has_reply
                own = self._receivers(path) if waits_for_reply else None
                receivers = None if own is None else receivers | own
        return receivers

    def _receivers(self, path: str) -> set[Receiver] | None:
        requests = self._unfinished.get(path, ())
        if any(first.error is not None and second.has_reply for first, second in pairwise(requests)):
            return None  # The later request may have undone the work.
        receivers = {
            Receiver(self._responder_of(each.type_name) if each.to is None else each.to, each.type_name)
            for each in requests
            if each.error is None or not never_began(each.error)
        }
        return receivers if path not in self._unsafe and all(each.agent for each in receivers) else None

    def _is_safe(self, error: BaseException | None, requests: list[SentRequest], depth: int) -> bool:
        if error is None or not depth or may_have_awaited_after(error, self._package):
            return False
        if self._errors.step_of(error) is not None:  # That step has its own verdict.
            return True
        if isinstance(error, BaseExceptionGroup):
            members = cast("BaseExceptionGroup[BaseException]", error).exceptions
            return all(self._is_safe(each, requests, depth - 1) for each in members)
        if is_repeatable(error) or never_began(error):
            return True
        if any(each.error is error for each in requests):
            return not is_marked(error, UNREPEATABLE)
        return self._is_safe(error.__cause__, requests, depth - 1)
