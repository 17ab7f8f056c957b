"""Limits a durable worker's prefetch, so that other workers can receive the events that it cannot start soon.

`_prefetch` decides how many events the worker wants, and this module passes that number to the transport. If a fast
handler slows down, the worker already holds too many events, and returns the waiting events to the broker. If the
consumer has no other workers, the worker keeps the events, because it would only fetch them again, and could receive
them in another order.
"""

from __future__ import annotations

import asyncio
from contextvars import Context
from math import inf

from ..._concurrency._backoff import backoff_s
from ..._concurrency._tasks import cancel, spawn
from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...transports._demand import Demand
from ...transports._interface import ConsumerSpec, Inspecting, Job
from ...transports._receive_window import receive_window
from ...transports._stream_specs import DetailedPosition
from .._behaviors._mailbox import Mailbox
from ._held_events import HeldEvents, job_of
from ._prefetch import AHEAD_S, Prefetch
from ._settlement import Settler

CHECK_S = (AHEAD_S, 1.0)
"""The minimum and maximum seconds between checks. The interval grows while no other worker needs the events."""
MAX_WAIT_S = 10.0
"""Seconds of waiting after which events are returned even though the broker has enough events for the other workers."""


class FetchControl:
    """Limits the events of one worker for as long as it consumes. Implements `Consumption`.

    Args:
        events: The consumer of the events.
        letters: The name of the consumer of the retried dead letters.

    Attributes:
        reached: The sequence number of the newest event that any worker has received. `BacklogPoller` sets it.
    """

    def __init__(
        self,
        bus: Bus,
        mailbox: Mailbox,
        held: HeldEvents,
        settler: Settler,
        *,
        concurrency: int,
        events: ConsumerSpec,
        letters: str,
    ) -> None:
        self._bus = bus
        self._mailbox = mailbox
        self._held = held
        self._settler = settler
        self._concurrency = concurrency
        self._events = events
        self._letters = letters
        self._most = events.max_in_flight
        self._prefetch = Prefetch(concurrency, self._most, signed=bus.guard is not None)
        self.demand = Demand(self._prefetch.wanted())
        self.reached = 0
        self._reached_before = 0  # the value of `reached` when the latest event arrived here
        self._ended_s = -inf  # when a handler last ended
        self._returned = 0  # an upper bound on the returned events that still wait at the broker
        self._last_returned = 0  # their highest sequence number
        self._task: asyncio.Task[None] | None = None  # runs while events wait

    def stop(self) -> None:
        """See `Consumption.stop`."""
        self.demand.pull = None
        cancel(self._task)

    # -- the limit -------------------------------------------------------------------------------------------------

    def ended(self, took_s: float, now: float) -> None:
        """Notes that an event has freed its slot."""
        self._ended_s = now
        if self._prefetch.note_duration(took_s) and self.demand.limit == self._most:
            return
        self.update()

    def skipped(self) -> None:
        """Notes an event that needs no handler, so that a long series of such events is not fetched one by one."""
        if not self._held.open:
            self.ended(0.0, self._bus.loop.time())

    def note_round_trip(self, took_s: float) -> None:
        """Notes the duration of a small request to the broker, and the current rate of the line."""
        self._prefetch.note_round_trip(took_s)
        if self._held.open and (rate := receive_window(self._bus.transport).path.rate):
            self._prefetch.transfer_s = max(len(job.body) for job in self._held.open.values()) / rate
        self.update()

    def update(self) -> None:
        """Passes the limit to the transport."""
        demand = self.demand
        before = demand.limit
        demand.limit = min(self._most, self._prefetch.wanted())
        if demand.limit > before and demand.pull is not None:
            demand.pull()

    @property
    def is_bypassed(self) -> bool:
        """Whether later events have gone to other workers while all slots here were busy."""
        held = self._held.open.values()
        if len(held) < self._concurrency:
            return False
        return self.reached > max(self._reached_before, *(job.sequence for job in held))

    # -- returning events ------------------------------------------------------------------------------------------

    def arrived(self) -> None:
        """Starts checking if the new event must wait. A custom transport would fetch a returned event again at once."""
        self._reached_before = self.reached
        if self._task is None and len(self._held.open) > self._concurrency and self.demand.pull is not None:
            self._task = spawn(self._check_waiting(), f"{self._events.name}: waiting events", context=Context())

    async def _check_waiting(self) -> None:
        unwanted = 0  # the checks in a row in which no other worker needed the surplus
        try:
            while self._mailbox.size:
                await asyncio.sleep(backoff_s(unwanted, *CHECK_S))
                unwanted = unwanted + 1 if self._has_surplus() else 0
                if unwanted and await self._others_need_events() and self._has_surplus():
                    unwanted = 0
                    await self._return_waiting()
        finally:
            self._task = None

    def _waited_s(self) -> float:
        """Returns for how long the next event has waited in the mailbox."""
        now = self._bus.loop.time()
        return next((now - inbound.received_s for inbound, _ in self._mailbox if not _is_letter(job_of(inbound))), 0.0)

    def _has_surplus(self) -> bool:
        """A handler that hangs reports no duration, so this also lowers the limit while no handler ends."""
        waited_s = self._waited_s()
        self._prefetch.note_stall(min(waited_s, self._bus.loop.time() - self._ended_s))
        self.update()
        return self._prefetch.has_surplus(len(self._held.open), waited_s)

    async def _others_need_events(self) -> bool:
        transport, stream = self._bus.transport, self._events.stream
        if not isinstance(transport, Inspecting):
            return False
        try:
            # Even a busy worker has one open request for dead letters, unless it holds a letter. So these requests
            # count the workers.
            letters = await transport.consumer_position(stream, self._letters)
            own = 0 if any(map(_is_letter, self._held.open.values())) else 1
            if not isinstance(letters, DetailedPosition) or letters.pulls <= own:
                return False
            if self._waited_s() >= MAX_WAIT_S:
                return True
            return not (await transport.consumer_position(stream, self._events.name)).waiting
        except AgentBusError:  # The next check asks again.
            return False

    async def _return_waiting(self) -> None:
        """A retried letter stays, because its consumer has no adaptive limit, and would deliver it here again."""
        if self.demand.cancel_pulls is not None:
            self.demand.cancel_pulls()
        self._held.drop_lapsed(self._bus.loop.time())
        jobs = [job_of(inbound) for inbound, _ in self._mailbox.remove(lambda each: not _is_letter(job_of(each)))]
        await self._settler.return_unstarted(jobs, self._prefetch.round_trip_s)
        self._reached_before = 0
        self._returned += len(jobs)
        self._last_returned = max([self._last_returned, *(job.sequence for job in jobs)])

    def count_returned(self, position: DetailedPosition) -> int:
        """Estimates how many returned events still wait. The broker counts them as unsettled instead of waiting."""
        if position.settled_up_to >= self._last_returned:
            self._returned = 0
        elif self._returned:
            here = sum(job.attempt == 1 for job in self._held.open.values())
            self._returned = min(self._returned, max(0, position.unsettled - position.redelivered - here))
        return self._returned


def _is_letter(job: Job) -> bool:
    return getattr(job, "is_retried_letter", False)
