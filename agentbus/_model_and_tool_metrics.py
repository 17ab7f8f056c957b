"""Measures turns, and the calls of tools and models, for the counters, the history and traces.

Each measurement is a ``with`` block. The blocks keep no context variables, so they may contain a ``yield``. A call
belongs to the turn that handles the same message.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Literal

from ._support._token_prices import price_of_tokens
from .agents._handler_context import Context
from .messaging._bus import Bus
from .messaging._durable._realm_event_history import HistoryWriter, keep_private
from .messaging._encoding._serialization import full_name
from .observability._counters import AgentStatistics, Counters, ModelCounters, RunningTurn, ToolCounters
from .runtime._lifecycle._agent_statistics import StatisticsSources

# pyright: reportPrivateUsage=false

MAX_NAMES = 256
"""The number of tools, and of models, that an agent counts by name. Further ones are counted as `OTHER`."""
OTHER = "(other)"
MAX_LISTED = 64
"""The number of running turns that an agent lists."""
MAX_STEPS = 200
"""The number of steps that a turn records. Beyond that, the oldest are only counted."""


@dataclass(slots=True, eq=False)
class MeteredCall:
    """A turn, or a call of a tool or a model, while it runs.

    Attributes:
        name: The name of the turn's behavior, the tool or the model.
        turn: The turn to which a call belongs.
        provider: The API of a model, as OpenTelemetry names it.
        content: The ``arguments`` and ``result`` of a tool, or the ``input`` and ``output`` of a model.
        wants_content: Whether a trace includes the content.
        span: Reserved for the tracer.
        began_s: The loop time of the start.
    """

    kind: Literal["turn", "tool", "model"]
    name: str
    turn: MeteredTurn | None = None
    price: tuple[float, ...] | None = None
    input_tokens: int = 0
    output_tokens: int = 0
    cents: float = 0.0
    error: BaseException | None = None
    content: dict[str, str] = field(default_factory=dict[str, str])
    provider: str = "agentbus"
    wants_content: bool = False
    span: object = None
    began_s: float = 0.0

    def used(self, input_tokens: int, output_tokens: int, cached: int = 0, cache_written: int = 0) -> None:
        """Set the tokens of a model call."""
        self.input_tokens, self.output_tokens = input_tokens, output_tokens
        if self.price is not None:
            self.cents = price_of_tokens(self.price, input_tokens, output_tokens, cached, cache_written) / 1e6

    def fail(self, error: BaseException) -> None:
        """Count the call as failed, although the block raises nothing."""
        keep_private(error)
        self.error = error


@dataclass(slots=True)
class TurnStep:
    """A model call, a tool call or a wait for an approval within a turn.

    Attributes:
        start_s, end_s: Seconds since the turn began. `end_s` is None while the step runs.
        error: The type of the exception that ended the step.
    """

    kind: str
    name: str
    start_s: float
    end_s: float | None = None
    error: str = ""
    tokens: int = 0


@dataclass(slots=True, eq=False)
class MeteredTurn(MeteredCall):
    """A turn, with the sums of its calls. An empty `outcome` means that another process continues the turn."""

    id: str = ""
    session: str = ""
    durable: bool = False
    started_s: float = 0.0
    outcome: Literal["", "done", "failed", "cancelled"] = ""
    models: Counter[str] = field(default_factory=Counter[str])
    tools: Counter[str] = field(default_factory=Counter[str])
    tool_failures: int = 0
    steps: deque[TurnStep] = field(default_factory=lambda: deque(maxlen=MAX_STEPS))
    step_count: int = 0

    def step_details(self) -> dict[str, object]:
        """Return the steps as they appear in the history."""
        rows = [(step.kind, step.name, step.start_s, step.end_s, step.error, step.tokens) for step in self.steps]
        return {"steps": rows, "step_count": self.step_count}


CallTracer = Callable[[Context, MeteredCall], AbstractContextManager[object]]
"""Opens a span for a call. The call is complete when the span's block ends."""


