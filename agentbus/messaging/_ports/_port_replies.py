"""The part of a port that sends replies: whole replies, chunks of streaming replies, errors and notes."""

from __future__ import annotations

from contextlib import suppress
from typing import cast

from google.protobuf.message import Message

from ...errors import (
    AgentBusError,
    PayloadTooLarge,
    SchemaMismatch,
)
from .._encoding._inbound_message import Inbound
from .._encoding._serialization import (
    FAILURE_TYPE,
    Signs,
    serialize,
    to_failure,
)
from .._pipeline._batching import MessageBatch
from .._pipeline._large_message_sender import LargeMessageSender
from .._requests._sent_call import ReplyEffect
from ._port_base import PortBase, with_room


class ReplyPort(PortBase):
    """Sends replies."""

    __slots__ = ()

    _answers: dict[tuple[str, type[Message], int], MessageBatch]

    def reply(self, inbox: str, sequence: int, message: Message, hops: int) -> None:
        """Reply to request number `sequence` of the node that owns `inbox`. A reply that cannot be sent is counted."""
        lane = self._answers.get((inbox, message.__class__, hops)) or self._answer_lane(inbox, message, hops)
        try:
            payload = serialize(message)
        except SchemaMismatch as error:
            self.reply_error(inbox, sequence, error, hops)
            return
        if lane.payloads and lane.add_answer(payload, sequence):
            return
        if len(payload) + lane.overhead > self.bus.transport.max_payload:
            if self.bus.departures is not None:
                sending = self._reply_large(self.bus.departures, lane, sequence, payload)
                self.bus.departures.start(sending, f"{self.source}: answer with a {lane.type_name}")
                return
            too_large = PayloadTooLarge(
                f"the reply, a {lane.type_name} of {len(payload)} bytes, exceeds the broker's limit "
                f"({self.bus.transport.max_payload}). Send it in parts."
            )
            self.reply_error(inbox, sequence, too_large, hops)
        elif not lane.payloads and self.bus.begins_turn() and not self.bus.crowded:
            self.bus.send_one(lane, payload, 0, None, sequence)
        else:
            self._begin_answers(lane, payload, sequence)

    async def _reply_large(self, sender: LargeMessageSender, lane: MessageBatch, sequence: int, payload: bytes) -> None:
        """Store a large reply, and send a reference in its place."""
        inbox, hops = lane.subject, lane.hops
        try:
            large = await sender.pack(lane.type_name, payload, inbox, lane.declaration)
        except AgentBusError as error:
            self.reply_error(inbox, sequence, error, hops)
        else:
            self.reply(inbox, sequence, large, hops)

    def _begin_answers(self, lane: MessageBatch, payload: bytes, sequence: int) -> None:
        """Start a new batch with this reply."""
        if lane.payloads:
            self.bus.emit(lane)
        lane.answer(payload, sequence)
        self.bus.gathered(lane)

    def parts_lane(self, inbox: str, type_name: str, hops: int, declaration: bytes = b"") -> MessageBatch:
        """Return the batch for the chunks of streaming replies to one node."""
        return self.lane(f"{inbox}#", type_name, hops, inbox, node=self.bus.node, declaration=declaration)

    def say(self, lane: MessageBatch, payload: bytes, sequence: int, number: int) -> None:
        """Send chunk `number` of the reply to request `sequence`. Number 0 ends the reply. Raises `PayloadTooLarge`."""
        if len(payload) > lane.limit and len(payload) + lane.overhead > self.bus.transport.max_payload:
            raise PayloadTooLarge(
                f"part {number}, a {lane.type_name} of {len(payload)} bytes, exceeds the broker's limit "
                f"({self.bus.transport.max_payload}). Send smaller parts."
            )
        if lane.add_part(payload, sequence, number):
            return
        if lane.payloads:
            self.bus.emit(lane)
        lane.begin_part(payload, sequence, number)
        self.bus.gathered(lane)

    def _answer_lane(self, inbox: str, message: Message, hops: int) -> MessageBatch:
        self._answers = with_room(self._answers)
        lane = self._answers[inbox, message.__class__, hops] = self.lane_for(inbox, message, hops)
        return lane

    def reply_error(self, inbox: str, sequence: int, error: BaseException, hops: int) -> None:
        """Reply with an error, whose text is truncated to fit the broker's limit."""
        lane = self.lane(inbox, FAILURE_TYPE, hops)
        room = self.bus.transport.max_payload - lane.overhead
        payload = to_failure(error, room).SerializeToString()
        if not lane.add_answer(payload, sequence):
            self._begin_answers(lane, payload, sequence)


def send_note(port: PortBase, inbound: Inbound | None, index: int, note: Signs.Note) -> None:
    """Report a change in a request's state to its caller at once; see `RequestCall.noted`.

    Does nothing for events, or for callers that do not accept heartbeats.
    """
    if inbound is None or inbound.frame.asking is None or not inbound.reply or inbound.foreign:
        return
    note.request = inbound.frame.sequence + index
    with suppress(AgentBusError):  # If this node is disconnected, the call continues without the note.
        port.put_alone(inbound.inbox, Signs(node=port.bus.node, notes=[note]), 0, "")


def report_effect(port: PortBase, inbound: Inbound, index: int, effect: ReplyEffect) -> None:
    """Tell the sender of a request with an id that the handler has had no effect. Call this just before the reply."""
    if effect is not ReplyEffect.POSSIBLE and inbound.frame.causes and inbound.frame.cause(index).request_id:
        send_note(port, inbound, index, Signs.Note(effect=cast("Signs.Effect", effect.value)))
