"""Reads what comes: a frame, which a guard verifies before anything in it is parsed, or a foreign client's message."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable

from ..errors import AgentBusError, NotYetTrusted, SchemaMismatch, Unauthorized
from ..limits import FLOOD, INVALID, Watcher
from ..transports._interface import FrameGuard, Headers, Job, Opened
from ._frame_sender import BusCounters
from ._inbound_message import Inbound, Listener, is_json
from ._large_receive import LargeMessageReceiver
from ._plain_clients import PlainClientReplies
from ._serialization import LARGE_TYPE, PLAIN, SEALED, Frame, decode_frame


class FrameDecoder:
    """One node's.

    Args:
        bus: the node's.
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
        """Reads an incoming message. Returns None if it is malformed or refused; that is counted, reported and
        answered.

        A signed frame that is refused is not answered. It may be a copy of a request that another agent is answering,
        and an answer would end that request.
        """
        try:
            return self._decoded(subject, body, reply, headers, type_name, ear, durable=False)
        except (SchemaMismatch, Unauthorized) as error:
            self._refuse(subject, error)
            if reply and (self._guard is None or body[:2] != SEALED):
                self._plain.answer(reply, None, error, json=is_json(headers))
            return None

    def decode_stored(self, job: Job, type_name: str) -> Inbound:
        """A durable event. Raises `SchemaMismatch`, `Unauthorized` and `NotYetTrusted`, counted and told."""
        body = job.body
        try:
            if self._guard is None and body[:2] == PLAIN:  # as `_decoded`, in fewer steps
                frame = decode_frame(body[2:])
                if frame.type == type_name and len(frame.payloads) == 1:
                    self._counters.frames_received += 1
                    inbound = Inbound(frame, job.subject, "", self._loop.time(), "", job)
                    inbound.weight = len(body)
                    return inbound
            inbound = self._decoded(job.subject, body, "", job.headers, type_name, "", durable=True)
            if (count := len(inbound.frame.payloads)) != 1:
                raise SchemaMismatch(f"{count} messages in a frame of durable events: store each by itself")
        except (SchemaMismatch, Unauthorized) as error:
            self._refuse(job.subject, error)
            raise
        inbound.job = job
        return inbound

    def _decoded(
        self, subject: str, body: bytes, reply: str, headers: Headers | None, type_name: str, ear: str, *, durable: bool
    ) -> Inbound:
        self._counters.frames_received += 1
        if body[:1] != b"\x00":
            return Inbound.foreign_of(subject, body, reply, headers, type_name, self._loop.time())
        frame, opened = self.open(subject, body, reply, ear, durable)
        if type_name and frame.type != type_name and not (frame.type == LARGE_TYPE and self.large is not None):
            raise SchemaMismatch(f"a {frame.type} on a subject of {type_name}")
        inbound = Inbound(frame, subject, reply, self._loop.time())
        inbound.opened = opened
        inbound.weight = len(body)
        return inbound

    def open(self, subject: str, body: bytes, reply: str, ear: str, durable: bool) -> tuple[Frame, Opened | None]:
        """The frame in these bytes, and how it was signed. Raises `SchemaMismatch`, `Unauthorized` and `NotYetTrusted`.
        For the arguments see `FrameGuard.open`."""
        start, guard = body[:2], self._guard
        if start == PLAIN:
            if guard is not None:
                raise Unauthorized(f"a frame on {subject!r} is not signed, and this node accepts only signed ones")
            return decode_frame(body[2:]), None
        if start == SEALED:
            if guard is None:
                raise Unauthorized(f"a signed frame on {subject!r}, and this node has no identity to verify it with")
            inner, opened = guard.open(body[2:], subject=subject, reply=reply, ear=ear, durable=durable)
            try:
                frame = self._believed(decode_frame(inner), opened, subject)
            except (SchemaMismatch, Unauthorized):
                # The signature is genuine, so the mistake is the signer's own.
                if self.watcher is not None:
                    self.watcher.saw(opened.key, INVALID)
                raise
            if opened.unheard is not None:
                # The sender is graylisted. This frame is a sample, which only shows whether it still sends too much.
                self._goes_on(opened, *opened.unheard, len(frame.payloads))
                raise NotYetTrusted(f"a frame in the name of {opened.source!r}: its key is graylisted")
            return frame, opened
        raise SchemaMismatch(f"a frame of version {body[1:2].hex() or 'none'}: this node speaks {PLAIN[1:].hex()}")

    def _goes_on(self, opened: Opened, frames: int, seconds: float, messages: int) -> None:
        """Tells of a flood that goes on though its sender is not heard. `messages` are those of its last frame."""
        per_s = self.exceeded.get(opened.key)
        if per_s is None or self.watcher is None:
            return
        beyond = frames * messages - per_s * seconds
        if beyond > 0:
            self.watcher.saw(opened.key, FLOOD, beyond / per_s)

    def _believed(self, frame: Frame, opened: Opened, subject: str) -> Frame:
        """The frame, if it speaks in the names that its key may speak in. Raises `Unauthorized`."""
        if (frame.source, frame.epoch) != (opened.source, opened.epoch):
            raise Unauthorized(f"a frame on {subject!r} by {opened.source!r} says that it is by {frame.source!r}")
        for name in frame.sources and set(frame.sources):
            if name != opened.source and not opened.speaks_as(name):
                raise Unauthorized(f"answers on {subject!r} by {opened.source!r} say that they are by {name!r}")
        return frame


class FrameSubscription:
    """Reads what comes and hands it to a listener. A node of many agents has several for each, so they are small.

    Args:
        bus: the node's.
        name: tells the subscriptions of a node apart, for its guard.
        type_name: the type expected there; if empty, the subject's last token says it.
        listener: hears each message.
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
