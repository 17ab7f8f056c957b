"""The public `Model`, which an agent class declares or a node hosts, and the validation of structured output."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Any, ClassVar, overload

from pydantic import PydanticUserError, TypeAdapter, ValidationError

from .._lowlevel import node_local
from .._support._subjects import check_name
from .._support._validation import shown
from .._text._strings import clip
from ..agents._decorators import on_start
from ..agents._handler_context import Context
from ..errors import DefinitionError
from . import models
from ._budgeted_calls import BudgetedProvider, OwnBudgetContext
from ._call_recording import ActivityRecorder, MeteredProvider
from ._chat_types import DEFAULTS, AnswerPiece, Options, Provider, Said, ToolDefinition
from ._context_window import ContextWindow
from ._remote_errors import AnswerInvalid
from ._tool_loop import ToolLoop, TurnModels
from ._wire_messages import Attachment, Part
from .budgets import Budget, Price
from .models._declaration import OpenModel, OpenModels, check_settings
from .models._server_dialects import LONGEST
from .sessions import Session
from .sharing import HostedModel, SharedModel
from .tools._argument_schema import readable
from .tools._toolbox import Given

ATTEMPTS = 3
"""Maximum attempts that a model has to produce valid structured output."""
_THOUGHTS = re.compile(r"\A\s*<think>.*?</think>", re.DOTALL)
_FENCED = re.compile(r"```(?:json)?(.*?)```", re.DOTALL | re.IGNORECASE)


OF_ASKER = ("longest", "settings", "context", "timeout_s")
"""The arguments of `models.Model` that may be given with ``to=``."""


class Model(models.Model, HostedModel):
    """A language model, declared in an agent class: ``model = Model("gpt-x", budget=Budget("team", calls=100))``.

    See docs/guides/conversations.md for an introduction.

    **Server and options.** `more` takes these keyword arguments:

    * `url` and `key` select an OpenAI-compatible server, and default to ``OPENAI_BASE_URL`` and ``OPENAI_API_KEY``. The
      URL may have a query, such as ``?api-version=2024-10-21``.
    * `client` is an ``AsyncOpenAI`` or ``AsyncAzureOpenAI`` client to use instead. You must close it.
    * `timeout_s` limits the wait for each chunk, including the client's retries. The default for a server is 600
      seconds.
    * `context` is the context window in tokens, for prompt and answer together. By default, it is learned from the
      server's refusal.
    * `longest` is the maximum number of tokens in an answer. The default is 16,384 if a budget counts tokens or cents,
      and otherwise the server's own limit.
    * `rate`, such as `agentbus.limits.Rate(per_s=2.0)`, makes excess requests wait. The default is no limit.
    * `record` is a file to which each question and answer is appended. `replay` answers from such a file, without a
      server or a key.
    * `settings` are added unchanged to each request, even fields that OpenAI's client does not know, such as ``top_k``.

    **Settings.** Pass ``tool_choice`` and ``response_format`` to `talk` or `ask`, because the model's own settings also
    apply to summaries, which must be plain text. A forced ``tool_choice`` becomes ``"auto"`` once tools have run. To
    enforce budgets, ``model``, ``messages``, ``tools``, ``stream``, ``n``, ``max_tokens`` and ``max_completion_tokens``
    are not allowed. The error names the argument to use instead.

    **Endpoints.** ``api="chat"`` chooses chat completions, and ``api="responses"`` chooses the Responses API. Without
    `api`, the model uses chat completions, unless the server answers that a request needs another endpoint, as OpenAI's
    reasoning models do for requests with tools. On Azure, the Responses API needs a URL that ends with ``/openai/v1``.

    Requests to the Responses API have ``store=false``, so the session stores the model's encrypted reasoning and its
    commentary for the next request. Only the final answer is returned or streamed. With either API, write `settings` in
    the format of chat completions, as in ``{"reasoning_effort": "low"}``. A setting that the Responses API lacks, such
    as ``stop`` or ``seed``, raises `ModelRefused` there.

    A call to an overloaded server is retried three times, even if the server reports the overload at the start of its
    stream.

    **Reasoning models** add fields such as DeepSeek's ``reasoning_content`` or Gemini's signature on a tool call. These
    fields are stored but not yielded, and are sent back only to a model with the same name and URL. A session can still
    switch models, because agentbus adapts its requests to the server.

    **Shared models.** These rules apply to ``Model(to=...)``, which needs JetStream:

    * If both sides set `longest`, `context` or `timeout_s`, the lower value applies. The host's `settings` override the
      caller's settings.
    * The budgets of both sides are charged. The request's budget is charged only by the host.
    * Several nodes can host one name, each with its own rate limit.
    * Cancelling or stopping the caller's turn closes the connection to the model's server.
    * The host keeps a durable turn's answer until the caller has stored it, so the text continues after the caller's
      takeover.
    * If the host dies, another host calls the server again within 10 to 15 seconds, and the new answer follows in a new
      paragraph. A durable turn waits up to 30 seconds for this, and other turns fail.

    Args:
        name_or_function: The model's name on its server, or a function that receives the messages and tools as
            dictionaries in OpenAI's format, and yields strings and tool calls.
        to: The agent that hosts the model. With `to`, you can set only `longest`, `settings`, `context`, `timeout_s`,
            `budget` and `price`.
        budget: Pays for each call. All callers share a hosted model's budget.
        price: Cents per million input tokens and per million output tokens, optionally followed by the prices of cache
            reads and cache writes. A budget in cents requires a price.

    Raises:
        DefinitionError, ConfigurationError: An argument is invalid.
    """

    description: ClassVar[str] = "A language model."

    def __init__(
        self,
        name_or_function: Any = "",
        *,
        to: str | None = None,
        budget: Budget | None = None,
        price: Price | None = None,
        **more: Any,
    ) -> None:
        if to is not None:
            _check_shared(to, {"name_or_function": name_or_function or None, **more})
        check_budget("Model", budget, price)
        if budget is not None and budget.terms.unit != "calls":
            more.setdefault("longest", LONGEST)
        super().__init__(name_or_function, **more)
        self.to = to
        self.budget = budget
        self.price = price

    def __repr__(self) -> str:
        return f"Model(to={self.to!r})" if self.to else super().__repr__()

    def talk(
        self,
        session: Session,
        text: str,
        *,
        tools: Iterable[Given] = (),
        instructions: str = "",
        settings: Mapping[str, Any] | None = None,
        attachments: Iterable[Attachment] = (),
    ) -> AsyncGenerator[Part]:
        """Stream the answer to a question, and call the tools that the model requests.

        Each `Part` has the next `text`, or the name of a called `tool`. The last has the turn's `tokens`.

        If the caller stops reading or cancels, the history keeps the question and the text so far, provided that any
        text has arrived. An empty answer is no error, and appears there as ``(no answer)``.

        Args:
            instructions: The turn's system message, which is not stored.
            settings: Override the settings of this `Model`, but not a host's settings.
            attachments: The question's images.

        Raises:
            ModelFailed: There is no complete answer, or the model has called tools 32 times in a row.
            BudgetExceeded: A call could cost more than is left.
            SchemaMismatch, PayloadTooLarge, Unauthorized: An attachment breaks the rules of `Session`.
            SessionFull, SessionLost, StorageFailed: See `Session.add`.
        """
        return self._turn(session, settings).talk(text, tools, instructions, list(attachments))

    @overload
    async def ask(
        self,
        session: Session,
        text: str,
        *,
        output: None = None,
        tools: Iterable[Given] = (),
        instructions: str = "",
        settings: Mapping[str, Any] | None = None,
        attachments: Iterable[Attachment] = (),
    ) -> str: ...

    @overload
    async def ask[T](
        self,
        session: Session,
        text: str,
        *,
        output: type[T],
        tools: Iterable[Given] = (),
        instructions: str = "",
        settings: Mapping[str, Any] | None = None,
        attachments: Iterable[Attachment] = (),
    ) -> T: ...

    async def ask[T](
        self,
        session: Session,
        text: str,
        *,
        output: type[T] | None = None,
        tools: Iterable[Given] = (),
        instructions: str = "",
        settings: Mapping[str, Any] | None = None,
        attachments: Iterable[Attachment] = (),
    ) -> T | str:
        """Like `talk`, but return the model's last message, after any tool calls.

        With `output`, the type's JSON Schema is added to the instructions. If the turn has no tools, the schema is also
        sent as ``response_format``, unless the server refuses that field. All attempts stay in the session.

        Args:
            output: A pydantic model, a dataclass or a `Message` class to return. After an invalid answer, the model
                receives the error.

        Raises:
            AnswerInvalid: all three answers were invalid.
            AgentBusError: see `talk`.
        """
        tools, images = list(tools), list(attachments)
        if output is None or output is str:
            return await _whole(self._turn(session, settings), text, tools, instructions, images)
        wanted, fault = Output(output), ""
        instructions = f"{instructions}\n\n{wanted.instructions}".strip()
        for _ in range(ATTEMPTS):
            answer = await _whole(self._turn(session, settings, wanted.schema), text, tools, instructions, images)
            try:
                return wanted.read(answer)
            except ValueError as error:
                fault = str(error)
            text, images = f"Your answer is invalid: {fault}\nAnswer again, with the corrected JSON only.", []
            settings = _unforced({**self.settings, **(settings or {})})
        name = getattr(output, "__name__", output)
        raise AnswerInvalid(f"the model wrote no valid {name} in {ATTEMPTS} attempts. The last error was: {fault}")

    def _turn(
        self, session: Session, settings: Mapping[str, Any] | None, schema: Mapping[str, Any] | None = None
    ) -> ToolLoop:
        windows = node_local(session.ctx, _Windows)
        window = windows.setdefault(self, ContextWindow(self.context, self.longest))
        plain = Options(settings=self.settings, timeout_s=self.timeout_s)
        chosen = replace(plain, settings={**self.settings, **check_settings(settings)}, schema=schema)
        answering, summarizing = (self._provider(session, options, window) for options in (chosen, plain))
        free = replace(chosen, settings=_unforced(chosen.settings))
        after_tools = None if free == chosen else self._provider(session, free, window)
        return ToolLoop(TurnModels(answering, summarizing, window, self.to is not None, after_tools), session)

    def _provider(self, session: Session, options: Options, window: ContextWindow) -> Provider:
        ctx = session.ctx
        if self.to is None:
            return self._answering(ctx, session=session.name, options=options)
        shared = SharedModel(ctx, self.to, session.name, self.longest, options, window)
        model = MeteredProvider(shared, ctx, self.to, self.price, shared=True)
        if self.budget is None:
            return model
        return BudgetedProvider(
            model, OwnBudgetContext(ctx), session.name, self.budget, self.price, self.longest, turn=ctx.message_id
        )

    @on_start
    async def _open(self, ctx: Context) -> None:
        """Check the configuration and prepare the model before the first question."""
        if self.to is not None:
            raise DefinitionError(
                f"{self!r} refers to a model that another agent hosts, so it cannot be hosted itself. Host a model "
                'such as Model("gpt-x")'
            )
        await node_local(ctx, OpenModels).of(self).prepare()

    def _answering(self, ctx: Context, *, session: str, turn: str = "", options: Options = DEFAULTS) -> Provider:
        model = node_local(ctx, OpenModels).of(self)
        api = "agentbus" if self.function else "openai"
        metered = MeteredProvider(_ConfiguredProvider(model, options), ctx, self.name or "model", self.price, api=api)
        budgeted = BudgetedProvider(metered, ctx, session, self.budget, self.price, self.longest, turn)
        return ActivityRecorder(budgeted, ctx)


@dataclass(frozen=True, slots=True)
class _ConfiguredProvider:
    """A `Provider` that calls a model with the options of one call."""

    model: OpenModel
    options: Options

    def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece]:
        return self.model.chat(messages, offers, longest, self.options)


class _Windows(dict[Model, ContextWindow]):
    """The context window of each model, as far as this node knows it."""

    def __init__(self, _bus: object) -> None:
        super().__init__()


def _unforced(settings: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the settings with a `tool_choice` that lets the model answer."""
    choice: Any = settings.get("tool_choice")
    if choice in (None, "auto", "none"):
        return settings
    if hasattr(choice, "get") and "allowed_tools" in choice:
        return {**settings, "tool_choice": {**choice, "allowed_tools": {**choice["allowed_tools"], "mode": "auto"}}}
    return {**settings, "tool_choice": "auto"}


