"""Checkpoints, and the signed notes that carry them. This module does no I/O.

Only the canonical encoding of a note is accepted. Otherwise some bytes could be altered unnoticed, because base64 has
several encodings of one signature.

Reference: C2SP tlog-checkpoint, signed-note, tlog-cosignature.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from binascii import Error
from collections.abc import Iterable
from dataclasses import dataclass, replace

from ..errors import LedgerInvalid
from ._merkle import HASH_BYTES
from ._signing_keys import COSIGNATURE, NOTE, Key, Signer

MAX_NOTE = 64 << 10
"""The maximum size of a note, in bytes."""
MAX_SIGNATURES = 64
MAX_SIZE = 1 << 63

_DASH = "\u2014 "


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The state of a log at `size` records, which the log signs in a `Note`.

    Attributes:
        origin: The log's name.
        root: The root hash of the Merkle tree of these records.
    """

    origin: str
    size: int
    root: bytes

    @property
    def text(self) -> str:
        """The checkpoint in the text form that is signed."""
        return f"{self.origin}\n{self.size}\n{b64encode(self.root).decode()}\n"

    @classmethod
    def parse(cls, text: str) -> Checkpoint:
        """Parse a note's text, which must have exactly three lines. Raises `LedgerInvalid`."""
        lines = text.split("\n")
        if len(lines) == 4 and lines[1].isascii() and lines[1].isdecimal() and len(lines[1]) < 20:
            size, root = int(lines[1]), _decoded(lines[2])
            found = cls(lines[0], size, root)
            if lines[0] and len(root) == HASH_BYTES and size < MAX_SIZE and found.text == text:
                return found
        raise LedgerInvalid("not a checkpoint: expected three lines, with the origin, the size and the root in base64")


@dataclass(frozen=True, slots=True)
class NoteSignature:
    """A signature line of a note, with the signer's name and key id."""

    name: str
    key_id: bytes
    content: bytes

    @property
    def line(self) -> str:
        """The line as it appears in a note."""
        return f"{_DASH}{self.name} {b64encode(self.key_id + self.content).decode()}\n"

    @classmethod
    def parse(cls, line: str) -> NoteSignature:
        """Parse a signature line. Raises `LedgerInvalid`."""
        name, _, content = line.removeprefix(_DASH).removesuffix("\n").partition(" ")
        decoded = _decoded(content)
        found = cls(name, decoded[:4], decoded[4:])
        if not name or not found.content or found.line != line:
            raise LedgerInvalid("a signature line must have the form: — NAME BASE64")
        return found

    def is_by(self, key: Key) -> bool:
        """Return whether the line has this key's name and id."""
        return self.name == key.name and self.key_id == key.id


@dataclass(frozen=True, slots=True)
class Note:
    """A text and its signatures. In an audit log, the text is a `Checkpoint`.

    Attributes:
        text: The signed text, which ends with a newline.
        signatures: The signature lines, which have not been verified.
    """

    text: str
    signatures: tuple[NoteSignature, ...] = ()

    @classmethod
    def parse(cls, content: bytes) -> Note:
        """Reads a note. Raises `LedgerInvalid`."""
        if len(content) > MAX_NOTE:
            raise LedgerInvalid(f"a note of {len(content)} bytes: {MAX_NOTE} are allowed")
        try:
            whole = content.decode()
        except UnicodeDecodeError:
            raise LedgerInvalid("not a note: it is not UTF-8") from None
        text, blank, below = whole.rpartition("\n\n")
        lines = below.split("\n")
        if not blank or lines[-1] or len(lines) > MAX_SIGNATURES or any(c < " " and c != "\n" for c in whole):
            raise LedgerInvalid("not a signed note: expected the text, an empty line, and signature lines")
        return cls(text + "\n", tuple(NoteSignature.parse(f"{line}\n") for line in lines[:-1]))

    def __bytes__(self) -> bytes:
        return f"{self.text}\n{''.join(signature.line for signature in self.signatures)}".encode()

    @property
    def checkpoint(self) -> Checkpoint:
        """The checkpoint in the note; no signature is verified. Raises `LedgerInvalid`."""
        return Checkpoint.parse(self.text)

    def signed_by(self, key: Key) -> bool:
        """Return whether `key` has signed the note.

        Raises `LedgerInvalid` if the key's signature line is invalid.
        """
        lines = [signature for signature in self.signatures if signature.is_by(key)]
        for signature in lines:
            if not _verifies(key, self.text, signature.content):
                raise LedgerInvalid(f"the signature of {key.name!r} does not match the text. One of them was altered.")
        return bool(lines)

    def plus(self, signatures: Iterable[NoteSignature]) -> Note:
        """Return the note with additional signatures, without duplicates."""
        return replace(self, signatures=tuple(dict.fromkeys([*self.signatures, *signatures])))


def sign(checkpoint: Checkpoint, signer: Signer) -> Note:
    """Sign a checkpoint with the log's key."""
    text = checkpoint.text
    return Note(text, (NoteSignature(signer.name, Key.of(signer, NOTE).id, signer.sign(text.encode())),))


def cosign(note: Note, signer: Signer, time_s: int) -> NoteSignature:
    """Create a witness's signature line.

    It states that at `time_s` (seconds since 1970) the witness had seen no newer and no conflicting checkpoint.
    """
    content = time_s.to_bytes(8, "big") + signer.sign(_cosigned(note.text, time_s))
    return NoteSignature(signer.name, Key.of(signer, COSIGNATURE).id, content)


def open_checkpoint(content: bytes, key: Key | None = None) -> tuple[Note, Checkpoint]:
    """Parse a signed note, verify its signature with the log's `key`, and return the `Note` and its `Checkpoint`.

    Without `key`, no signature is verified.

    Raises:
        LedgerInvalid: The content has no checkpoint, belongs to another log than `key.name`, or is not signed by the
            key.
    """
    note = Note.parse(content)
    checkpoint = note.checkpoint
    if key is not None and checkpoint.origin != key.name:
        raise LedgerInvalid(f"a checkpoint of {checkpoint.origin!r}, not of {key.name!r}")
    if key is not None and not note.signed_by(key):
        raise LedgerInvalid(f"the checkpoint is not signed by {key.name!r}")
    return note, checkpoint


def is_fork(one: bytes, other: bytes, key: Key) -> bool:
    """Return whether two notes prove a *fork*: the log's key has signed different root hashes for one size.

    Raises `LedgerInvalid` if a note does not belong to the log.

    A fork proves that the log's key was misused, but does not show who misused it.
    """
    first, second = open_checkpoint(one, key)[1], open_checkpoint(other, key)[1]
    return first.size == second.size and first.root != second.root


def _cosigned(text: str, time_s: int) -> bytes:
    return f"cosignature/v1\ntime {time_s}\n{text}".encode()


def _verifies(key: Key, text: str, content: bytes) -> bool:
    if key.kind == NOTE:
        return key.verifies(text.encode(), content)
    time_s = int.from_bytes(content[:8], "big")
    return time_s < MAX_SIZE and key.verifies(_cosigned(text, time_s), content[8:])


def _decoded(text: str) -> bytes:
    try:
        return b64decode(text, validate=True)
    except Error, ValueError:
        raise LedgerInvalid(f"not base64: {text[:100]!r}") from None
