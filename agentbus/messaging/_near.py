"""Requests and answers that reach another agent of this process at once, without a frame's way through the transport.

They do only while nothing else is on its way, which they would overtake. Payloads are serialized as everywhere: sender
and receiver never share a message. Where requests wait already, further ones travel as others do, because those of one
turn of the event loop share a frame, which takes half the time of each.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from ._handing import is_plain
from ._inbound_message import Inbound
from ._serialization import LARGE_TYPE, MAX_DEADLINE_MS, Cause, Frame, serialize
from ._subscription import Ear

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from ._batching import Lane
    from ._bus import Bus
    from ._handing import Handing
    from ._port import Route
    from ._request_call import Call

LONGEST_S = MAX_DEADLINE_MS / 1000
"""The longest time that a request can say."""


class Waiting(Protocol):
    """Requests that wait for their handler: a mailbox."""

    size: int


class Answering(Protocol):
    """What answers requests of one type: a worker."""

    @property
    def mailbox(self) -> Waiting:
        """What waits there."""
        ...

    def offer_one(self, inbound: Inbound) -> None:
        """Takes a request of this process, when no other waits."""
        ...


class Near:
    """The agents of this process, for one node.

    Args:
        bus: the node's.
        handing: its transport.
    """

    __slots__ = ("_bus", "_handing", "_reply")

    def __init__(self, bus: Bus, handing: Handing) -> None:
        self._bus = bus
        self._handing = handing
        self._reply = f"{bus.inbox}_0_0"  # the broker never has to say that nobody listens

    def ask(self, route: Route[Any], message: Message, call: Call, timeout_s: float, cause: Cause | str) -> bool:
        """Sends a request. Returns False, and has done nothing, where it has to travel as others do."""
        lane = route.lane
        subject = lane.subject
        ear, bus = self._handing.at_once(subject), self._bus
        if not isinstance(ear, Ear) or ear.find is None:
            return False
        kind, hops = lane.type_name, lane.hops
        worker = ear.find(kind)
        if (
            worker is None
            or worker.mailbox.size
            or (ear.bus.arrivals is not None and ear.bus.arrivals.waiting)
            or hops > bus.max_hops
            or timeout_s > LONGEST_S
            or (cause and not (isinstance(cause, Cause) and is_plain(cause)))
        ):
            return False
        payload = serialize(message)
        if len(payload) > lane.limit:
            return False
        number = bus.take_numbers(1)
        call.sequence = number
        bus.calls.open[number] = call
        source, epoch, now_us = lane.source, bus.epoch, bus.clock_us()
        frame = Frame(kind, source, epoch, hops, number, now_us, [payload], (int(timeout_s * 1000) or 1,))
        frame.asking = lane.asking
        causes = ()
        if cause:
            assert isinstance(cause, Cause)
            frame.causes = causes = ((cause, 1),)
        counters = bus.counters
        counters.frames_sent += 1
        counters.messages_sent += 1
        ear.bus.counters.frames_received += 1
        bus.causes.sent_one(subject, (kind, source, epoch, hops, number, now_us), 0, causes)
        inbound = Inbound(frame, subject, self._reply, bus.loop.time(), "", None, bus.inbox)
        inbound.weight = len(payload)
        worker.offer_one(inbound)
        return True

    def answer(self, lane: Lane, payload: bytes, sequence: int) -> bool:
        """Sends the answer to request number `sequence`; otherwise like `ask`."""
        inbox = lane.subject
        asker = self._handing.at_once(inbox)
        if not isinstance(asker, Near) or len(payload) > lane.limit or lane.type_name == LARGE_TYPE:
            return False
        if not asker.answered(inbox, lane, payload, sequence):
            return False
        bus = self._bus
        counters = bus.counters
        counters.frames_sent += 1
        counters.messages_sent += 1
        head = (lane.type_name, lane.source, bus.epoch, lane.hops, bus.take_numbers(1), bus.clock_us())
        bus.causes.sent_one(inbox, head, sequence)
        return True

    def answered(self, inbox: str, lane: Lane, payload: bytes, sequence: int) -> bool:
        """Takes the answer to request number `sequence` of this node. Returns whether it does."""
        bus = self._bus
        if bus.on_answer is not None or inbox != bus.inbox:
            return False
        call = bus.calls.get(sequence)
        if call is not None:
            if call.of and call.of != lane.source:
                return False
            call.answer(lane.type_name, lane.source, payload)
        return True
