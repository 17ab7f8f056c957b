"""The claims of all durable streams of one key, in bounded space: step 6 of replay protection, which `replay` explains.
Pure.

A node that names ever new lifetimes or subjects opens ever new streams, and each needs a record. So the streams of a
key are spread over `PAGES` pages, by the hash of their names. A page that is larger than `PAGE_BYTES` forgets the least
recently used stream without open claims. So a key costs a consumer at most half a mebibyte, whatever it signs, and
other keys' pages are not touched.

A page keeps a *floor*: the newest time of issue that a forgotten stream had claimed. An event of an unknown stream is
refused if it was issued up to the floor. A stream that is opened keeps the floor of that moment. So a copy of a
forgotten event is refused, as its signature covers its time of issue.

Each node has its own floor, and takes over none from others: a liar's floor disappears with its page. What one node has
forgotten makes no other refuse what any node still has open.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from struct import Struct, error

from ..errors import StorageFailed
from ._replay_claims import Claims, ClaimVerdict, SharedClaims

PAGES = 128
"""Pages of a key at one consumer. A power of two, at most 256."""
PAGE_BYTES = 4096
"""A larger page forgets streams. It has room for some 80 without open claims."""
MAX_STREAMS = 512
"""Streams of a page. Above it, streams with open claims are forgotten, too."""
NAME_BYTES = 16
"""Of a stream's name within its page."""
_HEAD = Struct(">BQH")
_STREAM = Struct(">16sQQI")
_VERSION = 1
_HANDLED = (ClaimVerdict.FIRST, ClaimVerdict.AGAIN)


class _StreamClaims:
    """One stream of a page: its claims, the floor with which it was opened, and the newest time of issue claimed."""

    __slots__ = ("claims", "floor_us", "newest_us")

    def __init__(self, claims: Claims, floor_us: int, newest_us: int = 0) -> None:
        self.claims = claims
        self.floor_us = floor_us
        self.newest_us = newest_us

    @property
    def empty(self) -> bool:
        return not self.claims.highest and not self.claims.open


class Page:
    """One node's claims of some streams of a key, at one consumer; the least recently used first.

    Attributes:
        floor_us: of unknown streams nothing is claimed that was issued up to then, microseconds since 1970.
    """

    __slots__ = ("_streams", "floor_us")

    def __init__(self) -> None:
        self.floor_us = 0
        self._streams: OrderedDict[bytes, _StreamClaims] = OrderedDict()

    def __len__(self) -> int:
        return len(self._streams)

    def claims(self, stream: bytes) -> Claims | None:
        """The claims of a stream; None if it is not known."""
        found = self._streams.get(stream)
        return found.claims if found is not None else None

    def forgets(self, stream: bytes, issued_us: int) -> bool:
        """Whether this page may have forgotten an event of that stream that was issued then."""
        found = self._streams.get(stream)
        return issued_us <= (self.floor_us if found is None else found.floor_us)

    def opened(self, stream: bytes) -> Claims:
        """The claims of a stream. It is opened if it is not known."""
        found = self._streams.get(stream)
        if found is None:
            found = self._streams[stream] = _StreamClaims(Claims(), self.floor_us)
        return found.claims

    def used(self, stream: bytes, issued_us: int) -> bool:
        """Notes that an event of a stream, issued then, is handled. Returns whether it is the newest of the stream."""
        found = self._streams[stream]
        self._streams.move_to_end(stream)
        newer = issued_us > found.newest_us
        found.newest_us = max(found.newest_us, issued_us)
        return newer

    def complete(self, stream: bytes, number: int, place: int) -> None:
        """See `Claims.complete`."""
        found = self._streams.get(stream)
        if found is not None:
            found.claims.complete(number, place)

    def to_bytes(self) -> bytes:
        """The page as it is stored. Forgets what has no room first."""
        streams = self._streams
        parts: OrderedDict[bytes, bytes] = OrderedDict()
        for name, stream in list(streams.items()):
            if stream.empty:
                del streams[name]
                continue
            body = stream.claims.to_bytes()
            parts[name] = _STREAM.pack(name, stream.floor_us, stream.newest_us, len(body)) + body
        size = sum(map(len, parts.values()))
        for name, stream in list(streams.items())[:-1]:
            if size <= PAGE_BYTES:
                break
            if not stream.claims.open or len(streams) > MAX_STREAMS:
                size -= len(parts.pop(name))
                self.floor_us = max(self.floor_us, stream.newest_us)
                del streams[name]
        return b"".join((_HEAD.pack(_VERSION, self.floor_us, len(parts)), *parts.values()))

    @classmethod
    def from_bytes(cls, kept: bytes) -> Page:
        """The page from a result of `to_bytes`; no bytes give an empty page. Raises `StorageFailed` for other bytes,
        which must not count as an empty page."""
        page = cls()
        if not kept:
            return page
        try:
            version, page.floor_us, count = _HEAD.unpack_from(kept)
            at = _HEAD.size
            for _ in range(count if version == _VERSION else 0):
                name, floor_us, newest_us, size = _STREAM.unpack_from(kept, at)
                at += _STREAM.size
                page._streams[name] = _StreamClaims(Claims.from_bytes(kept[at : at + size]), floor_us, newest_us)
                at += size
        except error as wrong:
            raise StorageFailed(f"the stored claims of a durable stream can't be read: {wrong}") from None
        if version != _VERSION or at != len(kept) or len(page) != count or len(page) > MAX_STREAMS:
            raise StorageFailed("the stored claims of durable streams can't be read: not whole, or of another version")
        return page


class SharedPage:
    """All nodes' claims of some streams of a key, at one consumer. See `SharedClaims`.

    Args:
        own: this node's page, as it is stored.
        others: those of the others.

    Attributes:
        own: this node's page now.
    """

    __slots__ = ("_others", "_streams", "_used", "own")

    def __init__(self, own: Page, others: Iterable[Page] = ()) -> None:
        self.own = own
        self._others = tuple(others)
        self._streams: dict[bytes, SharedClaims] = {}
        self._used = False

    @property
    def changed(self) -> bool:
        """Whether the page holds more than what is stored. Then it must be stored before an event is handled."""
        return self._used or any(shared.changed for shared in self._streams.values())

    def claim(self, stream: bytes, number: int, place: int, issued_us: int) -> ClaimVerdict:
        """The verdict on a delivery. The first one of its number at any node claims the place."""
        forgotten = self.own.forgets(stream, issued_us)
        for other in self._others:
            forgotten = forgotten or other.forgets(stream, issued_us)
        if forgotten and all(page.claims(stream) is None for page in (self.own, *self._others)):
            return ClaimVerdict.FORGOTTEN  # what is refused takes no room
        shared = self._shared(stream)
        found = shared.look(number, place)
        if found is ClaimVerdict.FIRST:
            if forgotten:
                return ClaimVerdict.FORGOTTEN
            shared.take(number, place)
        if found in _HANDLED:
            self._used |= self.own.used(stream, issued_us)
        return found

    def written(self) -> None:
        """The page has been stored, and has forgotten what had no room."""
        self._used = False
        self._streams = {name: shared for name, shared in self._streams.items() if self.own.claims(name) is shared.own}
        for shared in self._streams.values():
            shared.changed = False

    def _shared(self, stream: bytes) -> SharedClaims:
        shared = self._streams.get(stream)
        if shared is None:
            others = [claims for page in self._others if (claims := page.claims(stream)) is not None]
            shared = self._streams[stream] = SharedClaims(self.own.opened(stream), others)
        return shared
