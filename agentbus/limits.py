"""Limits for each sender: token buckets, and the interface for watching senders. Pure.

Each sender has a bucket at each behavior. It holds `Rate.burst` messages at most and gains `Rate.per_s` a second.
Messages for an empty bucket are refused before they wait. A check costs a lookup and a few floats for each frame, and
nothing without a rate. Reference: the token bucket of RFC 2697, section 3, with one colour.

Invariants: in any t seconds, at most `burst + per_s * t` messages of one sender pass, as long as it is among the last
`Limits.senders` senders; no sender can take from the bucket of another.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass
from math import inf
from typing import Protocol, runtime_checkable

from .errors import ConfigurationError

__all__ = ["Limits", "Rate", "Watcher"]

Principal = Hashable
"""Who sends: the public key that signed, as bytes; where frames are not signed, the name that they claim, as text."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rate:
    """What one sender may send to one behavior.

    Attributes:
        per_s: messages a second in the long run.
        burst: messages at once. Without fair mailboxes, others may have to wait for so many of one sender's messages.
    """

    per_s: float
    burst: int = 1

    def __post_init__(self) -> None:
        if not 0 < self.per_s < float("inf"):
            raise ConfigurationError(f"Rate: per_s={self.per_s!r}: use a number above 0")
        if self.burst < 1:
            raise ConfigurationError(f"Rate: burst={self.burst!r}: use at least 1")


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """What one sender may have of each live behavior of a node. Durable events are fetched, not sent, and need no
    limits.

    Attributes:
        per_sender: the rate of each sender where the behavior has none of its own (``@rpc(..., rate=...)``); None for
            no limit.
        fair: whether senders take turns in a mailbox. Then a sender waits for its own messages only, and loses its own
            when the mailbox is full.
        senders: the number of senders that a behavior remembers, those heard last.
    """

    per_sender: Rate | None = None
    fair: bool = True
    senders: int = 4096

    def __post_init__(self) -> None:
        if self.senders < 1:
            raise ConfigurationError(f"Limits: senders={self.senders!r}: use at least 1")


@runtime_checkable
class Watcher(Protocol):
    """Is notified of the behavior of senders, and decides whose messages are ignored. If an agent has these methods,
    its node uses it. They are often called from the event loop, so they must be quick, and must not raise."""

    def ignores(self, sender: Principal) -> bool:
        """Whether messages of this sender are dropped unread."""
        ...

    def saw(self, sender: Principal, deed: str, count: float = 1.0) -> None:
        """A sender has done something `count` times: one of the constants below, or another word. A sender given as
        text is the name of an agent, which is a claim without signed frames."""
        ...


FLOOD = "flood"
"""More messages than a behavior lets a sender have; counted in seconds' worth: messages too many / `Rate.per_s`."""
INVALID = "invalid"
"""Signed by the sender, and yet not to be accepted: in another's name, or no frame inside."""
FORGED = "forged"
"""A message in the sender's name that it has not signed: it was forged by an unknown sender."""
KEPT = "kept"
"""A promise kept: an award taken, and done."""
BROKEN = "broken"
"""A broken promise: a job that was taken and not done, or a wrong answer."""


TELL_S = 0.1
"""Seconds between two times that a sender's refusals are told: they are counted at once."""


class Bucket:
    """One sender's messages at one behavior, and the refusals that it is still told of.

    Refusals are answered at the same rate as messages are taken: answering a flood in full would cost as much as
    handling it.
    """

    __slots__ = ("_answers", "_at", "_tokens", "_told_at", "_untold", "rate")

    def __init__(self, rate: Rate, now: float) -> None:
        self.rate = rate
        self._tokens = self._answers = float(rate.burst)
        self._at = now
        self._untold = 0
        self._told_at = -inf

    def take(self, count: int, now: float) -> int:
        """How many of `count` messages pass."""
        rate = self.rate
        gained = (now - self._at) * rate.per_s
        self._at = now
        self._answers = min(rate.burst, self._answers + gained)
        tokens = min(rate.burst, self._tokens + gained)
        passed = min(count, int(tokens + 1e-9))
        self._tokens = max(0.0, tokens - passed)
        return passed

    def answers(self, count: int) -> int:
        """How many of `count` refusals are answered."""
        answered = min(count, int(self._answers + 1e-9))
        self._answers -= answered
        return answered

    def tell(self, count: int) -> int:
        """The number of refusals to report now, these `count` included: all since the last report, or 0 if that was
        less than `TELL_S` ago."""
        self._untold += count
        if self._at - self._told_at < TELL_S:
            return 0
        told, self._untold, self._told_at = self._untold, 0, self._at
        return told

    def retry_s(self) -> float:
        """Seconds until a message passes, as of the last `take`."""
        return max(0.0, (1.0 - self._tokens) / self.rate.per_s)


class Buckets:
    """The buckets of one behavior.

    Args:
        rate: each sender's.
        senders: how many are remembered.
    """

    __slots__ = ("_buckets", "_rate", "_senders")

    def __init__(self, rate: Rate, senders: int) -> None:
        self._rate = rate
        self._senders = senders
        self._buckets: OrderedDict[Principal, Bucket] = OrderedDict()

    def __len__(self) -> int:
        return len(self._buckets)

    def of(self, sender: Principal, now: float) -> Bucket:
        """The sender's bucket; a full one for a new or forgotten sender."""
        bucket = self._buckets.get(sender)
        if bucket is not None:
            self._buckets.move_to_end(sender)
            return bucket
        if len(self._buckets) >= self._senders:
            self._buckets.popitem(last=False)
        bucket = self._buckets[sender] = Bucket(self._rate, now)
        return bucket
