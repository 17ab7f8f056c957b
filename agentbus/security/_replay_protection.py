"""Replay protection: detect whether a signed frame has arrived before. This module does no I/O.

This text explains the whole scheme. This module implements steps 1 to 4, for live frames. Steps 5 to 7 are for durable
events.

1. **Numbers.** A signature proves who wrote a frame, but not that the frame is new, because any receiver can send the
   same bytes again. A sender therefore numbers its frames 1, 2, 3, ... and signs the numbers. Each *stream* is counted
   separately. A stream consists of the frames that one key signs during one run (epoch) of its node, under one sender
   name, for one subject. A common counter would show meaningless gaps to a receiver that subscribes to only some
   subjects.

2. **The window.** Frames may arrive out of order. A receiver therefore remembers the highest number of a stream, and
   which of the last `WINDOW` numbers are still missing::

       1, 2 and 5 arrive        the highest is 5; 3 and 4 are missing
       4 arrives                it was missing, so it is accepted
       4 arrives again          it is not missing, so it is refused
       5000 arrives             accepted; 904 and below leave the window
       3 arrives                it is out of the window, so it is refused

   A node receives a frame once for each matching subscription, so each subscription (`ear`) has its own windows.

3. **Restarts.** A starting node has no windows, and may have accepted any frame during its previous run. It therefore
   refuses all frames that were issued before its start. The exception is a frame for the inbox of the current run,
   such as a reply. Its signed subject contains the epoch, so it was not addressed to an earlier run.

4. **Bounded memory.** Any signer can open any number of streams. At most `capacity` streams are kept, and the least
   recently used stream of the same key is forgotten. The key keeps a *floor*, which is the newest time of issue that a
   forgotten stream had accepted. A frame of an unknown stream is accepted only if it was issued after the floor.

   This admits no replay. Suppose that an accepted frame arrives again. If its stream was kept, the window knows
   its number. If its stream was forgotten, the floor is at or above its time of issue, because floors never fall.
   If the stream was forgotten and then reopened by a later frame, the new window would treat the old number as
   missing. Each window therefore also remembers the floor at its opening, and accepts nothing at or below it.

   When the last stream of a key is forgotten, the key's floor raises the initial floor of unknown keys. A known
   key that opens a stream gives up one of its own, so it cannot evict the streams of other keys. Only a new key
   evicts a stream of the key that has been silent the longest. None of this reads a clock.

5. **Durable events** are deliberately redelivered after a crash. The number alone cannot distinguish a redelivery from
   a copy that somebody stored a second time, but the position in the log can. A consumer's first delivery of a number
   *claims* its position. Further deliveries from that position are accepted until the event is completed. A delivery
   from any other position is a copy, and is refused. Missing numbers are remembered below the window too. See
   `_replay_claims` and `_replay_gaps`.

6. **Many durable streams.** Stored claims also need a bound. The streams of a key are spread over a fixed number of
   pages. A full page forgets its least recently used stream, and keeps a floor as in step 4. See `_replay_claim_pages`.

7. **Many nodes.** The nodes of a durable consumer share its events, so they must share the claims. Each node writes its
   own claims to a stream of the realm, and reads the claims of the other nodes. It passes an event to a handler only
   after its claim has been stored. See `_replay_claim_store`.

Reference: RFC 4303 (section 3.4.3), RFC 6479.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

WINDOW = 4096
"""The number of frames that may overtake an earlier frame of their stream."""
CAPACITY = 65536

StreamKey = tuple[str, int, str, str]
"""Subscription, epoch, sender, subject."""


class ReplayVerdict(NamedTuple):
    """The result of checking a live frame for a replay.

    Attributes:
        refusal: The reason for refusing the frame, or empty if the frame is accepted.
        skipped: How many frames immediately before this frame are still missing.
        late: Whether a later frame of the stream arrived first.
    """

    refusal: str = ""
    skipped: int = 0
    late: bool = False


class ReplayWindow:
    """A sliding window of the frame numbers that have arrived in one stream (step 2).

    Attributes:
        highest: The highest number that has arrived.
        missing: A bit mask. Bit i is set if the number ``highest - i`` has not arrived.
        newest_us: The newest time of issue.
        floor_us: Frames issued at or before this time are refused (step 4).
    """

    __slots__ = ("floor_us", "highest", "missing", "newest_us")

    def __init__(self, number: int, issued_us: int = 0, *, floor_us: int = -1, window: int = WINDOW) -> None:
        self.floor_us = floor_us
        self.highest = number
        self.missing = ((1 << min(number, window)) - 1) & ~1
        self.newest_us = issued_us

    def take(self, number: int, window: int = WINDOW) -> ReplayVerdict:
        """Record the arrival of a number, and return the verdict."""
        ahead = number - self.highest
        if ahead == 1 and not self.missing:  # This is the usual case.
            self.highest = number
            return _NEXT
        if ahead > 0:  # The window moves up, and the numbers in between are missing.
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
BEFORE_BOOT = ReplayVerdict("it was issued before this node's boot")
_FORGOTTEN = ReplayVerdict("its stream was forgotten after it was issued: it may have come before")


class _SignerStreams:
    """The streams of one key, with the least recently used first, and the key's floor (step 4)."""

    __slots__ = ("floor_us", "streams")

    def __init__(self, floor_us: int) -> None:
        self.floor_us = floor_us
        self.streams: OrderedDict[StreamKey, ReplayWindow] = OrderedDict()


