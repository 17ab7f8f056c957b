"""Load test targets for live and durable events.

Events have no replies. The broker confirms that it has received them, and the agents' statistics show how many were
handled. The rate depends on when the first and the last event were handled, so the statistics are polled rapidly at the
start and at the end of a test. In between, slower polls follow the backlog.
"""

from __future__ import annotations

import asyncio
import time
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import Any

from google.protobuf.message import Message

from .._concurrency._tasks import race, spawn
from ..agents._send_methods_base import TIMEOUT_S
from ..errors import AgentBusError
from ..runtime._node import Node
from ._event_outcomes import EventHandling, SubscriberCounts, SubscriberSample, SubscriberTracker
from ._generator import LATER, Generator, ScheduledMessage
from ._request_targets import Messages, Target

CATCH_UP_S = 30.0
"""The maximum number of seconds that agents get to work off their backlog, as long as they make progress."""
PAUSE_S = 0.01
"""Seconds between two polls for each subscriber, which limits the load that polling adds."""
MAX_PAUSE_S = 0.25
RAPID_S = 0.02
"""Seconds for which a rapid poll waits for further replies, after the known subscribers have replied."""
CONFIRM_S = 10.0
"""Seconds that the broker gets to confirm the last events."""

ReceiveCounts = Callable[[SubscriberCounts], None]
PollStatistics = Callable[
    [Collection[str], ReceiveCounts, float | None], Coroutine[Any, Any, Sequence[SubscriberCounts]]
]
"""Polls once, given the subscribers to wait for, a callback for each reply, and the seconds to wait for others."""


class StatisticsPoller:
    """Polls the statistics of the subscribers. All tests of one command share one poller.

    Args:
        ask: polls once.
        expected: the subscribers that the first poll waits for, because a busy node replies late.

    Attributes:
        last: the latest statistics that were not empty.
    """

    def __init__(self, ask: PollStatistics, expected: Collection[str]) -> None:
        self._ask = ask
        self._expected = expected
        self.last: Sequence[SubscriberCounts] = ()

    async def now(
        self, stop: asyncio.Event | None = None, receive: ReceiveCounts = lambda _: None, *, rapid: bool = False
    ) -> Sequence[SubscriberCounts]:
        """Poll the statistics. Wait for the subscribers that replied last time, unless `stop` is set."""

        async def stopped() -> None:
            await (stop or asyncio.Event()).wait()

        awaited = [counts.node for counts in self.last] or self._expected
        statistics = await race(self._ask(awaited, receive, RAPID_S if rapid else None), stopped(), name="load: counts")
        if statistics is None:
            statistics = await self._ask((), receive, None)
        self.last = statistics or self.last
        return statistics

    async def pause(self) -> None:
        """Wait until the next poll is due."""
        await asyncio.sleep(min(MAX_PAUSE_S, PAUSE_S * max(1, len(self.last))))


