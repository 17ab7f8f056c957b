"""Stores a bidder's open bids, and the replies that it may have to send again. No I/O."""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from google.protobuf.message import Message

from ...bidding._decision_history import JobKey
from ...bidding._terms import Terms

OPEN = 4096
"""The number of open bids, and of remembered awards, for each behavior."""

HELD = 64 << 20
"""The total size in bytes of the jobs in a behavior's open bids. At least one bid is always stored."""

REPLY_BYTES = 16 << 20
"""The total size of a behavior's stored replies. At least one reply is always stored."""


class OpenBid(NamedTuple):
    """A bid that is waiting for a decision.

    `awards` is the number of jobs that the agent had won when it bid. `quote` is the bid that applies if the job moves
    here from another agent. `inbox` belongs to the buyer's node, and is empty in a quote.
    """

    job: bytes
    terms: Terms
    own_cost: float
    cost: float
    bid: float
    weight: float
    made_s: float
    expires_s: float
    awards: int
    cause: str = ""
    quote: OpenBid | None = None
    inbox: str = ""


class OpenBids:
    """The open bids of one behavior, oldest first. Change `by_job` only through the methods."""

    __slots__ = ("_bytes", "by_job")

    def __init__(self) -> None:
        self.by_job: OrderedDict[JobKey, OpenBid] = OrderedDict()
        self._bytes = 0

    def put(self, key: JobKey, bid: OpenBid) -> None:
        if key in self.by_job:
            self.take(key)
        self.by_job[key] = bid
        self._bytes += len(bid.job)

    def take(self, key: JobKey) -> OpenBid | None:
        """Remove and return the open bid for a job."""
        bid = self.by_job.pop(key, None)
        if bid is not None:
            self._bytes -= len(bid.job)
        return bid

    def trim(self, now: float) -> None:
        """Drop expired bids, and the oldest bids if there are too many."""
        bids = self.by_job
        while len(bids) > 1 and (len(bids) > OPEN or self._bytes > HELD or next(iter(bids.values())).expires_s < now):
            self._bytes -= len(bids.popitem(last=False)[1].job)


class SentReplies:
    """The last replies to awards. They are serialized, because a handler may reuse its result."""

    __slots__ = ("_bytes", "by_job")

    def __init__(self) -> None:
        self.by_job: OrderedDict[JobKey, tuple[type[Message], bytes]] = OrderedDict()
        self._bytes = 0

    def put(self, key: JobKey, reply: Message) -> None:
        replies, payload = self.by_job, reply.SerializePartialToString()
        if key in replies:
            self.drop(key)
        replies[key] = type(reply), payload
        self._bytes += len(payload)
        while len(replies) > OPEN or (self._bytes > REPLY_BYTES and len(replies) > 1):
            self.drop(next(iter(replies)))

    def get(self, key: JobKey) -> Message | None:
        stored = self.by_job.get(key)
        return None if stored is None else stored[0].FromString(stored[1])

    def drop(self, key: JobKey) -> None:
        if (stored := self.by_job.pop(key, None)) is not None:
            self._bytes -= len(stored[1])
