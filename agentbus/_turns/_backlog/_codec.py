"""The stored record of a queued turn."""

from __future__ import annotations

from ..._support._line import Rank
from ...wire.v1.turn_backlog_pb2 import QueuedEvent
from .._codec import LimitPlace

__all__ = ["QueuedEvent", "rank_in"]


def rank_in(record: QueuedEvent | LimitPlace) -> Rank:
    """Return the rank with which a turn waits for a slot, or for a limit."""
    return Rank(record.priority, record.tenant, record.sender)
