"""Keep the claims of all durable streams of one key in bounded space. This module does no I/O.

This is step 6 of replay protection, which `_replay_protection` explains.

Every new epoch or subject opens a new stream, which needs a record, so a sender can open any number of streams. The
streams of a key are therefore hashed to `PAGES` pages. A page larger than `PAGE_BYTES` forgets its least recently used
stream without open claims. Apart from open claims and gaps, a key thus costs a consumer at most 512 KiB. It cannot
affect the pages of other keys.

A page has a *floor*, which is the newest time of issue that a forgotten stream had claimed. An event of an unknown
stream is refused if it was issued at or before the floor. A new stream remembers the floor at the time of its opening.
A copy of a forgotten event is therefore refused, because its signature covers its time of issue.

Each node has its own floor and never adopts another node's floor, so a false floor disappears with its page. When one
node forgets a stream, no node refuses an event for which any node still has an open claim.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from struct import Struct, error

from ..errors import StorageFailed
from ._replay_claims import FIRST, Claims, ClaimVerdict, SharedClaims

PAGES = 128
"""The number of pages for each key and consumer. It must be a power of two, at most 256."""
PAGE_BYTES = 4096
"""A larger page forgets streams. This size holds about 80 streams without open claims. Gaps do not count."""
MAX_STREAMS = 512
"""The maximum number of streams on a page. Above it, even streams with open claims are forgotten."""
NAME_BYTES = 16
"""The length of a stream's name within its page."""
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
    """One node's claims on some streams of a key, at one consumer, with the least recently used stream first.

    Attributes:
        floor_us: Events of unknown streams are refused if they were issued up to this time (microseconds since 1970).
    """

    __slots__ = ("_streams", "floor_us")

    def __init__(self) -> None:
        self.floor_us = 0
        self._streams: OrderedDict[bytes, _StreamClaims] = OrderedDict()

    def __len__(self) -> int:
        return len(self._streams)

    @property
    def newest_us(self) -> int:
        """The newest time of issue that any stream of this page has claimed."""
        return max([self.floor_us, *(stream.newest_us for stream in self._streams.values())])

    def claims(self, stream: bytes) -> Claims | None:
        """Return the claims of a stream, or None if the stream is unknown."""
        found = self._streams.get(stream)
        return found.claims if found is not None else None

    def has_open_claims(self) -> bool:
        """Return whether any event is claimed but not completed."""
        return any(stream.claims.open for stream in self._streams.values())

    def forgets(self, stream: bytes, issued_us: int) -> bool:
        """Return whether this page may have forgotten an event of this stream with this time of issue."""
        return issued_us <= self.floor_of(stream)

    def floor_of(self, stream: bytes) -> int:
        """Return the newest time of issue at which this page may have forgotten an event of this stream."""
        found = self._streams.get(stream)
        return self.floor_us if found is None else found.floor_us

    def opened(self, stream: bytes) -> Claims:
        """Return the claims of a stream, and open the stream if it is unknown."""
        found = self._streams.get(stream)
        if found is None:
            found = self._streams[stream] = _StreamClaims(Claims(), self.floor_us)
        return found.claims

    def used(self, stream: bytes, issued_us: int) -> bool:
        """Record that an event is being handled. Returns whether it is the newest event of its stream."""
        found = self._streams[stream]
        self._streams.move_to_end(stream)
        newer = issued_us > found.newest_us
        if newer:
            found.newest_us = issued_us
        return newer

    def complete(self, stream: bytes, number: int, place: int) -> None:
        """See `Claims.complete`."""
        found = self._streams.get(stream)
        if found is not None:
            found.claims.complete(number, place)

    def to_bytes(self) -> bytes:
        """Forget the streams that do not fit, and serialize the page for storage."""
        streams = self._streams
        parts: OrderedDict[bytes, bytes] = OrderedDict()
        for name, stream in list(streams.items()):
            if stream.empty:
                del streams[name]
                continue
            body = stream.claims.to_bytes()
            parts[name] = _STREAM.pack(name, stream.floor_us, stream.newest_us, len(body)) + body
        size = sum(len(part) - streams[name].claims.gap_bytes for name, part in parts.items())
        for name, stream in list(streams.items())[:-1]:
            if size <= PAGE_BYTES:
                break
            if not stream.claims.open or len(streams) > MAX_STREAMS:
                size -= len(parts.pop(name)) - stream.claims.gap_bytes
                self.floor_us = max(self.floor_us, stream.newest_us)
                del streams[name]
        return b"".join((_HEAD.pack(_VERSION, self.floor_us, len(parts)), *parts.values()))

    @classmethod
    def from_bytes(cls, kept: bytes) -> Page:
        """Parse the result of `to_bytes`. Empty data gives an empty page, but invalid data raises `StorageFailed`."""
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
            raise StorageFailed(
                "the stored claims of durable streams can't be read: they are incomplete, or have another version"
            )
        return page


