"""Receives the winning bidder's reply to an award, as one message or as a stream, and passes the reply to the buyer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from ..errors import AgentBusError, Busy, NoResponders
from ..messaging._encoding._serialization import FAILURE_TYPE, as_error, is_rejected
from ..messaging._ports._reply_stream_reader import ChunkQueue, Item, StreamingCall
from ..messaging._requests._pending_calls import RequestCall
from ..messaging._requests._request_call import Responder
from ._terms import name_of


class Buyer(Protocol):
    """The methods of `Delegation` that handle the replies of winners."""

    def replied(self, bidder: str) -> None: ...

    def performed(self, bidder: str, kind: str, payload: bytes) -> None: ...

    def job_started(self, holder: str) -> None: ...

    def winner_is_alive(self, winner: str) -> None: ...

    def failed(self, bidder: str, error: AgentBusError) -> None: ...

    def first_chunk(self, bidder: str, kind: str | None, chunk: bytes | AgentBusError | None, /) -> None: ...


class AwardCall(RequestCall):
    """The pending request that carries an award. It passes the winner's reply to the buyer."""

    __slots__ = ("_bidder", "_buyer")
    has_reply = is_lost = False

    def __init__(self, buyer: Buyer, future: asyncio.Future[Any], bidder: str, what: str, timeout_s: float) -> None:
        super().__init__(future, what, timeout_s)
        self.of = name_of(bidder)
        self._buyer = buyer
        self._bidder = bidder

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        self.over = True
        self.has_reply = True
        if kind == FAILURE_TYPE:
            self.not_started = isinstance(as_error(payload), Busy) and is_rejected(payload)
        self._buyer.winner_is_alive(self._bidder)
        self._buyer.replied(self._bidder)
        self._buyer.performed(self._bidder, kind, payload)

    def signed(self, responder: Responder, parts: int, *, begun: bool) -> None:
        if begun and responder.begun_s is None:
            self._buyer.job_started(self._bidder)
        super().signed(responder, parts, begun=begun)
        self._buyer.winner_is_alive(self._bidder)

    def lost(self, responder: Responder, why: str) -> None:
        self.is_lost = True
        super().lost(responder, why)

    def reopen(self) -> None:
        """Monitor the winner again, after it has come back from a lost connection."""
        self.over = self.is_lost = False
        for responder in (self.responders or {}).values():
            responder.over = False

    def nobody(self, note: str = "") -> None:
        self.not_started = True
        self.fail(NoResponders(f"agent {self.of!r} has stopped or disconnected since its bid. Offer the job again."))

    def fail(self, error: AgentBusError) -> None:
        self.over = True
        self._buyer.failed(self._bidder, error)


class RepeatedAwardCall(RequestCall):
    """The request that carries a further copy of an award. Its outcome must not end the job."""

    __slots__ = ()

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        """The winner replies to the first copy."""

    def fail(self, error: AgentBusError) -> None:
        """The monitoring of the first copy detects a winner that is gone."""


class StreamingAwardCall(StreamingCall):
    """The pending request that carries the award of a streaming job."""

    has_reply = is_lost = False
    on_heartbeat: Callable[[], None] | None = None
    """Called for each heartbeat of the winner, even after the stream has failed."""

    def lost(self, responder: Responder, why: str) -> None:
        self.is_lost = True
        super().lost(responder, why)

    def signed(self, responder: Responder, parts: int, *, begun: bool) -> None:
        if self.on_heartbeat is not None:
            self.on_heartbeat()
        super().signed(responder, parts, begun=begun)

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        self.has_reply = True
        super().answer(kind, source, payload)


class ResultStream(ChunkQueue):
    """Buffers a winner's streaming result, and reports the first chunk, which decides which bidder gets the job.

    Attributes:
        error: The error that ended the stream, if any.
    """

    __slots__ = ("_bidder", "_buyer", "error")

    def __init__(self, buyer: Buyer, loop: asyncio.AbstractEventLoop, bidder: str) -> None:
        super().__init__(loop)
        self._buyer: Buyer | None = buyer
        self._bidder = bidder
        self.error: AgentBusError | None = None

    def put(self, item: Item) -> None:
        super().put(item)
        if isinstance(item[2], AgentBusError):
            self.error = item[2]
        buyer = self._buyer
        self._buyer = None
        if buyer is not None:
            buyer.replied(self._bidder)
            buyer.first_chunk(self._bidder, item[1], item[2])
