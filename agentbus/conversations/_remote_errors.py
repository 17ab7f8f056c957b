"""Errors of models, and how they get their type back when they come from another node or from a turn's journal."""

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
    """The model's answer is not a valid value of the type that `Model.ask` was given as `output`, in three attempts.

    Remedy:
        The message contains the last validation error. Describe the fields, simplify the type, or use a larger model.
    """


_MODELS = (ModelFailed, ModelUnavailable, ModelRefused, AnswerBroken, AnswerCutOff, AnswerFiltered, NotRecorded)
KINDS: dict[str, type[AgentBusError]] = {kind.__name__: kind for kind in (*_MODELS, AnswerInvalid, SessionFull)}


@contextmanager
def own_errors() -> Generator[None, None, None]:
    """Gives errors that the block raises their own type again."""
    try:
        yield
    except HandlerFailed as error:
        if isinstance(error.__cause__, AgentBusError) and type(error.__cause__).__name__ == error.error_type:
            raise error.__cause__ from None  # a step of this process has raised it
        kind = KINDS.get(error.error_type)
        if kind is None:
            raise
        raise kind(error.text) from error
