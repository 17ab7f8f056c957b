"""Replay protection: whether a signed frame has come before. Pure.

This text explains all of replay protection. This module does steps 1 to 4, for live frames; `durable_claims`, `pages`
and `positions` do steps 5 to 7, for durable events.

1. **Numbers.** A signature proves who wrote a frame, not that the frame is new: anybody who hears it can send the same
   bytes again. So a sender numbers its frames 1, 2, 3, ..., and signs the numbers. It counts each *stream* by itself:
   what one key signs in one lifetime of its node (its epoch), under one sender's name, to one subject. A receiver
   hears only some subjects, so in a common count it would see gaps that mean nothing.

2. **The window.** Frames may overtake one another. So a receiver remembers the highest number of a stream, and which
   of the `WINDOW` numbers up to there are still missing::

       1, 2 and 5 have come     highest 5, missing 3 and 4
       4 comes                  it is missing: accepted; missing is 3
       4 comes again            it is not missing: refused
       5000 comes               accepted; 904 and below are out of the window
       3 comes                  out of the window: refused

   A node hears a frame once for each of its subscriptions that match, so each subscription (its *ear*) has windows of
   its own.

3. **The receiver's start.** A node that starts has no windows, and its former lifetime may have taken any frame. So it
   refuses whatever was issued before its own start.

4. **Forgetting.** Anybody who may sign can open as many streams as it likes, so memory must be bounded: at most
   `capacity` streams are kept, and the least recently used one of the same key is forgotten. Its key keeps a *floor*:
   the newest time of issue that a forgotten stream had accepted. From then on a frame of an unknown stream is accepted
   only if it was issued above the floor.

   This lets no replay in. Let a frame be accepted, and come again. If its stream was kept, the window knows its
   number. If its stream was forgotten, the floor is at or above its time of issue, because floors never fall. If its
   stream was forgotten and then opened again by a later frame, the new window would take the old number for a missing
   one; therefore each window also remembers the floor with which it was opened, and accepts nothing at or below it.

   When the last stream of a key is forgotten, the key's floor goes into the floor with which unknown keys begin. A key
   that opens a stream gives up a stream of its own, so it can't push out another's. Only a new key takes one, from the
   key that has been silent the longest. No clock is read for any of this.

5. **Durable events** are delivered again after a crash, on purpose. Their number alone can't tell such a redelivery
   from a copy that somebody stored a second time. The place in the log can: a consumer's first delivery of a number
   *claims* the place from which it came. Another delivery from that place passes until the event is completed. One
   from any other place is a copy, and is refused. See `durable_claims`.

6. **Many durable streams.** Claims are stored, so they need a bound, too. The streams of a key are spread over a fixed
   number of pages. A page that is full forgets the least recently used stream, and keeps a floor as in step 4. See
   `pages`.

7. **Many nodes.** The nodes of a durable consumer share its events, so they must share the claims. Each node writes
   its own claims into a stream of the realm, reads those of the others, and hands an event to a handler only after its
   claim has been stored. See `positions`.

Reference: RFC 4303 (section 3.4.3), RFC 6479.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

WINDOW = 4096
"""Frames that may overtake another one of their stream."""
CAPACITY = 65536

StreamKey = tuple[str, int, str, str]
"""Subscription, epoch, sender, subject."""


class ReplayVerdict(NamedTuple):
    """A judgement.

    Attributes:
        refusal: why it is refused; empty when it is accepted.
        skipped: how many frames of the stream, just before this one, are still missing.
        late: whether a later frame of the stream had come before.
    """

    refusal: str = ""
    skipped: int = 0
    late: bool = False


class ReplayWindow:
    """Which numbers of one stream have come: step 2 above.

    Attributes:
        highest: the highest number that has come.
        missing: bit i: the number `highest` - i has not come.
        newest_us: the newest time of issue.
        floor_us: nothing that was issued then or before is accepted: step 4.
    """

    __slots__ = ("floor_us", "highest", "missing", "newest_us")

    def __init__(self, number: int, issued_us: int = 0, *, floor_us: int = -1, window: int = WINDOW) -> None:
        self.floor_us = floor_us
        self.highest = number
        self.missing = ((1 << min(number, window)) - 1) & ~1
        self.newest_us = issued_us

    def take(self, number: int, window: int = WINDOW) -> ReplayVerdict:
        """A number of the stream has come."""
        ahead = number - self.highest
        if ahead == 1 and not self.missing:  # nearly always
            self.highest = number
            return _NEXT
        if ahead > 0:  # the window moves up; the numbers in between are missing
            if ahead >= window:
                self.missing = (1 << window) - 2
            else:
                self.missing = (self.missing << ahead | (1 << ahead) - 2) & (1 << window) - 1
            self.highest = number
            return ReplayVerdict("", ahead - 1) if ahead > 1 else _NEXT
        if -ahead >= window:
            return ReplayVerdict("it was overtaken by more frames than are remembered, or has come before")
        bit = 1 << -ahead
        if not self.missing & bit:
            return ReplayVerdict("it has come before")
        self.missing &= ~bit
        return _LATE


_NEXT = ReplayVerdict()
_LATE = ReplayVerdict("", 0, True)
_FORGOTTEN = ReplayVerdict("its stream was forgotten after it was issued: it may have come before")


class _SignerStreams:
    """One key: its streams, the least recently used first, and its floor (step 4)."""

    __slots__ = ("floor_us", "streams")

    def __init__(self, floor_us: int) -> None:
        self.floor_us = floor_us
        self.streams: OrderedDict[StreamKey, ReplayWindow] = OrderedDict()


class ReplayDetector:
    """The live frames that one node has accepted since its start.

    Args:
        boot_us: the start, microseconds since 1970.
        capacity: streams that are kept, at least 1.
        window: frames that may overtake another one of their stream.
    """

    def __init__(self, boot_us: int, *, capacity: int = CAPACITY, window: int = WINDOW) -> None:
        self._boot_us = boot_us
        self._capacity = capacity
        self._window = window
        self._floor_us = -1
        self._count = 0
        self._speakers: OrderedDict[bytes, _SignerStreams] = OrderedDict()  # those that spoke last are last

    def __len__(self) -> int:
        return self._count

    def judge(
        self, key: bytes, stream: StreamKey, number: int, issued_us: int, *, begins: bool = False
    ) -> ReplayVerdict:
        """Whether a frame that `key` has signed is new. If it is, its number counts as come from now on.

        Args:
            key: the signer's public key.
            stream: the frame's stream, as this subscription hears it.
            number: the frame's number in the stream, from 1.
            issued_us: the time of its signature, microseconds since 1970.
            begins: the sender had forgotten the stream, and counts on from a higher number: nothing was skipped.
        """
        if issued_us < self._boot_us:
            return ReplayVerdict("it was issued before this node's boot")
        speaker = self._speakers.get(key)
        known = speaker.streams.get(stream) if speaker else None
        if speaker is None or known is None:
            return self._first(key, speaker, stream, number, issued_us)
        if issued_us <= known.floor_us:
            return _FORGOTTEN
        heard = known.take(number, self._window)
        if heard.refusal:
            return heard
        known.newest_us = max(known.newest_us, issued_us)
        speaker.streams.move_to_end(stream)
        self._speakers.move_to_end(key)
        return _NEXT if begins and not heard.late else heard

    def _first(
        self, key: bytes, speaker: _SignerStreams | None, stream: StreamKey, number: int, issued_us: int
    ) -> ReplayVerdict:
        """Opens a stream that is not known, if the frame was issued above the floor."""
        if issued_us <= (speaker.floor_us if speaker else self._floor_us):
            return _FORGOTTEN
        if self._count >= self._capacity:
            self._forget_one(speaker)
        if speaker is None:
            speaker = self._speakers[key] = _SignerStreams(self._floor_us)
        speaker.streams[stream] = ReplayWindow(number, issued_us, floor_us=speaker.floor_us, window=self._window)
        self._speakers.move_to_end(key)
        self._count += 1
        return _NEXT

    def _forget_one(self, newcomer: _SignerStreams | None) -> None:
        """Forgets a stream of the key that opens one; for a new key, one of the key that was silent the longest."""
        key, silent = next(iter(self._speakers.items()))
        speaker = newcomer or silent
        _, forgotten = speaker.streams.popitem(last=False)
        speaker.floor_us = max(speaker.floor_us, forgotten.newest_us)
        self._count -= 1
        if newcomer is None and not speaker.streams:
            self._floor_us = max(self._floor_us, speaker.floor_us)
            del self._speakers[key]
