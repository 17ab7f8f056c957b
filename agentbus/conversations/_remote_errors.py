"""Restores the types of model errors that come from another node or from the journal of a turn."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from ..errors import (
    AgentBusError,
    AnswerBroken,
    AnswerCutOff,
    AnswerFiltered,
    HandlerFailed,
    ModelFailed,
    ModelRefused,
    ModelUnavailable,
    NotRecorded,
)
from .sessions import SessionFull


class AnswerInvalid(ModelFailed):
    """`Model.ask` made three attempts, but none of the model's answers was a valid value of the `output` type.

    Remedy:
        The message contains the last validation error. Describe the fields, simplify the type, or use a larger model.
    """


_MODELS = (ModelFailed, ModelUnavailable, ModelRefused, AnswerBroken, AnswerCutOff, AnswerFiltered, NotRecorded)
KINDS: dict[str, type[AgentBusError]] = {kind.__name__: kind for kind in (*_MODELS, AnswerInvalid, SessionFull)}


@contextmanager
def own_errors() -> Generator[None]:
    """Re-raise a `HandlerFailed` from the block as the original model error."""
    try:
        yield
    except HandlerFailed as error:
        if isinstance(error.__cause__, AgentBusError) and type(error.__cause__).__name__ == error.error_type:
            raise error.__cause__ from None  # a step of this process has raised it
        kind = KINDS.get(error.error_type)
        if kind is None:
            raise
        raise kind(error.text) from error
