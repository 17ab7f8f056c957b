"""Charges and records the model calls and tool calls that another framework makes."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import astuple, dataclass, field
from typing import Any, Self

from ..._lowlevel import record_activity
from ..._lowlevel.storage import is_outage
from ..._model_and_tool_metrics import model_call, tool_call
from ..._text._strings import clip
from ...agents._handler_context import Context
from ...errors import AgentBusError, AnswerBroken, AnswerCutOff, AnswerFiltered, ModelFailed, error_text
from .._budgeted_calls import UsageMeter
from .._chat_types import AnswerProgress, Scale, ToolDefinition, Usage, bytes_of
from .._outages import causes
from .._wire_messages import Part
from ..budgets import Budget, Price, reserve
from ..models._context_overflow_errors import NEGOTIABLE, failure_type, status_of
from ..models._server_dialects import LONGEST, Dialect, DialectNegotiation
from ..models._stream_assembly import ABORTED, CUT_OFF, FILTERED, LengthGuard, ending_error, usage_of
from ..tools._result_formatting import SECRET, cut, has_secrets

ENDINGS = {
    "LengthFinishReasonError": AnswerCutOff,
    "ContentFilterFinishReasonError": AnswerFiltered,
    "IncompleteStreamError": AnswerBroken,
}
"""The errors by which OpenAI's client and LangChain report an incomplete answer."""

NO_FINISH = "(missing)"
"""The finish reason that an adapter reports if a stream has ended without one."""


@dataclass(slots=True)
class TurnCosts:
    """How the model calls of one turn are charged, and what became of them.

    Attributes:
        caps: The greatest length limit that the server of each model accepts. The turns of an agent share it.
    """

    budget: Budget | None
    price: Price | None
    longest: int
    caps: dict[str, int] = field(default_factory=dict[str, int])
    tokens: int = 0
    input_tokens: int = 0
    failures: list[BaseException] = field(default_factory=list[BaseException])

    def add(self, usage: Usage) -> None:
        """Count the tokens of a call."""
        self.input_tokens += usage.asked
        self.tokens += usage.asked + usage.answered

    def model_error(self, error: BaseException) -> ModelFailed | None:
        """Return the agentbus error for a framework's error if a model call has raised it."""
        if isinstance(error, AgentBusError) or not any(each in self.failures for each in causes(error)):
            return None
        text = f"{type(error).__name__}: {clip(error_text(error), 2000)}"
        kind = ENDINGS.get(type(error).__name__) or failure_type(status_of(error), getattr(error, "code", None), text)
        return kind(text)

    def is_model_outage(self, error: Exception) -> bool:
        """Return whether a model call has raised this error, and may succeed later."""
        return is_outage(self.model_error(error) or error) and any(each in self.failures for each in causes(error))


class FrameworkCall:
    """An asynchronous context manager around one call of a framework."""

    _block: AbstractAsyncContextManager[None]

    async def __aenter__(self) -> Self:
        await self._block.__aenter__()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._block.__aexit__(*error)


