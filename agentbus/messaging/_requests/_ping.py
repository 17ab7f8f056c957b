"""Pings: empty requests that check whether an agent's node is subscribed and has read all earlier messages."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Protocol

from google.protobuf.message import DecodeError

from ...errors import AgentBusError
from .._encoding._serialization import FAILURE_TYPE, Pace, as_error
from ._request_call import RequestCall


class PingListener(Protocol):
    """Receives the outcome of a ping."""

    def answered(self, call: PingCall, error: AgentBusError | None) -> None:
        """The ping has ended, with a reply or with `error`."""
        ...


class PingCall(RequestCall):
    """The call of a ping. Its attributes hold the values of the reply.

    Attributes:
        uptime_s: The seconds for which the replying node has been running; 0 if unknown.
        accepts_resends: Whether the agent accepts the resends of `_resending_call`.
        receipts: The requests for which the agent keeps receipts; None if unknown.
        split_types: The types of requests that the agent does not want in shared frames; see `_frame_sharing`.
    """

    __slots__ = ("_asker", "accepts_resends", "receipts", "split_types", "uptime_s")

    def __init__(
        self, future: asyncio.Future[tuple[str, bytes]], to: str, asker: PingListener, timeout_s: float
    ) -> None:
        super().__init__(future, f"a ping to {to!r}", timeout_s, to)
        self._asker = asker
        self.uptime_s = 0.0
        self.accepts_resends = False
        self.receipts: Pace.Receipts | None = None
        self.split_types: list[str] = []

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        if kind == FAILURE_TYPE:
            self._end(as_error(payload))
            return
        with suppress(DecodeError, UnicodeDecodeError):
            reply = Pace.FromString(payload)
            self.uptime_s = reply.uptime_s
            self.accepts_resends = reply.accepts_resends
            self.receipts = reply.receipts if reply.HasField("receipts") else None
            self.split_types = reply.split_types[:]
        self._end(None)

    def fail(self, error: AgentBusError) -> None:
        self._end(error)

    def _end(self, error: AgentBusError | None) -> None:
        if not self.future.done():
            self.future.set_result(("", b""))
            self._asker.answered(self, error)
