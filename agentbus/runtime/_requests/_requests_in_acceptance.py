"""Keeps the resends of a request from adding to the load of a slow host.

A caller resends a request with an id whenever the host's heartbeats are late. An overloaded host would store each
resend too, and so delay its heartbeats further, until it finishes no request at all. The host therefore drops a resend
while it is still storing an earlier attempt. The caller gets the heartbeats and the reply of that earlier attempt.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from ...messaging._bus import Bus
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._requests._accepted_request_tracking import Key


class RequestsInAcceptance:
    """The requests that a node's agents are storing as durable turns. Get it with `Bus.shared`."""

    def __init__(self, _bus: Bus) -> None:
        self._first_attempts: set[Key] = set()

    @contextmanager
    def accepting(self, agent: str, inbound: Inbound | None, index: int) -> Generator[None]:
        """Record that the agent is storing this request while the ``with`` block runs."""
        keys = () if inbound is None else (_first_attempt(agent, inbound, index),)
        self._first_attempts.update(keys)
        try:
            yield
        finally:
            self._first_attempts.difference_update(keys)

    def is_redundant(self, agent: str, resend: Inbound) -> bool:
        """Return whether the agent is storing another attempt of this request."""
        return _first_attempt(agent, resend, 0) in self._first_attempts


def _first_attempt(agent: str, inbound: Inbound, index: int) -> Key:
    frame = inbound.frame
    first_sequence = frame.asking.first_sequence if frame.asking is not None else 0
    return agent, frame.source, frame.epoch, first_sequence or frame.sequence + index
