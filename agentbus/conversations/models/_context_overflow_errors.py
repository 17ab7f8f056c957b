"""Classifies the errors of model servers, for `Model` and for hosted agents. Pure.

The HTTP status decides first. Servers share no code for a request that exceeds the model's context, so the messages of
refusals have to be read too. This module is the only place that does so.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ...errors import ModelFailed, ModelRefused, ModelUnavailable
from .._outages import causes

NEGOTIABLE = (400, 402, 413, 422)
"""The statuses with which servers refuse a field of a request, or its value."""

_OVERFLOW = re.compile(
    r"context[ _-]?(?:length|size|window|limit)|maximum (?:context|model|prompt|sequence) length|max_model_len"
    r"|(?:prompt|input|messages?|conversation) (?:is |are )?too (?:long|large)|request too large"
    r"|too many (?:\w+ )?tokens|input token count|`inputs` (?:tokens|must)|input length"
    r"|reduce the length|token limit|request_too_large|(?:prompt|input|request) (?:token count of \d+ )?exceeds"
    r" (?:the )?(?:max|limit)|max_tokens must be at least 1, got (?:-|0)",
    re.IGNORECASE,
)
_RATE_LIMIT = re.compile(r"rate[ _-]?limit|tokens per (?:min|hour|day)|throttl|please wait", re.IGNORECASE)
_UNSUPPORTED = re.compile(r"not support|unsupported|requires --jinja", re.IGNORECASE)
_RESPONSES_API = re.compile(
    r"v1/responses(?![\w/])|responses (?:api|endpoint)|not a chat model|OperationNotSupported", re.IGNORECASE
)
_OVERLOAD_CODE = re.compile(
    r"overload|unavailable|rate_limit|too_many_requests|slow_down|no_capacity|resource_exhausted|server_error"
    r"|^(?:408|429|5\d\d)$",
    re.IGNORECASE,
)
_REJECTION_CODE = re.compile(r"invalid|unsupported|image|policy|mismatch|not_found|insufficient_quota")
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


def failure_type(status: int | None, code: object, text: str) -> type[ModelFailed]:
    """Return `ModelUnavailable` if repeating the request can help, and otherwise `ModelRefused`."""
    if status is None or status < 400:
        return ModelRefused if overflow_of(text) else ModelUnavailable
    if code == "insufficient_quota" or (status == 500 and (overflow_of(text) or _UNSUPPORTED.search(text))):
        return ModelRefused
    return ModelUnavailable if status in (408, 409, 429) or status >= 500 else ModelRefused


def needs_responses_api(refusal: str) -> bool:
    """Return whether a refusal says that the model needs another endpoint. Only Azure's error has a code for that."""
    return _RESPONSES_API.search(refusal) is not None and _FIELD_REFUSED not in refusal


def is_overload(error: Mapping[str, Any]) -> bool:
    """Return whether an error event of a stream stands for an HTTP status that would be retried."""
    codes = [str(error.get(name)) for name in ("code", "type", "status")]
    if "insufficient_quota" in codes:
        return False
    return any(map(_OVERLOAD_CODE.search, codes)) or "overloaded" in str(error.get("message")).lower()


def is_rejection(error: Mapping[str, Any]) -> bool:
    """Return whether an error event of the Responses API would occur again if the request were repeated."""
    return any(_REJECTION_CODE.search(str(error.get(name))) for name in ("code", "type"))


def overflow_in(error: BaseException) -> ContextOverflow | None:
    """Return the overflow that an error reports. The message counts only if the status allows an overflow."""
    status = status_of(error)
    return overflow_of(str(error)) if status is None or status < 400 or status in (*NEGOTIABLE, 500) else None


def status_of(error: BaseException) -> int | None:
    """Return the HTTP status of an error or of its cause, in the places where the providers' clients keep it."""
    for each in causes(error):
        response: Any = getattr(each, "response", None)
        found: list[Any] = [getattr(each, "status_code", None), getattr(response, "status_code", None)]
        if hasattr(response, "get"):
            found.append(response.get("ResponseMetadata", {}).get("HTTPStatusCode"))
        if status := next((value for value in found if isinstance(value, int)), None):
            return status
    return None


def overflow_of(refusal: str) -> ContextOverflow | None:
    """What a server's message says about an overflow, or None if it reports something else."""
    if not _OVERFLOW.search(refusal) or _FIELD_REFUSED in refusal or _RATE_LIMIT.search(refusal):
        return None
    refusal = re.sub(r"(?<=\d),(?=\d{3})", "", refusal)
    if _UNCOUNTED.search(refusal):
        return ContextOverflow(_number(_CONTEXT, refusal), 0, uncounted=True)
    return ContextOverflow(_number(_CONTEXT, refusal), _number(_ASKED, refusal))


def _number(pattern: re.Pattern[str], text: str) -> int:
    found = pattern.search(text)
    return int(found[1] or found[2]) if found else 0
