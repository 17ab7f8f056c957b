"""Decodes incoming frames and the messages of plain clients. A guard verifies a frame before it is parsed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from math import inf

from ...errors import AgentBusError, NotYetTrusted, SchemaMismatch, Unauthorized
from ...limits import FLOOD, INVALID, Watcher
from ...transports._interface import FrameGuard, Headers, Job, Opened, open_stored, storage_time_s
from .._encoding._inbound_message import Inbound, Listener, is_json
from .._encoding._serialization import LARGE_TYPE, PLAIN, SEALED, Frame, decode_frame
from ._frame_sender import BusCounters
from ._large_message_receiver import LargeMessageReceiver
from ._plain_client_replies import PlainClientReplies


class FrameDecoder:
    """Verifies and decodes the messages that one node receives.

    Args:
        guard: Verifies signatures, if the node has an identity.
        counters: The counters of the bus.
        plain: Sends an error to the sender of an unsigned request that is refused.
        refuse: Counts and reports a message that is not accepted.

    Attributes:
        watcher: Is notified of violations by senders.
        exceeded: For each sender that exceeded its rate, the messages per second that it was allowed.
        large: Fetches messages above the broker's limit; None if the node accepts none.
    """

    __slots__ = ("_counters", "_guard", "_loop", "_plain", "_refuse", "exceeded", "large", "watcher")

    def __init__(
        self,
        guard: FrameGuard | None,
        counters: BusCounters,
        plain: PlainClientReplies,
        refuse: Callable[[str, AgentBusError], None],
    ) -> None:
        self._guard = guard
        self._counters = counters
        self._plain = plain
        self._refuse = refuse
        self._loop = asyncio.get_running_loop()
        self.watcher: Watcher | None = None
        self.exceeded: dict[Hashable, float] = {}
        self.large: LargeMessageReceiver | None = None

    def decode(
        self,
        subject: str,
        body: bytes,
        reply: str,
        headers: Headers | None,
        type_name: str = "",
        ear: str = "",
    ) -> Inbound | None:
        """Decode a message. A malformed or refused message is counted, reported and answered, and None is returned.

        A signed frame that is refused gets no reply. It may be a copy of a request that another agent is handling, and
        a reply would end that request.
        """
        try:
            return self._decoded(subject, body, reply, headers, type_name, ear, None)
        except (SchemaMismatch, Unauthorized) as error:
            # An empty frame with a reply subject only tests whether anybody subscribes. See `_live_event_check`.
            if body == PLAIN and subject.split(".")[1:2] == ["ev"] and reply.split(".")[1:2] == ["in"]:
                return None
            self._refuse(subject, error)
            if reply and (self._guard is None or body[:2] != SEALED):
                self._plain.answer(reply, None, error, json=is_json(headers))
            return None

    def decode_stored(self, job: Job, type_name: str) -> Inbound:
        """Decode a durable event. Counts, reports and raises `SchemaMismatch`, `Unauthorized` and `NotYetTrusted`."""
        body = job.body
        try:
            if self._guard is None and body[:2] == PLAIN:  # a faster form of `_decoded`
                frame = decode_frame(body[2:])
                if frame.type == type_name and len(frame.payloads) == 1:
                    self._counters.frames_received += 1
                    inbound = Inbound(frame, job.subject, "", self._loop.time(), "", job)
                    inbound.weight = len(body)
                    return inbound
            stored_s = storage_time_s(job) or inf
            try:
                inbound = self._decoded(job.subject, body, "", job.headers, type_name, "", stored_s)
            except Unauthorized:  # Only a dead letter that an operator has sent back can be accepted.
                if not getattr(job, "accepted", False) or (lenient := self.for_accepted()) is None:
                    raise
                inbound = lenient._decoded(job.subject, body, "", job.headers, type_name, "", stored_s)
            if (count := len(inbound.frame.payloads)) != 1:
                raise SchemaMismatch(f"{count} messages in a frame of durable events. Store each event separately.")
        except (SchemaMismatch, Unauthorized) as error:
            self._refuse(job.subject, error)
            raise
        inbound.job = job
        return inbound

    def for_accepted(self) -> FrameDecoder | None:
        """Return a decoder that also trusts cut and revoked keys, or None if the guard knows no such keys."""
        if (lenient_guard := getattr(self._guard, "_for_accepted", None)) is None:
            return None
        decoder = FrameDecoder(lenient_guard(), self._counters, self._plain, self._refuse)
        decoder.large = self.large
        return decoder

    def _decoded(
        self,
        subject: str,
        body: bytes,
        reply: str,
        headers: Headers | None,
        type_name: str,
        ear: str,
        stored_s: float | None,
    ) -> Inbound:
        """`stored_s` is None for a live frame."""
        self._counters.frames_received += 1
        if body[:1] != b"\x00":
            return Inbound.foreign_of(subject, body, reply, headers, type_name, self._loop.time())
        frame, opened = self.open(subject, body, reply, ear, stored_s is not None, stored_s or inf)
        if type_name and frame.type != type_name and not (frame.type == LARGE_TYPE and self.large is not None):
            raise SchemaMismatch(f"a {frame.type} arrived on a subject for {type_name}")
        inbound = Inbound(frame, subject, reply, self._loop.time())
        inbound.opened = opened
        inbound.weight = len(body)
        return inbound

    def open(
        self, subject: str, body: bytes, reply: str, ear: str, durable: bool, stored_s: float = inf
    ) -> tuple[Frame, Opened | None]:
        """Return the frame in `body`, and the result of its signature check. See `FrameGuard.open` for the arguments.

        `stored_s` is the Unix time at which the log stored a durable frame, if that is known.

        Raises:
            SchemaMismatch, Unauthorized, NotYetTrusted.
        """
        start, guard = body[:2], self._guard
        if start == PLAIN:
            if guard is not None:
                raise Unauthorized(f"a frame on {subject!r} is not signed, and this node accepts only signed ones")
            return decode_frame(body[2:]), None
        if start == SEALED:
            if guard is None:
                raise Unauthorized(f"a frame on {subject!r} is signed, but this node has no identity to verify it")
            if not durable:
                inner, opened = guard.open(body[2:], subject=subject, reply=reply, ear=ear, durable=False)
            else:
                inner, opened = open_stored(guard, body[2:], subject, stored_s)
            try:
                frame = self._believed(decode_frame(inner), opened, subject)
            except SchemaMismatch, Unauthorized:
                # The signature is genuine, so the mistake is the signer's own.
                if self.watcher is not None:
                    self.watcher.saw(opened.key, INVALID)
                raise
            if opened.unheard is not None:
                # The sender is graylisted. This frame is a sample, which only shows whether it still sends too much.
                self._goes_on(opened, *opened.unheard, len(frame.payloads))
                raise NotYetTrusted(f"a frame in the name of {opened.source!r}: its key is graylisted")
            return frame, opened
        raise SchemaMismatch(f"a frame of version {body[1:2].hex() or 'none'}: this node supports {PLAIN[1:].hex()}")

    def _goes_on(self, opened: Opened, frames: int, seconds: float, messages: int) -> None:
        """Report a graylisted sender that keeps flooding. `messages` is the size of its last frame."""
        per_s = self.exceeded.get(opened.key)
        if per_s is None or self.watcher is None:
            return
        beyond = frames * messages - per_s * seconds
        if beyond > 0:
            self.watcher.saw(opened.key, FLOOD, beyond / per_s)

    def _believed(self, frame: Frame, opened: Opened, subject: str) -> Frame:
        """Return the frame if its key may sign for all its senders. Raises `Unauthorized`."""
        if (frame.source, frame.epoch) != (opened.source, opened.epoch):
            raise Unauthorized(f"a frame on {subject!r} by {opened.source!r} claims to be from {frame.source!r}")
        for name in frame.sources and set(frame.sources):
            if name != opened.source and not opened.speaks_as(name):
                raise Unauthorized(f"answers on {subject!r} by {opened.source!r} claim to be from {name!r}")
        return frame


class FrameSubscription:
    """Decodes the messages of one subscription, and passes them to a listener.

    A node has several of these for each agent, so they are kept small.

    Args:
        decoder: The node's decoder.
        name: Identifies the subscription to the node's guard.
        type_name: The expected type. If it is empty, the subject's last token names the type.
        listener: Receives each decoded message.
    """

    __slots__ = ("_decoder", "_listener", "_name", "_type_name")

    def __init__(self, decoder: FrameDecoder, name: str, type_name: str, listener: Listener) -> None:
        self._decoder = decoder
        self._name = name
        self._type_name = type_name
        self._listener = listener

    def receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        """See `Receiver`."""
        decoder = self._decoder
        inbound = decoder.decode(subject, body, reply, headers, self._type_name, self._name)
        if inbound is None:
            return
        large = decoder.large
        if large is not None and (large.waiting or inbound.frame.type == LARGE_TYPE):
            large.take(inbound, self._listener, self._type_name)
        else:
            self._listener(inbound)
