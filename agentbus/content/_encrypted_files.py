"""Streaming encryption of files in constant memory. `Sealer` writes the blocks, and `SealedWalk` reads them.

Each file has its own key, derived from the key of the addition and a 32-byte random salt at the start of the file. The
file is split so that each encrypted piece fills one block. The nonce of a piece consists of its number and a flag for
the last piece. Decryption therefore fails if a piece was moved, repeated or omitted, or if the file was truncated.

References: V. T. Hoang, R. Reyhanitabar, P. Rogaway, D. Vizár: Online Authenticated-Encryption and its Nonce-Reuse
Misuse-Resistance, CRYPTO 2015 (the construction STREAM); RFC 8439 (ChaCha20-Poly1305).
"""

from __future__ import annotations

import os
from hashlib import blake2b
from typing import TYPE_CHECKING

from ..errors import ContentInvalid
from ._cid import Buffer, Cid
from ._dag_pb import DagLink, DagNode, NodeKind
from ._file_dag import CHUNK, FileBuilder, FileWalk, Write, write_node

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

KEY_BYTES = 32
SALT_BYTES = 32
TAG_BYTES = 16
_PERSON = b"agentbus content"


def _cipher(key: bytes, salt: bytes) -> ChaCha20Poly1305:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    return ChaCha20Poly1305(blake2b(salt, key=key, digest_size=KEY_BYTES, person=_PERSON).digest())


def _nonce(number: int, last: bool) -> bytes:
    return number.to_bytes(11, "big") + bytes([last])


class Sealer:
    """Encrypts the files of one addition.

    Args:
        key: The key of the addition, which is 32 random bytes.
        first: The link to the key block, with which each file starts.
        write: Receives each block.
    """

    def __init__(self, key: bytes, first: DagLink, write: Write) -> None:
        self.key = key
        self.first = first
        self.write = write

    def builder(self) -> SealedBuilder:
        """Return a builder for the next file."""
        return SealedBuilder(self)


class SealedBuilder:
    """Creates the blocks of one encrypted file. It has the interface of `FileBuilder`.

    Attributes:
        size: The number of plaintext bytes so far.
    """

    def __init__(self, sealer: Sealer) -> None:
        self.size = 0
        self._sealer = sealer
        self._salt = os.urandom(SALT_BYTES)
        self._cipher = _cipher(sealer.key, self._salt)
        self._file = FileBuilder(sealer.write)
        self._rest = bytearray()
        self._number = 0
        self._room = CHUNK - SALT_BYTES - TAG_BYTES

    def add(self, data: Buffer) -> None:
        """Append any number of bytes to the file."""
        view = memoryview(data).cast("B")
        self.size += len(view)
        at = 0
        while len(self._rest) + len(view) - at > self._room:  # More data follows, so this piece is not the last.
            end = at + self._room - len(self._rest)
            self._rest += view[at:end]
            self._piece(last=False)
            at = end
        self._rest += view[at:]

    def finish(self) -> DagLink:
        """Ends the file. See `FileBuilder.finish`."""
        self._piece(last=True)
        body, first = self._file.finish(), self._sealer.first
        sizes = first.size, self._file.size
        return write_node(DagNode(NodeKind.FILE, (first, body), size=sum(sizes), sizes=sizes), self._sealer.write)

    def _piece(self, *, last: bool) -> None:
        sealed = self._cipher.encrypt(_nonce(self._number, last), self._rest, None)
        self._file.add(sealed if self._number else self._salt + sealed)
        self._number += 1
        self._room = CHUNK - TAG_BYTES
        self._rest = bytearray()


class SealedWalk:
    """Reads an encrypted file. It has the interface of `FileWalk`, and `take` returns plaintext.

    Args:
        root: The address of the file.
        start: The offset at which the ciphertext starts.
        end: The offset at which the ciphertext ends, which is the size of the stored file.
        key: The key of the addition.

    Attributes:
        size: The size of the plaintext in bytes.

    Raises:
        ContentInvalid: The file is too short to be an encrypted file.
    """

    def __init__(self, root: Cid, start: int, end: int, key: bytes) -> None:
        pieces = -(-(end - start) // CHUNK)
        self.size = end - start - SALT_BYTES - TAG_BYTES * pieces
        self._root = root
        if self.size < 0 or len(key) != KEY_BYTES:
            raise self._invalid()
        self._start, self._end = start, end
        self._walk = FileWalk(root, start)
        self._salt_walk: FileWalk | None = None  # after a seek, the salt may have to be read first
        self._skip = 0
        self._left = end - start
        self._key = key
        self._cipher: ChaCha20Poly1305 | None = None
        self._number = 0
        self._rest = bytearray()

    @property
    def wanted(self) -> Cid | None:
        """The block that `take` needs next."""
        return (self._salt_walk or self._walk).wanted

    def seek(self, start: int) -> None:
        """Continues at another offset of the decrypted file."""
        plain = CHUNK - TAG_BYTES
        self._number = min((start + SALT_BYTES) // plain, (self._end - self._start - 1) // CHUNK)
        self._skip = start - max(self._number * plain - SALT_BYTES, 0)
        self._left = self._end - self._start - self._number * CHUNK
        self._rest.clear()
        self._walk.seek(self._end - self._left)
        needs_salt = self._cipher is None and self._number > 0
        self._salt_walk = FileWalk(self._root, self._start, self._start + SALT_BYTES) if needs_salt else None

    def upcoming(self, count: int) -> list[tuple[Cid, int]]:
        """The known blocks that the next `count` bytes need; see `FileWalk.upcoming`."""
        return [] if self._salt_walk else self._walk.upcoming(self._skip + count)

    def take(self, block: Buffer) -> Buffer:
        """Return the plaintext that this block completes, which is often empty.

        Raises:
            ContentInvalid: The block does not belong at this position of the file.
        """
        if self._salt_walk is not None:
            self._rest += self._salt_walk.take(block)
            if self._salt_walk.wanted is None:
                self._cipher, self._salt_walk = _cipher(self._key, bytes(self._rest)), None
                self._rest.clear()
            return b""
        self._rest += self._walk.take(block)
        parts: list[bytes] = []
        while self._rest and len(self._rest) >= (size := min(CHUNK, self._left)):
            parts.append(self._opened(self._rest[:size]))
            del self._rest[:size]
        if self.wanted is None and self._left:
            raise self._invalid()
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _opened(self, piece: bytearray) -> bytes:
        from cryptography.exceptions import InvalidTag

        self._left -= len(piece)
        start = 0 if self._number else SALT_BYTES
        if self._cipher is None:
            self._cipher = _cipher(self._key, bytes(piece[:SALT_BYTES]))
        try:
            opened = self._cipher.decrypt(_nonce(self._number, not self._left), memoryview(piece)[start:], None)
        except InvalidTag:
            raise self._invalid() from None
        self._number += 1
        skip, self._skip = self._skip, 0
        return opened[skip:]

    def _invalid(self) -> ContentInvalid:
        return ContentInvalid(
            f"{self._root} was altered after it was encrypted: pieces were changed, moved or left out."
            " Get the address again from its source"
        )
