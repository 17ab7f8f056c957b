"""Pings: empty requests that check whether an agent's node is subscribed and has read all earlier messages."""

from __future__ import annotations

import asyncio
from typing import Protocol

from ..errors import AgentBusError
from ._request_call import RequestCall
from ._serialization import FAILURE_TYPE


class PingListener(Protocol):
    """Asks an agent's node for a sign."""

    def check_no_more(self) -> None:
        """The agent's node is of an earlier release. `answered` follows."""
        ...

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """The sign has come, or never will."""
        ...


class PingCall(RequestCall):
    """Asks for a sign. Everything that comes in answer is one: an older node knows no `Pace`, and says so."""

    __slots__ = ("_asker",)

    def __init__(
        self, future: asyncio.Future[tuple[str, bytes]], to: str, asker: PingListener, timeout_s: float
    ) -> None:
        super().__init__(future, f"what is sent to {to!r}", timeout_s, to)
        self._asker = asker

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        if kind == FAILURE_TYPE:
            self._asker.check_no_more()
        self._end(None)

    def fail(self, error: AgentBusError) -> None:
        self._end(error)

    def _end(self, error: AgentBusError | None) -> None:
        if not self.future.done():
            self.future.set_result(("", b""))
            self._asker.answered(self, error)
