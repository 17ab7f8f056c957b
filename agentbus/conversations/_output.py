"""Structured output: describes a type to the model, and validates the answer against it. Pure."""

from __future__ import annotations

import json
import re
from typing import Any, Generic, TypeVar

from pydantic import PydanticUserError, TypeAdapter, ValidationError

from .._validation import shown
from ..errors import DefinitionError
from ..messaging._serialization import clip
from .tools._protobuf_schema import readable

T = TypeVar("T")

ATTEMPTS = 3
"""Answers that a model may give before one must be valid."""
_THOUGHTS = re.compile(r"\A\s*<think>.*?</think>", re.DOTALL)
_FENCED = re.compile(r"```(?:json)?(.*?)```", re.DOTALL | re.IGNORECASE)


class Output(Generic[T]):
    """The type of an answer.

    Attributes:
        schema: its JSON Schema, if that describes an object. Servers enforce no other schemas.
        instructions: tell the model what to write. Many servers do not show the schema to the model.

    Raises:
        DefinitionError: JSON cannot describe the type.
    """

    def __init__(self, kind: type[T]) -> None:
        try:
            self._adapter = TypeAdapter[T](readable(kind))
            schema: dict[str, Any] = self._adapter.json_schema()
        except (PydanticUserError, TypeError, AttributeError, NameError, SyntaxError) as error:
            raise DefinitionError(
                f"output={shown(kind)} has no JSON Schema. Pass a pydantic model, a dataclass or a Message class"
            ) from error
        self.schema = schema if schema.get("type") == "object" else None
        self.instructions = f"Answer with JSON only. It must match this JSON Schema:\n{json.dumps(schema)}"

    def read(self, answer: str) -> T:
        """The value in an answer. Raises `ValueError` with a message for the model."""
        try:
            return self._adapter.validate_json(_json_in(answer))
        except ValidationError as error:
            faults = (
                f"{'.'.join(map(str, each['loc'])) or 'the answer'}: {each['msg']}" for each in error.errors()[:10]
            )
            raise ValueError(clip("; ".join(faults), 2000)) from None


def _json_in(answer: str) -> str:
    """The JSON without the thoughts, code fences and sentences that models put around it."""
    text = _THOUGHTS.sub("", answer).strip()
    fenced = _FENCED.search(text)
    for candidate in (text, fenced[1] if fenced else "", text[text.find("{") : text.rfind("}") + 1]):
        try:
            json.loads(candidate)
        except (ValueError, RecursionError):
            continue
        return candidate
    return text
