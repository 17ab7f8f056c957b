"""Collect the dashboard's facts from the network.

The history and the fault events are subscriptions, which cost nothing while nothing happens. Everything else is polled,
and only while somebody watches. Each source has its own task, so that a slow source does not delay the others.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from google.protobuf.message import DecodeError, Message

from ..._concurrency._tasks import OwnedTasks, cancel_and_wait, wait_for_event
from ..._inspection._broker_observer import PARTS, BrokerObserver
from ..._inspection._discovery import Service, StatisticsCensus, read_problems, read_services
from ..._inspection._healing_log import log_place, read_events
from ..._inspection._queries import CommandConnection
from ..._lowlevel import full_name
from ..._lowlevel.telemetry import HistoryEntry, follow_history, history_restores, history_state
from ...errors import AgentBusError, StorageFailed
from ...faults import Fault, PeerEvent
from ...healing._codec import HealingAction
from ...runtime._node import Node
from ...transports._interface import Consumption, Headers, StoredMessage
from ._fleet import MISSES, Fleet, counted_failures
from ._history_index import QUIET_S, RECENT, HistoryIndex, put_newest
from ._incidents import SHOWN_S, Incidents
from ._pending import PendingWork
from ._roll_call import RollCall

if TYPE_CHECKING:
    from ...security import Identity

ROUND_S = 2.0
"""Seconds between two rounds of discovery, for up to 1,000 agents. The time grows with larger fleets."""
BROKER_S = 5.0
"""Seconds between two reads of the broker, for up to 1,000 durable names. The time grows with more names."""
COMPARISON_S = 60.0
"""Seconds between two comparisons of the replicas."""
ANSWER_S = 1.2
"""How long a round waits for a node that should answer."""
WATCHED_S = 5.0
"""Polling ends this long after the page's last request."""
SCRAPED_S = 330.0
"""Polling ends this long after the last request for the metrics. Trends need the polls between two scrapes."""
FIRST_FACTS_S = 4.0
"""How long a request waits for fresh facts after a time without polling."""
RECONNECT_S = 10.0
"""The time that nodes have to reconnect after the dashboard has reconnected."""
REPLAY_S = 30.0
"""How long the stored steps of healing are read. Later steps arrive as live events."""
SEARCH_S = 60.0
"""How long the result of a search through the whole stream is reused."""

NEEDS = {
    "Agents": ("observer", "operator"),
    "Jobs": ("agent", "observer", "operator"),
    "Broker": ("operator",),
    "History": ("operator",),
    "Dead letters": ("operator",),
    "Approvals": ("agent", "approver", "operator"),
    "Budgets": ("agent", "operator"),
}
"""The roles that may read each source."""


