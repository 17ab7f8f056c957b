"""Holds back the messages and timers of an agent that has started, but is still rebuilding its state.

A start hook cannot wait for that state, because it would delay the node's other agents, which may be needed to rebuild
it. Nor can the handlers wait, because they would use up deadlines and attempts, and count as stuck. The messages
therefore stay in their mailboxes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class StartGate:
    """A gate that is closed at first, and opens once.

    Args:
        activity: What the agent is doing, such as "is reading its log". ``/readyz`` shows it.
        changed: Called when the gate opens or its `refusal` changes.

    Attributes:
        refusal: Why requests fail with `Busy`. While it is empty, they wait.
    """

    def __init__(self, activity: str, changed: Callable[[], None]) -> None:
        self.activity = activity
        self.refusal = ""
        self.opened = asyncio.Event()
        self._changed = changed

    def refuse(self, why: str) -> None:
        """Set `refusal`, which also applies to the requests that are waiting."""
        if why != self.refusal:
            self.refusal = why
            self._changed()

    def open(self) -> None:
        """Let the handlers and timers run."""
        self.opened.set()
        self._changed()
