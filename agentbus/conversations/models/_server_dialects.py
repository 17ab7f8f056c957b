"""Builds the body of a request, and finds the dialect that a server accepts. Pure.

agentbus adds fields to a request that the program did not ask for: a length limit, a request for the usage, a schema,
and the unknown fields of earlier answers. Servers disagree about each of them, and none may cause a refusal. So a
refused request is sent again in another form. If the server names the field, that field is changed. Otherwise the
likely causes are tried one by one. A form is remembered only when the server has accepted it.

If the server refuses an unknown field of an earlier answer, this and later requests omit the field. If the server
requires ``reasoning_content`` and an earlier answer lacks it, a single space is sent. If the server refuses the ids of
earlier tool calls, newly generated ids are sent.

The length limit is sent as both ``max_tokens`` and ``max_completion_tokens``, because some servers ignore one of them.
A refused field is omitted, and a limit that is too high is lowered. A request is repeated without any limit in two
cases:

* The program has not set `longest`, and the server has refused the default of 16,384 tokens and the lower limits.
* The server reports that the limit exceeds the space left in the context window, but not how much is left. The window
  is then full before the answer can reach the limit.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from .._chat_types import Options, Said, ToolDefinition
from ._context_overflow_errors import overflow_of
from ._openai_chat_format import Form, messages_of, tools_of
from ._unknown_response_fields import Fields

EMPTY = "(empty message)"


LONGEST = 16_384
"""Tokens of the longest answer that a budget pays for, if the model sets no limit."""
LIMITS = ("max_completion_tokens", "max_tokens")
"""Both are sent at first, because some servers silently ignore one of them."""
MOST_ATTEMPTS = 12
REASONING = "reasoning_content"

_TOO_LARGE = re.compile(r"less|greater|large|exceed|range|at most|maximum|between|afford|[<>]", re.IGNORECASE)
_NUMBER = re.compile(r"(?<![\w.-])(?<!code': )(?<!status': )\d{2,9}(?![\w-])")
_EXCLUSIVE = re.compile(r"(\d{1,9}) \(exclusive\)")
_CALL_ID = re.compile(r"tool[ _]?(?:call|use)s?(?:\[\d+\]|\.\d+)?[ _.]?id", re.IGNORECASE)
_DEMANDED = re.compile(rf"missing `?{REASONING}|{REASONING}.{{0,40}}(?:is missing|passed back)", re.IGNORECASE)
_OTHER_CAUSE = re.compile(r"content[_ ](?:filter|policy|management)|moderation|safety", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Dialect:
    """The variant of the request format that one server accepts.

    Attributes:
        limits: the names under which the length limit is sent.
        cap: the greatest limit that the server accepts; 0 if none is known.
        usage: whether the usage is requested.
        schema: whether the schema of an answer is sent as ``response_format``.
        omitted: the unknown fields of earlier answers that are not sent back.
        short_ids: whether the ids of tool calls are replaced by ids of nine letters and digits.
        reasoning: whether `REASONING` is added to the earlier answers that lack it, such as those of another model.
        proven: whether the server has accepted `limits`.
        longest: the limit of one request; 0 for none. It is not remembered.
    """

    limits: tuple[str, ...] = LIMITS
    cap: int = 0
    usage: bool = True
    schema: bool = True
    omitted: frozenset[str] = frozenset()
    short_ids: bool = False
    reasoning: bool = False
    proven: bool = False
    longest: int = 0


class DialectNegotiation:
    """Chooses the dialect for each attempt at one request.

    Args:
        known: The dialect that the server has accepted before.
        longest: The length limit, or 0 for none.
        fields: The names of the unknown fields in the history.
        schema: Whether the request has a schema.

    Attributes:
        attempt: The dialect to send next.
        reason: The refusal to report. A refusal that a wrong guess has caused does not replace it.
    """

    def __init__(self, known: Dialect, longest: int, fields: frozenset[str], *, schema: bool) -> None:
        self.attempt = replace(known, longest=min(longest, known.cap or longest))
        self.reason = ""
        self._longest = longest
        self._fields = fields
        self._schema = schema
        self._tried: set[Dialect] = set()
        self._guesses: Iterator[Dialect] | None = None

    def accepted(self) -> Dialect:
        """What to remember after the server has accepted `attempt`."""
        return replace(self.attempt, proven=self.attempt.proven or self.attempt.longest > 0, longest=0)

    def refused(self, complaint: str, reason: str) -> bool:
        """Chooses the next attempt from the server's error body. Returns False if no other form can help."""
        self._tried.add(self.attempt)
        following = self._untried(self._corrections(complaint))
        if following is not None:
            self.reason, self._guesses = reason, None
        else:
            if self._guesses is None or (overflow_of(reason) and not overflow_of(self.reason)):
                self.reason, self._guesses = reason, self._guessed(self.attempt, complaint)
            following = self._untried(self._guesses)
        if following is None or len(self._tried) >= MOST_ATTEMPTS:
            return False
        self.attempt = following
        return True

    def _untried(self, attempts: Iterator[Dialect]) -> Dialect | None:
        return next((attempt for attempt in attempts if attempt not in self._tried), None)

    def _corrections(self, complaint: str) -> Iterator[Dialect]:
        """The forms without what the server has named."""
        sent = self.attempt
        overflow = overflow_of(complaint)
        if overflow and overflow.uncounted:
            yield replace(sent, longest=0)  # the rest of the context is less than the limit, and ends the answer
            return
        if overflow and (overflow.asked or not _names_cap(complaint, sent.longest)):
            if overflow.asked and 0 < (room := overflow.context - overflow.asked) < sent.longest:
                yield replace(sent, longest=room)
            return
        if sent.usage and ("stream_options" in complaint or "include_usage" in complaint):
            yield replace(sent, usage=False)
        if self._schema and sent.schema and ("response_format" in complaint or "schema" in complaint):
            yield replace(sent, schema=False)
        if _CALL_ID.search(complaint):
            yield replace(sent, short_ids=True)
        if _DEMANDED.search(complaint):
            yield replace(sent, reasoning=True, omitted=sent.omitted - {REASONING})
        elif sent.reasoning and REASONING in complaint:
            yield replace(sent, reasoning=False)
        if named := {name for name in self._fields - sent.omitted - {"content"} if re.search(_word(name), complaint)}:
            yield replace(sent, omitted=sent.omitted | named)
        if _names_cap(complaint, sent.longest):
            inclusive = _EXCLUSIVE.sub(lambda bound: str(int(bound[1]) - 1), complaint)
            lower = [number for number in map(int, _NUMBER.findall(inclusive)) if number < sent.longest]
            cap = max(lower, default=sent.longest // 2)
            lasting = lower and not (overflow and overflow.context) and "afford" not in complaint
            yield replace(sent, longest=max(cap, 1), cap=cap if lasting else sent.cap)
        elif sent.longest and (limits := [name for name in LIMITS if name in complaint]):
            for name in sorted(LIMITS, key=limits.__contains__):
                yield replace(sent, limits=(name,))

    def _guessed(self, sent: Dialect, complaint: str) -> Iterator[Dialect]:
        """The forms to try when the server has named nothing that agentbus added."""
        overflow = overflow_of(complaint)
        too_long = overflow and (overflow.uncounted or overflow.asked >= overflow.context > 0)
        if too_long or _OTHER_CAUSE.search(complaint):
            return
        if not overflow:
            if self._fields:
                yield replace(sent, omitted=sent.omitted | self._fields)
                yield replace(sent, omitted=sent.omitted - self._fields)  # an earlier guess may have been wrong
            if self._schema:
                yield replace(sent, schema=False)
            if sent.longest and not sent.proven:
                yield from (replace(sent, limits=(name,)) for name in LIMITS)
        yield from (replace(sent, longest=lower) for lower in (4096, 1024) if lower < sent.longest)
        if self._longest == LONGEST:  # the limit is the budget's, not the program's
            yield replace(sent, longest=0)


def _names_cap(complaint: str, longest: int) -> bool:
    """Whether the server says that the length limit is too large."""
    about_limit = re.search(rf"max\w*tokens|(?<!\d){longest}(?!\d)", complaint, re.IGNORECASE)
    return longest > 0 and about_limit is not None and _TOO_LARGE.search(complaint) is not None


def _word(name: str) -> str:
    return rf"(?<!\w){re.escape(name)}(?!\w)"


class ChatRequest:
    """One request to a model, whose body can be built in any `Dialect`.

    Args:
        messages: The history.
        offers: The tools.
        options: The caller's options.
        identity: Identifies the model. Only its own unknown fields are sent back to it.

    Attributes:
        fields: The names of those unknown fields.
        has_schema: Whether a schema can be sent. It is not sent with tools, because many servers then call no tool.
    """

    def __init__(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], options: Options, identity: str
    ) -> None:
        self._messages = messages
        self._extras = [Fields.decode(each.extra, identity) for each in messages]
        self._offers = offers
        self._options = options
        self.fields = frozenset(name for extra in self._extras if extra for name in extra.names)
        self.has_schema = options.schema is not None and not offers and "response_format" not in options.settings

    def body(self, dialect: Dialect) -> Form:
        """All fields except ``model`` and ``stream``."""
        pairs = zip(
            messages_of(list(_portable(self._messages, short_ids=dialect.short_ids))), self._extras, strict=True
        )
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


def _portable(messages: Sequence[Said], *, short_ids: bool) -> Iterator[Said]:
    """The history with a different id for each call, with valid names of tools, and without empty questions."""
    used: set[str] = {""}
    waiting: list[tuple[str, str]] = []  # the id that the model gave to each open call, and the id that is sent
    for each in messages:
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
