"""Publishes each report of an incident a second time, as a durable event.

The live event must not wait for storage, whose outage may be the incident. Reports therefore wait here, in order, until
the broker has stored them. The other nodes keep the recent reports too, because the reporter may crash before that. Its
successor stores them under the same ids, so the broker drops those that it already has.
"""

from __future__ import annotations

from collections import deque
from math import inf

from ...agents._handler_context import Context
from ...errors import AgentBusError, Unauthorized, error_text
from ._codec import Incident

CAPACITY = 4_096
"""The number of reports that can wait. Beyond it, the oldest report is dropped."""
TAKEOVER_S = 60.0
"""A successor stores only younger reports, whose ids the broker still knows."""
RETRY_S = 5.0


class IncidentOutbox:
    """The reports that one node has yet to store."""

    def __init__(self) -> None:
        self._waiting: deque[Incident] = deque(maxlen=CAPACITY)
        self._of_others: deque[tuple[float, Incident]] = deque(maxlen=CAPACITY)  # with the time of their arrival
        self._retry_at = -inf
        self._is_failing = False

    def add(self, incident: Incident, now: float) -> None:
        """Queue a report that this node has published as a live event, after those of the previous reporter."""
        self.take_over(now)
        self._waiting.append(incident)

    def remember(self, incident: Incident, now: float) -> None:
        """Keep another node's report for `take_over`."""
        self._of_others.append((now, incident))

    def take_over(self, now: float) -> None:
        """Queue the recent reports of the previous reporter."""
        self._waiting.extend(incident for arrived, incident in self._of_others if now - arrived < TAKEOVER_S)
        self._of_others.clear()

    async def store(self, ctx: Context, timeout_s: float) -> None:
        """Store the waiting reports. After a failure, they wait for a later call."""
        if ctx.now() < self._retry_at:
            return
        try:
            while self._waiting:
                incident = self._waiting[0]
                await ctx.publish(incident, durable=True, id=f"{incident.id} {incident.revision}", timeout_s=timeout_s)
                self._is_failing = False
                if self._waiting and self._waiting[0] is incident:  # A full queue may have dropped it meanwhile.
                    self._waiting.popleft()
        except AgentBusError as error:
            # The broker logs each refused attempt, so a missing permission ends the attempts.
            is_refused = isinstance(error, Unauthorized) and not error.retryable
            self._retry_at = inf if is_refused else ctx.now() + RETRY_S
            if ctx.transport.connected and not self._is_failing:
                self._is_failing = True
                ctx.log.warning("durable subscribers receive no incidents until storage works", error=error_text(error))
