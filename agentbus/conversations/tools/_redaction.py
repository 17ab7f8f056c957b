"""What is logged of a tool's errors. If the tool has a secret argument, such as pydantic's `SecretStr`, their texts may
have the secret, and are left out."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from traceback import format_tb
from typing import Any

from ...errors import said
from ...observability._tracebacks import traced
from .._chat_values import Offer
from ._approvals import Approval

SECRET = "(secret)"
"""Stands for what is neither shown nor logged."""


def has_secrets(offer: Offer) -> bool:
    """Whether a tool takes a secret, by the schema of its arguments."""
    return "'writeOnly': True" in str(offer.schema)


def worded(error: BaseException, *, secret: bool) -> str:
    """An error's type and text for a log."""
    return f"{type(error).__name__}: {SECRET if secret else said(error)}"


def placed(error: BaseException, *, secret: bool) -> dict[str, Any]:
    """What is logged of where an error happened: see `traced`. Of a secret one only the lines of code."""
    return {"exception": "".join(format_tb(error.__traceback__)).rstrip()} if secret else traced(error)


def discreet(approval: Approval) -> Approval:
    """The same approval. If its `when` fails, the error has no text: it is logged."""
    when = approval.when
    return approval if when is None else replace(approval, when=_quiet(when))


def _quiet(when: Callable[[Any], object]) -> Callable[[Any], object]:
    def ask(call: Any) -> object:
        try:
            return when(call)
        except Exception as error:
            raise RuntimeError(worded(error, secret=True)) from None

    return ask
