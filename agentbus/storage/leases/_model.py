"""The values of leases: holders, records, events and effects. Frozen."""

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


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Holder:
    """The holder of a lease: an agent, the epoch of its node, and the node."""

    name: str
    epoch: int
    node: str = ""

    def __str__(self) -> str:
        return f"{self.name}@{self.epoch}"


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseRecord:
    """The value of a lease's key.

    Attributes:
        holder: the holder.
        token: the revision at acquisition; 0 in the write that acquires it, as its revision was not known yet.
        stale_s: the holder's `LeaseConfig.stale_s`; 0: not known.
    """

    holder: Holder
    token: int = 0
    stale_s: float = 0.0

    def token_at(self, revision: int) -> int:
        """The fencing token, for a record that was read at `revision`."""
        return self.token or revision


# -- events --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Want:
    """The lease is wanted. If it is free, or its holder has ended, it is taken after `patience_s` seconds."""

    patience_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Leave:
    """The lease is not wanted any more: it is given back."""


@dataclass(frozen=True, slots=True)
class Nudge:
    """Something has happened that may concern the lease: check it now."""


@dataclass(frozen=True, slots=True)
class Tick:
    """Time has passed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """The answer to `Read`, from the leader.

    Attributes:
        record: None if the lease is free.
        revision: 0 when there is no record.
        over: whether the holder has ended: it failed, was replaced, or is quarantined.
    """

    record: LeaseRecord | None
    revision: int
    over: bool = False


@dataclass(frozen=True, slots=True)
class Done:
    """The answer to `Write` or `Erase`: it was done, at this revision."""

    revision: int


@dataclass(frozen=True, slots=True)
class Refused:
    """The answer to `Write` or `Erase`: the revision was another; nothing was done."""


@dataclass(frozen=True, slots=True)
class Unknown:
    """The answer to any of them: none came. A write may have been done, or not."""


Event = Want | Leave | Nudge | Tick | Found | Done | Refused | Unknown

# -- effects -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Read:
    """Read the key; answer with `Found` or `Unknown`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """Compare-and-set; `expected` 0: there is none. Answer with `Done`, `Refused` or `Unknown`."""

    record: LeaseRecord
    expected: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Erase:
    """Delete if the revision is `expected`; answer with `Done`, `Refused` or `Unknown`."""

    expected: int


@dataclass(frozen=True, slots=True)
class Acquired:
    """The lease is held from now on, with this fencing token."""

    token: int


@dataclass(frozen=True, slots=True)
class Lost:
    """The lease is not held any more."""

    reason: str


Effect = Read | Write | Erase | Acquired | Lost
