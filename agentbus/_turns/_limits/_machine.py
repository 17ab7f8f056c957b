"""The decisions of a limit's keeper. Does no I/O, and has no clock.

Messages can be lost, so both sides number them. After a gap, the holder sends a full report of its open tickets, which
is also how a new keeper learns about the waiting work. In doubt, a permit counts as used.

A parked turn has no process. All copies report it, and it gets one place in the line. When that place is reached, the
keeper *calls* the turn: it reserves a permit, and lets one copy wake the turn. The turn then asks for a permit in any
process, and goes first. Nobody can use a reservation, so the record does not list it.

A called turn is *late* if its reservation ends first, for example because no host has a free slot. The keeper then
calls the next turn, so a whole backlog can become late. Higher priorities therefore overtake a late turn.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from ..._support._line import Line, Overtaking, Rank
from ._accounts import LimitAccounts
from ._codec import LimitGrants, LimitRecord, LimitReport, PermitRequest
from ._model import LimitTerms

SILENT_S = 10.0
"""A holder that is silent for this many seconds loses its tickets."""
UNANSWERED_S = 0.25
"""A holder that has not answered a grant for this many seconds is skipped. If it is frozen, it would collect all
permits, and each of them would count until it loses its tickets."""
RESERVED_S = 1.0
"""Seconds for which a permit is reserved for a called turn, whose wake-up may have gone to a frozen process."""
REMEMBERED_CALLS = 16384
"""The most called turns that go first even after their reservations have ended."""
MAX_BATCH = 1024
MAX_ENTRIES = 16384
"""Work waits while the record has this many permits and tenants' starts, because it must fit into one message."""


@dataclass(slots=True, eq=False)
class KnownHolder:
    """A copy of the agent, as the keeper knows it.

    Attributes:
        reported_s: When its last report arrived.
        number: The number of the last report that was applied.
        is_synced: Whether no report is missing since its last full report.
        reply: The next message to it, if it needs one.
        reply_number: The number of the last message to it.
        granted_s: When the first permit since its last report was sent.
        skipped: Its tickets that have left their lines until its next report.
    """

    inbox: str
    reported_s: float
    number: int = 0
    is_synced: bool = False
    reply: LimitGrants | None = None
    reply_number: int = 0
    granted_s: float = inf
    skipped: list[_KnownTicket] = field(default_factory=list["_KnownTicket"])
    waiting: dict[int, _KnownTicket | _ParkedPlace] = field(default_factory=dict[int, "_KnownTicket | _ParkedPlace"])
    permits: dict[int, _KnownTicket] = field(default_factory=dict[int, "_KnownTicket"])

    def next_reply(self) -> LimitGrants:
        if self.reply is None:
            self.reply = LimitGrants()
        return self.reply


@dataclass(slots=True, eq=False)
class _KnownTicket:
    holder: KnownHolder
    number: int
    rank: Rank
    has_started: bool = False
    goes_first: bool = False
    since_s: float = 0.0
    is_late: bool = False


@dataclass(slots=True, eq=False)
class _ParkedPlace:
    turn: int
    rank: Rank
    since_s: float
    tickets: dict[tuple[KnownHolder, int], None] = field(default_factory=dict[tuple[KnownHolder, int], None])


class _TurnReservation(NamedTuple):
    until_s: float
    tenant: str
    waker: KnownHolder


def _take(line: Line[_KnownTicket | _ParkedPlace], now: float) -> _KnownTicket | _ParkedPlace | None:
    """Remove the first item of a line, and return it unless its holder is skipped."""
    item = line.take()
    if isinstance(item, _KnownTicket) and now >= item.holder.granted_s + UNANSWERED_S:
        item.holder.skipped.append(item)
        return None
    return item


