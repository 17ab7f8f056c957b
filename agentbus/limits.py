"""Per-sender rate limits with token buckets, and the interface for monitoring senders.

Each behavior has one bucket for each sender. The bucket holds at most `Rate.burst` tokens, and gains `Rate.per_s`
tokens per second. A message that finds the bucket empty is refused before it is queued. The check costs one lookup and
a few float operations per frame, and nothing if no rate is set.

In any t seconds, at most `burst + per_s * t` messages of one sender pass, as long as that sender is among the
`Limits.senders` most recent senders. No sender can use another sender's tokens.

Reference: the token bucket of RFC 2697, section 3, with one colour.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass
from math import inf
from typing import Annotated, Protocol, runtime_checkable

from ._support._validation import FINITE, THRESHOLD, Above, AtLeast, check_settings

__all__ = ["FLOOD", "INVALID", "Limits", "Rate", "Watcher"]

Principal = Hashable
"""Identifies a sender: its public key as bytes or, if frames are unsigned, its claimed name as a string."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rate:
    """A limit on how fast one sender may send messages to one behavior.

    The limit is a token bucket, which is checked before a message enters the mailbox. With identities, all agents of a
    node count as one sender. Otherwise the unverified name identifies the sender.

    Messages above the rate are counted as `limited` and `dropped` in the behavior's statistics. A request gets `Busy`,
    with the time to wait. These replies are limited to the same rate, because they are expensive too, so further
    requests get no reply. A call for proposals above the rate gets no bid. The award of a job is not limited.

    Attributes:
        per_s: The sustained rate in messages per second.
        burst: The number of messages that may arrive at once. A burst can delay other senders, unless the node has
            `Limits.fair`.
    """

    per_s: Annotated[float, Above(0), FINITE]
    burst: Annotated[int, AtLeast(1), THRESHOLD] = 1

    def __post_init__(self) -> None:
        check_settings(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits that a node's behaviors apply to each sender.

    The limits do not apply to durable events, because the node fetches those events at its own pace.

    In a fair mailbox, a message waits for at most one message from each other sender, or for up to 16 events of one
    batch. A single sender may use the whole mailbox.

    Attributes:
        per_sender: The rate limit for behaviors without their own `rate`, or None for no limit.
        fair: Whether mailboxes serve their senders in turn. See docs/guides/middleware.md.
        senders: How many recent senders each behavior tracks for its rate limit.
    """

    # A fair mailbox needs no tuning. The alternative, a fixed share for each sender in arrival order, would protect
    # less. With a share of one half of 65,536 messages, one sender could make the others wait behind 32,768 messages.
    # See RFC 970 (J. Nagle) for fair queuing.

    per_sender: Rate | None = None
    fair: bool = True
    senders: Annotated[int, AtLeast(1), THRESHOLD] = 4096

    def __post_init__(self) -> None:
        check_settings(self)


@runtime_checkable
class Watcher(Protocol):
    """Monitors the conduct of senders, and decides whose messages are ignored.

    A node uses any of its agents that has these methods. The methods are called often on the event loop, so they must
    be quick and must not raise.
    """

    def ignores(self, sender: Principal) -> bool:
        """Whether messages of this sender are dropped unread."""
        ...

    def saw(self, sender: Principal, deed: str, count: float = 1.0) -> None:
        """Record that a sender did something `count` times.

        `deed` is ``"flood"``, ``"invalid"``, ``"forged"``, ``"kept"``, ``"broken"`` or a word of your own. A sender
        that is given as a string is an agent name, which is unverified unless frames are signed.
        """
        ...


FLOOD = "flood"
"""The sender exceeded its rate limit. The count is in seconds: the excess messages divided by `Rate.per_s`."""
INVALID = "invalid"
"""The sender signed an unacceptable message, which uses another sender's name or contains no frame."""
FORGED = "forged"
"""An unknown party sent a message in the sender's name, without the sender's signature."""
KEPT = "kept"
"""The sender completed a job that it had won."""
BROKEN = "broken"
"""The sender did not complete a job that it had accepted, or gave a wrong answer."""


TELL_S = 0.1
"""The minimum interval between two reports of a sender's refused messages, in seconds."""


class Bucket:
    """The token bucket of one sender at one behavior.

    Error replies to refused messages are limited to the same rate as accepted messages, because replying to a whole
    flood would cost as much as handling it.
    """

    __slots__ = ("_answers", "_at", "_reported_at", "_tokens", "_unreported", "rate")

    def __init__(self, rate: Rate, now: float) -> None:
        self.rate = rate
        self._tokens = self._answers = float(rate.burst)
        self._at = now
        self._unreported = 0
        self._reported_at = -inf

    def take(self, count: int, now: float) -> int:
        """Take tokens for up to `count` messages, and return how many messages pass."""
        rate = self.rate
        gained = (now - self._at) * rate.per_s
        self._at = now
        self._answers = min(rate.burst, self._answers + gained)
        tokens = min(rate.burst, self._tokens + gained)
        passed = min(count, int(tokens + 1e-9))
        self._tokens = max(0.0, tokens - passed)
        return passed

    def answers(self, count: int) -> int:
        """Return how many of `count` refused messages get an error reply."""
        answered = min(count, int(self._answers + 1e-9))
        self._answers -= answered
        return answered

    def tell(self, count: int) -> int:
        """Add `count` refusals, and return the total since the last report, or 0 if that was less than `TELL_S` ago."""
        self._unreported += count
        if self._at - self._reported_at < TELL_S:
            return 0
        total, self._unreported, self._reported_at = self._unreported, 0, self._at
        return total

    def retry_s(self) -> float:
        """Return the seconds until the next message would pass, as of the last `take`."""
        return max(0.0, (1.0 - self._tokens) / self.rate.per_s)


class Buckets:
    """The token buckets of one behavior, by sender.

    Args:
        rate: The rate limit of each sender.
        senders: The maximum number of buckets. The least recently used bucket is evicted.
    """

    __slots__ = ("_buckets", "_rate", "_senders")

    def __init__(self, rate: Rate, senders: int) -> None:
        self._rate = rate
        self._senders = senders
        self._buckets: OrderedDict[Principal, Bucket] = OrderedDict()

    def __len__(self) -> int:
        return len(self._buckets)

    def of(self, sender: Principal, now: float) -> Bucket:
        """Return the sender's bucket. A new or evicted sender gets a full bucket."""
        bucket = self._buckets.get(sender)
        if bucket is not None:
            self._buckets.move_to_end(sender)
            return bucket
        if len(self._buckets) >= self._senders:
            self._buckets.popitem(last=False)
        bucket = self._buckets[sender] = Bucket(self._rate, now)
        return bucket