class SharedPage:
    """The versions of one page from all nodes of a consumer. See `SharedClaims`.

    Args:
        own: This node's stored page.
        others: The stored pages of the other nodes.

    Attributes:
        own: This node's current page.
    """

    __slots__ = ("_others", "_streams", "_used", "own")

    def __init__(self, own: Page, others: Iterable[Page] = ()) -> None:
        self.own = own
        self._others = tuple(others)
        self._streams: dict[bytes, SharedClaims] = {}
        self._used = False

    @property
    def changed(self) -> bool:
        """Whether the page has unsaved claims, which must be stored before an event is handled."""
        return self._used or any(shared.changed for shared in self._streams.values())

    def claim(self, stream: bytes, number: int, place: int, issued_us: int) -> ClaimVerdict:
        """Return the verdict on a delivery. The first delivery of a number to any node claims its place."""
        return self.claim_all(stream, [(number, place, issued_us)])[0]

    def claim_all(self, stream: bytes, deliveries: Sequence[tuple[int, int, int]]) -> list[ClaimVerdict]:
        """Like `claim`, for several deliveries of one stream, each given as its number, place and time of issue."""
        pages = (self.own, *self._others)
        floor_us = max(page.floor_of(stream) for page in pages)
        forgotten = all(issued_us <= floor_us for _, _, issued_us in deliveries)
        if forgotten and all(page.claims(stream) is None for page in pages):
            return [ClaimVerdict.FORGOTTEN] * len(deliveries)  # A refused event must not use space on the page.
        shared = self._shared(stream)
        verdicts: list[ClaimVerdict] = []
        newest_us = -1
        for number, place, issued_us in deliveries:
            found = shared.look(number, place)
            if found is FIRST:
                if issued_us <= floor_us:
                    found = ClaimVerdict.FORGOTTEN
                else:
                    shared.take(number, place)
            elif found is ClaimVerdict.COPY and any(each.open.get(number) == place for each in self._all(stream)):
                found = ClaimVerdict.CONTESTED  # This may be the original, which must not be discarded.
            if issued_us > newest_us and found in _HANDLED:
                newest_us = issued_us
            verdicts.append(found)
        shared.close_gaps()
        if newest_us >= 0:
            self._used |= self.own.used(stream, newest_us)
        return verdicts

    def complete(self, events: Iterable[tuple[bytes, int, int]]) -> None:
        """Close the claims of handled events, each given as its stream, number and place."""
        streams: dict[bytes, Claims] = {}
        for stream, number, place in events:
            if (own := self.own.claims(stream)) is not None:
                own.complete(number, own.open.get(number, place))  # A sibling may have conceded the claim to a liar.
                streams[stream] = own
        for stream, own in streams.items():
            if own.gap_bytes:  # The completion of an adopted claim can move the window.
                self._shared(stream).close_gaps()

    def highest(self, stream: bytes) -> int:
        """Return the highest number of a stream that any node has taken, or 0."""
        return max((claims.highest for claims in self._all(stream)), default=0)

    def _all(self, stream: bytes) -> list[Claims]:
        return [claims for page in (self.own, *self._others) if (claims := page.claims(stream)) is not None]

    def written(self) -> None:
        """Record that the page has been stored, and drop the streams that it has forgotten."""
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
