"""`spans`, the middleware that records OpenTelemetry traces across processes without adding bytes to frames.

Every message names its cause and the first message of its chain. `Context.trace` derives a trace id from the first
message, so all nodes agree on the trace and on whether to sample it. A handler's span id is a hash of the message's id,
the agent's name and the node's epoch. The receiver of a further message knows all three, and so derives the id of its
parent span. The name and the epoch keep the ids distinct when several agents handle one message.

If a chain carries a traceparent already, that value decides on trace and sampling, and each handler replaces its span
id. A repeated delivery of a durable event sends a traceparent too, because its derived id may be taken.

Reference: OpenTelemetry semantic conventions 1.38.0 for messaging and for generative AI; W3C Trace Context.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from typing import Any, NamedTuple, cast

from .._lowlevel import Handling
from .._lowlevel.decorators import AgentView, BehaviorMiddleware, OnSpec, RpcSpec
from .._lowlevel.frames import Inbound
from .._model_and_tool_metrics import CallTracing, MeteredCall, MeteredTurn
from .._support._error_attributes import define_notes
from .._support._validation import shown
from ..agents._handler_context import Context
from ..agents._middleware import Handler, Middleware
from ..errors import ConfigurationError, DeadlineExceeded

try:
    from opentelemetry import context as otel_context
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.trace import NonRecordingSpan, Span, SpanContext, SpanKind, StatusCode, TraceFlags

    from ._tracer_setup import SpanStarter, default_provider
except ImportError as error:
    raise ConfigurationError(
        'traces need the OpenTelemetry SDK. Run: pip install "agentbus-network[monitoring]"'
    ) from error


CONTENT_CHARACTERS = 16_384
"""Texts and arguments are cut to this length."""
DEADLINE_MARGIN_S = 0.1
"""A caller's clock starts earlier, so its cancellation can arrive shortly before the handler's own deadline."""
_FLAGS = (TraceFlags(TraceFlags.DEFAULT), TraceFlags(TraceFlags.SAMPLED))
_OPERATIONS = {"turn": "invoke_agent", "tool": "execute_tool", "model": "chat"}
_CONTENT = {
    "arguments": "gen_ai.tool.call.arguments",
    "result": "gen_ai.tool.call.result",
    "input": "gen_ai.input.messages",
    "output": "gen_ai.output.messages",
}


def spans(
    *,
    sample: float | None = None,
    live_events: bool = False,
    content: bool = False,
    provider: TracerProvider | None = None,
) -> Middleware:
    """Return a middleware that records OpenTelemetry spans. See docs/guides/monitoring.md#opentelemetry-traces.

    | span | recorded for |
    |---|---|
    | ``process AGENT.METHOD`` | a handler; for a durable turn, its request and each process that runs it |
    | ``invoke_agent AGENT`` | a durable turn, or a block ``async with ctx.session(...)`` |
    | ``chat MODEL`` | a call of a model, with its token counts |
    | ``execute_tool TOOL`` | a call of a tool |

    The attributes follow version 1.38.0 of the semantic conventions for messaging and for generative AI. A session's
    name is in ``gen_ai.conversation.id``. With `content`, a model's span has the answer and the last eight messages,
    each cut to 1,000 characters. Spans of other libraries become children of the handler's or tool's span. A handler
    that raises has the status ``ERROR`` and an ``error.type``, which is ``DeadlineExceeded`` at the request's deadline.
    It is not an error if the caller leaves earlier.

    ``ctx.trace`` identifies the handler's span as a W3C ``traceparent``. A message carries this header only if its
    trace started outside agentbus, through ``node.with_trace`` or another NATS client's header, or if it results from a
    repeated delivery of a durable event. Sending creates no span. Messages from a handler without a span stay in the
    trace, but their parent is never recorded.

    Set a global provider before you call this function or `run`. If the collector is unreachable, spans are dropped in
    the background, without slowing agents. An exiting process waits up to 2 s for the export.

    Args:
        sample: The fraction of traces to record, equal on all nodes. By default, the provider's sampler
            (``OTEL_TRACES_SAMPLER``) decides. An incoming ``traceparent`` overrides both.
        live_events: Whether live events get spans, which cost many times as much as their delivery.
        content: Whether spans include the messages of models, the arguments and results of tools, and error texts.
        provider: Exports the spans. The default is the global provider, or else OTLP over HTTP, as the ``OTEL_``
            variables configure it.

    Raises:
        ConfigurationError: An argument is invalid.
    """
    if sample is not None and (type(sample) not in (int, float) or not 0 <= sample <= 1):
        raise ConfigurationError(f"spans: sample={shown(sample)} is invalid. Use a fraction from 0 to 1, such as 0.01")
    if not isinstance(provider, TracerProvider | None):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise ConfigurationError(f"spans: provider={shown(provider)} is invalid. Pass a TracerProvider of the SDK")
    return _SpanMiddleware(SpanStarter(provider or default_provider(), sample), live_events, content)


class _SpanPlace(NamedTuple):
    """The place of a handler's span in its trace. If it is `sent`, further messages carry it as a traceparent."""

    trace_id: int
    span_id: int
    parent_id: int
    sampled: bool
    sent: bool


