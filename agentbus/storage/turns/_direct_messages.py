"""Runs each request, job and durable event that a turn's handler sends outside its steps as a step of its own.

Such a message has the automatic id of the handler, and not of its step, because journals of earlier versions have no
records of these messages. A replay skips the messages that have finished, so this module assigns the ordinals.

A streaming reply cannot be stored. Its request is only compared with the earlier runs, and each replay sends it again.
"""

from __future__ import annotations

from asyncio import CancelledError, current_task
from collections import defaultdict
from collections.abc import Callable, Coroutine
from dataclasses import fields, replace
from functools import cached_property, partial
from hashlib import blake2b
from itertools import count
from typing import Any, TypeVar, cast

from google.protobuf.message import Message

from ..._support._variable_block import VariableBlock
from ...agents._attempts import current_call
from ...agents._cross_thread_calls import in_loop
from ...agents._repetition._model import Route
from ...agents._repetition._running import OutgoingCall
from ...agents._streamed_replies import OpenStream
from ...bidding._awarded_jobs import Deal, Winner
from ...messaging._encoding._idempotency import Attempt
from ...messaging._encoding._serialization import as_error, serialize, to_failure
from ...messaging._requests._gather_call import Replies, Reply
from ...messaging._requests._sent_call import SENT_CALL, ReplyEffect, SentCall
from ...peers import PeerId
from ...transports._interface import Stored
from ._model import TurnLost
from ._step_attempts import StepAttempt, StepAttempts
from ._step_lookup import CallSite
from ._step_matching import Match
from ._step_runner import StepRunner
from ._stop_errors import differing_step

T = TypeVar("T")

STORED_BYTES = 2048
"""The journal keeps the content of a larger message only if the message has the current time."""
MOST_STORED_BYTES = 256 << 10


class DirectMessages:
    """The `CallRecorder` of a turn's handler. `clock` returns the Unix time."""

    def __init__(self, steps: StepRunner, clock: Callable[[], float]) -> None:
        self._steps = steps
        self._facts = steps.facts
        self._clock = clock
        self._ordinals: defaultdict[bytes, set[int]] = defaultdict(set)  # those of calls that have not failed

    @cached_property
    def _streams(self) -> StepAttempt:
        return StepAttempt(self._facts, self._steps.errors, "", self._clock)

    def key_was_read(self) -> None:
        """See `CallRecorder`."""
        self._facts.record_effect()

    def send(self, call: OutgoingCall[T]) -> Coroutine[Any, Any, T]:
        """See `CallRecorder`."""
        scope = self._steps.scope
        if scope is not self._steps.root or current_call() is not None:  # The work of a framework has its own ids.
            return call.send(call.message)
        if call.route.verb == "stream":
            return self._open_stream(cast("Any", call))
        return in_loop(self._facts.port, partial(self._run_step, call, CallSite.here(scope)))

    async def _run_step(self, outgoing: OutgoingCall[T], site: CallSite) -> T:
        route = outgoing.route
        payload = serialize(outgoing.message, True)
        found = self._describe(outgoing, payload, site)
        own = found.call
        is_sent = False

        async def send(attempts: StepAttempts) -> Any:
            nonlocal is_sent
            content = type(outgoing.message).FromString(payload if route.id else found.call.payload or payload)
            report = SentCall(not attempts.is_retry, outgoing.reply_type is not None, lambda: None)
            is_sent = True
            with VariableBlock(SENT_CALL, report):
                result = await self._send(outgoing, content, found.call.ordinal or 0)
            if report.effect is not ReplyEffect.POSSIBLE:
                found.call = replace(found.call, is_optional=True)
                self._facts.record(found.call)
            return _plain_result(result)

        try:
            call = await self._steps.reach(found, self._take_ordinal)
            is_lost = found.call.payload is None and found.call.digest != own.digest and not route.id
            if is_lost and not self._facts.replay.has_finished(call.step):  # Other content would get another id.
                raise self._facts.stop(differing_step(found.call, own))
            return _restored_result(await self._steps.complete(call, send), outgoing)
        except BaseException as error:
            if not is_sent and self._is_left_behind(error):
                return await self._send(outgoing, outgoing.message, self._take_ordinal(found))
            if found.has_ordinal:
                self._ordinals[found.call.digest].discard(found.call.ordinal or 0)
            raise

    def _describe(self, outgoing: OutgoingCall[Any], payload: bytes, site: CallSite) -> Match:
        """A message with a chosen id is not compared, and a replay may leave it out."""
        route = outgoing.route
        source = _message, (() if route.id else (outgoing.message,))
        found = self._steps.lookup.describe(str(route), source, self._steps.root, site)
        is_kept = not route.id and len(payload) <= (MOST_STORED_BYTES if found.arguments.has_time else STORED_BYTES)
        found.call = replace(
            found.call,
            digest=_digest(route, payload),
            is_optional=bool(route.id),
            ordinal=0,
            payload=payload if is_kept else None,
        )
        return found

    def _take_ordinal(self, found: Match) -> int:
        if not found.has_ordinal:
            found.has_ordinal = True
            if not found.is_recorded:
                found.call = replace(found.call, ordinal=self._free_ordinal(found.call.digest))
            self._ordinals[found.call.digest].add(found.call.ordinal or 0)
        return found.call.ordinal or 0

    def _free_ordinal(self, digest: bytes) -> int:
        return next(ordinal for ordinal in count() if ordinal not in self._ordinals[digest])

    def _is_left_behind(self, error: BaseException) -> bool:
        """Return whether the turn has ended before a task of its handler could send a message."""
        task = current_task()
        is_cancelled = task is not None and task.cancelling()
        is_over = self._facts.waits.has_ended and self._facts.stop_error is None
        return is_over and isinstance(error, CancelledError | TurnLost) and not is_cancelled

    async def _send(self, outgoing: OutgoingCall[T], content: Message, ordinal: int) -> T:
        root = self._steps.root
        with replace(root, attempt=_AttemptFromOrdinal(root.attempt, ordinal)).entered():
            return await outgoing.send(content)

    async def _open_stream(self, outgoing: OutgoingCall[OpenStream]) -> OpenStream:
        async def send(content: Message) -> OpenStream:
            digest = _digest(outgoing.route, serialize(content, True))
            ordinal = self._free_ordinal(digest)
            self._ordinals[digest].add(ordinal)
            try:
                opened = await self._send(outgoing, content, ordinal)
            except BaseException:
                self._ordinals[digest].discard(ordinal)
                raise

            def on_failure() -> None:
                self._ordinals[digest].discard(ordinal)
                opened.on_failure()

            return opened._replace(on_failure=on_failure)

        if not self._facts.waits.has_ended:
            self._facts.raise_if_over()
            self._facts.record_effect()
            self._steps.errors.step_called("")
            await self._steps.flush()
        return await self._streams.send(replace(outgoing, send=send))


