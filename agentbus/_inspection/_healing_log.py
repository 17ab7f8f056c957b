"""Find the stored log of healing actions, and read the events in its frames without hosting an agent."""

from __future__ import annotations

from google.protobuf.message import Message

from .._support._subjects import Subjects
from ..errors import SchemaMismatch
from ..healing._codec import HealingAction
from ..messaging._durable._durable_streams import DurableStreams
from ..messaging._encoding._serialization import PLAIN, SEALED, decode_frame, full_name
from ..runtime._node_identity_interface import NodeIdentity
from ..transports._interface import StreamLimits, Transport


def log_place(transport: Transport, realm: str) -> tuple[str, tuple[str, ...]]:
    """Return the name of the stream and the subjects of the healing log."""
    subjects = Subjects(realm)
    return DurableStreams(transport, subjects, StreamLimits()).log, subjects.durables(full_name(HealingAction), ">")


def read_events[M: Message](
    kind: type[M], subject: str, body: bytes, identity: NodeIdentity | None, *, durable: bool
) -> list[M]:
    """Return the events in a frame. With an identity, the frame must be signed.

    Raises:
        SchemaMismatch, DecodeError: The frame cannot be read.
        Unauthorized: The frame is not authentic.
    """
    start, frame = body[:2], body[2:]
    if start == SEALED and identity is not None:
        frame, _ = identity.guard.open(frame, subject=subject, reply="", ear="", durable=durable)
    elif start != PLAIN or identity is not None:
        raise SchemaMismatch("it is not signed" if start == PLAIN else "it is sealed by a guard: give --identity")
    return [kind.FromString(payload) for payload in decode_frame(frame).payloads]
