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
    r"|reduce the length|token limit",
    re.IGNORECASE,
)
_CONTEXT = re.compile(
    r"(?:(?:context|model|prompt|sequence) (?:length|size|window|limit)(?: is| of)?(?: only)?|n_ctx'?:|tokens >"
    r"|tokens allowed|must be <=) \(?(\d{2,9})|(\d{2,9}) maximum context",
    re.IGNORECASE,
)
_ASKED = re.compile(
    r"(\d{1,9}) (?:in the messages|in your prompt|input tokens|`inputs` tokens)|(?:n_prompt_tokens'?:|too long:"
    r"|messages (?:have|resulted in)|(?:prompt|request) contains|token count|request) \(?(\d{1,9})",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Overflow:
    """The tokens of the model's context and of the refused question. Each is 0 if the server did not state it."""

    context: int
    asked: int


def overflow_of(refusal: str) -> Overflow | None:
    """What a server's message says about an overflow, or None if it reports something else."""
    if not _OVERFLOW.search(refusal):
        return None
    refusal = re.sub(r"(?<=\d),(?=\d{3})", "", refusal)
    return Overflow(_number(_CONTEXT, refusal), _number(_ASKED, refusal))


def _number(pattern: re.Pattern[str], text: str) -> int:
    found = pattern.search(text)
    return int(found[1] or found[2]) if found else 0
