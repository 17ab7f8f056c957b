"""The binary format of a signed frame: a signature, a header and the body. This module does no I/O.

::

    signature  64   Ed25519, over DOMAIN and the SHA-256 described below
    flags       1   1: durable; 2: the sender had forgotten this stream and restarts its count; no others
    issued      8   microseconds since 1970, by the sender's clock; integers are big-endian
    expires     8   in the same unit
    epoch       8   the epoch of the sender's node
    number      8   consecutive from 1 for each sender, epoch and subject
    source      1   the length of the sender's name
    enrolment   2   the length of the enrolment
    source          the sender's name
    enrolment       the names that the key may use, signed by an enroller
    body            the frame

The hash covers the subject and the reply subject, each after its length (2 bytes), and then every byte after the
signature. Changing the subject or the reply subject therefore invalidates the signature. A receiver verifies the bytes
as they arrived, and never serializes them again.

The header is not protobuf, because a parser that skips unknown fields must not run before verification, and because
fixed offsets allow only one interpretation.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import sha256
from struct import Struct, error
from typing import NamedTuple

from .._subjects import check_name
from ..errors import SubjectError, Unauthorized

DOMAIN = b"agentbus frame v2\0"
SIGNATURE = 64
MAX_ENROLMENT = 4096
MAX_SOURCE = 255
_NUMBERS = Struct(">BQQQQBH")
_LENGTH = Struct(">H")
_START = SIGNATURE + _NUMBERS.size
_DURABLE, _BEGINS = 1, 2
OVERHEAD = _START + MAX_SOURCE + MAX_ENROLMENT
"""The maximum number of bytes that signing adds to a frame."""


class Header(NamedTuple):
    """The header of a signed frame."""

    source: str
    epoch: int
    number: int
    issued_us: int
    expires_us: int
    durable: bool
    begins: bool
    enrolment: bytes


def packed(header: Header) -> bytes:
    """Return the bytes between signature and body. Raises `Unauthorized` if the name or the enrolment is too long."""
    source = header.source.encode()
    if len(source) > MAX_SOURCE or len(header.enrolment) > MAX_ENROLMENT:
        raise Unauthorized(f"the name {header.source[:40]!r}..., or its enrolment, is too long for a frame header")
    numbers = _NUMBERS.pack(
        _DURABLE * header.durable | _BEGINS * header.begins,
        header.issued_us,
        header.expires_us,
        header.epoch,
        header.number,
        len(source),
        len(header.enrolment),
    )
    return b"".join((numbers, source, header.enrolment))


def parsed(sealed: bytes) -> tuple[Header, int]:
    """Return the unverified header and the offset of the body. Raises `Unauthorized`."""
    if len(sealed) < _START:
        raise Unauthorized(f"not a signed frame: {len(sealed)} bytes")
    flags, issued_us, expires_us, epoch, number, names, enrolled = _NUMBERS.unpack_from(sealed, SIGNATURE)
    middle = _START + names
    end = middle + enrolled
    if flags > (_DURABLE | _BEGINS) or number == 0 or len(sealed) < end or enrolled > MAX_ENROLMENT:
        raise Unauthorized("not a signed frame: its header is not valid")
    source = _name(sealed[_START:middle])
    durable, begins = flags & _DURABLE != 0, flags & _BEGINS != 0
    return Header(source, epoch, number, issued_us, expires_us, durable, begins, sealed[middle:end]), end


@lru_cache(maxsize=1024)  # Every frame of a sender repeats its name.
def _name(octets: bytes) -> str:
    try:
        return check_name(octets.decode("ascii"), "sender")
    except (UnicodeDecodeError, SubjectError):
        raise Unauthorized("not a signed frame: its sender's name is not valid") from None


def signable(subject: str, reply: str, head: bytes, body: bytes | memoryview = b"") -> bytes:
    """Return the bytes to sign for a frame. Raises `Unauthorized` for a subject that cannot be signed.

    `head` and `body` are the signed frame without its signature. They are hashed separately, to avoid copying the body.
    """
    try:
        to, back = subject.encode(), reply.encode()
        address = _LENGTH.pack(len(to)) + to + _LENGTH.pack(len(back)) + back
    except (UnicodeEncodeError, error):
        raise Unauthorized(f"a subject that can't be signed: {subject[:40]!r}..., {reply[:40]!r}...") from None
    hashed = sha256(address + head)
    hashed.update(body)
    return DOMAIN + hashed.digest()