async def _whole(
    turn: ToolLoop, text: str, tools: Sequence[Given], instructions: str, attachments: Sequence[Attachment]
) -> str:
    async with aclosing(turn.talk(text, tools, instructions, attachments)) as parts:
        async for _ in parts:
            pass
    return turn.answer


def check_budget(owner: str, budget: object, price: Price | None) -> None:
    """Raise `DefinitionError` unless the budget is None or can be charged at this price."""
    if budget is None:
        return
    if not isinstance(budget, Budget):
        raise DefinitionError(
            f'{owner}: budget={shown(budget)} is not a Budget. Write budget=Budget("name", cents=500)'
        )
    if budget.terms.unit == "cents" and price is None:
        raise DefinitionError(
            f"{owner}: {budget!r} is in cents, but the model has no price. Add price=(250, 1000), in cents "
            "per million tokens"
        )


def _check_shared(to: str, others: dict[str, Any]) -> None:
    """Raise `DefinitionError` for arguments that only the model's host can use."""
    check_name(to, "agent")
    for name, value in others.items():
        if value is not None and name not in OF_ASKER:
            written = shown(value) if name == "name_or_function" else f"{name}=..."
            raise DefinitionError(
                f"Model({written}, to={to!r}): only the node that hosts the model can use this argument. Write "
                f"Node(agents={{{to!r}: Model({written})}}) there, and Model(to={to!r}) here"
            )


