"""IPFS content identifiers (CIDs), which are the addresses of content.

An address consists of the SHA-256 of a block and a codec that describes the block's format, so anybody can verify a
block. All common spellings parse to equal values: version 0 or 1, any base, a bare address or a URL. Addresses are
always printed in one form.

Reference: https://github.com/multiformats/cid
"""

from __future__ import annotations

import re
from base64 import b32encode
from hashlib import sha256
from typing import NamedTuple
from urllib.parse import unquote

from ..errors import ContentInvalid

Buffer = bytes | bytearray | memoryview

RAW, DAG_PB = 0x55, 0x70
"""The codecs for a raw piece of a file and for a node with links (see `_dag_pb`)."""
MAX_BLOCK = 4 << 20
"""The maximum block size in bytes. IPFS blocks have at most 2 MiB. Larger blocks are refused before allocation."""

SHA2_256 = b"\x12\x20"
"""The multihash prefix of a digest: the hash function, and the length of 32 bytes."""
LETTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
BASES = {
    "f": "0123456789abcdef",
    "v": "0123456789abcdefghijklmnopqrstuv",
    "b": "abcdefghijklmnopqrstuvwxyz234567",
    "k": "0123456789abcdefghijklmnopqrstuvwxyz",
    "z": BASE58,
    "m": LETTERS + "+/",
    "u": LETTERS + "-_",
}
"""The alphabets by multibase prefix. Bases with up to 36 digits ignore case."""
CODECS = {0x71: "dag-cbor", 0x72: "a key (IPNS)", 0x0129: "dag-json", 0x0200: "JSON", 0x78: "git"}


class Cid(NamedTuple):
    """The address of a block. `str()` gives the form that agentbus writes: version 1 in base 32."""

    codec: int
    """`RAW` or `DAG_PB`."""
    digest: bytes
    """SHA-256 of the block: 32 bytes."""

    @classmethod
    def parse(cls, text: str) -> Cid:
        """Parse a CID, ``ipfs://...``, ``/ipfs/...`` or a gateway URL.

        Raises:
            ContentInvalid: The string is not a valid address, or includes a path in a folder (see `parse_path`).
        """
        cid, path = parse_path(text)
        if path:
            inner = "/".join(path)
            raise ContentInvalid(f"{shown(text)} names {shown(inner)} in a folder. Give only the address, {cid}")
        return cid

    @classmethod
    def read(cls, data: Buffer, at: int = 0) -> tuple[Cid, int]:
        """Decode a binary address. Return the address and the offset after it.

        Raises:
            ContentInvalid: The address is truncated, or uses an unsupported codec or hash function.
        """
        codec, version = DAG_PB, 0
        if data[at : at + 2] != SHA2_256:  # Version 0 consists of the multihash alone.
            version, at = read_number(data, at)
            if version != 1:
                raise ContentInvalid(f"not an IPFS address: its version is {version}, not 0 or 1. Copy it again")
            codec, at = read_number(data, at)
        if codec not in {RAW, DAG_PB}:
            kind = CODECS.get(codec, f"codec {codec:#x}")
            raise ContentInvalid(f"an address of {kind}. agentbus reads only files and folders (raw and dag-pb)")
        end = at + 34
        if data[at : at + 2] != SHA2_256:
            raise ContentInvalid(
                "an address with a hash function other than SHA-256. Add the content again with SHA-256"
            )
        if len(data) < end:
            raise ContentInvalid("an address that is cut short. Copy the whole address")
        return (Cid if version else CidV0)(codec, bytes(data[at + 2 : end])), end

    def to_bytes(self) -> bytes:
        """The binary form of version 1: 36 bytes."""
        return b"\x01%c\x12\x20%b" % (self.codec, self.digest)

    def as_written(self) -> bytes:
        """The binary form in the version in which the address was read."""
        return self.to_bytes()

    def __str__(self) -> str:
        return "b" + b32encode(self.to_bytes()).decode().rstrip("=").lower()

    def __repr__(self) -> str:
        return f"Cid({self})"


class CidV0(Cid):
    """An address that was read in version 0 (``Qm...``). It is equal to the same address in version 1.

    Some programs look up a block in an archive by the exact bytes of a link, so archives must keep the version.
    """

    __slots__ = ()

    def as_written(self) -> bytes:
        """The binary form of version 0: 34 bytes."""
        return SHA2_256 + self.digest


