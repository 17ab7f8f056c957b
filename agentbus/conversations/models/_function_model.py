"""Any callable as a model.

A function takes what a model takes, in OpenAI's form, and gives its answer::

    async def scripted(messages, tools):
        if messages[-1]["role"] == "tool":
            yield "It is " + messages[-1]["content"]
        else:
            yield {"name": "lookup", "arguments": {"query": messages[-1]["content"]}}

* ``messages``: a list of dictionaries, such as ``{"role": "user", "content": "Hello"}``, the oldest first. ``role`` is
  ``system``, ``user``, ``assistant`` or ``tool``. An assistant's calls are its ``tool_calls``; a tool's message names
  its call by ``tool_call_id``.
* ``tools``: a list of dictionaries: ``{"type": "function", "function": {"name", "description", "parameters"}}``.
* It yields texts, and tool calls as dictionaries or `Call`; a `Usage`, if tokens are to be counted. Generators may be
  asynchronous or not. A function or coroutine may return one text or call, or a list of them. What does not ``await``
  must be quick: the event loop waits for it.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import Any, TypeAlias, cast

from ..._validation import shown
from ...errors import ConfigurationError, DefinitionError
from .._chat_values import DEFAULTS, Call, Heard, Offer, Options, Said, Usage
from ._chat_format import Form, call_of, messages_of, tools_of

Function: TypeAlias = Callable[[list[Form], list[Form]], Any]
"""``function(messages, tools)``: see the module's description."""


class Calling:
    """A model that is a function.

    Raises:
        DefinitionError: the function does not take two arguments.
    """

    def __init__(self, function: Function) -> None:
        check(function)
        self._function = function

    async def chat(
        self, said: Sequence[Said], offers: Sequence[Offer], _: int = 0, _options: Options = DEFAULTS
    ) -> AsyncGenerator[Heard, None]:
        """The function's answer. Raises what the function raises, and `ConfigurationError` for what is no answer."""
        calls = 0
        async with aclosing(results(self._function, messages_of(said), tools_of(offers))) as pieces:
            async for piece in pieces:
                if isinstance(piece, Mapping):
                    yield call_of(cast("Mapping[str, Any]", piece), calls)
                    calls += 1
                elif isinstance(piece, str | Call | Usage):
                    yield piece
                else:
                    name = name_of(self._function)
                    raise ConfigurationError(f"{name} gave {shown(piece)}: yield or return a text or a tool call")


def check(function: Function) -> None:
    """Raises `DefinitionError` unless the function takes ``messages`` and ``tools``."""
    with suppress(ValueError):  # built-in functions do not say what they take
        try:
            inspect.signature(function).bind([], [])
        except TypeError as error:
            name = name_of(function)
            raise DefinitionError(f"{name}: {error}: write `async def {name}(messages, tools)`") from None


def name_of(function: Function) -> str:
    """The function's name, or its class's."""
    return getattr(function, "__name__", type(function).__name__)


async def results(function: Function, messages: list[Form], tools: list[Form]) -> AsyncGenerator[object, None]:
    """All that a function yields or returns. Its generator is closed when this one is."""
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
                await cast("AsyncGenerator[object, None]", pieces).aclose()
    elif isinstance(given, Iterable) and not isinstance(given, str | Mapping):
        for piece in cast("Iterable[object]", given):
            yield piece
    else:
        yield given
