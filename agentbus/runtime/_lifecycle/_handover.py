"""The queries with which a starting copy of an agent with checkpoints takes the place of a running copy.

The copy that has loaded the checkpoint answers `HandoverQuery` until its last save has ended. The broker's "no
responders" therefore shows the new copy that it may load, and later shows the old copy that the new copy has failed.
Both sides poll, so a lost message does no harm. If the other copy does not answer, the checkpoint still fences it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto

from google.protobuf.message import DecodeError

from ... import _upward as upward
from ...agents._agent_and_node_views import AgentView
from ...errors import AgentBusError, DeadlineExceeded, NoResponders
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import HANDOVER_TYPE, HandoverQuery, HandoverStatus, full_name
from ...messaging._requests._pending_calls import RequestCall, parse_reply
from ...transports._interface import Subscription
from .._behaviors._behavior_worker import answer

POLL_S = 0.05
QUERY_S = 1.0
"""The timeout of one query, in seconds."""
SILENT_S = 3.0
"""Seconds after which a copy that has never answered counts as dead."""
GONE_S = 1.0
"""Seconds for which the new copy must be absent before the old copy continues."""
RECONNECT_S = 10.0
"""Replaces `GONE_S` after a broker outage, because the new copy may reconnect later than the old one."""
IDLE_POLL_S = 2.0
"""Seconds between two queries of a superseded copy."""


class OtherCopy(Enum):
    """The outcome of a query."""

    ABSENT = auto()
    SILENT = auto()
    STARTING = auto()
    RUNNING = auto()
    SAVING = auto()


class CheckpointHandover:
    """One copy's side of the queries.

    Args:
        status: returns the state to report. Its argument says whether a new copy asks this copy to stop.
    """

    def __init__(self, host: AgentView, status: Callable[[bool], HandoverStatus.State]) -> None:
        self._host = host
        self._bus = host.port.bus
        self._status = status
        self._subscription: Subscription | None = None
        self.release = upward.CheckpointRelease(host)

    def listen(self) -> None:
        """Starts answering. The queue group makes the broker prefer a copy at the sender's site."""
        if self._subscription is None:
            subject = self._bus.subjects.agent(self._host.name, HANDOVER_TYPE)
            self._subscription = self._bus.listen(subject, self._answer, HANDOVER_TYPE, "agentbus.handover")

    def close(self) -> None:
        """Stops answering."""
        if self._subscription is not None:
            self._subscription.drain()
            self._subscription = None

    def _answer(self, inbound: Inbound) -> None:
        # With identities, only a node that is enrolled for the name can sign with it.
        from_copy = inbound.frame.source == self._host.name and not inbound.foreign
        for index, payload in enumerate(inbound.frame.payloads):
            try:
                query = HandoverQuery.FromString(payload)
            except (DecodeError, UnicodeDecodeError):
                query = HandoverQuery()
            related = from_copy and (query.site, query.bucket) == (self.release.site, self.release.bucket)
            state = self._status(query.take_over) if related else HandoverStatus.STATE_UNSPECIFIED
            answer(self._host, inbound, index, HandoverStatus(state=state))

    async def take_over(self, limit_s: float, on_found: Callable[[], None] = lambda: None) -> None:
        """Returns when no other copy has unsaved changes, or if waiting is useless. Raises `ReleaseRefused`.

        `on_found` is called before another copy is asked to stop.
        """
        now = self._bus.loop.time
        began_s = now()
        other = OtherCopy.SILENT
        while other is OtherCopy.SILENT and now() < began_s + SILENT_S:
            other = await self._ask()
        if other is OtherCopy.ABSENT:
            await self.release.check_for_unsaved_state(self._runs_with)
        elif other is not OtherCopy.SILENT:
            if other is not OtherCopy.SAVING:
                await self.release.check_beside_running_copy()
            on_found()
            while other is not OtherCopy.ABSENT and now() < began_s + limit_s:
                await asyncio.sleep(POLL_S)
                other = await self._ask(take_over=True)
        if other is not OtherCopy.ABSENT:
            self._host.log.warning(
                "another copy of this agent has not handed over, so its unsaved changes are lost",
                other_copy=other.name.lower(),
                remedy="stop a copy that hangs before you start the next one",
            )

    async def _runs_with(self, bucket: str) -> bool:
        return await self._ask(bucket=bucket) in (OtherCopy.RUNNING, OtherCopy.SAVING)

    async def successor_has_started(self) -> bool:
        """Waits until the new copy's node has started, or until that copy is gone."""
        now = self._bus.loop.time
        connections = self._host.connections
        until_s = now() + GONE_S
        while True:
            await asyncio.sleep(POLL_S)
            try:
                other = await self._ask()
                if other is OtherCopy.ABSENT and now() >= until_s and connections == self._host.connections:
                    await self.release.history()  # A server that is cut off reports no responders too.
                    if await self._ask() is OtherCopy.ABSENT:
                        return False
            except AgentBusError:
                until_s = now() + RECONNECT_S
                continue
            if other is OtherCopy.RUNNING:
                return True
            if connections != self._host.connections:
                connections = self._host.connections
                until_s = now() + RECONNECT_S
            elif other is not OtherCopy.ABSENT:
                until_s = now() + GONE_S

    async def until_abandoned(self) -> None:
        """Waits until no copy has run for `RECONNECT_S`, and this release may continue from the checkpoint."""
        while True:
            with suppress(AgentBusError):
                abandoned = await self._stays_absent() and await self.release.may_resume()
                if abandoned and await self._ask() is OtherCopy.ABSENT:
                    return

    async def _stays_absent(self) -> bool:
        connections = self._host.connections
        for _ in range(1 + round(RECONNECT_S / IDLE_POLL_S)):
            await asyncio.sleep(IDLE_POLL_S)
            if not self._bus.transport.connected or await self._ask() is not OtherCopy.ABSENT:
                return False
        return connections == self._host.connections

    async def _ask(self, *, take_over: bool = False, bucket: str = "") -> OtherCopy:
        """Unlike `Port.request`, this neither waits for a standby nor counts as a failing call."""
        bus = self._bus
        port = self._host.port
        query = HandoverQuery(site=self.release.site, bucket=bucket or self.release.bucket, take_over=take_over)
        route = port.route_to(query, HandoverStatus, self._host.name, 0)
        call = RequestCall(bus.loop.create_future(), route.what, QUERY_S, route.to)
        call.begin(bus.deadlines, bus.loop.time() + QUERY_S)
        try:
            port.ask(route, query, call, QUERY_S, "")
            state = parse_reply(HandoverStatus, full_name(HandoverStatus), *await call.future).state
        except NoResponders:
            return OtherCopy.ABSENT
        except DeadlineExceeded:
            return OtherCopy.SILENT
        finally:
            call.end()
            bus.calls.remove(call)
        return _BY_STATE.get(state, OtherCopy.ABSENT)


_BY_STATE = {
    HandoverStatus.STATE_STARTING: OtherCopy.STARTING,
    HandoverStatus.STATE_RUNNING: OtherCopy.RUNNING,
    HandoverStatus.STATE_SAVING: OtherCopy.SAVING,
}