class KeeperMachine:
    """The line and the permits of one limit, during one keeper's term.

    Args:
        record: The last record of the previous keeper, which was written no later than `written_s`.

    Attributes:
        holders: The copies with recent reports or with permits, by inbox.
        has_news: Whether a holder waits for the result of `replies`. Mere acknowledgements can wait.
    """

    def __init__(self, terms: LimitTerms, record: LimitRecord, written_s: float, now: float) -> None:
        self._accounts = LimitAccounts(terms)
        self._line: Line[_KnownTicket | _ParkedPlace] = Line()
        self._front: Line[_KnownTicket | _ParkedPlace] = Line()  # the turns that were called
        self._overtaking = Overtaking()
        self._parked: dict[int, _ParkedPlace] = {}  # by turn
        self._reserved: dict[int, _TurnReservation] = {}  # by turn, with the earliest first
        self._called: dict[int, None] = {}  # the turns that go first, with the oldest first
        self._reply_count = 0
        self._entry_count = 0  # of the last record
        self.holders: dict[str, KnownHolder] = {}
        self.has_news = False
        self._accounts.load(record, written_s)
        for stored in record.holders:
            holder = self.holders[stored.inbox] = KnownHolder(stored.inbox, now)
            for each in stored.permits:
                holder.permits[each.ticket] = _KnownTicket(holder, each.ticket, Rank(0, each.tenant), each.has_started)
                self._accounts.hold(each.tenant, has_started=each.has_started)

    # -- reports -------------------------------------------------------------------------------------------------------

    def receive(self, inbox: str, report: LimitReport, now: float) -> None:
        """Apply a holder's report."""
        holder = self.holders.get(inbox) or self.holders.setdefault(inbox, KnownHolder(inbox, now))
        if report.number <= holder.number:
            return
        holder.reported_s = now
        self._stop_skipping(holder)
        holder.is_synced = report.is_full or (holder.is_synced and report.number == holder.number + 1)
        holder.next_reply().needs_full_report = not holder.is_synced
        if report.pause_s:
            self._accounts.pause(now + report.pause_s, is_cut=report.is_pause_cut)
            self.has_news = True
        if not holder.is_synced:
            self.has_news = True
            return
        holder.number = report.number
        if report.is_full:
            self._compare(holder, report, now)
        for request in report.requests:
            self._enqueue(holder, request)
        for number in report.started:
            self._start(holder, number, now)
        for number in report.ended:
            self._end(holder, number)

    def _stop_skipping(self, holder: KnownHolder) -> None:
        holder.granted_s = inf
        for ticket in holder.skipped:
            (self._front if ticket.goes_first else self._line).add(ticket, ticket.rank, ticket.since_s)
        holder.skipped.clear()

    def _compare(self, holder: KnownHolder, report: LimitReport, now: float) -> None:
        unstarted = set(report.unstarted)
        still_open = unstarted.union(report.started)
        reply = holder.next_reply()
        reply.lost.extend(number for number in report.started if number not in holder.permits)
        reply.granted.extend(number for number in holder.permits if number in unstarted)
        self.has_news |= bool(reply.lost or reply.granted)
        self._close(holder, [each for each in (*holder.permits, *holder.waiting) if each not in still_open], now)

    def _close(self, holder: KnownHolder, numbers: list[int], now: float) -> None:
        """End tickets whose permits may have been used until now."""
        for number in numbers:
            self._start(holder, number, now)
            self._end(holder, number)

    def drop(self, holder: KnownHolder, now: float) -> None:
        """Free the permits of a holder that has ended or is silent."""
        self._close(holder, [*holder.permits, *holder.waiting], now)
        del self.holders[holder.inbox]
        for turn in [turn for turn, each in self._reserved.items() if each.waker is holder]:
            self._end_reservation(turn)

    def _enqueue(self, holder: KnownHolder, request: PermitRequest) -> None:
        number, turn = request.ticket, request.turn
        if number in holder.waiting or number in holder.permits:
            return
        rank = Rank(request.priority, request.tenant, request.sender)
        line = self._front if turn in self._called else self._line
        since_s = request.since_s
        if request.is_parked:
            if turn not in self._parked:
                self._parked[turn] = _ParkedPlace(turn, rank, since_s)
                if turn not in self._reserved:
                    line.add(self._parked[turn], rank, since_s)
            self._parked[turn].tickets[holder, number] = None
            holder.waiting[number] = self._parked[turn]
            return
        ticket = _KnownTicket(holder, number, rank, goes_first=line is self._front, since_s=since_s)
        holder.waiting[number] = ticket
        line.add(ticket, rank, since_s)
        if ticket.goes_first:
            ticket.is_late = turn not in self._reserved
            del self._called[turn]
            self._end_reservation(turn)
            holder.next_reply().next.append(number)
            self.has_news = True

    def _start(self, holder: KnownHolder, number: int, now: float) -> None:
        if (ticket := holder.permits.get(number)) is not None and not ticket.has_started:
            ticket.has_started = True
            self._accounts.start(ticket.rank.tenant, now)

    def _end(self, holder: KnownHolder, number: int) -> None:
        if (ticket := holder.permits.pop(number, None)) is not None:
            self._accounts.release(ticket.rank.tenant, has_started=ticket.has_started)
        if (item := holder.waiting.pop(number, None)) is None:
            return
        if isinstance(item, _ParkedPlace):
            del item.tickets[holder, number]
            if item.tickets:
                return
            del self._parked[item.turn]
        self._line.remove(item)
        self._front.remove(item)

    # -- grants --------------------------------------------------------------------------------------------------------

    def grant(self, now: float) -> None:
        """Grant the permits that are due. Store `record` before you send `replies`."""
        accounts = self._accounts
        while self._reserved_until_s <= now:
            self._end_reservation(next(iter(self._reserved)))
        self._update_tenants(now)
        left = MAX_BATCH if self._entry_count < MAX_ENTRIES else 0
        while left and self._front.is_ready and accounts.room_s() <= now:
            first = self._front.first()
            is_late = isinstance(first, _ParkedPlace) or first.is_late
            line = self._overtaking.choose(self._front, self._line) if is_late else self._front
            if (item := _take(line, now)) is not None:
                self._grant(item, now)
                left -= 1
        if accounts.batch_s(len(self._line)) <= now and self._line.is_ready:
            accounts.begin_batch(now)
            while left and self._line.is_ready and accounts.paced_room_s() <= now:
                if (item := _take(self._line, now)) is not None:
                    accounts.keep_pace()
                    self._grant(item, now)
                    left -= 1
        accounts.note_waiting(now, has_waiting=self._line.is_ready)

    @property
    def due_s(self) -> float:
        """The time at which `grant` must be called, unless a report arrives before."""
        times_s = [self._accounts.tenant_check_s, self._reserved_until_s]
        if self._entry_count < MAX_ENTRIES:
            times_s.append(self._accounts.room_s() if self._front.is_ready else inf)
            times_s.append(self._accounts.batch_s(len(self._line)) if self._line.is_ready else inf)
        return min(times_s)

    @property
    def _reserved_until_s(self) -> float:
        return next((each.until_s for each in self._reserved.values()), inf)

    def _grant(self, item: _KnownTicket | _ParkedPlace, now: float) -> None:
        if isinstance(item, _KnownTicket):
            holder, number = item.holder, item.number
            del holder.waiting[number]
            holder.permits[number] = item
            self._accounts.note_call(now)
        else:
            holder, number = max(item.tickets, key=lambda ticket: ticket[0].reported_s)
            self._reserved[item.turn] = _TurnReservation(now + RESERVED_S, item.rank.tenant, holder)
            self._called[item.turn] = None
            if len(self._called) > REMEMBERED_CALLS:
                del self._called[next(iter(self._called))]
        self._accounts.hold(item.rank.tenant)
        self._update_tenants(now)
        holder.next_reply().granted.append(number)
        self.has_news = True

    def _end_reservation(self, turn: int) -> None:
        if (reservation := self._reserved.pop(turn, None)) is None:
            return
        self._accounts.release(reservation.tenant, has_started=False)
        if (place := self._parked.get(turn)) is not None:  # The wake-up has failed, or its report is on the way.
            (self._front if turn in self._called else self._line).add(place, place.rank, place.since_s)

    def _update_tenants(self, now: float) -> None:
        for tenant, has_room in self._accounts.tenant_changes(now):
            for line in self._line, self._front:
                (line.unblock if has_room else line.block)(tenant)

    # -- output --------------------------------------------------------------------------------------------------------

    @property
    def has_replies(self) -> bool:
        return any(holder.reply is not None for holder in self.holders.values())

    def replies(self, now: float, *, acknowledges_all: bool) -> list[tuple[str, LimitGrants]]:
        """Take the messages for the holders, each with its inbox."""
        found: list[tuple[str, LimitGrants]] = []
        self.has_news = False
        for holder in self.holders.values():
            reply = holder.reply
            if reply is None or not (acknowledges_all or reply.ByteSize()):
                continue
            self._reply_count += 1
            reply.number = self._reply_count
            reply.previous = holder.reply_number
            reply.acknowledged = holder.number
            reply.pause_s = max(0.0, self._accounts.paused_until_s - now)
            if any(number in holder.permits for number in reply.granted):
                holder.granted_s = min(holder.granted_s, now)
            holder.reply_number = reply.number
            holder.reply = None
            found.append((holder.inbox, reply))
        return found

    def record(self, now: float) -> LimitRecord:
        """Return what a successor needs to know."""
        record = LimitRecord()
        self._accounts.save(record, now)
        self._entry_count = sum(len(starts.counts) for starts in record.tenant_starts.values())
        for holder in self.holders.values():
            if holder.permits:
                self._entry_count += len(holder.permits)
                permits = record.holders.add(inbox=holder.inbox).permits
                for each in holder.permits.values():
                    permits.add(ticket=each.number, tenant=each.rank.tenant, has_started=each.has_started)
        return record
