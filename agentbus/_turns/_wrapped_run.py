"""Runs the method of a turn inside its middleware, and stores what the middleware returns.

The middleware is part of the turn's handler. A replay runs it again, and its messages and steps are in the journal.
Two things need care, because middleware is usually written for live requests:

* A second call of the method would make its steps again, with new keys. So a method that has failed after it has made
  progress is not called again. Its steps have already waited out any outage.
* The caller was admitted, so an error before the method must not drop the turn silently. After an outage, the turn
  starts again. If the middleware refuses a turn that has made progress, the turn stops, and is listed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from copy import deepcopy
from typing import Any

from google.protobuf.message import Message

from .._support._failure_classification import FailureKind, classify
from ..agents._behavior_specs import Backoff, RpcSpec
from ..agents._handler_context import Context
from ..agents._turn_middleware import MiddlewareCall, TurnMiddleware
from ..declared._sender_conflicts import with_declaration
from ..errors import HandlerFailed, error_text
from ..runtime._requests._async_generator_cancellation import drive
from ..runtime._requests._reply_stream_writer import StreamedResult
from ._caller_checks import LARGEST_REQUEST, checked_reply
from ._codec import encode_outcome
from ._end_notices import end_notice_step
from ._machine import APPROVED, FINAL_REPLY, INHERITED, METHOD_REPLY, StepFinished
from ._replaying_context import TurnContext

RESTART = Backoff(first_s=1.0, max_s=60.0)
"""The pauses of a turn whose middleware fails with an outage."""
NOTICEABLE_S = 0.1
"""A shorter wait only stops a deadline. A task that sleeps beside the work causes such a wait between any two steps."""

Method = Callable[[Any, Context], AsyncIterator[Message]]
"""The method as a generator, bound to its agent."""
Store = Callable[[AsyncIterator[Message]], Awaitable[None]]
"""Adds chunks to the journal."""


class WrappedRun(MiddlewareCall):
    """One run of a turn that has middleware.

    Args:
        is_converted: Whether the middleware has converted the request before it was stored, as up to version 0.5.0.
    """

    def __init__(
        self, ctx: TurnContext, spec: RpcSpec, method: Method, store: Store, *, is_converted: bool = False
    ) -> None:
        super().__init__(self._call_method)
        self._ctx = ctx
        self._spec = spec
        self._method = method
        self._store = store
        self._is_converted = is_converted
        self._chunk_count = 0
        self._has_called = False
        self._is_unwrapped = False  # whether the method runs without the middleware
        self._unfinished_since: int | None = None  # the `progress` at the start of a call that has not returned
        self._error: Exception | None = None  # of that call
        self._result: object = None  # what a streaming method has returned to the middleware
        self._method_reply: Message | None = None  # what any other method has returned
        self._is_custom = False

    def progress(self) -> int:
        return self._ctx.facts.replay.steps_within("") + self._ctx.messages.stream_count + self._chunk_count

    @contextmanager
    def excluding_waits(self, timeout: asyncio.Timeout, seconds: float) -> Generator[None]:
        now = asyncio.get_running_loop().time
        paused_s, left_s = now(), seconds

        def on_change(is_paused: bool) -> None:
            nonlocal paused_s, left_s
            if timeout.expired():
                return
            if not is_paused:
                timeout.reschedule(now() + (seconds if now() - paused_s >= NOTICEABLE_S else left_s))
            elif (when := timeout.when()) is not None:
                paused_s, left_s = now(), when - now()
                timeout.reschedule(None)

        try:
            with self._ctx.waits.reporting_pauses(on_change):
                yield
        finally:
            self.is_overdue |= timeout.expired()

    async def run(self, middleware: TurnMiddleware, request: Message) -> None:
        """Run the middleware and the method, and store the reply."""
        ctx, replay = self._ctx, self._ctx.facts.replay
        is_replay = bool(replay.outcomes.keys() - {INHERITED, APPROVED, end_notice_step(ctx.event_id)} or replay.calls)
        self._is_custom = middleware.is_custom
        ctx.middleware_call = self
        try:
            reply = await middleware.handler(request, ctx)
        except Exception as error:
            if self._has_called or self.is_overdue or ctx.facts.stop_error is not None:
                raise
            reply = await self._without_method(error, is_replay=is_replay)
        else:
            if not self._has_called:
                reply = await self._without_method(reply, is_replay=is_replay)
        ctx.steps.raise_if_interrupted()  # The middleware may have caught a cancellation.
        if self._spec.single_reply:  # A reader that has the reply must find the facts, with which it is checked.
            self._store_facts(checked_reply(self._spec, reply), None)
            await self._store_reply(reply)
        else:
            self._store_facts(reply, await self._store_reply(reply))

    def _store_facts(self, reply: object, replaced: bytes | None) -> None:
        """Record what custom middleware has done. It may make another reply of the method's for another sender."""
        if not self._is_custom or self._is_unwrapped:
            return
        if self._method_reply is not None and self._method_reply != reply:
            own = with_declaration(self._method_reply)
            kept = own if len(own) <= LARGEST_REQUEST else None
            self._ctx.facts.add(StepFinished(METHOD_REPLY, encode_outcome(kept)))
        self._ctx.facts.add(StepFinished(FINAL_REPLY, encode_outcome(replaced)))

    @property
    def _is_joined(self) -> bool:
        """Whether the middleware gets the joined chunks of a streaming reply."""
        return self._is_custom and self._spec.join is not None

    def _request(self) -> Message:
        return self._spec.type.FromString(self._ctx.request_bytes)

    async def _without_method(self, outcome: object, *, is_replay: bool) -> object:
        """Return the reply of a run whose middleware has raised or returned `outcome` without calling the method."""
        ctx = self._ctx
        is_error = isinstance(outcome, Exception)
        if is_error and classify(outcome).kind is FailureKind.OUTAGE and not ctx.steps.errors.is_stored(outcome):
            await self._start_again(outcome)
        if self._is_converted:  # The middleware has already accepted the original request.
            self._is_unwrapped = True
            return await self._call_method(self._request(), ctx)
        if is_replay:
            what = f"raised {type(outcome).__name__}: {error_text(outcome)}" if is_error else "returned its own reply"
            text = (
                f"the middleware has not called the method in the replay of a started turn. Instead, it has {what}. "
                "Let the middleware accept this request, and retry the turn."
            )
            raise ctx.facts.stop(HandlerFailed(text, error_type="MiddlewareRefused"))
        if is_error:
            raise outcome
        return outcome

    async def _start_again(self, error: Exception) -> None:
        waits = self._ctx.waits
        if not waits.hand_over_after(error):
            pause_s = RESTART.delay_s(waits.deliveries)
            self._ctx.log.warning("a turn waits for its middleware", error=repr(error), pause_s=pause_s)
            await asyncio.sleep(pause_s)
            waits.hand_over()
        await asyncio.Event().wait()  # The handover cancels this run.

    async def _call_method(self, request: Message, ctx: Context) -> Any:
        if self._unfinished_since is not None and self._unfinished_since != self.progress():
            raise self._error or HandlerFailed(
                "a middleware has called a durable method again, which would repeat the steps of its unfinished call. "
                "Put the timeout or the retry inside a step.",
                error_type="RuntimeError",
            )
        self._has_called = True
        self._unfinished_since = self.progress()
        self._error = None
        chunks: list[Message] = []
        try:
            generator = self._method(self._request() if self._is_converted else request, ctx)
            await drive(generator, lambda parts: self._consume(parts, chunks))
        except Exception as error:
            self._error = error
            raise
        self._unfinished_since = None
        if self._spec.single_reply and not self._is_custom:
            return chunks[-1]
        if self._spec.single_reply:  # The middleware may change its reply, which may be a part of the agent's state.
            self._method_reply = deepcopy(chunks[-1])
            return deepcopy(chunks[-1])
        self._result = StreamedResult(self._chunk_count)
        if self._is_joined and self._spec.join is not None:
            with suppress(Exception):  # Only a caller that asks for the joined reply gets the error of `join`.
                self._result = self._spec.join(chunks)
        return deepcopy(self._result)

    async def _consume(self, parts: AsyncIterator[Message], chunks: list[Message]) -> None:
        if self._spec.single_reply:
            chunks += [part async for part in parts]
        else:
            await self._store(_Observed(parts, lambda part: self._count(part, chunks)))

    def _count(self, part: Message, chunks: list[Message]) -> None:
        self._chunk_count += 1
        if self._is_joined:
            chunks.append(deepcopy(part))  # The method may yield one object again and again.

    async def _store_reply(self, reply: object) -> bytes | None:
        """Store the middleware's reply. Return it serialized if it replaces the joined chunks of a streaming reply."""
        spec = self._spec
        if self._result is not None and (reply is None or reply == self._result):
            return None
        reply = checked_reply(spec, reply)
        if not isinstance(self._result, Message):
            await self._store(_each([reply]))
        return None if spec.single_reply else with_declaration(reply)


async def _each(parts: Iterable[Message]) -> AsyncIterator[Message]:
    for part in parts:
        yield part


class _Observed:
    """Reports each chunk of an iterator. It is no generator, so that only the method's generator needs closing."""

    def __init__(self, parts: AsyncIterator[Message], report: Callable[[Message], None]) -> None:
        self._parts = parts
        self._report = report

    def __aiter__(self) -> _Observed:
        return self

    async def __anext__(self) -> Message:
        part = await anext(self._parts)
        self._report(part)
        return part
