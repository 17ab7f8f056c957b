"""Load test targets for requests. A target defines how a message is sent, and when it counts as successful."""

from __future__ import annotations

import asyncio
import json
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Self

from google.protobuf.message import Message

from ..agents._streamed_replies import Answer, open_unrecorded
from ..messaging._bus import Bus
from ..messaging._encoding._inbound_message import JSON_CONTENT
from ..messaging._encoding._serialization import FAILURE_TYPE, Frame, full_name
from ..messaging._ports._reply_stream_reader import IN_TIME, ChunkQueue, StreamingCall
from ..messaging._requests._request_call import RequestCall
from ..runtime._node import Node
from ._event_outcomes import EventHandling
from ._generator import ScheduledMessage
from ._job_outcomes import JobOutcomes
from ._latency_histograms import Latencies

if TYPE_CHECKING:
    from ._generator import Generator


class ResponderCounter:
    """Counts replies by node during a ``with`` block, using the epoch in each reply frame.

    It wraps a method of this node only, so other nodes and programs have no overhead.

    Args:
        bus: the bus that receives the replies.
        reply: the type of the replies.

    Attributes:
        answered, failed: the numbers of replies and errors, by the epoch of the node.
    """

    def __init__(self, bus: Bus, reply: str) -> None:
        self.answered: Counter[int] = Counter()
        self.failed: Counter[int] = Counter()
        self._calls = bus.calls
        self._reply = reply

    def __enter__(self) -> Self:
        hand_on = self._calls.answered

        def answered(frame: Frame, key: bytes = b"") -> int:
            if frame.type in (self._reply, FAILURE_TYPE):
                calls = map(self._calls.get, frame.answers)  # Replies that nobody awaits do not count.
                if wanted := sum(call is not None and not call.future.done() for call in calls):
                    (self.answered if frame.type == self._reply else self.failed)[frame.epoch] += wanted
            return hand_on(frame, key)

        self._calls.answered = answered
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        del self._calls.answered  # This restores the method of the class.


LONGEST_S = 86400.0
"""The time limit for a complete streaming reply. In practice, only the wait for the next chunk is limited."""
type Messages[M] = Callable[[int], M]
"""Returns the message for a message number."""


class Target[M](ABC):
    """Sends the messages of one test, and collects the results per node. Each test needs a new target.

    Args:
        node: the node that sends the messages.
        messages: builds the messages.

    Attributes:
        what: the name of this kind of message, for reports.
        measured: the moment at which the latency ends, for reports.
        inline: whether messages are sent sequentially, because there is no reply to wait for.
        answered: whether the messages have replies.
        nodes: the successes by node name or epoch. `troubled` holds the errors in the same way.
        more: further latencies, by their heading.
        waiting: the number of events that were queued at the agents when sending ended. `behind_s` is the time that the
            agents need for them.
        unhandled: the number of events that reached the broker but were not handled successfully.
        gone: the behaviors that stopped reporting while events were missing.
        swamped: whether the agents were still working when the test stopped waiting.
        dropped: the number of messages that full mailboxes dropped.
        handling: the subscribers' work. It is None for requests, and if no subscriber reports statistics.
        jobs: the bidders and prices, or None if the messages are not jobs.
    """

    what = "requests"
    measured = "the reply has arrived"
    inline = False
    answered = True

    def __init__(self, node: Node, messages: Messages[M]) -> None:
        self.node = node
        self.messages = messages
        self.nodes: Mapping[int, int] | Mapping[str, int] = {}
        self.troubled: Mapping[int, int] | Mapping[str, int] = {}
        self.more: dict[str, Latencies] = {}
        self.behind_s = 0.0
        self.waiting = self.unhandled = self.dropped = 0
        self.gone: list[str] = []
        self.swamped = False
        self.handling: EventHandling | None = None
        self.jobs: JobOutcomes | None = None

    @abstractmethod
    async def act(self, sending: ScheduledMessage) -> float | None:
        """Send a message and return once it has succeeded. Return the completion time if that was earlier."""

    async def begin(self, generator: Generator) -> None:  # noqa: B027
        """Called when the test starts."""

    async def end(self, stop: asyncio.Event) -> None:  # noqa: B027
        """Called exactly once when the test ends, for any reason. If `stop` is set, it must not wait."""

    @property
    def facts(self) -> dict[str, float]:
        """Further results, by name."""
        return {}


