"""What a tool returned, as text for a model. Pure."""

from __future__ import annotations

from traceback import format_tb
from typing import Any

from google.protobuf import json_format
from google.protobuf.message import Message
from pydantic_core import to_json

from ...errors import said
from ...observability._tracebacks import traced
from .._chat_values import Offer

SECRET = "(secret)"
"""Stands for what is neither shown nor logged."""


LONGEST = 32_768
"""Characters of a result that a model gets at most."""


class Failed(str):
    """Why a call has no result, as text for the model."""

    __slots__ = ()


def text_of(value: Any) -> str:
    """A text as it is, and all else in JSON; ``Done.`` for None. At most `LONGEST` characters.

    Raises:
        ValueError: JSON can't say the value.
    """
    return "Done." if value is None else cut(whole_text_of(value))


def whole_text_of(value: Any) -> str:
    """A text as it is, and all else in JSON. Raises `ValueError` as `text_of`."""
    return value if isinstance(value, str) else to_json(value, fallback=_plain, bytes_mode="base64").decode()


def _plain(value: Any) -> Any:
    if isinstance(value, Message):
        return json_format.MessageToDict(value, preserving_proto_field_name=True)
    raise ValueError(f"the result has a {type(value).__name__}, which JSON can't say: return text or a dataclass")


def cut(text: str) -> str:
    """At most `LONGEST` characters, with a mark where the rest was left out."""
    if len(text) > LONGEST:
        mark = f"\n[cut here: the whole result has {len(text)} characters]"
        text = text[: LONGEST - len(mark)] + mark
    return text.encode("utf-8", "replace").decode()  # without lone surrogates, which no message can carry


def has_secrets(offer: Offer) -> bool:
    """Whether a tool takes a secret, by the schema of its arguments."""
    return "'writeOnly': True" in str(offer.schema)


def worded(error: BaseException, *, secret: bool) -> str:
    """An error's type and text for a log."""
    return f"{type(error).__name__}: {SECRET if secret else said(error)}"


def placed(error: BaseException, *, secret: bool) -> dict[str, Any]:
    """What is logged of where an error happened: see `traced`. Of a secret one only the lines of code."""
    return {"exception": "".join(format_tb(error.__traceback__)).rstrip()} if secret else traced(error)
