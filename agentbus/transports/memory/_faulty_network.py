"""The simulated network of the in-memory broker, which delays, drops, duplicates, reorders and partitions messages.

The broker bypasses this module if there are no faults and no observer.

Invariants:

* All randomness comes from `FaultRules.generator` and is drawn in message order, so the same seed gives the same
  faults. Nothing is drawn if there are no faults.
* A message arrives only if its sender, its receiver and the broker can reach one another both when it is sent and when
  it arrives.
* Messages between two members arrive in order, unless they are deliberately reordered.
* Nothing is in flight to a disconnected connection.
* Each drop is counted on a connection, and reported to the observer with its reason.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Annotated

from ..._support._validation import AtLeast, AtMost, check_settings
from ...errors import ConfigurationError
from ._connection import BROKER, MemoryConnection, Observer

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
    loss: Annotated[float, AtLeast(0), AtMost(1)] = 0.0
    duplicate: Annotated[float, AtLeast(0), AtMost(1)] = 0.0
    reorder: Annotated[float, AtLeast(0), AtMost(1)] = 0.0

    def __post_init__(self) -> None:
        check_settings(self)
        low, high = self.delay_s
        if not 0.0 <= low <= high:
            raise ConfigurationError(f"delay_s={self.delay_s}: write (minimum, maximum) in seconds, both at least 0")


NO_FAULTS = LinkFaults()


class FaultRules:
    """The current link faults and partition. `calm` is true if there are none. `on_change` is called on each change."""

    def __init__(self, rng: Random, on_change: Callable[[], None]) -> None:
        self.rng = rng
        self._on_change = on_change
        self.calm = True
        self._groups: dict[str, int] = {}
        self._alone = False
        self._links: dict[tuple[str, ...], LinkFaults] = {}
        self._derive: Callable[[str], Random] | None = None
        self._generators: dict[tuple[str, ...], Random] = {}

    def separate_generators(self, derive: Callable[[str], Random]) -> None:
        """Use one generator for each purpose, so that traffic on one link does not change the choices for another."""
        self._derive = derive

    def generator(self, *purpose: str) -> Random:
        """Return the generator for a purpose, such as one link. By default, all purposes share one generator."""
        if self._derive is None:
            return self.rng
        if purpose not in self._generators:
            self._generators[purpose] = self._derive(" ".join(purpose))
        return self._generators[purpose]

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

    def happens(self, probability: float, *ends: str) -> bool:
        """Return True with the given probability. A probability of 0 draws no random number."""
        return probability > 0.0 and self.generator("link", *ends).random() < probability

    def delay(self, faults: LinkFaults, *ends: str) -> float:
        """Draw the latency of one message, in seconds."""
        low, high = faults.delay_s
        return low if low == high else self.generator("link", *ends).uniform(low, high)

    def lateness(self, faults: LinkFaults, *ends: str) -> float:
        """Draw the extra delay of a reordered message, in seconds."""
        return self.generator("link", *ends).uniform(0.0, faults.delay_s[1] or REORDER_S)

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


@dataclass(frozen=True, slots=True)
class InFlightMessage:
    """A message in flight to a connection. `kind` is the event that the observer gets when `receive` is called."""

    kind: str
    source: str
    target: MemoryConnection
    subject: str
    body: bytes
    size: int
    receive: Callable[[], None]
    on_drop: Callable[[], None] | None = None


class FaultyNetwork:
    """Holds the messages in flight from the broker to its connections, and applies faults to them.

    Attributes:
        calm: Whether messages can bypass the network, because there are no faults, no observer and nothing in flight.
        before_arrival: Is called between two deliveries, where it may inject any fault.
    """

    def __init__(self, rng: Random, max_waiting: int, observer: Observer | None) -> None:
        self.weather = FaultRules(rng, self._changed)
        self.observer = observer
        self.before_arrival: Callable[[], None] = lambda: None
        self.frozen = 0
        self.dropped: dict[str, int] = {}
        self._max_waiting = max_waiting
        self._under_way: list[tuple[float, int, InFlightMessage]] = []
        self._latest: dict[tuple[str, MemoryConnection], float] = {}
        self._numbers = count()
        self.calm = observer is None

    def _changed(self) -> None:
        self.calm = not self.frozen and self.observer is None and self.weather.calm and not self._under_way

    @property
    def next_due(self) -> float | None:
        """The loop time of the next arrival, or None."""
        return self._under_way[0][0] if self._under_way else None

    def enter(
        self, link: MemoryConnection, subject: str, body: bytes, size: int, loss: bool, at_broker: Callable[[], None]
    ) -> None:
        """Send a message from a connection to the broker. It is handled now, handled after a thaw, or dropped.

        Args:
            link: The sending connection.
            subject: The subject, for the observer.
            body: The body, for the observer.
            size: The bytes that the message occupies while it is held.
            loss: Whether to apply the link's loss rate here, because the broker is the final destination.
            at_broker: Handles the message at the broker.
        """
        if link.frozen:
            if link.waiting_out + size > self._max_waiting:
                self.drop("outbound queue full", link, link.name, BROKER, subject, body)
                return
            link.waiting_out += size
            link.held_out.append((size, lambda: self.enter(link, subject, body, 0, loss, at_broker)))
        elif self.weather.apart(link.name, BROKER):
            self.drop("partition", link, link.name, BROKER, subject, body)
        elif loss and self.weather.happens(self.weather.between(link.name, BROKER).loss, link.name, BROKER):
            self.drop("loss", link, link.name, BROKER, subject, body)
        else:
            at_broker()

    def carry(self, parcel: InFlightMessage, now: float, *, live: bool, loss: bool = True) -> None:
        """Send a message from the broker to a connection. Only `live` messages can be duplicated or reordered."""
        weather, target = self.weather, parcel.target
        if weather.apart(parcel.source, target.name):
            self._drop_parcel("partition", parcel)
            return
        faults = weather.between(parcel.source, target.name)
        if loss and weather.happens(faults.loss, parcel.source, target.name):
            self._drop_parcel("loss", parcel)
            return
        copies = 2 if live and weather.happens(faults.duplicate, parcel.source, target.name) else 1
        for _ in range(copies):
            if target.waiting_in + parcel.size > self._max_waiting:
                self._drop_parcel("slow consumer", parcel)
                return
            target.waiting_in += parcel.size
            self._push(parcel, faults, now, late=live and weather.happens(faults.reorder, parcel.source, target.name))

    def release(self, now: float) -> None:
        """Deliver all messages that are due."""
        under_way = self._under_way
        self.before_arrival()
        while under_way and under_way[0][0] <= now:
            parcel = heappop(under_way)[2]
            if not parcel.target.up:
                parcel.target.waiting_in -= parcel.size
                self._drop_parcel("link down", parcel)
            elif parcel.target.frozen:
                parcel.target.held_in.append(lambda parcel=parcel: self._arrive(parcel))
            else:
                self._arrive(parcel)
            self.before_arrival()
        if not under_way:
            self._latest.clear()
            self._changed()

    def freeze(self, link: MemoryConnection, fault: str = "freeze") -> None:
        """Pause all traffic of a connection until `MessageRouter.thaw` is called for the same fault."""
        link.holds.add(fault)
        if not link.frozen:
            link.frozen = True
            self.frozen += 1
            self._changed()

    def thaw(self, link: MemoryConnection) -> None:
        """Release a connection's held messages in order, incoming messages first."""
        if not link.frozen:
            return
        link.frozen = False
        self.frozen -= 1
        self._changed()
        while link.held_in and not link.frozen:
            link.held_in.popleft()()
        while link.held_out and not link.frozen:
            size, go_on = link.held_out.popleft()
            link.waiting_out -= size
            go_on()

    def cut(self, link: MemoryConnection, reason: str) -> None:
        """Disconnect a connection, and drop its messages that are held or in flight."""
        self.frozen -= link.frozen
        lost = [item[2] for item in self._under_way if item[2].target is link]
        for parcel in lost:
            self._drop_parcel(reason, parcel)
        if lost:
            self._under_way[:] = sorted(item for item in self._under_way if item[2].target is not link)
        for _ in range(len(link.held_in) + len(link.held_out)):
            self.drop(reason, link, link.name, link.name, "", b"")
        link.cut()
        self._changed()

    def drop(self, reason: str, link: MemoryConnection, source: str, target: str, subject: str, body: bytes) -> None:
        """Count a dropped message, and report it to the observer."""
        link.count_drop(reason)
        self.dropped[reason] = self.dropped.get(reason, 0) + 1
        self.tell("drop", source, target, subject, body, reason)

    def tell(
        self, kind: str, source: str, target: str = "", subject: str = "", body: bytes = b"", why: str = ""
    ) -> None:
        """Report an event to the observer, if there is one."""
        if self.observer is not None:
            self.observer(kind, source, target, subject, body, why)

    def _push(self, parcel: InFlightMessage, faults: LinkFaults, now: float, *, late: bool) -> None:
        due = now + self.weather.delay(faults, parcel.source, parcel.target.name)
        pair = (parcel.source, parcel.target)
        if parcel.source == BROKER:
            # Replies from the broker must not overtake earlier deliveries, because `flush` depends on that order.
            due = max(due, parcel.target.last_due)
        elif late:
            due = max(due, self._latest.get(pair, 0.0)) + self.weather.lateness(
                faults, parcel.source, parcel.target.name
            )
        else:
            due = max(due, self._latest.get(pair, 0.0))
            self._latest[pair] = due
        parcel.target.last_due = max(parcel.target.last_due, due)
        heappush(self._under_way, (due, next(self._numbers), parcel))
        self.calm = False

    def _arrive(self, parcel: InFlightMessage) -> None:
        parcel.target.waiting_in -= parcel.size
        if self.weather.apart(parcel.source, parcel.target.name):
            self.drop("partition", parcel.target, parcel.source, parcel.target.name, parcel.subject, parcel.body)
            return
        self.tell(parcel.kind, parcel.source, parcel.target.name, parcel.subject, parcel.body)
        parcel.receive()

    def _drop_parcel(self, reason: str, parcel: InFlightMessage) -> None:
        self.drop(reason, parcel.target, parcel.source, parcel.target.name, parcel.subject, parcel.body)
        if parcel.on_drop is not None:
            parcel.on_drop()
