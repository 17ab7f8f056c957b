"""Applies `_resending_call` to streaming calls, which gateways and ``agentbus call`` use for every request.

A resend forwards only a non-streaming reply, such as the reply of an entity's transaction. The chunks of two attempts
are therefore never mixed.
"""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message

from .._encoding._serialization import Cause
from .._requests._request_call import Responder
from .._requests._resending_call import ResendingCall, is_resendable
from .._requests._sent_call import ReplyEffect
from ._redelivered_stream import RedeliveredStream
from ._reply_stream_reader import CONTACT_S, ChunkQueue
from ._request_route import RequestRoute
from ._sending_port import Port


def start_stream(
    port: Port,
    route: RequestRoute[Any],
    message: Message,
    cause: Cause | str,
    reading: ChunkQueue,
    *,
    idle_s: float,
    timeout_s: float,
) -> RedeliveredStream:
    """Request a streaming reply from one agent. Raises as `Port.ask` does."""
    kind = ResendingStream if is_resendable(cause) else RedeliveredStream
    call = kind(port, reading, route.what, of=route.to, idle_s=idle_s, timeout_s=timeout_s, outcomes=route.outcomes)
    call.start(port, route, message, cause)
    return call


class ResendingStream(ResendingCall, RedeliveredStream):
    """A streaming call with an id. Each resend, and each heartbeat for one, restarts the wait for a first heartbeat."""

    def _begin_attempt(self, route: RequestRoute[Any], message: Message, timeout_s: float, cause: Cause | str) -> bytes:
        payload = super()._begin_attempt(route, message, timeout_s, cause)
        if self._sender.allow_resends(route, message, self, cause):
            self.future.add_done_callback(lambda _: self.close(self.bus.calls, self.bus.heartbeats))
        return payload

    def _end_attempt(self) -> None:
        self.close(self.bus.calls, self.bus.heartbeats)
        self._resends = ()
        self.was_resent = False
        super()._end_attempt()

    def _resent(self, now: float) -> None:
        self._contact_s = max(self._contact_s, now + CONTACT_S)

    def resend_signed(self, responder: Responder, *, begun: bool) -> None:
        self._contact_s = max(self._contact_s, responder.heartbeat_s + CONTACT_S)

    def _may_resend(self, now: float) -> bool:
        return not self.has_chunks and super()._may_resend(now)

    def conclude(self, effect: ReplyEffect, kind: str, source: str, payload: bytes) -> None:
        super().conclude(effect, kind, source, payload)
        if self._resends:  # The rejection of one attempt proves nothing about the others.
            self.not_started = False
