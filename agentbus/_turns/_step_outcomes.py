"""Stores the results and errors of an application's steps together with their classes. Does no I/O.

A result that `encode_outcome` accepts keeps that form, whatever the function's annotation says, because programs rely
on its conversions.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from itertools import chain, islice
from typing import Any

from ..agents._repetition._call_arguments import CallSource
from ..errors import CheckpointInvalid
from ._codec import StepOutcome, decode_outcome, encode_outcome
from ._declared_classes import DeclaredClasses, needs_declaration
from ._error_classes import describe_error, restore_error
from ._renamed_fields import misread_outcome, with_fields
from ._tagged_values import from_tagged, to_tagged

_SAMPLED_VALUES = 64
"""The search for lost classes checks only this many values, so that its cost does not depend on the result's size."""
_JSON_CLASSES = (str, int, float, bool, type(None), list, dict)


class ChangedResultType(CheckpointInvalid):
    """The classes of this release do not fit a stored result."""


def encode_typed(value: Any, source: CallSource) -> bytes:
    """Encode the result or the error of a call. Raises `TypeError` if the result cannot be stored."""
    try:
        outcome = encode_outcome(value)
    except TypeError:
        return with_fields(_encode_tagged(value, source), value)
    if isinstance(value, BaseException):
        description = describe_error(value, decode_outcome(outcome, "a step"))
        return outcome + StepOutcome(error_class=description).SerializeToString()
    return with_fields(outcome, value)


def _encode_tagged(value: Any, source: CallSource) -> bytes:
    try:
        declared = DeclaredClasses.of_call(*source)
        text = json.dumps(to_tagged(value, declared), separators=(",", ":"))
        from_tagged(json.loads(text), declared)  # An unreadable result would fail every replay.
    except RecursionError:
        raise TypeError(
            "the result of a step cannot be stored, because it contains itself or is nested too deeply"
        ) from None
    except Exception as error:
        raise TypeError(f"the result of a step cannot be stored: {error}") from None
    return StepOutcome(tagged=text).SerializeToString()


def lost_result_class(value: Any, outcome: bytes, source: CallSource) -> str | None:
    """Return the name of a declared class, such as a `StrEnum`, that a result has lost by being stored as JSON."""
    values: list[Any] = [value]
    for each in values:
        kind: Any = each.__class__
        if kind not in _JSON_CLASSES and needs_declaration(kind):
            if not StepOutcome.FromString(outcome).HasField("json"):
                return None
            with suppress(Exception):  # A broken annotation must not fail a step that does not need it.
                if kind in DeclaredClasses.of_call(*source).classes:
                    return kind.__name__
        if issubclass(kind, list | tuple | dict):
            members = chain[Any].from_iterable(each.items()) if issubclass(kind, dict) else each
            values.extend(islice(members, _SAMPLED_VALUES - len(values)))
    return None


def decode_typed(
    outcome: bytes, what: str, source: CallSource, original: BaseException | None, on_lost: Callable[[str], None]
) -> Any:
    """Like `decode_outcome`, but may raise `ChangedResultType`. `restore_error` describes the last two arguments."""
    if refusal := misread_outcome(outcome):
        raise ChangedResultType(
            f"the stored result of {what} does not fit this release, because {refusal.cause}. {refusal.remedy}"
        )
    value = decode_outcome(outcome, what)
    stored = StepOutcome.FromString(outcome)
    if stored.error_class:
        return restore_error(value, stored.error_class, original, on_lost)
    try:
        return from_tagged(value, DeclaredClasses.of_call(*source)) if stored.HasField("tagged") else value
    except Exception as error:
        raise ChangedResultType(
            f"the stored result of {what} does not fit this release: {error}. Keep the result's classes compatible "
            "until their turns have ended"
        ) from error
