"""Build the headers and the streaming body of a gateway response."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from typing import cast
from urllib.parse import quote

from .._car import frame, write_header
from .._cid import write_number
from ._path_resolution import PublicBlocks, ResolvedPath, find, walk
from ._request_parsing import CAR_TYPE, PROBE, RAW_TYPE, GatewayRequest

PIECE = 1 << 18
"""Small blocks are joined into chunks of this many bytes."""
FOREVER = "public, max-age=29030400, immutable"
"""The content at an address never changes, so it may be cached indefinitely."""
NOTHING = b"\xa2\x65roots\x81\xd8\x2a\x45\x00\x01\x55\x00\x00\x67version\x01"
"""The CBOR header of a CAR file whose root is `PROBE`. `Cid` cannot represent that address, which has no hash."""


@dataclass(frozen=True, slots=True)
class GatewayResponse:
    """The response to a request.

    Attributes:
        etag: Identifies the exact bytes of the body.
        size: The size of the body, or None if it is not known in advance.
        body: Chunks of a few hundred kilobytes, or one block. Advancing the iterator reads from disk.
    """

    etag: str
    headers: dict[str, str]
    size: int | None = None
    body: Iterator[bytes] = field(default_factory=lambda: iter(()))

    def close(self) -> None:
        """Releases what an unfinished body holds."""
        if isinstance(self.body, Generator):
            with suppress(ValueError):  # a thread is still taking a piece, and drops the last reference afterwards
                cast("Generator[bytes]", self.body).close()


def answer(blocks: PublicBlocks, asked: GatewayRequest) -> GatewayResponse:
    """Build the response to a request. Call this in a thread.

    Raises:
        GatewayRefusal: The content or the requested part is missing or not public.
    """
    if not asked.car:
        return _block(blocks, asked)
    written = asked.root.as_written().hex() if asked.root else ""  # the CID version changes the bytes of the answer
    variant = f"{written}.{asked.scope}.{asked.span}.{asked.dups}.{'/'.join(asked.path)}"
    etag = f"{asked.scope}.{asked.root or PROBE}.{sha256(variant.encode()).hexdigest()[:16]}.car"
    headers = _headers(asked, f"{CAR_TYPE}; version=1; order=dfs; dups={'y' if asked.dups else 'n'}")
    if asked.root is None:
        header = write_number(len(NOTHING)) + NOTHING
        return GatewayResponse(etag, headers, len(header), iter((header,)))
    return GatewayResponse(etag, headers, body=_car(blocks, find(blocks, asked.root, asked), asked))


def _block(blocks: PublicBlocks, asked: GatewayRequest) -> GatewayResponse:
    block = b"" if asked.root is None else blocks.root(asked.root)
    return GatewayResponse(f"{asked.root or PROBE}.raw", _headers(asked, RAW_TYPE), len(block), iter((block,)))


def _car(blocks: PublicBlocks, found: ResolvedPath, asked: GatewayRequest) -> Iterator[bytes]:
    pieces = [write_header([found.last])]
    size = 0
    with blocks.reading(found.last):
        for cid, block in walk(blocks, found, asked.scope, dups=asked.dups):
            pieces.append(frame(cid, block))
            size += len(block)
            if size >= PIECE:
                yield b"".join(pieces)
                pieces, size = [], 0
    if pieces:
        yield b"".join(pieces)


def _headers(asked: GatewayRequest, kind: str) -> dict[str, str]:
    name = asked.filename or f"{asked.root or PROBE}.{'car' if asked.car else 'bin'}"
    plain = re.sub(r'[^ -~]|["\\]', "_", name)
    disposition = f'attachment; filename="{plain}"'
    if plain != name:
        disposition += f"; filename*=UTF-8''{quote(name, safe='')}"
    headers = {"Content-Type": kind, "Content-Disposition": disposition, "Cache-Control": FOREVER, "Vary": "Accept"}
    return headers | ({"Content-Location": asked.location} if asked.location else {})
