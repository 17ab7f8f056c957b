"""Hides a record of calls from the members that do not know its work, and shows who has written it.

Every member can read the stream. A record's address and its key are therefore digests of the work's origin, which only
a member that has the handled message can compute. Such a member could also write a record, so the record is signed.
Without identities, a record is neither encrypted nor signed, like all other messages.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import NamedTuple, Protocol

from google.protobuf.message import DecodeError

from ....errors import Unauthorized
from ....transports._interface import open_stored
from ..._bus import Bus
from ._codec import CallsHead, SealedCalls


class RecordCipher(Protocol):
    """The authenticated encryption that a guard offers as ``_record_cipher``."""

    def encrypt(self, key: bytes, content: bytes) -> bytes: ...

    def decrypt(self, key: bytes, encrypted: bytes) -> bytes:
        """Raises `Unauthorized`."""
        ...


class OpenedHead(NamedTuple):
    """`stranger` names the writer, unless that writer may send under the reading agent's own name.

    `writer` is the agent that has signed the record, or empty if the record has no valid signature.
    """

    head: CallsHead
    stranger: str
    writer: str = ""


class RecordSeal:
    """Seals the record of the work with this origin for the agent `agent`.

    Attributes:
        address: The last token of the record's subject.
    """

    __slots__ = ("_agent", "_bus", "_cipher", "_key", "address")

    def __init__(self, bus: Bus, agent: str, origin: str) -> None:
        self._bus = bus
        self._agent = agent
        self._cipher: RecordCipher | None = getattr(bus.guard, "_record_cipher", None)
        digest = blake2b(origin.encode(), digest_size=48, person=b"record of calls").digest()
        self._key = digest[:32]
        self.address = digest[32:].hex()

    def encrypt(self, content: bytes) -> bytes:
        return content if self._cipher is None else self._cipher.encrypt(self._key, content)

    def decrypt(self, encrypted: bytes) -> bytes:
        """Raises `Unauthorized`."""
        return encrypted if self._cipher is None else self._cipher.decrypt(self._key, encrypted)

    def seal(self, head: CallsHead) -> bytes:
        """Return a serialized `SealedCalls`. Raises `Unauthorized` if the node's enrolment has expired."""
        sealed = SealedCalls(head=self.encrypt(head.SerializeToString()))
        if (guard := self._bus.guard) is not None:
            sealed.signature = guard.seal(
                _digest(sealed.head),
                subject=self._signed_subject,
                reply="",
                source=self._agent,
                epoch=self._bus.epoch,
                durable=True,
            )
        return sealed.SerializeToString()

    def open(self, body: bytes) -> OpenedHead | None:
        """Return None for a removed record, and for bytes whose writer did not know the work."""
        try:
            sealed = SealedCalls.FromString(body)
            head = CallsHead.FromString(self.decrypt(sealed.head))
        except DecodeError, UnicodeDecodeError, Unauthorized:
            return None
        return self._verify(head, sealed) if head.version else None

    def _verify(self, head: CallsHead, sealed: SealedCalls) -> OpenedHead:
        if (guard := self._bus.guard) is None:
            return OpenedHead(head, "")
        try:
            digest, opened = open_stored(guard, sealed.signature, self._signed_subject, 0.0)  # Any age is valid.
        except Unauthorized:  # The key may have been revoked after a crash, and its calls have still taken effect.
            return OpenedHead(head, "?")
        if digest != _digest(sealed.head):
            return OpenedHead(head, "?")
        return OpenedHead(head, "" if opened.speaks_as(self._agent) else opened.source, opened.source)

    @property
    def _signed_subject(self) -> str:
        """A guard numbers the frames of each subject, so all records share one. The key binds them to their work."""
        return f"{self._bus.subjects.realm}.seen.calls"


def _digest(head: bytes) -> bytes:
    return blake2b(head, digest_size=32).digest()