class AgentMeters:
    """The measurements of one agent. `outcomes` counts how the durable turns of each method have ended."""

    __slots__ = ("models", "outcomes", "tools", "turns")

    def __init__(self) -> None:
        self.tools: dict[str, ToolCounters] = {}
        self.models: dict[str, ModelCounters] = {}
        self.outcomes: dict[str, Counters] = {}
        self.turns: dict[tuple[int, int], MeteredTurn] = {}

    def add_to(self, statistics: AgentStatistics) -> AgentStatistics:
        """Add the counters of tools and models, and the oldest running turns."""
        oldest = islice(self.turns.values(), MAX_LISTED)
        return replace(
            statistics,
            tools={name: replace(counters) for name, counters in self.tools.items()},
            models={name: replace(counters) for name, counters in self.models.items()},
            turns=tuple(RunningTurn(turn.id, turn.name, turn.session, turn.durable, turn.started_s) for turn in oldest),
        )

    def details(self, query: str) -> dict[str, object]:
        """Return the steps and the duration of the running turn whose id is `query`, or nothing if there is none."""
        for turn in self.turns.values():
            if turn.id == query:
                return turn.step_details() | {"duration_s": asyncio.get_running_loop().time() - turn.began_s}
        return {}


class CallTracing:
    """Holds the tracer of a node's turns, tools and models: ``bus.shared(CallTracing)``."""

    def __init__(self, _bus: Bus) -> None:
        self.tracer: CallTracer | None = None


def turn_outcomes(ctx: Context, behavior: str) -> Counters:
    """Return the counters for the outcomes of a method's durable turns."""
    return _meters(ctx).outcomes.setdefault(behavior, Counters())


def running_turn(ctx: Context) -> MeteredTurn | None:
    """Return the turn that handles the context's message."""
    return _meters(ctx).turns.get(_message(ctx))


@contextmanager
def metered_turn(
    ctx: Context, *, session: str = "", durable_id: str = "", behavior: str = "", sender: str = ""
) -> Generator[MeteredTurn]:
    """Measure a turn, and write it to the history when it ends. A block within a turn only names its session.

    The caller sets the `outcome` of a durable turn.
    """
    turns, key = _meters(ctx).turns, _message(ctx)
    outer = turns.get(key)
    if outer is not None:
        outer.session = outer.session or session
        yield outer
        return
    turn = turns[key] = MeteredTurn("turn", behavior or _behavior(ctx), id=durable_id or ctx.message_id)
    turn.session, turn.durable, turn.started_s, turn.began_s = session, bool(durable_id), ctx.clock(), ctx.now()
    try:
        with _traced(ctx, turn):
            yield turn
        if not turn.durable:
            turn.outcome = "done"
    except BaseException as error:
        if not turn.durable:
            turn.outcome = "failed" if isinstance(error, Exception) else "cancelled"
        raise
    finally:
        del turns[key]
        if turn.outcome:
            _write_turn(ctx, turn, sender or ctx.sender, ctx.now() - turn.began_s)


def _write_turn(ctx: Context, turn: MeteredTurn, sender: str, duration_s: float) -> None:
    names = ("id", "session", "durable", "outcome", "input_tokens", "output_tokens", "cents", "models", "tools")
    details = {name: getattr(turn, name) for name in (*names, "tool_failures")}
    details |= {"sender": sender, "duration_s": round(duration_s, 6)} | turn.step_details()
    error_type = type(turn.error).__name__ if turn.error is not None else ""
    history = ctx._host.port.bus.shared(HistoryWriter)
    history.add("turn", agent=ctx._host.name, behavior=turn.name, error_type=error_type, details=details)


@contextmanager
def tool_call(ctx: Context, name: str) -> Generator[MeteredCall]:
    """Measure a call of a tool. It has failed if the block raises an exception or calls `MeteredCall.fail`."""
    call = MeteredCall("tool", name, running_turn(ctx))
    with _counted(ctx, call, _named(_meters(ctx).tools, name, ToolCounters)):
        try:
            yield call
        except Exception as error:
            call.fail(error)
            raise
        finally:
            _add_to_turn(call)


