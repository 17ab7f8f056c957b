"""Recognizes the refusal of a request that exceeds the model's context. Pure.

Servers share no code for this error, so their messages have to be read. This module is the only place that does so.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

_OVERFLOW = re.compile(
    r"context[ _-]?(?:length|size|window|limit)|maximum (?:context|model|prompt|sequence) length|max_model_len"
    r"|(?:prompt|input|messages?|conversation) (?:is |are )?too (?:long|large)|request too large"
    r"|too many (?:\w+ )?tokens|input token count|`inputs` (?:tokens|must)|input length"
    r"|reduce the length|token limit|request_too_large|(?:prompt|input|request) (?:token count of \d+ )?exceeds"
    r" (?:the )?(?:max|limit)|max_tokens must be at least 1, got (?:-|0)",
    re.IGNORECASE,
)
_FIELD_REFUSED = "extra_forbidden"  # such an error quotes the field's value, which may contain any words
_UNCOUNTED = re.compile(r"at least \d+ input tokens|you passed \d+ input|contains \d+ characters", re.IGNORECASE)
_CONTEXT = re.compile(
    r"(?:(?:context|model|prompt|sequence) (?:length|size|window|limit)(?: is| of)?(?: only)?:?|n_ctx'?:|tokens >"
    r"|tokens allowed|must be <=|model token limit:|input length should be \[1,) \(?(\d{2,9})"
    r"|(\d{2,9}) maximum context",
    re.IGNORECASE,
)
_ASKED = re.compile(
    r"(\d{1,9}) (?:in the messages|in your prompt|input tokens|`inputs` tokens)|(?:n_prompt_tokens'?:|too long:"
    r"|messages (?:have|resulted in)|(?:prompt|request) contains|token count|request) \(?(\d{1,9})",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class ContextOverflow:
    """What a server says about a request that does not fit.

    Attributes:
        context: tokens of the model's context; 0 if the server did not state them.
        asked: tokens of the refused question; 0 if the server did not state them.
        uncounted: whether the server stopped counting when the question and the length limit together exceeded the
            context. The number that it states is then only a lower bound, so `asked` is 0.
    """

    context: int
    asked: int
    uncounted: bool = False


def overflow_of(refusal: str) -> ContextOverflow | None:
    """What a server's message says about an overflow, or None if it reports something else."""
    if not _OVERFLOW.search(refusal) or _FIELD_REFUSED in refusal:
        return None
    refusal = re.sub(r"(?<=\d),(?=\d{3})", "", refusal)
    if _UNCOUNTED.search(refusal):
        return ContextOverflow(_number(_CONTEXT, refusal), 0, uncounted=True)
    return ContextOverflow(_number(_CONTEXT, refusal), _number(_ASKED, refusal))


def _number(pattern: re.Pattern[str], text: str) -> int:
    found = pattern.search(text)
    return int(found[1] or found[2]) if found else 0
