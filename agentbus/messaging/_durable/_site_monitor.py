"""Reports the two ways in which durable events can be lost between sites.

* Leaf nodes that were not set up with `agentbus site` have a log each. A probe that two streams answer reveals that.
* An outbox drops its oldest events at its limits, even if another place has not copied them yet.

The consumer of a stream source is not visible at the outbox. So a node asks the other place how far it has copied, and
remembers the answer for the time when the uplink is down. The answer is also stored, for nodes that start meanwhile.

Dropped events are logged as ``the outbox dropped durable events before they were copied``, and are added to
``node.statistics().lost``. Progress is checked every 2 s at a site and every 10 s at the hub, so an event that was both
copied and dropped between two checks may be counted as lost.

A node sends the probe, which no stream stores, when it has found the log, at its first durable `publish`, after each
reconnect and every minute. Two answers are logged as ``a leaf node and its hub both store this realm's durable
events``. Such servers also have separate buckets, and `Bucket.open` warns once for each bucket unless it gets
``site=node.site``. A leaf node without JetStream can instead use the hub's storage, by naming the hub's domain in its
setting ``default_js_domain``. It then stores nothing while the uplink is down.
"""

from __future__ import annotations

import asyncio
import contextvars
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from structlog.typing import FilteringBoundLogger

from ..._concurrency._tasks import cancel, restarting, spawn, wait_for_event
from ...errors import AgentBusError, StorageFailed
from ...transports._domains import DomainTransport, SourceState, StreamLayout
from ...transports._interface import Inspecting
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus
from .._sites._site_placement import Placement, in_domain, outbox_name, site_of
from ._durable_streams import DurableStreams
from ._realm_event_history import HistoryWriter
from ._retention import Reader, RetentionEstimator, RetentionWarnings

PROBE_S = 60.0
"""Seconds between two probes."""
ANSWER_S = 2.0
"""Seconds for which a node waits for the answers to a probe, and for the state of another place."""
SITE_CHECK_S, CHECK_S = 2.0, 10.0
"""Seconds between two checks of the outbox at a site, and elsewhere. A node at the hub must ask every site."""


class SiteMonitor:
    """Probes the log and checks the outbox on behalf of one node."""

    def __init__(self, bus: Bus, streams: DurableStreams, log: FilteringBoundLogger) -> None:
        self._bus, self._streams, self._log = bus, streams, log
        self._realm = bus.subjects.realm
        self._tasks: list[asyncio.Task[None]] = []
        self._probe_due = asyncio.Event()
        self._ended = False
        self._copied: dict[str, int] | None = None  # for each place, the last event that is copied or counted as lost
        self._behind: set[str] = set()  # the places that were not copying at the last check
        self._unlisted: set[str] = set()  # the places that were reported for not having this outbox as a source
        self._saved = b""
        self._retention = RetentionEstimator(bus.transport, self._realm, outbox_name(self._realm))
        self._warnings = RetentionWarnings()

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
            place = self._streams.place
            await asyncio.sleep(CHECK_S if place is None or place.at_hub else SITE_CHECK_S)

    async def _attempt(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except AgentBusError as error:  # The node is disconnected, or lacks a permission.
            self._log.debug("the setup of sites could not be checked", error=str(error))

    async def _check(self, transport: DomainTransport) -> None:
        if not transport.domain:
            return
        await self._streams.refresh()
        place = self._streams.place
        if place is None or (outbox := await transport.stream_layout(outbox_name(self._realm))) is None:
            return
        copied = self._copied = await self._load() if self._copied is None else self._copied
        sources = await asyncio.gather(*(self._source_at(other, place) for other in place.neighbors))
        state = outbox.state
        for other, source in zip(place.neighbors, sources, strict=True):
            # A new site is not owed the events that the hub dropped before the site was added.
            start = max(state.first, outbox.first_sequence) if place.at_hub else outbox.first_sequence
            known = max(copied.get(other, start - 1), outbox.first_sequence - 1)
            reached = state.last - source.lag if source is not None and source.active else None
            behind = reached is None or reached < state.first - 1
            if (behind or other in self._behind) and (missing := state.first - 1 - known) > 0:
                self._report(outbox, other, missing)
            copied[other] = max(known, state.first - 1, reached or 0)
            (self._behind.add if behind else self._behind.discard)(other)
        self._copied = {other: copied[other] for other in place.neighbors}
        await self._save()
        await self._warn_in_time(self._copied)

    async def _warn_in_time(self, copied: dict[str, int]) -> None:
        assert isinstance(self._bus.transport, Inspecting)
        state = await self._bus.transport.stream_state(outbox_name(self._realm))
        places = copied.items() if await self._retention.may_endanger(state) else ()
        found = [await self._retention.judge(state, Reader("uplink", other), last + 1) for other, last in places]
        self._warnings.update(self._log, filter(None, found), self._bus.loop.time())

    async def _source_at(self, other: str, place: Placement) -> SourceState | None:
        """Return the state of this outbox as a source of another place's log, or None if that is not known."""
        there = in_domain(self._bus.transport, other)
        assert isinstance(there, DomainTransport)
        try:
            log = await there.stream_layout(self._streams.log, timeout_s=ANSWER_S)
        except StorageFailed:
            return None
        if log is not None and place.domain in log.sources:
            self._unlisted.discard(other)
            return log.sources[place.domain]
        if not place.at_hub and other not in self._unlisted:
            self._unlisted.add(other)
            self._log.warning(
                "the hub does not copy the durable events of this site, so they wait in its outbox",
                site=place.domain,
                remedy=f"run `agentbus site add DIR {place.domain} --update` while the hub is running. If the site was "
                "removed, leave out --update",
            )
        return None

    def _report(self, outbox: StreamLayout, other: str, count: int) -> None:
        self._bus.counters.lost += count
        self._bus.shared(HistoryWriter).add(
            "lost", name=f"the uplink from {site_of(self._bus.transport)} to {other}", count=count
        )
        setting, share = outbox.state.fullest
        setting = setting if share > 0.5 else "max_age_s"
        self._log.error(
            "the outbox dropped durable events before they were copied",
            to=other,
            lost=count,
            by=setting,
            remedy=f"repair the uplink, or raise the limit by Node(durable=StreamLimits({setting}=...))",
        )

    async def _load(self) -> dict[str, int]:
        await self._streams.ensure_seen()
        stored = await self._bus.transport.last(self._streams.seen, f"{self._realm}.seen.*.copied")
        if stored is not None:
            with suppress(ValueError, TypeError, LookupError, AttributeError):
                found = json.loads(stored.body)
                self._behind = set(found["behind"])
                return {other: int(number) for other, number in found["copied"].items()}
        return {}

    async def _save(self) -> None:
        bus, body = self._bus, json.dumps({"copied": self._copied, "behind": sorted(self._behind)}).encode()
        if body != self._saved:
            message_id = unguessable_id(f"copied:{bus.node}:{bus.epoch:x}:{bus.clock_us()}")
            await bus.transport.store(f"{self._realm}.seen.{bus.node}.copied", body, message_id=message_id)
            self._saved = body
