"""What each method needs that sends messages: the port, the cause of the message, and the time that it may take."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping
from math import inf
from typing import Any, TypeVar

from google.protobuf.message import Message

from .. import _late as late
from .._subjects import check_name
from ..errors import AgentBusError, DeadlineExceeded
from ..messaging._batching import MessageBatch
from ..messaging._budget_references import PaymentFactory
from ..messaging._port import Port
from ..messaging._port_base import LaneKey
from ..messaging._port_requests import QUEUE_S
from ..messaging._serialization import NO_CAUSE, Cause
from ..peers import PeerView
from ._call_validation import USUAL_S, check_timeout

OVER_S = 0.01
"""Seconds: with no more than that left, the time of a request is over."""
_PASSED = (
    "the caller's own deadline has passed (ctx.deadline_s): work after the answer needs the node, or the ctx of an "
    "@every or @lifespan method"
)


def check_time_left(what: str, remaining_s: float | None, error: type[AgentBusError] = DeadlineExceeded) -> None:
    """Raises `error` if the request that is being handled has no time left for a call."""
    if remaining_s is not None and remaining_s <= 0:
        raise error(f"{what}: {_PASSED}")


def explain_deadline(error: BaseException, remaining_s: float | None) -> None:
    """Says in the text of a call's error that the time of the caller's own request has ended it, if it has.

    Args:
        error: what the call has ended with.
        remaining_s: seconds that the caller's own request has left now; None if it handles none.
    """
    if isinstance(error, DeadlineExceeded) and remaining_s is not None and remaining_s <= OVER_S:
        text = str(error)
        if _PASSED not in text:
            error.args = (f"{text}: {_PASSED}",)


T = TypeVar("T")

TIMEOUT_S = 5.0
"""How long a request waits unless it says otherwise, seconds."""


class Sender(ABC):
    """Sends through a port. It knows what has caused its messages."""

    __slots__ = ()

    _lanes: Mapping[LaneKey, MessageBatch] = {}
    """The lanes of its events that no message causes."""
    _writers: Mapping[tuple[type[Message], str], Any] | None = None
    """Each `EventWriter` for its durable events; None where messages cause them."""

    @abstractmethod
    def _port(self) -> Port:
        """Through which it speaks."""

    @abstractmethod
    def _peers(self) -> PeerView:
        """Who is alive."""

    @abstractmethod
    def _logger(self) -> late.FilteringBoundLogger:
        """Where its decisions are told."""

    def _cause(self) -> tuple[int, Cause | str]:
        """What has led to the messages that it sends: the length of the chain, and the last message; empty for none."""
        return 0, ""

    def _paid(self, budget: str) -> tuple[int, Cause | str]:
        """The same, for messages for which another budget pays."""
        hops, cause = self._cause()
        if not budget:
            return hops, cause
        led = cause if isinstance(cause, Cause) else NO_CAUSE
        port = self._port()
        payment = port.bus.shared(PaymentFactory).made(port.source, check_name(budget, "budget"), led.message)
        return hops, led._replace(budget=payment)

    def _remaining_s(self) -> float | None:
        """Seconds until the deadline of the request that is being handled, or None."""
        return None

    def _timeout_s(self, asked: float | None, name: str = "timeout_s") -> float:
        try:
            unusual = asked is not None and not -USUAL_S < asked < USUAL_S
        except TypeError:
            unusual = True
        if unusual:
            check_timeout(name, asked)
        remaining = self._remaining_s()
        if remaining is None:
            return TIMEOUT_S if asked is None else asked
        return min(TIMEOUT_S if asked is None else asked, remaining)

    def _patience(self, asked: float | None) -> tuple[float, float]:
        """The timeout of a request, and the longest time in a queue that does not count: 0 if the caller has named the
        timeout."""
        timeout_s = self._timeout_s(asked)
        if asked is not None:
            return timeout_s, 0.0
        remaining = self._remaining_s()
        return timeout_s, QUEUE_S if remaining is None else max(0.0, min(QUEUE_S, remaining - timeout_s))

    def _least(self, asked: float | None, what: str) -> float:
        """The longest time for an answer in parts, or infinity. Raises `DeadlineExceeded` if none is left."""
        remaining = self._remaining_s()
        check_time_left(what, remaining)
        return min((limit for limit in (asked, remaining) if limit is not None), default=inf)

    async def _writable(self) -> None:
        """Waits while the connection is congested."""
        await self._port().bus.transport.writable(timeout_s=self._timeout_s(None))

    async def _in_own_time(self, what: str, ask: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Makes a call that the time of the caller's own request may end. Its error says so then."""
        check_time_left(what, self._remaining_s())
        try:
            return await ask()
        except DeadlineExceeded as error:
            explain_deadline(error, self._remaining_s())
            raise
