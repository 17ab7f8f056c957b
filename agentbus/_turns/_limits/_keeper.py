"""Runs one term of a limit's keeper: applies the reports, stores the record, and only then sends the replies.

Each write is a compare-and-set, and a successor starts with a write. A former keeper can therefore neither grant a
permit nor confirm a slot. An idle keeper sends and writes nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf

from ..._concurrency._tasks import wait_for_event
from ...errors import AgentBusError
from ...messaging._encoding._serialization import Pace
from ...messaging._ports._sending_port import Port
from ...storage._bucket_reserve import using_reserve
from ...storage._key_value_bucket import Bucket
from ...storage._store_access import backend_of
from ._codec import LimitGrants, LimitRecord, LimitReport
from ._machine import SILENT_S, KeeperMachine, KnownHolder
from ._model import LimitTerms

HEARTBEAT_S = 0.5
"""The longest time between the reports of a holder with open tickets, and between their acknowledgements."""
CHECK_S = 0.25
"""Seconds between two checks of the holders, and of the keeper."""
GONE_S = 1.0
"""Seconds for which the broker must report that a holder has no subscription. The holder may only be reconnecting."""
CLOCK_ERROR_S = 1.0
"""The seconds by which the clocks of a cluster's servers may differ."""
SHORTEST_WAIT_S = 0.001


def limit_key(agent: str, name: str) -> str:
    """Return the key of a limit's record."""
    return f"{agent}.limits.{name}"


class Keeper:
    """One term.

    Args:
        port: Sends in the agent's name.
        name: The name of the limit.
        previous: The record that this term replaces.
        has_just_reconnected: Returns whether the other nodes may still be reconnecting after an outage of the broker.

    Attributes:
        term: The number of this term.
    """

    def __init__(
        self,
        port: Port,
        bucket: Bucket,
        name: str,
        terms: LimitTerms,
        previous: LimitRecord,
        has_just_reconnected: Callable[[], bool],
    ) -> None:
        self._port = port
        self._now = port.bus.loop.time
        self._bucket = bucket
        self._name = name
        self._key = limit_key(port.source, name)
        self._terms = terms
        self._previous = previous
        self._has_just_reconnected = has_just_reconnected
        self._revision = 0
        self._reports: list[tuple[str, LimitReport]] = []
        self._changed = asyncio.Event()
        self._is_resigning = False
        self._checked_s = -inf
        self._absent_s: dict[KnownHolder, float] = {}  # when the broker first reported no subscription
        self.term = max(previous.term + 1, port.bus.clock_us())

    def receive(self, inbox: str, report: LimitReport) -> None:
        """Queue a report of this term."""
        self._reports.append((inbox, report))
        self._changed.set()

    def resign(self) -> None:
        """Let `run` hand the limit over, and return."""
        self._is_resigning = True
        self._changed.set()

    async def claim(self, revision: int, written_s: float) -> KeeperMachine:
        """Replace the previous record, which has this revision and this time by the broker's clock.

        Raises:
            Conflict: Another copy was quicker, or the keeper is alive.
        """
        self._revision = revision
        await self._store(self._previous, self._port.bus.inbox)
        age_s = 0.0
        if revision:  # A restart must not make the starts of a long period count again.
            claim = await backend_of(self._bucket).latest(self._key, confirmed=False)
            if claim is not None and claim.time_s < inf:
                age_s = max(0.0, claim.time_s - written_s - CLOCK_ERROR_S)
        return KeeperMachine(self._terms, self._previous, self._now() - age_s, self._now())

    async def run(self, machine: KeeperMachine) -> None:
        """Grant permits until `resign`. Raises `Conflict` if there is a successor, and the errors of the storage."""
        acknowledged_s = -inf
        while True:
            self._changed.clear()
            now = self._now()
            reports, self._reports = self._reports, []
            for inbox, report in reports:
                machine.receive(inbox, report, now)
            if self._is_resigning:
                await self._hand_over(machine)
                return
            self._check_holders(machine, now)
            machine.grant(now)
            acknowledges_all = now >= acknowledged_s + HEARTBEAT_S and machine.has_replies
            if acknowledges_all or machine.has_news:
                acknowledged_s = now if acknowledges_all else acknowledged_s
                await self._store(machine.record(now), self._port.bus.inbox)
                for inbox, reply in machine.replies(self._now(), acknowledges_all=acknowledges_all):
                    self._send(inbox, reply)
            due_s = min(machine.due_s, now + CHECK_S if machine.holders else inf)
            await wait_for_event(self._changed, None if due_s == inf else max(SHORTEST_WAIT_S, due_s - self._now()))

    async def _hand_over(self, machine: KeeperMachine) -> None:
        if (own := machine.holders.get(self._port.bus.inbox)) is not None:
            machine.drop(own, self._now())
        await self._store(machine.record(self._now()), "")
        for inbox in machine.holders:
            self._send(inbox, LimitGrants(has_resigned=True))

    async def _store(self, record: LimitRecord, keeper: str) -> None:
        record.keeper = keeper
        record.term = self.term
        with using_reserve():  # A full bucket gets room when the waiting turns end.
            self._revision = await self._bucket.update(self._key, record.SerializeToString(), self._revision)

    def _send(self, inbox: str, reply: LimitGrants) -> None:
        reply.limit = self._name
        reply.term = self.term
        reply.has_slots = self._terms.has_slots
        self._port.put_alone(inbox, reply, 0, "")

    def _check_holders(self, machine: KeeperMachine, now: float) -> None:
        if now < self._checked_s + CHECK_S - SHORTEST_WAIT_S:
            return
        self._checked_s = now
        trusts_broker = not self._has_just_reconnected()
        self._absent_s = {each: at_s for each, at_s in self._absent_s.items() if each.reported_s <= at_s}
        for holder in list(machine.holders.values()):
            is_quiet = not holder.number or now > holder.reported_s + HEARTBEAT_S + CHECK_S
            if now >= min(holder.reported_s + SILENT_S, self._absent_s.get(holder, inf) + GONE_S):
                machine.drop(holder, now)
                self._absent_s.pop(holder, None)
            elif is_quiet and trusts_broker and (holder.permits or holder.waiting):
                with suppress(AgentBusError):
                    self._port.notify(holder.inbox, Pace(), partial(self._note_absence, holder))

    def _note_absence(self, holder: KnownHolder) -> None:
        self._absent_s.setdefault(holder, self._now())