class _Events(Target[Message]):
    """The common base of the targets for live and durable events.

    Args:
        node, messages: see `Target`.
        topic: the topic of the events.
        look: polls the subscribers.
        timeout_s: the longest wait for the stream, and for the agents to handle another event.
    """

    answered = False

    def __init__(
        self, node: Node, messages: Messages[Message], topic: str, look: StatisticsPoller, timeout_s: float
    ) -> None:
        super().__init__(node, messages)
        self._topic = topic
        self._look = look
        self._timeout_s = timeout_s
        self._tracker = SubscriberTracker(())
        self._generator: Generator | None = None
        self._sampling: asyncio.Task[None] | None = None

    @abstractmethod
    async def act(self, sending: ScheduledMessage) -> float | None: ...

    async def begin(self, generator: Generator) -> None:
        self._generator = generator
        before = await self._look.now() or self._look.last  # The agents may have stopped since the last test.
        self._tracker = SubscriberTracker(before)
        if before:
            self._sampling = spawn(self._sample(), "load: backlog")

    async def _sample(self) -> None:
        while True:
            await self._look.pause()
            await self._poll(rapid=not self._tracker.started)

    async def _poll(self, stop: asyncio.Event | None = None, *, rapid: bool = True) -> bool:
        """Update the tracker, and return whether any subscriber has made progress."""
        generator, samples = self._generator, list[SubscriberSample]()
        assert generator is not None

        def receive(counts: SubscriberCounts) -> None:
            samples.append(SubscriberSample(counts, time.monotonic() - generator.start_s, generator.answered))

        await self._look.now(stop, receive, rapid=rapid and not self._tracker.silent)
        return self._tracker.update(samples, generator.answered)

    async def end(self, stop: asyncio.Event) -> None:
        """Wait until the agents have handled all events, or have made no progress for `timeout_s`."""
        assert self._generator is not None
        if self._sampling is None:  # No subscriber reports statistics.
            return
        self._sampling.cancel()
        tracker, sent = self._tracker, self._generator.answered
        since_s = time.monotonic()
        await self._poll(stop)
        if not tracker.silent:
            self.waiting, self.behind_s = (
                tracker.waiting(sent),
                tracker.behind_s(sent, since_s - self._generator.start_s),
            )
        moved_s = since_s if tracker.silent else time.monotonic()
        while tracker.open(sent) and not stop.is_set():
            if time.monotonic() >= min(moved_s + self._timeout_s, since_s + CATCH_UP_S):
                break
            await self._look.pause()
            if await self._poll(stop):
                moved_s = time.monotonic()
        left = tracker.open(sent)
        if not left:  # The estimate is too high for slow handlers that run concurrently.
            self.behind_s = min(self.behind_s, time.monotonic() - since_s)
        self.unhandled = tracker.unhandled(sent) - (left if stop.is_set() else 0)
        if left and not stop.is_set():
            self.gone = tracker.silent
            self.swamped = not self.gone and time.monotonic() < moved_s + self._timeout_s
        self.handling = EventHandling(sent - tracker.unhandled(sent), tracker.handling_s, tracker.backlog, left)
        self._count_by_node()

    def _count_by_node(self) -> None:
        handled, failed = Counter[str](), Counter[str]()
        for counts in self._tracker.done.values():
            if counts.tried or counts.node not in self._tracker.silent:
                handled[counts.node] += counts.handled
                failed[counts.node] += counts.failed
        self.dropped = sum(counts.dropped for counts in self._tracker.done.values())
        self.nodes, self.troubled = handled, failed

    @property
    def facts(self) -> dict[str, float]:
        if self.handling is None or not self.nodes:  # No subscriber has reported.
            return {}
        return {
            "handled": sum(self.nodes.values()),
            "dropped by full mailboxes": self.dropped,
            "largest backlog": self.handling.backlog,
            "agents behind, s": self.behind_s,
        }


class LiveEvents(_Events):
    """Sends live events to a topic or to one agent. The latency ends when the broker has received the event."""

    what = "events"
    measured = "the broker has the event"
    inline = True

    def __init__(
        self,
        node: Node,
        messages: Messages[Message],
        topic: str,
        look: StatisticsPoller,
        timeout_s: float,
        agent: str = "",
    ) -> None:
        super().__init__(node, messages, topic, look, timeout_s)
        self._agent = agent
        self._sent: list[ScheduledMessage] = []
        self._news = asyncio.Event()
        self._ending = False
        self._task: asyncio.Task[None] | None = None

    async def begin(self, generator: Generator) -> None:
        await super().begin(generator)
        self._task = spawn(self._confirm(generator), "load: events that the broker has")

    async def end(self, stop: asyncio.Event) -> None:
        assert self._task is not None
        self._ending = True
        self._news.set()
        await asyncio.wait([self._task], timeout=CONFIRM_S)
        self._task.cancel()
        await super().end(stop)

    async def act(self, sending: ScheduledMessage) -> float:
        message = self.messages(sending.number)
        if self._agent:
            await self.node.send(message, to=self._agent)
        else:
            await self.node.publish(message, topic=self._topic)
        self._sent.append(sending)
        self._news.set()
        return LATER

    async def _confirm(self, generator: Generator) -> None:
        """Confirm events in batches. One round trip confirms all events that were sent before it."""
        while self._sent or not self._ending:
            await self._news.wait()
            self._news.clear()
            sent, self._sent = self._sent, []
            try:
                await self.node.transport.flush()
            except AgentBusError as error:
                for sending in sent:
                    generator.failed(sending, error)
            else:
                now = time.monotonic()
                for sending in sent:
                    generator.ended(sending, now)


class DurableEvents(_Events):
    """Sends durable events. The latency ends when the stream has stored the event."""

    what = "durable events"
    measured = "the stream has the event"

    async def act(self, sending: ScheduledMessage) -> None:
        message = self.messages(sending.number)
        if self._timeout_s == TIMEOUT_S:  # Publishing without options is faster.
            await self.node.publish(message, topic=self._topic, durable=True)
        else:
            await self.node.publish(message, topic=self._topic, durable=True, timeout_s=self._timeout_s)
