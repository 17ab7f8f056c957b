"""Orders the concurrent `receive` calls of one run of a turn's handler.

Each call reads only the signals of its own type. After downtime, several calls can have a signal or a timeout, and the
fastest read would win. A call therefore returns only when no other open call has an earlier outcome, so the handler
sees what it would have seen if a host had been running.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf

from google.protobuf.message import Message

from ._signal_mailbox import StoredSignal


@dataclass(slots=True, eq=False)
class OpenReceive:
    """A `receive` that has not returned.

    Attributes:
        due_s: Its deadline while it waits. It is None while the call starts, replays or stores its outcome.
    """

    kind: type[Message]
    sender: str | None
    due_s: float | None = None


class SignalRace:
    """The open calls of one run.

    Args:
        peek: Returns the signal that a call would receive by a deadline, without taking it.

    Attributes:
        changed: Is set and replaced whenever a call starts to wait, takes an outcome or ends.
    """

    def __init__(self, peek: Callable[[OpenReceive, float], Awaitable[StoredSignal | None]]) -> None:
        self._peek = peek
        self._calls: list[OpenReceive] = []
        self.changed = asyncio.Event()

    @contextmanager
    def entered(self, kind: type[Message], sender: str | None) -> Generator[OpenReceive]:
        """Enclose a call from its start until it returns to the handler."""
        call = OpenReceive(kind, sender)
        self._calls.append(call)
        try:
            yield call
        finally:
            self._calls.remove(call)
            self.set_deadline(call, None)

    def set_deadline(self, call: OpenReceive, due_s: float | None) -> None:
        """Change `OpenReceive.due_s`, and let the other calls check their order again."""
        call.due_s = due_s
        self.changed.set()
        self.changed = asyncio.Event()

    async def is_first(self, call: OpenReceive, signal: StoredSignal | None) -> bool:
        """Return whether a call's signal, or else its timeout, is known to precede the outcomes of all other calls."""
        assert call.due_s is not None
        time_s, sequence = (call.due_s, inf) if signal is None else (signal.stored_s, signal.sequence)
        rivals = [each for each in self._calls if each is not call]
        if any(each.due_s is None or each.due_s < time_s for each in rivals):
            return False
        for rival in rivals:
            if (rival.kind, rival.sender) != (call.kind, call.sender):
                other = await self._peek(rival, time_s)
                if other is not None and (other.stored_s, other.sequence) < (time_s, sequence):
                    return False
        return True