class Requests(Target[Message]):
    """Sends requests that have a single reply.

    Args:
        node, messages: see `Target`.
        reply: the type of the replies.
        agent: the agent to ask, or an empty string for any agent.
        timeout_s: the longest wait for a reply.
    """

    def __init__(
        self, node: Node, messages: Messages[Message], reply: type[Message], agent: str, timeout_s: float
    ) -> None:
        super().__init__(node, messages)
        self._reply = reply
        self._agent = agent or None
        self._timeout_s = timeout_s
        self._answerers = ResponderCounter(node.port.bus, full_name(reply))
        self.nodes, self.troubled = self._answerers.answered, self._answerers.failed

    async def begin(self, generator: Generator) -> None:
        self._answerers.__enter__()

    async def end(self, stop: asyncio.Event) -> None:
        self._answerers.__exit__(None, None, None)

    async def act(self, sending: ScheduledMessage) -> None:
        message = self.messages(sending.number)
        await self.node.request(message, self._reply, to=self._agent, timeout_s=self._timeout_s)


class StreamingRequests(Target[Message]):
    """Sends requests that have streaming replies. The latency ends with the first chunk.

    The arguments are the same as for `Requests`. A reply may be endless, so a reply that is still open `timeout_s`
    after the end of the test is closed, and counts as a success. Outside a test, a reply is closed after its first
    chunk.
    """

    what = "requests with streaming replies"
    measured = "the first chunk has arrived"

    def __init__(
        self, node: Node, messages: Messages[Message], reply: type[Message], agent: str, timeout_s: float
    ) -> None:
        super().__init__(node, messages)
        self._reply = reply
        self._agent = agent
        self._timeout_s = timeout_s
        self._whole = Latencies()
        self._gaps = Latencies()
        self._parts = self._left_open = 0
        self._last_s = 0.0
        self._generator: Generator | None = None
        self._answered: Counter[int] = Counter()
        self.nodes = self._answered
        self.more = {"whole answer, since it was due": self._whole}

    async def begin(self, generator: Generator) -> None:
        self._generator = generator

    @asynccontextmanager
    async def _stream(self, message: Message) -> AsyncGenerator[Answer[Message]]:
        """Open the reply to a message, and count its sender if the block succeeds."""
        port, calls = self.node.port, list[StreamingCall]()

        def ask(reading: ChunkQueue) -> list[StreamingCall]:
            route = port.route_to(message, self._reply, self._agent or None, 0, IN_TIME)
            idle_s = self._timeout_s
            calls.append(StreamingCall(port, reading, route.what, of=route.to, idle_s=idle_s, timeout_s=LONGEST_S))
            port.ask(route, message, calls[0], LONGEST_S, "")
            return calls

        async with Answer(port, self._reply, lambda: None, partial(open_unrecorded, ask)) as answer:
            yield answer
        for _, epoch in calls[0].responders or {}:
            self._answered[epoch] += 1

    async def act(self, sending: ScheduledMessage) -> float:
        first_s, last_s, count = 0.0, 0.0, 0
        until_s = self._generator.until_s + self._timeout_s if self._generator is not None else 0.0
        cutoff = asyncio.timeout(None)
        async with self._stream(self.messages(sending.number)) as answer:
            try:
                async with cutoff:
                    async for _ in answer:
                        last_s = self._last_s = time.monotonic()
                        if not count:  # Before the first chunk, only the idle timeout applies.
                            first_s = last_s
                            cutoff.reschedule(asyncio.get_running_loop().time() + until_s - first_s)
                        count += 1
                        self._parts += 1
            except TimeoutError:
                if not cutoff.expired():
                    raise
        now = self._last_s = time.monotonic()
        if cutoff.expired():
            self._left_open += 1
        else:
            self._whole.add(now - sending.due_s)
        if count > 1:
            self._gaps.add((last_s - first_s) / (count - 1))
        return first_s or now

    @property
    def facts(self) -> dict[str, float]:
        gap_s = self._gaps.at(50.0)
        began_s = self._generator.start_s if self._generator is not None else 0.0
        facts = {"parts": self._parts, "parts a second": self._parts / max(1e-9, self._last_s - began_s)}
        if self._left_open:
            facts["answers left open at the end"] = self._left_open
        return {**facts, "parts a second of one answer (median)": 1 / gap_s} if gap_s else facts


class JsonRequests(Target[object]):
    """Sends JSON requests to services of other frameworks.

    Args:
        node, messages: see `Target`. The messages are JSON values.
        subject: the subject of the requests.
        timeout_s: the longest wait for a reply.
    """

    def __init__(self, node: Node, messages: Messages[object], subject: str, timeout_s: float) -> None:
        super().__init__(node, messages)
        self._subject = subject
        self._timeout_s = timeout_s

    async def act(self, sending: ScheduledMessage) -> None:
        bus = self.node.port.bus
        body = json.dumps(self.messages(sending.number)).encode()
        call = RequestCall(bus.loop.create_future(), f"a request to {self._subject!r}", self._timeout_s)
        call.plain = True
        call.begin(bus.deadlines, bus.loop.time() + self._timeout_s)
        number = bus.take_numbers(1)
        bus.calls.add(number, call)
        try:
            bus.transport.send(self._subject, body, bus.plain_reply_subject(number), {"Content-Type": JSON_CONTENT})
            await call.future
        finally:
            call.end()
            bus.calls.remove(call)
