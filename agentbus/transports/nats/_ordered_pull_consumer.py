"""Follows a realm's log with pull requests, so that a large backlog arrives within the connection's budget.

The flow control of a push consumer lets 32 MB be in flight, and a client cannot lower that limit. Two followers that
catch up would lose their connection. Other streams are still pushed, because the documented permissions for your own
nats-server allow pull requests only for the log.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from ...errors import AgentBusError
from .._interface import Headers
from ._consumer_lifecycle import HEARTBEAT_S
from ._jetstream import JetStream
from ._ordered_consumer import FORGOTTEN_S, OrderedConsumer
from ._pull_window import PullWindow
from ._stream_configuration import nanoseconds

MAX_MESSAGES = 4096
"""The largest number of messages in flight."""


def is_realm_log(stream: str, filters: Sequence[str]) -> bool:
    """Return whether `stream` is the log of the realm to which these subjects belong."""
    return any(stream == f"agentbus_{subject.partition('.')[0]}_log" for subject in filters)


class OrderedPullConsumer(OrderedConsumer):
    """An `OrderedConsumer` that requests its messages."""

    def __init__(self, jetstream: JetStream, *arguments: Any, **options: Any) -> None:
        super().__init__(jetstream, *arguments, **options)
        self._window = PullWindow(jetstream.pull_windows)
        self._pulls = 0
        self._pull_at = 0  # The next request is considered when only this many messages are outstanding.

    def stop(self) -> None:
        """See `Consumption.stop`."""
        super().stop()
        self._window.close()

    def _subscribe(self, inbox: str) -> dict[str, Any]:
        self._window.reset()
        self._interest = self._wire.subscribe(f"{inbox}.*", self._count_and_receive)
        return {}

    async def _renew(self, deadline: float) -> None:
        await super()._renew(deadline)
        self._pull()

    def _count_and_receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        if reply:  # A status message has no reply subject.
            self._window.received(len(body))
        try:
            self._receive(subject, body, reply, headers)
        finally:
            if self._window.requested <= self._pull_at:
                self._after_gap_check(self._pull)

    def _status(self, headers: Headers, reply: str) -> None:
        if not self._window.request_ended(headers):
            super()._status(headers, reply)

    def _check(self, silent_s: float) -> None:
        # The server sends heartbeats only while a request is open, and no request is sent while a gap is checked.
        waits_for_gap_check = self._gaps is not None and self._gaps.holds_messages and not self._window.requested
        super()._check(0.0 if waits_for_gap_check else silent_s)

    def _pull(self) -> None:
        request = self._window.next_request(MAX_MESSAGES)
        if request is None or not self._listening:
            return
        request |= {"expires": nanoseconds(FORGOTTEN_S), "idle_heartbeat": nanoseconds(HEARTBEAT_S)}
        subject = self._stream.routed(f"$JS.API.CONSUMER.MSG.NEXT.{self.stream}.{self._name}")
        self._pulls += 1
        try:
            self._wire.send(subject, json.dumps(request).encode(), f"{self._inbox}.{self._name}.{self._pulls}")
        except AgentBusError:
            return  # The consumer is replaced after the reconnect, or when its heartbeats are missed.
        self._last_received_s = self._loop.time()
        self._window.sent(request["batch"])
        self._pull_at = self._window.requested // 2
