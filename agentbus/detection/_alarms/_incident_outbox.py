"""Publishes each report of an incident a second time, as a durable event.

The live event must not wait for storage, whose outage may be the incident. Reports therefore wait here, in order, until
the broker has stored them. The reporter may crash before that, so every node keeps the reports until a node announces
that it has stored them. Without that announcement, the nodes store them under the same ids, and the broker drops the
copies.
"""

from __future__ import annotations

from collections import deque
from math import inf

from ...agents._handler_context import Context
from ...errors import AgentBusError, Unauthorized, error_text
from ._codec import Incident, IncidentStored

CAPACITY = 4_096
"""The number of reports that can wait. Beyond it, the oldest report is dropped."""
TAKEOVER_S = 10.0
"""How long a node waits for the announcement, before it stores another node's report."""
RETRY_S = 5.0


class IncidentOutbox:
    """The reports that may not be stored yet."""

    def __init__(self) -> None:
        self._waiting: dict[tuple[str, int], tuple[float, Incident]] = {}  # by id and revision, with their due times
        self._stored: deque[tuple[str, int]] = deque(maxlen=CAPACITY)  # An announcement can overtake its report.
        self._retry_at = -inf
        self._is_refused = False
        self._is_failing = False

    def add(self, incident: Incident, now: float) -> None:
        """Queue a report that this node has published as a live event."""
        self._queue(incident, now)

    def remember(self, incident: Incident, now: float) -> None:
        """Queue a report that has arrived as a live event."""
        key = incident.id, incident.revision
        if key not in self._waiting and key not in self._stored:
            self._queue(incident, now + TAKEOVER_S)

    def discard(self, stored: IncidentStored) -> None:
        """Note that the broker has a report."""
        key = stored.id, stored.revision
        self._waiting.pop(key, None)
        self._stored.append(key)

    async def store(self, ctx: Context, timeout_s: float, *, is_last_chance: bool = False) -> None:
        """Store the reports that are due, and all earlier reports. After a failure, they wait for a later call."""
        if self._is_refused or (ctx.now() < self._retry_at and not is_last_chance):
            return
        try:
            while any(is_last_chance or due <= ctx.now() for due, _ in self._waiting.values()):
                _, incident = next(iter(self._waiting.values()))
                await ctx.publish(incident, durable=True, id=f"{incident.id} {incident.revision}", timeout_s=timeout_s)
                self._is_failing = False
                self.discard(stored := IncidentStored(id=incident.id, revision=incident.revision))
                await ctx.publish(stored, timeout_s=timeout_s)
        except AgentBusError as error:
            # The broker logs each refused attempt, so a missing permission ends the attempts.
            self._is_refused = isinstance(error, Unauthorized) and not error.retryable
            self._retry_at = ctx.now() + RETRY_S
            if ctx.transport.connected and not self._is_failing:
                self._is_failing = True
                ctx.log.warning("durable subscribers receive no incidents until storage works", error=error_text(error))

    def _queue(self, incident: Incident, due: float) -> None:
        self._waiting[incident.id, incident.revision] = due, incident
        if len(self._waiting) > CAPACITY:
            del self._waiting[next(iter(self._waiting))]
