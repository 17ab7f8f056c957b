"""Reads the timelines of turns and keys, and retries or dismisses failed turns, for the dashboard."""

from __future__ import annotations

from .._turns._failed_turns import dismiss
from .._turns._manual_retry import request_retry
from .._turns._retry_links import latest_retry
from .._turns._summaries import UNFINISHED, TurnSummary
from .._turns._turn_lookup import FoundTurn
from ..agents._repetition._model import Resolution
from ..entities._events import KEY_HEADER
from ..entities._model import checked_key
from ..entities._timeline import KeyTimeline, has_failed
from ..storage._timelines._messages import Pools, UnparsedMessage

__all__ = [
    "KEY_HEADER",
    "UNFINISHED",
    "FoundTurn",
    "KeyTimeline",
    "Pools",
    "Resolution",
    "TurnSummary",
    "UnparsedMessage",
    "checked_key",
    "dismiss",
    "has_failed",
    "latest_retry",
    "request_retry",
]
