"""Uses any callable as a model.

The function receives the history and the tools in OpenAI's format, and yields its answer::

    async def scripted(messages, tools):
        if messages[-1]["role"] == "tool":
            yield "It is " + messages[-1]["content"]
        else:
            yield {"name": "lookup", "arguments": {"query": messages[-1]["content"]}}

* ``messages`` is a list of dictionaries such as ``{"role": "user", "content": "Hello"}``, oldest first. The role is
  ``system``, ``user``, ``assistant`` or ``tool``. An assistant message lists its calls in ``tool_calls``, and a tool
  message names its call in ``tool_call_id``.
* ``tools`` is a list of dictionaries: ``{"type": "function", "function": {"name", "description", "parameters"}}``.
* The function yields strings, tool calls (as dictionaries or `Call`), and a `Usage` if tokens should be counted. It may
  be a synchronous or asynchronous generator. A plain function or coroutine may return one string or call, or a list of
  them. Code that does not ``await`` must be quick, because it blocks the event loop.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import Any, cast

from ..._support._validation import shown, signature_of
from ...errors import ConfigurationError, DefinitionError
from .._chat_types import DEFAULTS, AnswerPiece, Call, Options, Said, ToolDefinition, Usage
from ._openai_chat_format import Form, call_of, messages_of, tools_of

type Function = Callable[[list[Form], list[Form]], Any]
"""``function(messages, tools)``: see the module's description."""


class FunctionModel:
    """A model backend that calls a function. Raises `DefinitionError` unless the function takes two arguments."""

    def __init__(self, function: Function) -> None:
        check(function)
        self._function = function

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], _: int = 0, _options: Options = DEFAULTS
    ) -> AsyncGenerator[AnswerPiece]:
        """Stream the function's answer. Its errors propagate, and an invalid value raises `ConfigurationError`."""
        calls = 0
        async with aclosing(results(self._function, messages_of(messages), tools_of(offers))) as pieces:
            async for piece in pieces:
                if isinstance(piece, Mapping):
                    yield call_of(cast("Mapping[str, Any]", piece), calls)
                    calls += 1
                elif isinstance(piece, str | Call | Usage):
                    yield piece
                else:
                    name = name_of(self._function)
                    raise ConfigurationError(f"{name} produced {shown(piece)}. Yield or return a string or a tool call")


def check(function: Function) -> None:
    """Raises `DefinitionError` unless the function takes ``messages`` and ``tools``."""
    with suppress(ValueError):  # built-in functions have no signature
        try:
            signature_of(function).bind([], [])
        except TypeError as error:
            name = name_of(function)
            raise DefinitionError(f"{name}: {error}. Write `async def {name}(messages, tools)`") from None


def name_of(function: Function) -> str:
    """Return the name of the function, or of its class."""
    return getattr(function, "__name__", type(function).__name__)


async def results(function: Function, messages: list[Form], tools: list[Form]) -> AsyncGenerator[object]:
    """Yield everything that the function yields or returns. Closing this generator closes the function's generator."""
    given = function(messages, tools)
    if inspect.isawaitable(given):
        given = await given
    if isinstance(given, AsyncIterator):
        pieces = cast("AsyncIterator[object]", given)
        try:
            async for piece in pieces:
                yield piece
        finally:
            if isinstance(pieces, AsyncGenerator):
                await cast("AsyncGenerator[object]", pieces).aclose()
    elif isinstance(given, Iterable) and not isinstance(given, str | Mapping):
        for piece in cast("Iterable[object]", given):
            yield piece
    else:
        yield given