class ModelCall(FrameworkCall):
    """One call of a model. Create it with `HostedTurn.model_call`, and make the call inside ``async with``.

    Entering reserves the maximum cost in all paying budgets, or raises `BudgetExceeded`. Leaving charges the usage, and
    records the call for ``agentbus why`` and the audit log.

    If the server reports no token count, each byte is charged as a token.

    Attributes:
        longest: The token limit to request, or 0 for none. Read it inside the block, because entering can change it.
    """

    def __init__(self, ctx: Context, session: str, costs: TurnCosts, name: str, size: int, longest: int) -> None:
        self._name = name
        self._own_limit = longest
        self._caps = costs.caps
        self._negotiation: DialectNegotiation | None = None
        self.longest = min(filter(None, (longest, costs.longest)), default=0)
        self._most = Usage(size, self.longest or LONGEST)
        self._meter = UsageMeter(self._most, Scale())
        self._length: LengthGuard | None = None
        self._block = self._charged(ctx, session, costs)

    @property
    def chunks(self) -> int:
        """The number of chunks that `count` has received."""
        return self._meter.chunks

    def count(self, size: int) -> None:
        """Report that the model has sent a chunk of `size` bytes.

        The chunks are charged unless `used` reports a count.

        Raises:
            AnswerCutOff: The answer continues far beyond `longest`, or beyond 4 MiB.
        """
        self._count("", size)

    def _count(self, text: str, unseen: int) -> None:
        """Count a chunk with this text and `unseen` bytes of reasoning and tool calls."""
        self._meter.count(AnswerProgress(bytes_of(text) + unseen))
        self._length = self._length or LengthGuard(self.longest)  # The limit is final once the answer has begun.
        self._length.add(text, unseen, 0, finished=False)

    def used(self, asked: int, answered: int, cached: int = 0, cache_written: int = 0) -> None:
        """Report the server's token counts, which `Usage` describes, or zeros if it sent none."""
        if asked or answered:
            self._meter.count(Usage(asked, answered, cached, cache_written))

    def check_length(self) -> None:
        """Raise `AnswerCutOff` if the reported output has reached `longest`, unless the framework set that limit."""
        usage = self._meter.usage
        if usage is not None and 0 < self.longest <= usage.answered and self.longest != self._own_limit:
            raise cut_off(self.longest)

    def _billed(self, usage: dict[str, Any]) -> None:
        """Report a server's usage, in which the tokens of reasoning may be counted separately."""
        if counted := usage_of(usage):
            self._meter.count(counted)

    def _incomplete(self, finish: object, text: str) -> ModelFailed | None:
        """Return the error for a finish reason. An unknown reason passes, because frameworks reach many providers."""
        if finish == NO_FINISH:
            return AnswerBroken(f"the model's answer broke off after {len(text)} characters, without a finish reason")
        reason = str(finish).lower()
        reason = reason[: (reason * 2).find(reason, 1)]  # LangChain concatenates a reason that a server repeats
        if reason in CUT_OFF and self.longest != self._own_limit:
            return cut_off(self.longest)
        return ending_error(reason, len(text)) if reason in CUT_OFF | FILTERED | ABORTED else None

    def _lowers_limit(self, error: Exception) -> bool:
        """Return whether to repeat the request, because the server may have refused the limit that agentbus added."""
        if self._negotiation is None or status_of(error) not in NEGOTIABLE:
            return False
        body = str(next((body for each in causes(error) if (body := getattr(each, "body", None))), error))
        while self._negotiation.refused(body, body):
            attempt = self._negotiation.attempt
            if (longest := attempt.longest or self._own_limit) != self.longest:
                self.longest = longest
                return True
        return False

    @asynccontextmanager
    async def _charged(self, ctx: Context, session: str, costs: TurnCosts) -> AsyncGenerator[None]:
        meter = self._meter
        with record_activity(ctx, "asks its model") as facts:
            async with reserve(ctx, costs.budget, most=self._most, price=costs.price, session=session) as spending:
                self.longest = self._most.answered if spending.metered else self.longest
                if self.longest != self._own_limit:
                    known = Dialect(cap=self._caps.get(self._name, 0), usage=False, proven=True)
                    self._negotiation = DialectNegotiation(known, self.longest, frozenset(), schema=False)
                    self.longest = self._negotiation.attempt.longest
                try:
                    with model_call(ctx, self._name, costs.price) as measured:
                        yield
                        if self._negotiation is not None:
                            self._caps[self._name] = self._negotiation.attempt.cap
                        if meter.usage is not None:
                            measured.used(*astuple(meter.usage))
                except BaseException as error:
                    costs.failures.append(error)
                    stopped = not isinstance(error, Exception)
                    was_read = stopped or meter.chunks or any(isinstance(each, TimeoutError) for each in causes(error))
                    spending.used(meter.usage or (meter.estimate() if was_read else Usage(0, 0)))
                    costs.add(meter.usage or (meter.estimate() if is_truncated(error) else Usage(0, 0)))
                    raise
                spending.used(meter.usage or meter.bound())
                if meter.usage is not None:
                    facts["tokens"] = f"{meter.usage.asked} + {meter.usage.answered}"
                    costs.add(meter.usage)


class ToolCall(FrameworkCall):
    """One call of a tool that the framework itself runs.

    Call the tool inside `async with turn.tool_call(...)`, which sends the tool's name to the caller, and records the
    call as `ModelCall` does.

    Attributes:
        result: Set this to the result of the tool.
    """

    def __init__(
        self,
        ctx: Context,
        send: Callable[[Part], Awaitable[None]],
        name: str,
        arguments: str,
        schema: Mapping[str, Any] | None,
    ) -> None:
        self.result: object = None
        self._secret = schema is None or has_secrets(ToolDefinition(name, "", schema))
        self._block = self._recorded(ctx, send, name, arguments)

    @asynccontextmanager
    async def _recorded(
        self, ctx: Context, send: Callable[[Part], Awaitable[None]], name: str, arguments: str
    ) -> AsyncGenerator[None]:
        await send(Part(tool=name))
        with record_activity(ctx, f"calls {name}", arguments=SECRET if self._secret else cut(arguments)) as facts:
            with tool_call(ctx, name):
                yield
            facts["result"] = SECRET if self._secret else cut(str(self.result))


def is_truncated(error: BaseException) -> bool:
    """Return whether an error ends an answer that chat clients receive as a success, together with its usage."""
    kinds = (ENDINGS.get(type(each).__name__, type(each)) for each in causes(error))
    return any(issubclass(kind, AnswerCutOff | AnswerFiltered) for kind in kinds)


def cut_off(longest: int) -> AnswerCutOff:
    """Return the error for an answer that has reached its limit."""
    return AnswerCutOff(f"the answer was cut off at {longest} tokens. Raise longest=, or ask for less")
