"""Signs the durable events of one loop iteration together, and lets them share the stream's acknowledgements.

A stream skips a message whose id it already has, and a shared acknowledgement does not say so. A member of the realm
could therefore suppress an event by storing another message under its id first. To prevent that, the id of each event
ends with a random token.
"""

from __future__ import annotations

import asyncio
import secrets

from ...errors import AgentBusError
from ...transports._interface import (
    BatchedWrite,
    BatchingTransport,
    SignatureSharing,
    Stored,
    UnsequencedMessage,
)
from .._encoding._serialization import SEALED
from .._pipeline._frame_sender import FrameSender

TOKEN_DIGITS = 16

_Waiting = tuple[int, asyncio.Future[Stored | UnsequencedMessage]]
"""An event's sequence number, and the future that its sender awaits."""


class BatchSigner:
    """Collects the signed durable events of all ports of one node, in order. Get it from `Bus.shared`."""

    __slots__ = ("_frames", "_guard", "_hurried", "_sender", "_transport", "_waiting")

    def __init__(self, sender: FrameSender) -> None:
        self._sender = sender
        self._guard = sender.guard if isinstance(sender.guard, SignatureSharing) else None
        self._transport = sender.transport if isinstance(sender.transport, BatchingTransport) else None
        self._frames: list[tuple[bytes, str, str]] = []
        self._waiting: list[_Waiting] = []
        self._hurried = False

    @property
    def enabled(self) -> bool:
        """Whether the node has a guard that can share signatures. A user's own `FrameGuard` may lack that ability."""
        return self._guard is not None

    def add(
        self, frame: bytes, subject: str, source: str, number: int, *, hurried: bool = False
    ) -> asyncio.Future[Stored | UnsequencedMessage]:
        """Sign and store an encoded frame at the end of this loop iteration.

        If the result is an `UnsequencedMessage`, the caller must store that message.

        Args:
            number: The event's sequence number.
            hurried: Whether the event needs its own acknowledgement, because it has a stable id or a short timeout.
        """
        loop = self._sender.loop
        if not self._frames:
            loop.call_soon(self._send)
        place: asyncio.Future[Stored | UnsequencedMessage] = loop.create_future()
        self._frames.append((frame, subject, source))
        self._waiting.append((number, place))
        self._hurried |= hurried
        return place

    def _send(self) -> None:
        frames, waiting, hurried = self._frames, self._waiting, self._hurried
        self._frames, self._waiting, self._hurried = [], [], False
        self._sign_and_store(frames, waiting, hurried)

    def _sign_and_store(self, frames: list[tuple[bytes, str, str]], waiting: list[_Waiting], hurried: bool) -> None:
        sender = self._sender
        assert self._guard is not None
        try:
            sealed = self._guard.seal_all(frames, epoch=sender.epoch)
        except AgentBusError as error:
            sources = dict.fromkeys(source for _, _, source in frames)
            if len(sources) > 1:  # An agent that may not sign must not make the events of other agents fail.
                for source in sources:
                    own = [at for at, frame in enumerate(frames) if frame[2] == source]
                    self._sign_and_store([frames[at] for at in own], [waiting[at] for at in own], hurried)
                return
            for _, place in waiting:
                if not place.done():
                    place.set_exception(error)
            return
        tokens, epoch = secrets.token_hex(len(frames) * TOKEN_DIGITS // 2), sender.epoch
        starts = range(0, len(tokens), TOKEN_DIGITS)
        writes: list[BatchedWrite] = [
            (subject, SEALED + body, f"{source}:{epoch}:{number}:{tokens[at : at + TOKEN_DIGITS]}", place)
            for (_, subject, source), (number, place), body, at in zip(frames, waiting, sealed, starts, strict=True)
            if not place.done()  # the sender was cancelled
        ]
        if hurried or not self._stored_together(writes):
            now = sender.loop.time()
            for subject, body, message_id, place in writes:
                place.set_result(UnsequencedMessage(subject, body, message_id, False, now))

    def _stored_together(self, writes: list[BatchedWrite]) -> bool:
        """Pass the writes to the transport's batcher, if they all have the same batcher and it accepts them."""
        transport = self._transport
        if transport is None:
            return False
        batchers = {transport.together(subject) for subject in {write[0] for write in writes}}
        batcher = batchers.pop() if len(batchers) == 1 else None
        return batcher is not None and batcher.add_all(writes)
