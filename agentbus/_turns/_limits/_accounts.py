"""Decides when a limit has room for a permit, in total and for each tenant. Does no I/O, and has no clock."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heappop, heappush
from math import inf

from ._codec import LimitRecord
from ._model import LimitTerms
from ._usage import PermitUsage

BATCH_S = 0.04
"""A high rate grants the permits of this many seconds together, which saves messages and writes."""
CATCH_UP = 0.1
"""The share of a period's permits that a backlog may get at once after a delay."""
PROBE_S = 10.0
"""Seconds for which other calls wait after the first call that follows a cut pause."""


class LimitAccounts:
    """The permits of one limit.

    An idle limit grants a whole period's permits at once. A backlog gets them evenly, so that urgent work need not wait
    for the next period.

    Attributes:
        paused_until_s: No permit is granted before this time.
    """

    def __init__(self, terms: LimitTerms) -> None:
        self._terms = terms
        self._total = PermitUsage(terms.rate, terms.period_s, terms.running)
        self._spacing_s = 0.0 if terms.rate is None else terms.period_s / terms.rate
        self._next_s = -inf  # when the next permit is due at an even pace
        self._is_backlog = False  # whether the rate has kept work waiting since the last batch
        self._tenants: dict[str, PermitUsage] = {}
        self._changed: dict[str, None] = {}  # the tenants that `tenant_changes` must check
        self._check_s: dict[str, float] = {}  # when time alone changes a tenant's state
        self._checks: list[tuple[float, str]] = []  # a heap, which may have outdated entries
        self.paused_until_s = -inf
        self._is_pause_cut = False  # whether the service has asked for a longer pause
        self._probing_until_s = -inf

    def _usages(self, tenant: str) -> tuple[PermitUsage, ...]:
        terms = self._terms
        if not terms.has_tenants:
            return (self._total,)
        if tenant not in self._tenants:
            self._tenants[tenant] = PermitUsage(terms.tenant_rate, terms.period_s, terms.tenant_running)
        self._changed[tenant] = None
        return self._total, self._tenants[tenant]

    def hold(self, tenant: str, *, has_started: bool = False) -> None:
        """Count a permit that is granted, or that a record lists."""
        for usage in self._usages(tenant):
            usage.held += 1
            usage.unstarted += not has_started

    def start(self, tenant: str, now: float) -> None:
        for usage in self._usages(tenant):
            usage.start(now)

    def release(self, tenant: str, *, has_started: bool) -> None:
        for usage in self._usages(tenant):
            usage.held -= 1
            usage.unstarted -= not has_started

    # -- the whole limit -----------------------------------------------------------------------------------------------

    def pause(self, until_s: float, *, is_cut: bool) -> None:
        self.paused_until_s = max(self.paused_until_s, until_s)
        self._is_pause_cut |= is_cut

    def note_call(self, now: float) -> None:
        """Let the first call after a cut pause find out alone whether the service accepts calls again."""
        if self._is_pause_cut:
            self._is_pause_cut = False
            self._probing_until_s = now + PROBE_S

    @property
    def _closed_until_s(self) -> float:
        return max(self.paused_until_s, self._probing_until_s)

    def room_s(self, wanted: int = 1) -> float:
        """Return the time from which there is room for permits, or infinity if that depends on a report."""
        return max(self._closed_until_s, self._total.due_s(wanted)) if self._total.has_free_slot else inf

    def paced_room_s(self) -> float:
        """Like `room_s`, for a permit that must keep the even pace."""
        return max(self.room_s(), self._next_s)

    def batch_s(self, waiting: int) -> float:
        """Return the time of the next batch for this many waiting tickets."""
        if not self._is_backlog or not self._spacing_s:
            return self.paced_room_s()
        seconds = min(BATCH_S, BATCH_S * self._terms.period_s)
        size = max(1, int(min(waiting, seconds / self._spacing_s, self._total.capacity)))
        return max(self.room_s(size), self._next_s + (size - 1) * self._spacing_s)

    def begin_batch(self, now: float) -> None:
        self._total.expire(now)
        self._next_s = max(self._next_s, now - self._terms.period_s * (CATCH_UP if self._is_backlog else 1.0))
        self._is_backlog = False

    def keep_pace(self) -> None:
        """Note a paced permit."""
        self._next_s += self._spacing_s

    def note_waiting(self, now: float, *, has_waiting: bool) -> None:
        """A backlog lasts until its next batch, because the first due permit would otherwise be granted alone."""
        is_held_back = max(self._total.due_s(), self._next_s, self._closed_until_s) > now
        self._is_backlog = has_waiting and (self._is_backlog or is_held_back)

    # -- tenants -------------------------------------------------------------------------------------------------------

    @property
    def tenant_check_s(self) -> float:
        """The time at which `tenant_changes` must be called."""
        return self._checks[0][0] if self._checks else inf

    def tenant_changes(self, now: float) -> Iterator[tuple[str, bool]]:
        """Yield each tenant whose state may have changed, and whether it has room for a permit."""
        while self._checks and self._checks[0][0] <= now:
            at_s, tenant = heappop(self._checks)
            if self._check_s.get(tenant) == at_s:
                del self._check_s[tenant]
                self._changed[tenant] = None
        changed, self._changed = self._changed, {}
        for tenant in changed:
            usage = self._tenants[tenant]
            usage.expire(now)
            due_s = usage.due_s()
            check_s = due_s if due_s > now else usage.unused_s
            if now < check_s < self._check_s.get(tenant, inf):
                self._check_s[tenant] = check_s
                heappush(self._checks, (check_s, tenant))
            elif not usage.held and check_s <= now:
                del self._tenants[tenant]
                self._check_s.pop(tenant, None)
            yield tenant, usage.has_free_slot and due_s <= now

    # -- the record ----------------------------------------------------------------------------------------------------

    def save(self, record: LimitRecord, now: float) -> None:
        self._total.expire(now)
        self._total.save(record.starts, now)
        record.pause_s = max(0.0, self._closed_until_s - now)
        record.is_pause_cut = self._is_pause_cut
        for tenant, usage in self._tenants.items():
            if usage.unused_s > now:
                usage.save(record.tenant_starts[tenant], now)

    def load(self, record: LimitRecord, written_s: float) -> None:
        """Continue from a record that was written no later than `written_s`."""
        self._total.load(record.starts, written_s)
        self.pause(written_s + record.pause_s, is_cut=record.is_pause_cut)
        for tenant in sorted(record.tenant_starts) if self._terms.has_tenants else ():
            self._usages(tenant)[-1].load(record.tenant_starts[tenant], written_s)
