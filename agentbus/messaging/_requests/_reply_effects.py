"""Carries what a reply says about the effects of its handler to the code that has made the call."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum, auto


class ReplyEffect(Enum):
    """What the handler of a request has done."""

    POSSIBLE = auto()
    """It has had an effect, or the reply does not say."""
    NONE = auto()
    """It has had no effect, and has left no receipt."""
    READ_ONLY = auto()
    """It never has an effect, so each attempt of the caller asks it again."""


@dataclass(slots=True)
class EffectReport:
    """Receives the `ReplyEffect` of one call, before the call returns its reply or raises its error."""

    effect: ReplyEffect = ReplyEffect.POSSIBLE


EFFECT_REPORT: ContextVar[EffectReport | None] = ContextVar("agentbus_effect_report", default=None)
"""The report of the call that is made in this context."""
