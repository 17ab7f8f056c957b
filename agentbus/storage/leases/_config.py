"""The settings of leases, and the formulas between them."""

from __future__ import annotations

from dataclasses import dataclass, fields

from ..._validation import check_duration
from ...errors import ConfigurationError

LONGEST_ELECTION_S = 10.0
"""Seconds that a stream may be without a leader, by which no live holder may lose a lease."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseConfig:
    """The settings of leases.

    Attributes:
        renew_s: seconds between two renewals. Several fit into `stale_s`: at most a quarter of it.
        poll_s: seconds between two checks by an agent that waits for a lease.
        stale_s: seconds without a change of the revision, by the clock of the waiting agent, after which it takes the
            lease over. More than the longest election (10 s) and one renewal.
        gap_s: the most that the time between two successful checks counts for `stale_s`. While the store is not
            available, the holder can't renew. By default twice the longer of `poll_s` and `renew_s`.
        retry_s: seconds until an operation without an answer is repeated.
        ask_s: the timeout of one operation of the store, seconds.
        ttl_s: seconds after which the server deletes the key of a lease that is not renewed: garbage collection
            only, whole seconds, more than `stale_s`. None: never.
    """

    renew_s: float = 3.0
    poll_s: float = 1.0
    stale_s: float = 15.0
    gap_s: float = 0.0
    retry_s: float = 0.5
    ask_s: float = 2.0
    ttl_s: float | None = None

    def __post_init__(self) -> None:
        for field in fields(self):
            check_duration(field.name, getattr(self, field.name) or 0.0)
        if min(self.renew_s, self.poll_s, self.retry_s, self.ask_s) <= 0:
            raise ConfigurationError(f"{self}: renew_s, poll_s, retry_s and ask_s are seconds above 0")
        if self.stale_s <= LONGEST_ELECTION_S + self.renew_s:
            raise ConfigurationError(
                f"stale_s={self.stale_s}: use more than the longest election, {LONGEST_ELECTION_S:g} s, and one "
                f"renewal, {self.renew_s:g} s, together: or a live holder can lose its lease"
            )
        if self.renew_s * 4 > self.stale_s:
            raise ConfigurationError(f"renew_s={self.renew_s}: use at most a quarter of stale_s={self.stale_s}")
        if self.ttl_s is not None and (self.ttl_s <= self.stale_s or self.ttl_s != int(self.ttl_s)):
            raise ConfigurationError(f"ttl_s={self.ttl_s}: use whole seconds, more than stale_s={self.stale_s}")
        if not self.gap_s:
            object.__setattr__(self, "gap_s", 2.0 * max(self.poll_s, self.renew_s))
