"""The binary format of a signed frame: a signature, a header and the body. This module does no I/O.

::

    signature  64   Ed25519, over DOMAIN and the SHA-256 described below
    flags       1   1: durable; 2: the sender had forgotten this stream and restarts its count;
                    4: the signature is shared, which only a durable frame may set; no others
    issued      8   microseconds since 1970, by the sender's clock; integers are big-endian
    expires     8   in the same unit
    epoch       8   the epoch of the sender's node
    number      8   consecutive from 1 for each sender, epoch and subject
    source      1   the length of the sender's name
    enrolment   2   the length of the enrolment
    source          the sender's name
    enrolment       the names that the key may use, signed by an enroller
    proof           only if the signature is shared: the number of hashes (1 byte, at most 6), and the hashes
    body            the frame

The hash covers the subject and the reply subject, each after its length (2 bytes), and then every byte after the
signature. Changing the subject or the reply subject therefore invalidates the signature. A receiver verifies the bytes
as they arrived, and never serializes them again. The hash leaves out the proof, which leads from this hash to the
signed root of a tree (see `_shared_signatures`).

A sender remembers its last number only for a limited number of subjects. Once it has discarded some numbers, a subject
without a number may have been used before. The sender then starts above the highest discarded number, and sets flag 2,
so that the receiver does not count the skipped numbers as lost frames.

The header is not protobuf, because a parser that skips unknown fields must not run before verification, and because
fixed offsets allow only one interpretation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from hashlib import sha256
from struct import Struct, error
from typing import Any, NamedTuple

from .._support._subjects import check_name
from ..errors import SubjectError, Unauthorized

DOMAIN = b"agentbus frame v2\0"
SIGNATURE = 64
MAX_ENROLMENT = 4096
MAX_SOURCE = 255
_NUMBERS = Struct(">BQQQQBH")
_LENGTH = Struct(">H")
_NUMBER = Struct(">Q")
_NUMBER_AT = Struct(">BQQQ").size
"""The offset of the number, counted from the flags."""
_BEFORE_NUMBER = SIGNATURE + _NUMBER_AT
AFTER_NUMBER = _BEFORE_NUMBER + _NUMBER.size
_START = SIGNATURE + _NUMBERS.size
_DURABLE, _BEGINS, _SHARED = 1, 2, 4
_VALID_FLAGS = (0, _DURABLE, _BEGINS, _DURABLE | _BEGINS, _DURABLE | _SHARED, _DURABLE | _BEGINS | _SHARED)
HASH_BYTES = 32
MAX_PROOF = 6
"""The maximum number of hashes in a proof."""
OVERHEAD = _START + MAX_SOURCE + MAX_ENROLMENT + 1 + MAX_PROOF * HASH_BYTES
"""The maximum number of bytes that signing adds to a frame."""
new_tuple: Callable[[type, tuple[object, ...]], Any] = vars(tuple)["__new__"]
"""Creates a named tuple from all its fields, in half the time that its constructor takes."""


class Header(NamedTuple):
    """The header of a signed frame. `proof` is empty unless the frame shares its signature."""

    source: str
    epoch: int
    number: int
    issued_us: int
    expires_us: int
    durable: bool
    begins: bool
    enrolment: bytes
    proof: bytes = b""


def packed(header: Header, *, shared: bool = False) -> bytes:
    """Return the bytes from the flags to the enrolment. Raises `Unauthorized` if the name or enrolment is too long."""
    source = header.source.encode()
    if len(source) > MAX_SOURCE or len(header.enrolment) > MAX_ENROLMENT:
        raise Unauthorized(f"the name {header.source[:40]!r}..., or its enrolment, is too long for a frame header")
    numbers = _NUMBERS.pack(
        _DURABLE * header.durable | _BEGINS * header.begins | _SHARED * shared,
        header.issued_us,
        header.expires_us,
        header.epoch,
        header.number,
        len(source),
        len(header.enrolment),
    )
    return b"".join((numbers, source, header.enrolment))


def shared_heads(header: Header, numbers: Iterable[int]) -> list[bytes]:
    """Like `packed`, for frames that share a signature and whose headers differ only in their numbers."""
    head = packed(header, shared=True)
    before, after = head[:_NUMBER_AT], head[_NUMBER_AT + _NUMBER.size :]
    return [before + number + after for number in map(_NUMBER.pack, numbers)]


def packed_proof(proof: bytes) -> bytes:
    """Return the bytes between the enrolment and the body of a frame with a shared signature."""
    return b"%c%b" % (len(proof) // HASH_BYTES, proof)


def parsed(sealed: bytes) -> tuple[Header, int]:
    """Return the unverified header and the offset of the body. Raises `Unauthorized`."""
    size = len(sealed)
    if size < _START:
        raise Unauthorized(f"not a signed frame: {size} bytes")
    flags, issued_us, expires_us, epoch, _, names, enrolled = _NUMBERS.unpack_from(sealed, SIGNATURE)
    middle = _START + names
    end: int = middle + enrolled
    if flags not in _VALID_FLAGS or size < end or enrolled > MAX_ENROLMENT:
        raise Unauthorized("not a signed frame: its header is not valid")
    source = _name(sealed[_START:middle])
    durable, begins = flags & _DURABLE != 0, flags & _BEGINS != 0
    number, proof, start = own_fields(sealed, end)
    fields = (source, epoch, number, issued_us, expires_us, durable, begins, sealed[middle:end], proof)
    return new_tuple(Header, fields), start


def common_bytes(sealed: bytes, header: Header) -> tuple[bytes, bytes]:
    """Return the bytes before the number, and those from `AFTER_NUMBER` to the end of the enrolment.

    A sender's frames with one shared signature have these bytes in common.
    """
    return sealed[:_BEFORE_NUMBER], sealed[AFTER_NUMBER : _START + len(header.source) + len(header.enrolment)]


def own_fields(sealed: bytes, end: int) -> tuple[int, bytes, int]:
    """Return the number, the proof and the offset of the body. The enrolment ends at `end`. Raises `Unauthorized`."""
    (number,) = _NUMBER.unpack_from(sealed, _BEFORE_NUMBER)
    if number == 0:
        raise Unauthorized("not a signed frame: its header is not valid")
    if not sealed[SIGNATURE] & _SHARED:
        return number, b"", end
    size = len(sealed)
    hashes = sealed[end] if size > end else 0
    start = end + 1 + hashes * HASH_BYTES
    if not 0 < hashes <= MAX_PROOF or size < start:
        raise Unauthorized("not a signed frame: the proof of its shared signature is not valid")
    return number, sealed[end + 1 : start], start


@lru_cache(maxsize=1024)  # Every frame of a sender repeats its name.
def _name(octets: bytes) -> str:
    try:
        return check_name(octets.decode("ascii"), "sender")
    except UnicodeDecodeError, SubjectError:
        raise Unauthorized("not a signed frame: its sender's name is not valid") from None


def signable(subject: str, reply: str, head: bytes, body: bytes | memoryview = b"") -> bytes:
    """Return the bytes to sign for a frame that has its own signature. See `frame_hash`."""
    return DOMAIN + frame_hash(subject, reply, head, body)


def frame_hash(subject: str, reply: str, head: bytes, body: bytes | memoryview) -> bytes:
    """Return the hash of a frame. Raises `Unauthorized` for a subject that cannot be signed.

    `head` is the result of `packed`. It is hashed separately from `body`, to avoid copying the body.
    """
    try:
        address = _address(subject, reply)
    except UnicodeEncodeError, error:
        raise Unauthorized(f"a subject that can't be signed: {subject[:40]!r}..., {reply[:40]!r}...") from None
    hashed = sha256(address + head)
    hashed.update(body)
    return hashed.digest()


@lru_cache(maxsize=16)  # The events of a burst repeat their subject.
def _address(subject: str, reply: str) -> bytes:
    to, back = subject.encode(), reply.encode()
    return _LENGTH.pack(len(to)) + to + _LENGTH.pack(len(back)) + back
