"""The faults of the in-memory network: delay, loss, duplication, reordering, partitions.

Invariants: all random numbers come from one generator, in the order of the messages, so the same seed gives the same
faults; without faults none are drawn. A message passes when its sender, its receiver and the broker all reach one
another at the time it is sent, and still do when it arrives.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from random import Random

from ...errors import ConfigurationError
from ._connection import BROKER

REORDER_S = 0.01
"""The maximum extra delay of a reordered message on a link without delay, in seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkFaults:
    """The faults of one link.

    Attributes:
        delay_s: The minimum and maximum latency in seconds, drawn uniformly for each message. Order is preserved.
        loss: The probability that a message is dropped.
        duplicate: The probability that a live message arrives twice.
        reorder: The probability that a live message is delayed, so that other messages overtake it.

    Raises:
        ConfigurationError: A delay is negative, the minimum exceeds the maximum, or a probability is not from 0 to 1.
    """

    delay_s: tuple[float, float] = (0.0, 0.0)
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0

    def __post_init__(self) -> None:
        low, high = self.delay_s
        if not 0.0 <= low <= high:
            raise ConfigurationError(f"delay_s={self.delay_s}: write (minimum, maximum) in seconds, both at least 0")
        for name in ("loss", "duplicate", "reorder"):
            if not 0.0 <= getattr(self, name) <= 1.0:
                raise ConfigurationError(f"{name}={getattr(self, name)}: write a probability from 0 to 1")


NO_FAULTS = LinkFaults()


class Weather:
    """The current link faults and partition. `calm` is true if there are none. `on_change` is called on each change."""

    def __init__(self, rng: Random, on_change: Callable[[], None]) -> None:
        self.rng = rng
        self._on_change = on_change
        self.calm = True
        self._groups: dict[str, int] = {}
        self._alone = False
        self._links: dict[tuple[str, ...], LinkFaults] = {}

    def link(self, members: tuple[str, ...], faults: LinkFaults) -> None:
        """Set the faults between two members, on all links of one member, or on all links.

        `NO_FAULTS` for one or two members is stored as an exception to the rule for all links.
        """
        if len(members) > 2:
            raise ConfigurationError(f"a link has at most two ends, not {members}")
        key = tuple(sorted(members))
        if faults == NO_FAULTS and (not key or () not in self._links):
            self._links.pop(key, None)
        else:
            self._links[key] = faults
        self._changed()

    def partition(self, groups: tuple[Collection[str], ...]) -> None:
        """Disconnect groups from one another. See `MemoryBroker.partition`.

        The broker is reachable from every side, unless a group contains it.
        """
        self._groups = {}
        for index, group in enumerate(groups):
            for name in sorted(group):
                if name in self._groups:
                    raise ConfigurationError(f"partition: {name!r} is in two groups")
                self._groups[name] = index
        self._alone = len(groups) == 1
        self._changed()

    def heal(self) -> None:
        """End the partition. Link faults remain."""
        self._groups = {}
        self._changed()

    def apart(self, one: str, other: str) -> bool:
        """Whether a partition separates two members from each other, or either of them from the broker."""
        if not self._groups:
            return False
        return self._parted(one, other) or self._parted(one, BROKER) or self._parted(BROKER, other)

    def between(self, one: str, other: str) -> LinkFaults:
        """Return the most specific faults for two members: those of the pair, of either member, or of all links."""
        links = self._links
        if not links:
            return NO_FAULTS
        pair = (one, other) if one <= other else (other, one)
        for key in (pair, (one,), (other,)):
            faults = links.get(key)
            if faults is not None:
                return faults
        return links.get((), NO_FAULTS)

    def happens(self, probability: float) -> bool:
        """Return True with the given probability. A probability of 0 draws no random number."""
        return probability > 0.0 and self.rng.random() < probability

    def delay(self, faults: LinkFaults) -> float:
        """Draw the latency of one message, in seconds."""
        low, high = faults.delay_s
        return low if low == high else self.rng.uniform(low, high)

    def lateness(self, faults: LinkFaults) -> float:
        """Draw the extra delay of a reordered message, in seconds."""
        return self.rng.uniform(0.0, faults.delay_s[1] or REORDER_S)

    def _changed(self) -> None:
        self.calm = not self._groups and not self._links
        self._on_change()

    def _parted(self, one: str, other: str) -> bool:
        groups = self._groups
        mine, its = groups.get(one), groups.get(other)
        if mine is not None and its is not None:
            return mine != its
        if not self._alone or (BROKER in (one, other) and BROKER not in groups):
            return False
        return mine != its