def _hashed(text: str, size: int) -> int:
    return int.from_bytes(blake2b(text.encode("utf-8", "replace"), digest_size=size).digest())


class _SpanMiddleware(BehaviorMiddleware):
    def __init__(self, starter: SpanStarter, live_events: bool, content: bool) -> None:
        self._starter = starter
        self._live_events = live_events
        self._content = content

    def __call__(self, handler: Handler) -> Handler:
        return self._wrap("", handler)

    def for_behavior(self, host: AgentView, spec: OnSpec | RpcSpec) -> Middleware | None:
        host.port.bus.shared(CallTracing).tracer = self._call_span
        if isinstance(spec, OnSpec) and not spec.durable and not self._live_events:
            return None
        return partial(self._wrap, spec.method_name)

    # -- handlers ------------------------------------------------------------------------------------------------------

    def _wrap(self, behavior: str, handler: Handler) -> Handler:
        async def traced(message: Any, ctx: Context) -> Any:
            handling = Handling(ctx)
            inbound, before = handling.inbound, handling.trace
            if inbound is None:
                return await handler(message, ctx)
            trace_id, span_id, _, sampled, sent = place = self._place(ctx, inbound)
            if sampled:
                span = self._handler_span(ctx, inbound, behavior, place)
            else:  # other libraries then follow the decision
                span = NonRecordingSpan(SpanContext(trace_id, span_id, False, _FLAGS[0]))
            own = f"00-{trace_id:032x}-{span_id:016x}-0{sampled:d}"
            handling.set_trace(own, derived=not sent)
            token = otel_context.attach(trace.set_span_in_context(span))
            try:
                return await handler(message, ctx)
            except Exception as error:
                self._mark_failed(span, error)
                raise
            except asyncio.CancelledError as error:
                self._mark_overdue(span, ctx, error)
                raise
            finally:
                otel_context.detach(token)
                span.end()
                handling.set_trace(before)  # the worker of live events uses the context for its next message

        return traced

    def _place(self, ctx: Context, inbound: Inbound) -> _SpanPlace:
        handling = Handling(ctx)
        frame, caused = inbound.frame, inbound.caused(handling.index)
        repeated = handling.attempt > 1
        if caused.message and not repeated and not handling.trace:
            span_id = _hashed(f"{caused.message} {ctx.me} {ctx.epoch}", 8)
        else:
            span_id = random.getrandbits(64) or 1
        if given := handling.trace or caused.trace:
            trace_id, parent_id = int(given[3:35], 16), int(given[36:52], 16)
            if trace_id and parent_id:
                return _SpanPlace(trace_id, span_id, parent_id, bool(int(given[53:], 16) & 1), True)
        trace_id = _hashed(caused.first, 16) if caused.first else random.getrandbits(128)
        if not self._starter.samples(trace_id):
            return _SpanPlace(trace_id, span_id, 0, False, not caused.message)
        # The cause of an awarded job is its call for proposals, which has no span.
        cause = getattr(inbound, "call_cause", frame.cause(handling.index).message)
        parent_id = _hashed(f"{cause} {frame.source} {frame.epoch}", 8) if cause else 0
        return _SpanPlace(trace_id, span_id, parent_id, True, repeated or not caused.message)

    def _handler_span(self, ctx: Context, inbound: Inbound, behavior: str, place: _SpanPlace) -> Span:
        # The SDK validates and encodes each attribute, so there are few. The message's id names its sender.
        attributes: dict[str, Any] = {
            "messaging.system": "nats",
            "messaging.operation.name": "process",
            "messaging.operation.type": "process",
            "messaging.destination.name": inbound.subject,
            "messaging.message.id": inbound.caused(Handling(ctx).index).message,
        }
        if inbound.job is not None:
            attributes["agentbus.attempt"] = Handling(ctx).attempt
        parent = SpanContext(place.trace_id, place.parent_id, True, _FLAGS[1]) if place.parent_id else None
        name = f"process {ctx.me}.{behavior}" if behavior else f"process {ctx.me}"
        return self._starter.start(name, SpanKind.CONSUMER, attributes, parent, place.trace_id, place.span_id)

    def _mark_failed(self, span: Span, error: BaseException) -> None:
        span.set_attribute("error.type", type(error).__name__)
        span.set_status(StatusCode.ERROR, type(error).__name__)
        if self._content:
            define_notes(error)
            span.record_exception(error)

    def _mark_overdue(self, span: Span, ctx: Context, cancellation: asyncio.CancelledError) -> None:
        """Record a cancellation at the request's deadline. A caller that leaves earlier is not an error."""
        left_s = ctx.deadline_s
        if left_s is not None and left_s <= DEADLINE_MARGIN_S:
            error = DeadlineExceeded("the handler was cancelled at the request's deadline")
            self._mark_failed(span, error.with_traceback(cancellation.__traceback__))

    # -- turns, tools and models ---------------------------------------------------------------------------------------

    @contextmanager
    def _call_span(self, ctx: Context, call: MeteredCall) -> Generator[None]:
        """Record a call. Only a tool's span becomes current, because turns and models yield to their readers."""
        current = trace.get_current_span()
        span = self._start_call(ctx, call, current)
        if span is None:
            yield
            return
        call.span, call.wants_content, task = (span, current), self._content, asyncio.current_task()
        token = otel_context.attach(trace.set_span_in_context(span)) if call.kind == "tool" else None
        try:
            yield
        except asyncio.CancelledError as error:
            self._mark_overdue(span, ctx, error)
            raise
        finally:
            if token is not None and asyncio.current_task() is task:
                otel_context.detach(token)
            span.set_attributes(_call_attributes(ctx, call))
            if self._content:
                span.set_attributes({_CONTENT[key]: text[:CONTENT_CHARACTERS] for key, text in call.content.items()})
            if call.error is not None:
                self._mark_failed(span, call.error)
            span.end()

    def _start_call(self, ctx: Context, call: MeteredCall, current: Span) -> Span | None:
        """Start the span of a call below the current span, or below its turn. Return None if it is not sampled."""
        if call.turn is not None:
            if call.turn.span is None:
                return None
            turn, around_turn = cast("tuple[Span, Span]", call.turn.span)
            current = turn if current is around_turn else current
        parent = current.get_span_context()
        if parent.is_valid:
            trace_id, sampled = parent.trace_id, parent.trace_flags.sampled
        elif (inbound := Handling(ctx).inbound) is not None:  # a live event without a span
            trace_id, _, _, sampled, _ = self._place(ctx, inbound)
        else:  # a tick, a hook or a lifespan
            trace_id = random.getrandbits(128)
            sampled = self._starter.samples(trace_id)
        if not sampled:
            return None
        name = f"{_OPERATIONS[call.kind]} {ctx.me if call.kind == 'turn' else call.name}"
        kind = SpanKind.CLIENT if call.kind == "model" else SpanKind.INTERNAL
        return self._starter.start(name, kind, {}, parent if parent.is_valid else None, trace_id)


def _call_attributes(ctx: Context, call: MeteredCall) -> dict[str, Any]:
    turn = call if isinstance(call, MeteredTurn) else call.turn
    attributes: dict[str, Any] = {"gen_ai.operation.name": _OPERATIONS[call.kind], "gen_ai.agent.name": ctx.me}
    if turn is not None and turn.session:
        attributes["gen_ai.conversation.id"] = turn.session
    if call.kind == "tool":
        return attributes | {"gen_ai.tool.name": call.name, "gen_ai.tool.type": "function"}
    attributes["gen_ai.provider.name"] = call.provider
    if call.kind == "model":
        attributes["gen_ai.request.model"] = call.name
    if call.input_tokens or call.output_tokens:
        attributes["gen_ai.usage.input_tokens"] = call.input_tokens
        attributes["gen_ai.usage.output_tokens"] = call.output_tokens
    if call.cents:
        attributes["agentbus.cents"] = call.cents
    return attributes
