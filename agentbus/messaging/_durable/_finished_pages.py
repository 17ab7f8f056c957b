"""The stored lists of the events that a consumer has finished behind an unfinished event.

The broker reports only the sequence number up to which all events of a consumer are acknowledged. An event that keeps
failing, or a turn that sleeps, would therefore keep all later events in the log. The workers list those later events
in pages, on ``{realm}.seen.{node}.finished.{consumer}.{id}``. A lost page costs space until the older event has ended.

A page gives a member no new power, because any member that can write it can also acknowledge the events.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from itertools import accumulate, pairwise
from typing import NamedTuple

PAGE_EVENTS = 4096


class FinishedPage(NamedTuple):
    """The sorted sequence numbers of finished events, and `DetailedPosition.created` of their consumer."""

    created: str
    sequences: list[int]

    def encode(self) -> bytes:
        steps = [later - earlier for earlier, later in pairwise([0, *self.sequences])]
        return json.dumps([self.created, steps], separators=(",", ":")).encode()

    @classmethod
    def decode(cls, body: bytes) -> FinishedPage:
        """Parse a page. Any member can write one, so a malformed page counts as empty."""
        with suppress(ValueError, TypeError, OverflowError, RecursionError):
            created, steps = json.loads(body)
            return cls.of(str(created), accumulate(map(int, steps)))
        return cls("", [])

    @classmethod
    def of(cls, created: str, sequences: Iterable[int]) -> FinishedPage:
        return cls(created, sorted({each for each in sequences if each > 0}))


def page_subject(realm: str, node: str = "*", consumer: str = "*", page: str = "*") -> str:
    return f"{realm}.seen.{node}.finished.{consumer}.{page}"