class _AttemptFromOrdinal(Attempt):
    """Gives one message the id that it has in `attempt` after `ordinal` equal messages."""

    __slots__ = ("_skipped",)

    def __init__(self, attempt: Attempt, ordinal: int) -> None:
        super().__init__(attempt.origin)
        self._skipped = ordinal

    def _take(self, step: str, destination: str, payload: bytes) -> bytes:
        for _ in range(self._skipped):
            super()._take(step, destination, payload)
        self._skipped = 0
        return super()._take(step, destination, payload)


def _message() -> None:
    """Stands for the function of a message's step."""


def _digest(route: Route, payload: bytes) -> bytes:
    """Return a digest of the messages that share their ordinals. A stream counts like its plain request or job."""
    verb, to = route.verb, route.to
    if verb == "stream":
        kind, separator, receivers = to.partition(" ")
        verb, to = ({"team": "delegate", "all": "gather"}[kind], receivers) if separator else ("request", to)
    return blake2b(repr((verb, route.name, to, route.id)).encode() + payload, digest_size=16).digest()


# -- results -----------------------------------------------------------------------------------------------------------


def _plain_result(result: Any) -> Any:
    """Convert the result of a call to values that a step can store."""
    if isinstance(result, Stored):
        return [result.stream, result.sequence, result.duplicate]
    if isinstance(result, Replies):
        replies = [[each.sender, each.message, each.key] for each in cast("Replies[Message]", result)]
        return [replies, _plain_errors(result.failures)]
    if isinstance(result, Deal):
        deal = cast("Deal[Message]", result)
        winners = [_values(each, peer=[each.peer.name, each.peer.epoch]) for each in deal.winners]
        errors = {"refusals": _plain_errors(deal.refusals), "failures": _plain_errors(deal.failures)}
        return _values(deal, winners=winners, **errors)
    return serialize(result)


def _restored_result(value: Any, outgoing: OutgoingCall[Any]) -> Any:
    if outgoing.reply_type is not None:
        return outgoing.reply_type.FromString(value)
    if outgoing.route.verb == "publish":
        return Stored(stream=value[0], sequence=value[1], duplicate=value[2])
    if outgoing.route.verb == "gather":
        replies = Replies[Message]()
        replies += (Reply(*each) for each in value[0])
        replies.failures = _restored_errors(value[1])
        return replies
    winners = tuple(Winner[Message](**(each | {"peer": PeerId(*each["peer"])})) for each in value["winners"])
    errors = {name: _restored_errors(value[name]) for name in ("refusals", "failures")}
    return Deal[Message](**(value | errors | {"winners": winners}))


def _values(result: Any, **converted: object) -> dict[str, Any]:
    return {field.name: getattr(result, field.name) for field in fields(result)} | converted


def _plain_errors(errors: Any) -> dict[str, bytes]:
    return {name: serialize(to_failure(error)) for name, error in errors.items()}


def _restored_errors(stored: dict[str, bytes]) -> dict[str, Any]:
    return {name: as_error(failure) for name, failure in stored.items()}
