"""The tickets that one copy of an agent has for one limit, and its reports to the keeper.

The keeper frees a holder's permits after `SILENT_S` without a report. The holder gives them up earlier, `CONTACT_S`
after it has sent the last report that was acknowledged. Both sides measure only durations, so clocks need not agree.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from itertools import islice
from math import ceil, inf
from typing import Any

from ..._concurrency._tasks import cancel
from ...agents._agent_and_node_views import AgentView
from ...errors import AgentBusError
from ...observability._counters import LimitStatistics
from ...storage._key_value_bucket import Bucket
from ._codec import LimitGrants, LimitReport, PermitRequest
from ._election import KeeperElection
from ._keeper import CHECK_S, HEARTBEAT_S, SHORTEST_WAIT_S
from ._model import LimitTerms

CONTACT_S = 8.0
SUSPECT_S = 1.0
"""The keeper is suspected if it has not acknowledged a report after this many seconds."""
GATHER_S = 0.05
"""The longest time for which a request behind other requests waits to share a report."""
MAX_REQUESTS = 1024
"""The most requests in one report."""
LONGEST_PAUSE_S = 300.0
"""A longer ``Retry-After`` is cut, so that one wrong header cannot stop a service for a day."""


class TicketState(Enum):
    WAITING = auto()
    GRANTED = auto()
    RUNNING = auto()
    LOST = auto()  # The keeper may have given its slot to another call.
    CLOSED = auto()


@dataclass(slots=True, eq=False)
class PermitTicket:
    """One request for a permit. Only its `PermitHolder` changes it.

    Attributes:
        on_change: Is called when the keeper has granted or called the ticket, and when its slot is lost.
        is_next: Whether the ticket belongs to a called turn, and so goes first.
        is_left: Whether its call has ended, so that only its threads keep the slot.
        valid_until_s: The latest time at which a granted ticket may start.
        threads: The ends of the functions that its call runs with `Context.work`.
    """

    request: PermitRequest
    on_change: Callable[[], None]
    state: TicketState = TicketState.WAITING
    is_next: bool = False
    is_left: bool = False
    valid_until_s: float = -inf
    threads: set[asyncio.Future[Any]] = field(default_factory=set[asyncio.Future[Any]])


class PermitHolder:
    """One limit in one copy of an agent.

    Args:
        first_number: Precedes the numbers of its tickets and reports. It exceeds the numbers of the node's earlier
            holders, because the keeper knows a holder by its node.

    Attributes:
        is_closed: Whether the agent has stopped.
    """

    def __init__(
        self, host: AgentView, name: str, terms: LimitTerms, bucket: Callable[[], Awaitable[Bucket]], first_number: int
    ) -> None:
        self.name = name
        self.terms = terms
        self.election = KeeperElection(host, name, terms, bucket, self._follow_keeper)
        self._port = host.port
        self._loop = host.port.bus.loop
        self._tickets: dict[int, PermitTicket] = {}
        self._ticket_number = first_number
        self._waiting_count = 0  # of the tickets that are not parked
        self._log = host.log
        self._keeper_has_slots = False
        self._paused_until_s = -inf  # by the errors of this copy
        self._is_pause_cut = False
        self._known_pause_end_s = -inf  # by the errors of any copy
        # The contents of the next report.
        self._requests: dict[int, PermitRequest] = {}
        self._report = LimitReport(is_full=True)
        self._report_number = first_number
        self._reported_s = -inf
        self._unacknowledged: deque[tuple[int, float]] = deque()  # the number and the time of each report
        self._owes_report = False  # whether the keeper may lack a change
        self._last_change = 0  # the number of the last report that was more than a heartbeat
        self._reply_number = 0
        self._contact_s = -inf  # when the last acknowledged report was sent
        self._sending: asyncio.TimerHandle | None = None
        self._sending_at_s = 0.0  # uvloop's handle has no `when` if it is due at once.
        self._checking: asyncio.TimerHandle | None = None  # set while tickets are open or reports are owed
        self.is_closed = False
        self._started_count = 0

    # -- tickets -------------------------------------------------------------------------------------------------------

    @property
    def has_slots(self) -> bool:
        """Whether a call holds a slot until it ends. During a release, the keeper or its successor may need that."""
        return self.terms.has_slots or self._keeper_has_slots

    def open(self, request: PermitRequest, on_change: Callable[[], None]) -> PermitTicket:
        """Ask for a permit. The caller must `close` the ticket."""
        ticket = PermitTicket(request, on_change)
        self._ask(ticket)
        return ticket

    def _ask(self, ticket: PermitTicket) -> None:
        self._ticket_number += 1
        ticket.request.ticket = self._ticket_number
        ticket.state = TicketState.WAITING
        ticket.is_next = False
        self._tickets[self._ticket_number] = ticket
        self._requests[self._ticket_number] = ticket.request
        can_wait = ticket.request.is_parked or (self._waiting_count > 0 and not ticket.request.turn)
        self._waiting_count += not ticket.request.is_parked
        self._changed(GATHER_S if can_wait else 0.0)

    def start(self, ticket: PermitTicket) -> bool:
        """Use a granted permit, whose call must start at once. If it is no longer valid, the ticket waits again."""
        now = self._loop.time()
        if not self._paused_until_s <= now < ticket.valid_until_s:
            self.close(ticket)
            self._ask(ticket)
            return False
        self._started_count += 1
        self._report.started.append(ticket.request.ticket)
        ticket.state = TicketState.RUNNING
        if not self.has_slots:  # The next keeper may have slots, so it cannot infer this end.
            del self._tickets[ticket.request.ticket]
            self._report.ended.append(ticket.request.ticket)
        self._changed()
        return True

    def close(self, ticket: PermitTicket) -> None:
        """Withdraw a ticket, or free its slot as soon as its threads have ended."""
        if ticket.threads:
            ticket.on_change = lambda: None
            ticket.is_left = True
            return
        number, is_parked = ticket.request.ticket, ticket.request.is_parked
        self._waiting_count -= ticket.state is TicketState.WAITING and not is_parked
        ticket.state = TicketState.CLOSED
        if self._tickets.pop(number, None) is not None:
            self._requests.pop(number, None)
            self._report.ended.append(number)
            self._changed(GATHER_S if is_parked else 0.0)

    def keep_until(self, ticket: PermitTicket, ended: asyncio.Future[Any]) -> None:
        """Keep a ticket's slot until a thread has ended, because a thread cannot be cancelled."""

        def note_end(_: object) -> None:
            ticket.threads.discard(ended)
            if ticket.is_left:
                self.close(ticket)

        ticket.threads.add(ended)
        ended.add_done_callback(note_end)

    def pause(self, seconds: float) -> None:
        """Let no copy start a call for this long, or for `LONGEST_PAUSE_S`."""
        until_s = self._loop.time() + min(seconds, LONGEST_PAUSE_S)
        if until_s >= self._paused_until_s:
            self._paused_until_s = until_s
            self._is_pause_cut = seconds > LONGEST_PAUSE_S
            self._note_pause(min(seconds, LONGEST_PAUSE_S))
            self._changed()

    @property
    def pause_s(self) -> float:
        """The rest of a pause, as far as this copy knows."""
        return max(0.0, self._known_pause_end_s - self._loop.time())

    def _note_pause(self, seconds: float) -> None:
        if not self.pause_s and seconds > HEARTBEAT_S:  # A shorter one may be the echo of a pause that has just ended.
            self._log.warning("a limit is paused, as Retry-After has asked", limit=self.name, pause_s=ceil(seconds))
        self._known_pause_end_s = max(self._known_pause_end_s, self._loop.time() + seconds)

    def statistics(self) -> LimitStatistics:
        tickets = self._tickets.values()
        keeps = self.election.keeper is not None
        return LimitStatistics(
            waiting=self._waiting_count + sum(keeps for each in tickets if each.request.is_parked),
            running=sum(each.state is TicketState.RUNNING for each in tickets),
            started=self._started_count,
            paused=int(self.pause_s > 0),
        )

    # -- reports -------------------------------------------------------------------------------------------------------

    def _changed(self, within_s: float = 0.0) -> None:
        if self.is_closed:
            return
        self._owes_report = True
        if self._checking is None:  # The keeper forgets an idle holder.
            self._report.is_full = True
            self._schedule_check()
        due_s = self._loop.time() + within_s
        if self._sending is None or due_s + SHORTEST_WAIT_S < self._sending_at_s:
            cancel(self._sending)
            self._sending_at_s = due_s
            self._sending = self._loop.call_at(due_s, self._send, context=contextvars.Context())

    def _follow_keeper(self) -> None:
        self._reply_number = 0
        self._unacknowledged.clear()
        self._send_full_report()

    def _send_full_report(self) -> None:
        self._report.is_full = True
        self._changed()

    def _send(self) -> None:
        cancel(self._sending)
        self._sending = None
        election, now = self.election, self._loop.time()
        if not election.inbox:
            election.search()
            return
        report, self._report = self._report, LimitReport()
        if report.is_full:
            report = self._full_report()
        for number in list(islice(self._requests, MAX_REQUESTS)):
            report.requests.append(self._requests.pop(number))
        self._report_number += 1
        report.limit = self.name
        report.term = election.term
        report.number = self._report_number
        report.pause_s = max(0.0, self._paused_until_s - now)
        report.is_pause_cut = self._is_pause_cut and report.pause_s > 0
        if self._owes_report:
            self._last_change = report.number
        self._owes_report = False
        self._reported_s = now
        self._unacknowledged.append((report.number, now))
        with suppress(AgentBusError):  # The keeper notices the gap.
            self._port.notify(election.inbox, report, partial(election.note_end, election.term))
        if self._requests:
            self._changed()

    def _full_report(self) -> LimitReport:
        report = LimitReport(is_full=True)
        self._requests = {}
        for number, ticket in self._tickets.items():
            is_unstarted = ticket.state in (TicketState.WAITING, TicketState.GRANTED)
            (report.unstarted if is_unstarted else report.started).append(number)
            if ticket.state is TicketState.WAITING:
                self._requests[number] = ticket.request
        return report

    def _schedule_check(self) -> None:
        self._checking = self._loop.call_later(CHECK_S, self._check, context=contextvars.Context())

    def _check(self) -> None:
        now = self._loop.time()
        if not (self._tickets or self._owes_report or self._last_change):
            self._checking = None
            self._unacknowledged.clear()
            return
        self._schedule_check()
        if now >= self._contact_s + CONTACT_S - CHECK_S:
            for ticket in list(self._tickets.values()):
                self._lose(ticket)
        while len(self._unacknowledged) > 1 and self._unacknowledged[1][1] < now - CONTACT_S:
            self._unacknowledged.popleft()
        if not self.election.inbox or (self._unacknowledged and now >= self._unacknowledged[0][1] + SUSPECT_S):
            self.election.search()
        if now >= self._reported_s + HEARTBEAT_S - SHORTEST_WAIT_S:
            self._send()

    def _lose(self, ticket: PermitTicket) -> None:
        if ticket.state is TicketState.RUNNING:
            ticket.state = TicketState.LOST
            ticket.on_change()

    # -- replies -------------------------------------------------------------------------------------------------------

    def receive(self, reply: LimitGrants) -> None:
        """Apply a message of the keeper."""
        if reply.has_resigned:
            self.election.note_end(reply.term)
            if self._checking is not None and not self.election.inbox:
                self.election.search()
            return
        if reply.term != self.election.term or reply.number <= self._reply_number:
            return
        if reply.needs_full_report or reply.previous not in (0, self._reply_number):
            self._send_full_report()
        self._reply_number = reply.number
        self._keeper_has_slots = reply.has_slots
        self._note_pause(reply.pause_s)
        self._acknowledge(reply.acknowledged)
        for ticket in self._open_among(reply.lost):
            self._lose(ticket)
        for ticket in self._open_among(reply.next):
            ticket.is_next = True
        for ticket in self._open_among(reply.granted):
            if ticket.state is TicketState.WAITING:
                self._waiting_count -= not ticket.request.is_parked
                self._requests.pop(ticket.request.ticket, None)
                ticket.state = TicketState.GRANTED
                ticket.valid_until_s = self._contact_s + CONTACT_S
                ticket.on_change()

    def _acknowledge(self, number: int) -> None:
        self.election.note_reply()
        while self._unacknowledged and self._unacknowledged[0][0] <= number:
            self._contact_s = self._unacknowledged.popleft()[1]
        if number >= self._last_change:
            self._last_change = 0

    def _open_among(self, numbers: Iterable[int]) -> list[PermitTicket]:
        return [self._tickets[number] for number in numbers if number in self._tickets]

    # -- stopping ------------------------------------------------------------------------------------------------------

    async def aclose(self) -> None:
        """Return all tickets, and hand the limit over."""
        try:
            for ticket in list(self._tickets.values()):
                ticket.threads.clear()  # The agent has waited for them as long as it may.
                self.close(ticket)
                if not ticket.request.is_parked:  # A task that has outlived its agent must not wait for ever.
                    ticket.on_change()
            if self._owes_report and self.election.inbox:
                self._send()
            self._stop_reporting()
            await self.election.resign()
        finally:
            self.abort()

    def abort(self) -> None:
        """End as a crash would."""
        self._stop_reporting()
        self.election.abort()

    def _stop_reporting(self) -> None:
        self.is_closed = True
        cancel(self._sending, self._checking)
        self._checking = None
