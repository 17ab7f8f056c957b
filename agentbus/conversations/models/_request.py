"""The body of a request to a server, in any `Dialect`. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace

from .._chat_values import Offer, Options, Said
from ._chat_format import Form, messages_of, tools_of
from ._dialect import REASONING, Dialect
from ._extras import Fields

EMPTY = "(empty message)"


class Request:
    """One question to a model.

    Args:
        said: the history.
        offers: the tools.
        options: the caller's.
        identity: names the model. Only its own unknown fields are sent back to it.

    Attributes:
        fields: the names of those fields.
        has_schema: whether a schema can be sent. With tools it is not, because many servers then call no tool.
    """

    def __init__(self, said: Sequence[Said], offers: Sequence[Offer], options: Options, identity: str) -> None:
        self._said = said
        self._extras = [Fields.decode(each.extra, identity) for each in said]
        self._offers = offers
        self._options = options
        self.fields = frozenset(name for extra in self._extras if extra for name in extra.names)
        self.has_schema = options.schema is not None and not offers and "response_format" not in options.settings

    def body(self, dialect: Dialect) -> Form:
        """All fields except ``model`` and ``stream``."""
        pairs = zip(messages_of(list(_portable(self._said, short_ids=dialect.short_ids))), self._extras, strict=True)
        messages = [extra.added_to(each, dialect.omitted) if extra else each for each, extra in pairs]
        body: Form = {"messages": list(map(_with_reasoning, messages)) if dialect.reasoning else messages}
        if self._offers:
            body["tools"] = tools_of(self._offers)
        if dialect.usage:
            body["stream_options"] = {"include_usage": True}
        if dialect.longest:
            body |= dict.fromkeys(dialect.limits, dialect.longest)
        if self.has_schema and dialect.schema:
            schema = {"name": "answer", "schema": self._options.schema}
            body["response_format"] = {"type": "json_schema", "json_schema": schema}
        return {**body, **self._options.settings}


def _with_reasoning(message: Form) -> Form:
    """The message with reasoning if it is an answer. A space stands in, because some servers refuse an empty string."""
    return {**message, REASONING: message.get(REASONING) or " "} if message["role"] == "assistant" else message


def _portable(said: Sequence[Said], *, short_ids: bool) -> Iterator[Said]:
    """The history with a different id for each call, with valid names of tools, and without empty questions."""
    used: set[str] = {""}
    waiting: list[tuple[str, str]] = []  # the id that the model gave to each open call, and the id that is sent
    for each in said:
        if each.calls:
            waiting = [(call.id, _unused("" if short_ids else call.id, used)) for call in each.calls]
            calls = (
                replace(call, id=new, name=re.sub(r"[^A-Za-z0-9_-]", "_", call.name)[:64] or "_")
                for call, (_, new) in zip(each.calls, waiting, strict=True)
            )
            yield replace(each, calls=tuple(calls))
        elif each.role == "tool" and (ids := next((ids for ids in waiting if ids[0] == each.call_id), None)):
            waiting.remove(ids)
            yield replace(each, call_id=ids[1])
        elif each.role == "user" and not (each.images or each.text.strip()):
            yield replace(each, text=EMPTY)
        else:
            yield each


def _unused(wanted: str, used: set[str]) -> str:
    """An id that no earlier call has. A new one has nine letters and digits, which Mistral's server demands."""
    number = len(used)
    while wanted in used:
        wanted, number = f"call{number:05}", number + 1
    used.add(wanted)
    return wanted