class Output[T]:
    """Describes a type to the model, and validates the answer against that type.

    Attributes:
        schema: The JSON Schema of the type, if it describes an object. Servers enforce no other schemas.
        instructions: The format instructions for the model. Many servers do not show the schema to the model.

    Raises:
        DefinitionError: JSON cannot describe the type.
    """

    def __init__(self, kind: type[T]) -> None:
        try:
            self._adapter = TypeAdapter[T](readable(kind))
            schema: dict[str, Any] = self._adapter.json_schema()
        except (PydanticUserError, TypeError, AttributeError, NameError, SyntaxError) as error:
            raise DefinitionError(
                f"output={shown(kind)} has no JSON Schema. Pass a pydantic model, a dataclass or a Message class"
            ) from error
        self.schema = schema if schema.get("type") == "object" else None
        self.instructions = f"Answer with JSON only. It must match this JSON Schema:\n{json.dumps(schema)}"

    def read(self, answer: str) -> T:
        """Parse the answer. Raises `ValueError` with a message for the model."""
        try:
            return self._adapter.validate_json(_json_in(answer))
        except ValidationError as error:
            faults = (
                f"{'.'.join(map(str, each['loc'])) or 'the answer'}: {each['msg']}" for each in error.errors()[:10]
            )
            raise ValueError(clip("; ".join(faults), 2000)) from None


def _json_in(answer: str) -> str:
    """Extract the JSON from the reasoning, code fences and sentences that models put around it."""
    text = _THOUGHTS.sub("", answer).strip()
    fenced = _FENCED.search(text)
    for candidate in (text, fenced[1] if fenced else "", text[text.find("{") : text.rfind("}") + 1]):
        try:
            json.loads(candidate)
        except ValueError, RecursionError:
            continue
        return candidate
    return text