class NetworkFacts:
    """The facts about one realm, and the tasks that keep them current.

    Args:
        node: A started node without agents.
        identity: The node's identity, or None in a realm without identities.

    Attributes:
        roll_call: What the dashboard cannot know about the nodes that should run.
        errors: Why a source could not be read, by source.
        notices: Why a source is never read, by source.
        durable_behaviors: The agent and behavior of each durable name whose events are being retried.
        after_poll: Called after each poll of the agents or the broker.
    """

    def __init__(self, node: Node, identity: Identity | None) -> None:
        self.node, self.realm = node, node.subjects.realm
        self._loop, self._started_s = asyncio.get_running_loop(), time.time()
        self._identity, self._role = identity, identity.credentials.enrolled.role if identity else None
        self.link = CommandConnection(node.transport, f"{node.name}.dashboard-{secrets.token_hex(8)}", self.realm)
        self.fleet, self.history = Fleet(), HistoryIndex()
        self.incidents = Incidents(self.history.retired)
        self.roll_call = RollCall()
        self.pending = PendingWork(node, self.link)
        self.broker = BrokerObserver(self.link, self.realm, identity.credentials.realm if identity else None)
        self.after_poll: Callable[[], object] = lambda: None
        self.errors: dict[str, str] = {}
        self.notices = {
            source: f"{source}: not shown, because the role {self._role} has no access. Use an operator's identity."
            for source in NEEDS
            if not self.may_read(source)
        }
        self.durable_behaviors: dict[str, tuple[str, str]] = {}
        self.polled_s: float | None = None
        self._watched = asyncio.Event()
        self._watched_until = self._judge_from = 0.0
        self._connections = node.connections
        self._fresh: dict[str, asyncio.Event] = {}
        self._reading: Consumption | None = None
        self._comparing = False
        self._history_read = self._replayed = False
        self._searches: dict[object, tuple[float, list[HistoryEntry]]] = {}
        self._searching = asyncio.Lock()
        self._tasks = OwnedTasks()
        self._closers: list[Callable[[], object]] = []

    def may_read(self, source: str) -> bool:
        return self._role is None or self._role in NEEDS[source]

    def start(self, missing_extras: dict[str, str]) -> None:
        """Start reading. `missing_extras` names the extra that a source needs and that is not installed."""
        sources: dict[str, tuple[Callable[[], Awaitable[None]], float]] = {
            "History": (self._read_history, ROUND_S),
            "Agents": (self._read_agents, ROUND_S),
            "Broker": (self._read_broker, BROKER_S),
            "Dead letters": (self.pending.read_letters, ROUND_S),
            "Approvals": (self.pending.read_calls, ROUND_S),
            "Budgets": (self.pending.read_budgets, 5.0),
        }
        for source, (read, period_s) in sources.items():
            if extra := missing_extras.get(source):
                self.notices.setdefault(source, f"{source}: not shown. Install 'agentbus-network[{extra}]'.")
            if source not in self.notices:
                self._fresh[source] = asyncio.Event()
                self.spawn(self._poll(source, read, period_s), source)
        if self.may_read("Agents"):
            self._subscribe(PeerEvent, self.incidents.on_peer)
            self._subscribe(Fault, self.incidents.on_fault)
            self._subscribe(HealingAction, self.incidents.on_action)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        def failed(error: BaseException) -> None:
            self.errors[name] = f"This part has stopped after {error!r}. Restart the dashboard."

        self._tasks.spawn(work, f"dashboard: {name}", on_failure=failed)

    async def stop(self) -> None:
        await cancel_and_wait(*self._tasks, repeat_s=1.0)
        if self._reading is not None:
            self._reading.stop()
        for close in self._closers:
            close()

    async def watch(self, *, scrape: bool = False) -> None:
        """Keep polling for `WATCHED_S` or `SCRAPED_S`. If polling had ended, wait briefly for fresh facts."""
        self._watched_until = max(self._watched_until, self._loop.time() + (SCRAPED_S if scrape else WATCHED_S))
        self._watched.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_FACTS_S):
                for fresh in self._fresh.values():
                    await fresh.wait()

    @property
    def polled(self) -> bool:
        """Whether every source has been tried since polling began."""
        return all(fresh.is_set() for fresh in self._fresh.values())

    @property
    def settled(self) -> bool:
        """Whether the sources are `polled`, and the broker is connected."""
        return self.node.transport.connected and self.polled

    def has_read(self, source: str) -> bool:
        """Whether the last attempt to read a source, or a part of the broker, has succeeded."""
        fresh = self._fresh.get("Broker" if source in PARTS else source)
        return fresh is not None and fresh.is_set() and not {source, "Broker" * (source in PARTS)} & self.errors.keys()

    def why_unread(self, source: str) -> str:
        """Return why the facts of a source may be missing, or an empty string."""
        if source in self.errors:
            return f"{source}: could not be read. {self.errors[source][:1000]}"
        if source in self._fresh and not self._fresh[source].is_set():
            return f"{source}: not read yet."
        return self.notices.get(source, "")

    async def _poll(self, source: str, read: Callable[[], Awaitable[None]], period_s: float) -> None:
        while True:
            if self._loop.time() > self._watched_until:
                self._fresh[source].clear()
                self._watched.clear()
                await self._watched.wait()
            began = self._loop.time()
            if self.node.transport.connected:
                await self._attempt(source, read)
            self._fresh[source].set()
            if source in ("Agents", "Broker"):
                self.after_poll()
            took_s = self._loop.time() - began
            if source == "Agents":
                await asyncio.sleep(max(0.2, period_s * max(1.0, len(self.fleet.services) / 1000) - took_s))
            elif source == "Broker":
                await asyncio.sleep(period_s * max(1.0, len(self.broker.durables) / 1000))
            else:
                await asyncio.sleep(max(period_s, min(30.0, 4 * took_s)))

    async def _attempt(self, source: str, read: Callable[[], Awaitable[None]]) -> None:
        try:
            await read()
        except AgentBusError as error:
            self.errors[source] = str(error)
        except Exception as error:  # One malformed reply must not end the polling of its source.
            if source not in self.errors:
                self.node.log.error("the dashboard cannot read a source", source=source, exc_info=error)
            self.errors[source] = f"{type(error).__name__}: {error}"
        else:
            self.errors.pop(source, None)
            if self.node.transport.connected and (source == "Agents" or not self.may_read("Agents")):
                self.polled_s = self.fleet.at_s or time.time()

    async def _read_broker(self) -> None:
        await self.broker.read()
        for part in PARTS:
            self.errors.pop(part, None)
        self.errors |= self.broker.unreadable
        if not self._comparing and "Servers" not in self.errors:
            self._comparing = True
            self.spawn(self._compare_replicas(), "Replicas")

    async def _compare_replicas(self) -> None:
        await self._attempt("Replicas", lambda: self.broker.damage.compare(self.broker.cluster))
        await asyncio.sleep(COMPARISON_S)
        self._comparing = False

    # -- discovery ---------------------------------------------------------------------------------------------------

    async def _read_agents(self) -> None:
        if "History" in self._fresh:  # Until the history is read, nodes that have stopped would seem to be missing.
            await wait_for_event(self._fresh["History"], ROUND_S)
        await self._round()
        if any(silence.misses < MISSES for silence in self.fleet.silent.values()):
            await self._round()
        await self._find_retried_behaviors()

    async def _round(self) -> None:
        if self.node.connections != self._connections:
            self._connections, self._judge_from = self.node.connections, self._loop.time() + RECONNECT_S
        expected = {(entry.node, entry.epoch) for entry in self.history.running.values()}
        recorded = set(self.history.running) if self._history_read else None
        if recorded is None:
            expected.clear()
        elif self._loop.time() < self._judge_from:
            expected &= self.fleet.silent.keys()
        census = StatisticsCensus()
        for node, epoch in expected:
            if not self.fleet.vanished(node, epoch):
                census.expect(self.realm, node, epoch)
        asked_s = time.time()
        replies = await self.link.collect("$SRV.STATS", census.query, timeout_s=ANSWER_S, census=census, required=True)
        if not self.node.transport.connected or self.node.connections != self._connections:
            return
        if not replies:
            await self.node.transport.flush()  # Raises if the broker is silent, and not the nodes.
        services = [service for service in census.services() if service.realm == self.realm]
        for service in services:
            unrecorded = not self._history_read or service.node not in self.history.running
            if (before := self.fleet.services.get(service.id)) is None:
                continue
            for entry in counted_failures(before, service, asked_s) if unrecorded else ():
                self.history.count(entry)
            # A singleton that steps down empties its mailboxes, but its successor receives the durable events again.
            recent = asked_s - (self.fleet.at_s or 0.0) <= QUIET_S and before.state == service.state == "running"
            if recent and (count := service.dropped - before.dropped) > 0:
                self.history.count(HistoryEntry(kind="dropped", agent=service.name, count=count, at_s=asked_s))
        self.fleet.observe(services, expected, asked_s)
        self.fleet.observe_reports(read_problems(replies, self.realm), asked_s)
        self.roll_call.observe(recorded, services, self.history.running, asked_s)
        self.history.count_successes(services, asked_s)
        self.incidents.review(self.fleet.nodes(), asked_s)
        self.history.expire(asked_s)

    async def _find_retried_behaviors(self) -> None:
        retried = {name: trend.agent for (_, name), trend in self.fleet.queues.items() if trend.retrying}
        found = {name: place for name, place in self.durable_behaviors.items() if name in retried}
        for name in list(retried.keys() - found.keys())[:2]:
            agent = retried[name]
            behaviors = {key: text for each in await self.describe(agent) for key, text in each.behaviors.items()}
            mine = (k for k, text in behaviors.items() if text.endswith(f"durable {name}") or name.endswith(f"-{k}"))
            found[name] = agent, next(mine, "")
        self.durable_behaviors = found

    async def describe(self, agent: str) -> list[Service]:
        """Ask the running agents of this name for their descriptions."""
        replies = await self.link.collect(f"$SRV.INFO.{agent}", timeout_s=ANSWER_S)
        return [service for service in read_services(replies, ()) if service.realm == self.realm]

    # -- history -----------------------------------------------------------------------------------------------------

    async def _read_history(self) -> None:
        """Subscribe on first use, and wait until the stored entries have arrived. Start again if the stream is new."""
        if self._reading is not None:
            if not await self._history_was_lost():
                return
            self._reading.stop()
            self._reading, self._history_read, self.history.sequence = None, False, 0
            self.history.recent.clear()
            self._searches.clear()
        transport = self.node.transport
        self.history.expect_restores(await history_restores(transport, self.realm), self.node.site)
        reading = await follow_history(transport, self.realm, self.history.add, after=self.history.sequence)
        try:
            state = await history_state(transport, self.realm)
        except BaseException:
            reading.stop()
            raise
        self._reading = reading
        self.roll_call.note_stream(state)
        if not self._replayed:
            self._replayed = True
            self.spawn(self._replay_healing(), "healing log")
        # The last entry may be malformed and never arrive, so two seconds without progress also end the wait.
        stalled = 0
        while state.messages and self.history.sequence < state.last and stalled < 40:
            before = self.history.sequence
            await asyncio.sleep(0.05)
            stalled = stalled + 1 if self.history.sequence == before else 0
        self._history_read = True

    async def _history_was_lost(self) -> bool:
        """Return whether the stream numbers its entries from 1 again, as it does when a broker loses its storage."""
        seen = self.history.sequence
        return (await history_state(self.node.transport, self.realm)).last < seen

    async def search(self, key: object, wanted: Callable[[HistoryEntry], bool], limit: int) -> list[HistoryEntry]:
        """Return the newest `limit` entries that are `wanted`. Equal searches must have the same `key`."""
        found = [entry for entry in reversed(self.history.recent) if wanted(entry)][:limit]
        if len(found) == limit or len(self.history.recent) < RECENT:
            return found
        async with self._searching:
            at, older = self._searches.get(key, (-SEARCH_S, []))
            if self._loop.time() - at >= SEARCH_S and self.node.transport.connected:
                older = await self._scan(wanted, limit)
                put_newest(self._searches, key, (self._loop.time(), older), 16)
        merged = {entry.sequence: entry for entry in (*older, *found)}
        return [merged[sequence] for sequence in sorted(merged, reverse=True)[:limit]]

    async def _scan(self, wanted: Callable[[HistoryEntry], bool], limit: int) -> list[HistoryEntry]:
        found: deque[HistoryEntry] = deque(maxlen=limit)
        end, done = self.history.sequence, asyncio.Event()

        def receive(entry: HistoryEntry) -> None:
            if wanted(entry):
                found.append(entry)
            if entry.sequence >= end:
                done.set()

        reading = await follow_history(self.node.transport, self.realm, receive)
        try:
            if not await wait_for_event(done, 25.0):
                raise StorageFailed("the history was not read within 25 s. Try again")
        finally:
            reading.stop()
        return list(found)

    # -- faults and healing ------------------------------------------------------------------------------------------

    def _subscribe(self, kind: type[Message], handle: Callable[[Any, str, float], None]) -> None:
        for subject in self.node.subjects.events(full_name(kind), ">"):
            self._closers.append(
                self.node.transport.subscribe(subject, partial(self._on_event, kind, handle)).unsubscribe
            )

    def _on_event(
        self,
        kind: type[Message],
        handle: Callable[[Any, str, float], None],
        subject: str,
        body: bytes,
        _reply: str,
        _headers: Headers | None,
    ) -> None:
        with suppress(AgentBusError, DecodeError):
            for event in read_events(kind, subject, body, self._identity, durable=False):
                handle(event, subject.rpartition(".")[2], time.time())

    async def _replay_healing(self) -> None:
        """Add the stored steps of the time before the dashboard started."""
        started_s = self._started_s
        stream, subjects = log_place(self.node.transport, self.realm)

        def receive(stored: StoredMessage) -> None:
            if started_s - SHOWN_S < stored.time_s < started_s:
                with suppress(AgentBusError, DecodeError):
                    for action in read_events(HealingAction, stored.subject, stored.body, self._identity, durable=True):
                        self.incidents.on_action(action, "", stored.time_s)

        with suppress(AgentBusError):  # The stream does not exist if nothing was ever stored.
            reading = await self.node.transport.follow(stream, subjects, receive, after=0)
            try:
                await asyncio.sleep(REPLAY_S)
            finally:
                reading.stop()
