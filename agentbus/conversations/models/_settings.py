"""Checks the arguments of `Model`, and the settings of a call."""

from __future__ import annotations

import json
from collections.abc import Mapping
from math import isfinite
from typing import Any, cast

from ..._validation import shown
from ...errors import DefinitionError

RESERVED = {
    "model": 'Give the name as the first argument: Model("gpt-x")',
    "messages": "Pass text= and instructions= to talk() or ask(); the session holds the other messages",
    "tools": "Pass tools=[...] to talk() or ask()",
    "stream": "Use talk() for a streamed answer, and ask() for a whole one",
    "n": "Call ask() once for each answer",
    "max_tokens": "Write Model(..., longest=...)",
    "max_completion_tokens": "Write Model(..., longest=...)",
}
"""The fields that would defeat budgets, each with what to write instead."""
MOST_TOKENS = 2**32 - 1


def check_settings(settings: object) -> dict[str, Any]:
    """A copy of the settings. Raises `DefinitionError` if they are not JSON, or contain a reserved field."""
    if settings is None:
        return {}
    if not isinstance(settings, Mapping):
        raise DefinitionError(f'settings={shown(settings)} is not a dictionary. Write settings={{"temperature": 0}}')
    try:
        copy: dict[str, Any] = json.loads(json.dumps(dict(cast("Mapping[str, Any]", settings)), allow_nan=False))
    except (TypeError, ValueError, RecursionError) as error:
        raise DefinitionError(
            f"settings cannot be sent as JSON: {error}. Use strings, numbers, lists and dictionaries"
        ) from None
    for name, remedy in RESERVED.items():
        if name in copy:
            raise DefinitionError(f"settings cannot contain {name!r}, because budgets depend on it. {remedy}")
    return copy


def check_tokens(name: str, tokens: object, least: int = 0) -> int:
    """The argument `name`. Raises `DefinitionError` unless it is a number of tokens."""
    if isinstance(tokens, bool) or not isinstance(tokens, int) or not least <= tokens <= MOST_TOKENS:
        raise DefinitionError(f"Model: {name}={shown(tokens)}: write a number of tokens")
    return tokens


def check_timeout(timeout_s: object) -> float:
    """The timeout, or 0 for None. Raises `DefinitionError` unless it is a positive number."""
    if timeout_s is None:
        return 0.0
    if (
        isinstance(timeout_s, bool)
        or not isinstance(timeout_s, int | float)
        or not isfinite(timeout_s)
        or timeout_s <= 0
    ):
        raise DefinitionError(f"Model: timeout_s={shown(timeout_s)}: write a number of seconds above 0")
    return float(timeout_s)


def check_client(client: object, *, alone: bool) -> None:
    """Raises `DefinitionError` unless it is an asynchronous client of OpenAI, and nothing else names a server."""
    if not any(kind.__name__ == "AsyncOpenAI" for kind in type(client).__mro__):
        raise DefinitionError(
            f"Model: client= is a {type(client).__name__}. Pass an AsyncOpenAI or an AsyncAzureOpenAI client"
        )
    if not alone:
        raise DefinitionError("Model: client= has its own URL and key. Give a model's name, without url= and key=")
