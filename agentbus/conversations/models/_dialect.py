"""Finds the form of a request that a server accepts. Pure.

agentbus adds fields to a request that the program did not ask for: a length limit, a request for the usage, a schema,
and the unknown fields of earlier answers. Servers disagree about each of them, and none may cause a refusal. So a
refused request is sent again in another form. If the server names the field, that field is changed. Otherwise the
likely causes are tried one by one. A form is remembered only when the server has accepted it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace

from ._overflow import overflow_of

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
    """A form of requests.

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


class Negotiation:
    """The attempts at one request.

    Args:
        known: what the server has accepted before.
        longest: the length limit; 0 for none.
        fields: the names of the unknown fields in the history.
        schema: whether the request has a schema.

    Attributes:
        attempt: the form to send next.
        reason: the refusal to report. A refusal that a wrong guess has caused does not replace it.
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