def cid_of(codec: int, data: Buffer) -> Cid:
    """The address of a block."""
    return Cid(codec, sha256(data).digest())


def verify(cid: Cid, data: Buffer) -> None:
    """Raise `ContentInvalid` unless the block matches the address."""
    if len(data) > MAX_BLOCK:
        raise ContentInvalid(
            f"block {cid} has {len(data):,} bytes, more than the limit of {MAX_BLOCK:,}. Add its content again"
        )
    if sha256(data).digest() != cid.digest:
        raise ContentInvalid(
            f"block {cid} does not match its address: it was damaged or forged. Get it from another source"
        )


def parse_path(text: str) -> tuple[Cid, tuple[str, ...]]:
    """Parse an address and the path that follows it, as in ``ipfs://CID/photos/cat.jpg``.

    Raises:
        ContentInvalid: The string contains no valid address.
    """
    given, text = text, text.strip(" \t\r\n\ufeff\u200b\"'<>")
    scheme = text.partition("/")[0].lower()
    if is_url := scheme in {"ipfs:", "http:", "https:"}:
        text = unquote(re.split(r"[?#]", text[len(scheme) :], maxsplit=1)[0])
    parts = [part for part in text.split("/") if part]
    if is_url and scheme != "ipfs:":
        host = parts.pop(0) if parts else ""
        if re.search(r"\.ipfs\.", host, re.IGNORECASE):
            parts.insert(0, host.partition(".")[0])
        elif not parts or parts[0].lower() != "ipfs":
            raise ContentInvalid(
                f"{shown(given)} is not the URL of an IPFS gateway. The URL must contain /ipfs/ before the address"
            )
    if parts and parts[0].lower() == "ipfs":
        del parts[0]
    if not parts:
        raise ContentInvalid("no address was given. Give one such as bafkrei... or ipfs://bafybei...")
    return _decode("".join(parts[0].split()), given), tuple(parts[1:])


def _decode(cid: str, text: str) -> Cid:
    base, digits = ("z", cid) if cid[:2] == "Qm" else (cid[:1], cid[1:].rstrip("="))
    if base.lower() in "fvbk":
        base, digits = base.lower(), digits.lower()
    alphabet = BASES.get(base)
    if alphabet is None or len(digits) > 128 or not set(digits) <= set(alphabet):
        raise ContentInvalid(
            f"{shown(text)} is not an IPFS address. Copy the whole address, such as bafkrei... or Qm..."
        )
    number = 0
    for digit in digits:
        number = number * len(alphabet) + alphabet.index(digit)
    if len(alphabet) in {16, 32, 64}:  # Remove the padding bits of the last digit.
        number >>= len(digits) * (len(alphabet).bit_length() - 1) % 8
    data = number.to_bytes((number.bit_length() + 7) // 8, "big")  # An address never starts with a zero byte.
    if len(data) < 34:
        raise ContentInvalid(f"{shown(text)} is too short for an address. Copy the whole address")
    try:
        found, end = Cid.read(data)
    except ContentInvalid as error:
        raise ContentInvalid(f"{shown(text)} is {error}") from None
    if end != len(data):
        raise ContentInvalid(f"{shown(text)} is longer than an address. Copy only the address")
    return found


def shown(text: str) -> str:
    """Quote, escape and shorten an untrusted string for an error message."""
    return repr(text if len(text) <= 100 else f"{text[:80]}...")


def read_number(data: Buffer, at: int) -> tuple[int, int]:
    """Decode an unsigned varint below 2**63. Return the value and the offset after it. Raises `ContentInvalid`."""
    if at < len(data) and data[at] < 128:  # Most numbers have one byte.
        return data[at], at + 1
    value = 0
    for shift in range(0, 63, 7):
        if at >= len(data):
            raise ContentInvalid("data that is cut short. Get the complete data again")
        byte = data[at]
        at += 1
        value |= (byte & 127) << shift
        if byte < 128:
            return value, at
    raise ContentInvalid("a number of more than 63 bits: the data is damaged. Get it again")


def write_number(value: int) -> bytes:
    """Encode an unsigned varint."""
    data = bytearray()
    while value > 127:
        data.append(value & 127 | 128)
        value >>= 7
    data.append(value)
    return bytes(data)
