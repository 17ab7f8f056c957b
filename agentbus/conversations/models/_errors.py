"""Extracts the message from a server's error. Pure.

OpenAI's client finds a message only at ``error.message``. Other servers wrap the error in a list, send a list of
validation errors, or pass on the error of another provider in a further field.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, cast

from ._chat_format import Form, is_shallow
from ._overflow import overflow_of

if TYPE_CHECKING:
    from openai import APIError

SHOWN = 2000
"""Characters of an error's body that are shown."""

_UNSUPPORTED = re.compile(r"not support|unsupported|requires --jinja", re.IGNORECASE)


def details(error: APIError) -> str:
    """The server's message, and the fields of its error that the client leaves out: they may identify an overflow."""
    text, body = with_cause(error), error.body
    if is_shallow(body) and (message := _message(body)[:SHOWN]) not in text:
        text = f"{text} - {message}"
    fields = cast("Form", body) if isinstance(body, dict) else {}
    names = ("code", "n_ctx", "n_prompt_tokens")
    more = [f"{name}: {fields[name]}" for name in names if fields.get(name) and f"'{name}'" not in text]
    return f"{text} ({', '.join(more)})" if more else text


def with_cause(error: Exception) -> str:
    """What a client's error says, and what caused it."""
    cause = error.__cause__
    return f"{error} ({type(cause).__name__}: {cause})" if cause is not None else str(error)


def is_permanent(message: str) -> bool:
    """Whether an error with the status 500 is caused by the request, so that repeating the request cannot help."""
    return overflow_of(message) is not None or _UNSUPPORTED.search(message) is not None


def _message(body: Any) -> str:
    """The messages in an error's body, without the parts of the request that a validation error quotes."""
    if isinstance(body, list):
        return "; ".join(filter(None, map(_message, cast("list[Any]", body))))
    if not isinstance(body, dict):
        return " ".join(body.split()) if isinstance(body, str) else ""
    fields = cast("Form", body)
    if isinstance(place := fields.get("loc"), list):
        return f"{'.'.join(map(str, cast('list[Any]', place)))}: {_message(fields.get('msg'))}"
    messages = (_message(fields.get(name)) for name in ("metadata", "raw", "error", "detail", "message"))
    return next(filter(None, messages), "")