@contextmanager
def model_call(ctx: Context, name: str, price: tuple[float, ...] | None = None) -> Generator[MeteredCall]:
    """Measure a call of a model. `price` is a `Price` of `agentbus.conversations.budgets`."""
    call = MeteredCall("model", name, running_turn(ctx), price)
    counters = _named(_meters(ctx).models, name, ModelCounters)
    with _counted(ctx, call, counters):
        try:
            yield call
        finally:
            counters.input_tokens += call.input_tokens
            counters.output_tokens += call.output_tokens
            counters.cents += call.cents
            _add_to_turn(call)


@contextmanager
def call_elsewhere(
    ctx: Context, kind: Literal["tool", "model"], name: str, price: tuple[float, ...] | None = None
) -> Generator[MeteredCall]:
    """Add a call that another agent runs and counts to the sums of this turn."""
    call = MeteredCall(kind, name, running_turn(ctx), price, began_s=ctx.now())
    try:
        with turn_step(ctx, kind, name, call):
            yield call
    finally:
        _add_to_turn(call)


@contextmanager
def turn_step(ctx: Context, kind: str, name: str, call: MeteredCall | None = None) -> Generator[None]:
    """Record the block as a step of the running turn. A `call` adds its tokens, its error and its `began_s`."""
    turn = running_turn(ctx)
    if turn is None:
        yield
        return
    step = TurnStep(kind, name[:100], round(ctx.now() - turn.began_s, 6))
    turn.steps.append(step)
    turn.step_count += 1
    try:
        yield
    except BaseException as error:
        step.error = type(error).__name__[:100] if isinstance(error, Exception) else "cancelled"
        raise
    finally:
        step.end_s = round(ctx.now() - turn.began_s, 6)
        if call is not None:
            step.start_s, step.tokens = round(call.began_s - turn.began_s, 6), call.input_tokens + call.output_tokens
            step.error = type(call.error).__name__[:100] if call.error is not None else step.error


def _add_to_turn(call: MeteredCall) -> None:
    turn = call.turn
    if turn is None:
        return
    names = turn.tools if call.kind == "tool" else turn.models
    names[call.name[:100] if len(names) < MAX_NAMES else OTHER] += 1
    turn.tool_failures += call.kind == "tool" and call.error is not None
    turn.input_tokens += call.input_tokens
    turn.output_tokens += call.output_tokens
    turn.cents += call.cents


@contextmanager
def _counted(ctx: Context, call: MeteredCall, counters: ToolCounters | ModelCounters) -> Generator[None]:
    call.began_s = began_s = ctx.now()
    try:
        with turn_step(ctx, call.kind, call.name, call), _traced(ctx, call):
            yield
    finally:
        counters.calls += 1
        counters.busy_s += ctx.now() - began_s
        if call.error is not None:
            counters.failures += 1
            counters.last_error = type(call.error).__name__
            history = ctx._host.port.bus.shared(HistoryWriter)
            history.failure(f"{call.kind}_failure", call.error, ctx._host.name, name=call.name[:100])


@contextmanager
def _traced(ctx: Context, call: MeteredCall) -> Generator[None]:
    tracer = ctx._host.port.bus.shared(CallTracing).tracer
    with tracer(ctx, call) if tracer is not None else nullcontext():
        try:
            yield
        except Exception as error:
            call.fail(error)
            raise


def _meters(ctx: Context) -> AgentMeters:
    sources, name = ctx._host.port.bus.shared(StatisticsSources), ctx._host.name
    if not isinstance(meters := sources.get(name), AgentMeters):
        meters = sources[name] = AgentMeters()
    return meters


def _named[C: (ToolCounters, ModelCounters)](counters: dict[str, C], name: str, kind: type[C]) -> C:
    name = name[:100]
    return counters.setdefault(name if name in counters or len(counters) < MAX_NAMES else OTHER, kind())


def _message(ctx: Context) -> tuple[int, int]:
    """Identify the message being handled. Several contexts may exist for it, and it may have no id."""
    return id(ctx if ctx._inbound is None else ctx._inbound), ctx._index


def _behavior(ctx: Context) -> str:
    """Return the name of the behavior that handles the context's message, or an empty string."""
    kind, behaviors = ctx._inbound.frame.type if ctx._inbound else "", ctx._host.behaviors
    return next((spec.name for spec in (*behaviors.rpc, *behaviors.on) if full_name(spec.type) == kind), "")
