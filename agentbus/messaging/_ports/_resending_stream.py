"""Applies `_resending_call` to streaming calls, which gateways and ``agentbus call`` use for every request.

Only the transactions of entities accept a resend, and their replies are whole. Chunks of two attempts thus never mix.
"""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message

from .._encoding._serialization import Cause
from .._requests._request_call import Responder
from .._requests._resending_call import ResendingCall, is_resendable
from ._port_requests import RequestRoute
from ._reply_stream_reader import CONTACT_S, ChunkQueue, ResponderStream, StreamingCall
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
) -> StreamingCall:
    """Request a streaming reply from one agent. Raises as `Port.ask` does."""
    kind = ResendingStream if is_resendable(cause) else StreamingCall
    call = kind(port, reading, route.what, of=route.to, idle_s=idle_s, timeout_s=timeout_s, outcomes=route.outcomes)
    port.ask(route, message, call, timeout_s, cause)
    if isinstance(call, ResendingStream) and port.allow_resends(route, message, call, cause):
        call.future.add_done_callback(lambda _: call.close(port.bus.calls, port.bus.heartbeats))
    return call


class ResendingStream(ResendingCall, StreamingCall):
    """A streaming call with an id. Each resend, and each heartbeat for one, restarts the wait for a first heartbeat."""

    def _resent(self, now: float) -> None:
        self._contact_s = max(self._contact_s, now + CONTACT_S)

    def resend_signed(self, responder: Responder, *, begun: bool) -> None:
        self._contact_s = max(self._contact_s, responder.heartbeat_s + CONTACT_S)

    def _may_resend(self, now: float) -> bool:
        has_chunks = any(isinstance(each, ResponderStream) and each.got for each in (self.responders or {}).values())
        return not has_chunks and super()._may_resend(now)

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        if not self.future.done():  # Several attempts can get the reply.
            super().answer(kind, source, payload)
        if self._resends:  # The rejection of one attempt proves nothing about the others.
            self.not_started = False
