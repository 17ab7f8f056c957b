"""Converts tool results to text for the model, and redacts tool errors for the log. Pure.

If a tool has a secret argument, such as pydantic's `SecretStr`, its error messages may contain the secret. They are
therefore not logged.
"""

from __future__ import annotations

from traceback import format_tb
from typing import Any, Self

from google.protobuf import json_format
from google.protobuf.message import Message
from pydantic_core import to_json

from ..._lowlevel import traced
from ...errors import error_text
from .._chat_types import ToolDefinition

SECRET = "(secret)"
"""Replaces a value that must not be shown or logged."""


LONGEST = 32_768
"""Maximum characters of a result that a model receives."""


class FailureText(str):
    """A tool result that explains to the model why the call failed.

    Attributes:
        is_internal: Whether the text quotes an unexpected exception, which a gateway's clients must not see.
    """

    is_internal = False

    def internal(self, is_internal: bool = True) -> Self:
        self.is_internal = is_internal
        return self


class NotCalledText(FailureText):
    """A failure that occurred before the tool's function could run."""

    __slots__ = ()


class UnknownOutcomeText(FailureText):
    """A failure, such as a timeout, after which the tool may have taken effect."""

    __slots__ = ()


class StillRunningText(UnknownOutcomeText):
    """The timeout of a blocking tool, whose thread cannot be cancelled."""

    __slots__ = ()


class InconclusiveText(FailureText):
    """A failure, such as the HTTP status 409, that does not reveal the outcome of an earlier attempt."""

    __slots__ = ()


class StructuredText(str):
    """A tool result for a model, whose `data` holds the structured content as JSON, for programs."""

    data = ""


def result_of(value: Any) -> str:
    """Return a string unchanged, ``Done.`` for None, and any other value as JSON.

    Raises:
        ValueError: The value cannot be converted to JSON.
    """
    return "Done." if value is None else whole_text_of(value)


def whole_text_of(value: Any) -> str:
    """Return a string unchanged, and any other value as JSON. Raises `ValueError` as `result_of` does."""
    return value if isinstance(value, str) else to_json(value, fallback=_plain, bytes_mode="base64").decode()


def _plain(value: Any) -> Any:
    if isinstance(value, Message):
        return json_format.MessageToDict(value, preserving_proto_field_name=True)
    raise ValueError(
        f"the result contains a {type(value).__name__}, which cannot be converted to JSON. Return text or a dataclass"
    )


def cut(text: str) -> str:
    """At most `LONGEST` characters, with a mark where the rest was left out."""
    if len(text) > LONGEST:
        mark = f"\n[cut here: the whole result has {len(text)} characters]"
        text = text[: LONGEST - len(mark)] + mark
    return text.encode("utf-8", "replace").decode()  # without lone surrogates, which no message can carry


def has_secrets(offer: ToolDefinition) -> bool:
    """Return whether the schema of a tool has a secret argument."""
    return "'writeOnly': True" in str(offer.schema)


def redacted_error(error: BaseException, *, secret: bool) -> str:
    """An error's type and text for a log."""
    return f"{type(error).__name__}: {SECRET if secret else error_text(error)}"


def traceback_fields(error: BaseException, *, secret: bool) -> dict[str, Any]:
    """Return the log fields for an error's traceback (see `traced`). With `secret`, they have only the code lines."""
    return {"exception": "".join(format_tb(error.__traceback__)).rstrip()} if secret else traced(error)
