"""An ear: one subscription of a node, and who hears what comes there."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ._inbound_message import Listener
from ._serialization import LARGE_TYPE

if TYPE_CHECKING:
    from ..transports._interface import Headers
    from ._bus import Bus


class FrameSubscription:
    """Reads what comes and hands it to a listener. A node of many agents has several for each, so they are small.

    Args:
        bus: the node's.
        name: tells the subscriptions of a node apart, for its guard.
        type_name: the type expected there; if empty, the subject's last token says it.
        listener: hears each message.
    """

    __slots__ = ("_listener", "_name", "_type_name", "bus")

    def __init__(self, bus: Bus, name: str, type_name: str, listener: Listener) -> None:
        self.bus = bus
        self._name = name
        self._type_name = type_name
        self._listener = listener

    def receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        """See `Receiver`."""
        bus = self.bus
        inbound = bus.reading.decode(subject, body, reply, headers, self._type_name, self._name)
        if inbound is None:
            return
        arrivals = bus.arrivals
        if arrivals is not None and (arrivals.waiting or inbound.frame.type == LARGE_TYPE):
            arrivals.take(inbound, self._listener, self._type_name)
        else:
            self._listener(inbound)