class ReplayDetector:
    """Detects replays among the live frames that one node has received since its start.

    Args:
        boot_us: The node's start time, in microseconds since 1970.
        capacity: The number of streams to remember, at least 1.
        window: The number of frames that may overtake an earlier frame of their stream.
    """

    def __init__(self, boot_us: int, *, capacity: int = CAPACITY, window: int = WINDOW) -> None:
        self._boot_us = boot_us
        self._capacity = capacity
        self._window = window
        self._floor_us = -1
        self._count = 0
        self._speakers: OrderedDict[bytes, _SignerStreams] = OrderedDict()  # The most recent signer is last.

    def __len__(self) -> int:
        return self._count

    def judge(
        self, key: bytes, stream: StreamKey, number: int, issued_us: int, *, begins: bool = False, slack_us: int = 0
    ) -> ReplayVerdict:
        """Check whether a frame signed by `key` is new. If it is, mark its number as received.

        Args:
            key: The signer's public key.
            stream: The frame's stream, which includes the subscription.
            number: The frame's number in the stream, from 1.
            issued_us: The time of its signature, microseconds since 1970.
            begins: The sender had forgotten the stream and continues from a higher number, so nothing was skipped.
            slack_us: How long before the node's start the frame may be dated. See the exception in step 3.
        """
        if issued_us + slack_us < self._boot_us:
            return BEFORE_BOOT
        speaker = self._speakers.get(key)
        known = speaker.streams.get(stream) if speaker else None
        if speaker is None or known is None:
            return self._first(key, speaker, stream, number, issued_us)
        if issued_us <= known.floor_us:
            return _FORGOTTEN
        verdict = known.take(number, self._window)
        if verdict.refusal:
            return verdict
        known.newest_us = max(known.newest_us, issued_us)
        speaker.streams.move_to_end(stream)
        self._speakers.move_to_end(key)
        return _NEXT if begins and not verdict.late else verdict

    def _first(
        self, key: bytes, speaker: _SignerStreams | None, stream: StreamKey, number: int, issued_us: int
    ) -> ReplayVerdict:
        """Open an unknown stream, if the frame was issued after the floor."""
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
        """Forget a stream of the key that is opening one. A new key evicts from the key that was silent the longest."""
        key, silent = next(iter(self._speakers.items()))
        speaker = newcomer or silent
        _, forgotten = speaker.streams.popitem(last=False)
        speaker.floor_us = max(speaker.floor_us, forgotten.newest_us)
        self._count -= 1
        if newcomer is None and not speaker.streams:
            self._floor_us = max(self._floor_us, speaker.floor_us)
            del self._speakers[key]
