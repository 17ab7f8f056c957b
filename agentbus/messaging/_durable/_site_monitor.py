"""Reports the setups of leaf nodes in which durable events do not reach the other places.

* Leaf nodes that were not set up with `agentbus site` have a log each. A probe that two streams answer reveals that.
* A hub copies only the outboxes of the sites that have been added to it.

A node sends the probe, which no stream stores, when it has found the log, at its first durable `publish`, after each
reconnect and every minute. Two answers are logged as ``a leaf node and its hub both store this realm's durable
events``. Such servers also have separate buckets, and `Bucket.open` warns once for each bucket unless it gets
``site=node.site``. A leaf node without JetStream can instead use the hub's storage, by naming the hub's domain in its
setting ``default_js_domain``. It then stores nothing while the uplink is down.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from ..._concurrency._tasks import cancel, restarting, spawn, wait_for_event
from ...errors import AgentBusError
from ...transports._domains import DomainTransport
from ...transports._interface import has_role
from .._bus import Bus
from .._sites._site_placement import Placement, in_domain
from ._durable_streams import DurableStreams
from ._skipped_copies import CHECK_S as SKIPPED_S
from ._skipped_copies import SkippedCopies
from ._trimming._copies import layout_of

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

PROBE_S = 60.0
"""Seconds between two probes."""
ANSWER_S = 2.0
"""Seconds for which a node waits for the answers to a probe."""
CHECK_S = 10.0
"""Seconds between two checks of the place."""


class SiteMonitor:
    """Probes the log and checks the place on behalf of one node."""

    def __init__(self, bus: Bus, streams: DurableStreams, log: FilteringBoundLogger) -> None:
        self._bus, self._streams, self._log = bus, streams, log
        self._realm = bus.subjects.realm
        self._tasks: list[asyncio.Task[None]] = []
        self._probe_due = asyncio.Event()
        self._ended = False
        self._is_unlisted = False  # whether the hub lacked this site's outbox as a source at the last check

    def probe_soon(self) -> None:
        """Probe now, and start the periodic work. This does nothing until the log exists."""
        transport = self._bus.transport
        if not self._streams.ready or self._ended:
            return
        self._probe_due.set()
        # The embedded server has no leaf nodes.
        if not self._tasks and isinstance(transport, DomainTransport) and not transport.url.startswith("embedded:"):
            for name, work in (("sites: probe", self._probe_forever), ("sites: check", self._check_forever)):
                self._tasks.append(spawn(restarting(partial(work, transport)), name, context=contextvars.Context()))
            if transport.domain and not has_role(self._bus.transport):  # With identities, the enroller does this.
                skipped = SkippedCopies(
                    self._bus.transport, self._realm, partial(in_domain, self._bus.transport), self._log
                )
                for step in (skipped.note_silences, skipped.forward):
                    repeating = restarting(partial(self._repeat, step))
                    self._tasks.append(spawn(repeating, "sites: skipped events", context=contextvars.Context()))

    def end(self) -> None:
        """Stop all work."""
        self._ended = True
        cancel(*self._tasks)

    async def _probe_forever(self, transport: DomainTransport) -> None:
        answers = 0

        def answered(_stream: str) -> None:
            nonlocal answers
            answers += 1
            if answers == 2:
                self._log.error(
                    "a leaf node and its hub both store this realm's durable events, so events can be lost",
                    domain=transport.domain,
                    remedy="configure the servers with `agentbus site init` and `agentbus site add`",
                )

        while True:
            self._probe_due.clear()
            answers = 0
            await self._attempt(lambda: transport.probe(f"{self._realm}.log.probe", answered, wait_s=ANSWER_S))
            await wait_for_event(self._probe_due, PROBE_S - ANSWER_S)

    async def _check_forever(self, transport: DomainTransport) -> None:
        while True:
            await self._attempt(lambda: self._check(transport))
            await asyncio.sleep(CHECK_S)

    async def _repeat(self, step: Callable[[Placement], Awaitable[float | None]]) -> None:
        """Call `step` for ever. It may return the next pause."""
        while True:
            place = self._streams.place
            pause_s = None if place is None else await self._attempt(partial(step, place))
            await asyncio.sleep(pause_s or SKIPPED_S)

    async def _attempt[T](self, work: Callable[[], Awaitable[T]]) -> T | None:
        try:
            return await work()
        except AgentBusError as error:  # The node is disconnected, or lacks a permission.
            self._log.debug("the setup of sites could not be checked", error=str(error))
            return None

    async def _check(self, transport: DomainTransport) -> None:
        if not transport.domain:
            return
        await self._streams.refresh()
        place = self._streams.place
        if place is None or place.at_hub:
            return
        log = await layout_of(in_domain(self._bus.transport, place.hub), self._streams.log)
        if log is None:
            return
        was_unlisted, self._is_unlisted = self._is_unlisted, place.domain not in log.sources
        if self._is_unlisted and not was_unlisted:
            self._log.warning(
                "the hub does not copy the durable events of this site, so they wait in its outbox",
                site=place.domain,
                remedy=f"run `agentbus site add DIR {place.domain} --update` while the hub is running. If the site was "
                "removed, leave out --update",
            )
