"""Who has asked what lately: an answer on its way says only the number of its request. Pure."""

from __future__ import annotations

from typing import NamedTuple

from ._model import Record

KEPT = 8192
"""Requests that are remembered at least, when there were so many."""


class Asker(NamedTuple):
    """What is known of a request.

    Attributes:
        name: its sender; empty if the request was not recorded.
        id: its id, which lacks an unknown sender's name.
        first: the id of the first message of its chain; empty if it is not known.
    """

    name: str
    id: str
    first: str


class Askers:
    """The senders of a node's latest requests."""

    def __init__(self) -> None:
        self._old: dict[str, Asker] = {}
        self._new: dict[str, Asker] = {}

    def add(self, record: Record) -> None:
        """Remembers the message of a record of kind `received`."""
        if len(self._new) >= KEPT:
            self._old, self._new = self._new, {}
        own = record.message_id
        self._new[own[len(record.peer) :]] = Asker(record.peer, own, record.first or own)

    def of(self, inbox: str, number: int) -> Asker:
        """The request with that number whose answer goes to that inbox."""
        try:
            own = f":{int(inbox.rpartition('.')[2], 16)}:{number}"
        except ValueError:
            return Asker("", "", "")
        return self._new.get(own) or self._old.get(own) or Asker("", own, "")
