"""What is sent in a load test, and when a message has come to its good end."""

from __future__ import annotations

import asyncio
import json
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Generic, Self, TypeVar

from google.protobuf.message import Message

from ..agents._streamed_replies import Answer
from ..messaging._bus import Bus
from ..messaging._inbound_message import JSON_CONTENT
from ..messaging._request_call import RequestCall
from ..messaging._serialization import FAILURE_TYPE, Frame, full_name
from ..messaging._stream_reader import IN_TIME, ChunkQueue, StreamingCall
from ..runtime._node import Node
from ._generator import Sending
from ._latency import Latencies

if TYPE_CHECKING:
    from ._generator import Generator


class Answerers:
    """Counts answers by node, within ``with``. Other nodes and programs pay nothing for it.

    Args:
        bus: hears the answers.
        reply: their type.

    Attributes:
        answered, failed: answers and errors, by the epoch of the node.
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
                calls = map(self._calls.get, frame.answers)  # an answer for which nobody waits does not count
                if wanted := sum(call is not None and not call.future.done() for call in calls):
                    (self.answered if frame.type == self._reply else self.failed)[frame.epoch] += wanted
            return hand_on(frame, key)

        self._calls.answered = answered
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        del self._calls.answered  # that of the class is in force again


M = TypeVar("M")
LONGEST_S = 86400.0
"""Seconds for a whole answer in parts: what counts is the time without a part."""
Messages = Callable[[int], M]
"""The message of a number."""


class Target(ABC, Generic[M]):
    """One test's. Each test needs a new one.

    Args:
        node: sends.
        messages: what.

    Attributes:
        what: a word for the messages.
        measured: what the latencies end with.
        inline: whether messages are sent one after another, because there is nothing to wait for.
        answered: whether there are answers.
        nodes: good ends by node: its name, or its epoch; `troubled`: errors likewise.
        more: further latencies, by their heading.
        waiting: events that waited at the agents when the last one had been sent; `behind_s`: the seconds that the
            agents need for them.
        unhandled: events that the broker has got, and that no handler has brought to a good end.
        gone: the behaviors that told nothing at the end, while events were missing.
        swamped: whether the agents were still at work when the test waited for them no more.
        dropped: messages that full mailboxes gave up.
    """

    what = "requests"
    measured = "the answer has come"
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

    @abstractmethod
    async def act(self, sending: Sending) -> float | None:
        """Sends a message. Returns when it has come to its good end: the time, if that was earlier."""

    async def begin(self, generator: Generator) -> None:
        """The test begins, by this generator."""

    async def end(self, stop: asyncio.Event) -> None:
        """The test has ended. Called once, however it ended. If `stop` is set, nobody wants to wait any more."""

    @property
    def facts(self) -> dict[str, float]:
        """Further results, by name."""
        return {}


class Requests(Target[Message]):
    """Requests with one answer.

    Args:
        node, messages: see `Target`.
        reply: the type of the answers.
        agent: who is asked; empty for any.
        timeout_s: the longest wait for an answer.
    """

    def __init__(
        self, node: Node, messages: Messages[Message], reply: type[Message], agent: str, timeout_s: float
    ) -> None:
        super().__init__(node, messages)
        self._reply = reply
        self._agent = agent or None
        self._timeout_s = timeout_s
        self._answerers = Answerers(node.port.bus, full_name(reply))
        self.nodes, self.troubled = self._answerers.answered, self._answerers.failed

    async def begin(self, generator: Generator) -> None:
        self._answerers.__enter__()

    async def end(self, stop: asyncio.Event) -> None:
        self._answerers.__exit__(None, None, None)

    async def act(self, sending: Sending) -> None:
        message = self.messages(sending.number)
        await self.node.request(message, self._reply, to=self._agent, timeout_s=self._timeout_s)


class Parts(Target[Message]):
    """Requests that are answered in parts. Latencies are those of the first part. Arguments as for `Requests`.

    A reply may be endless. So a reply that is still open `timeout_s` after the end of the test is left, and counts as a
    success. Outside of a test, a reply is left after its first part.
    """

    what = "requests with answers in parts"
    measured = "the first part has come"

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

    async def act(self, sending: Sending) -> float:
        port, calls = self.node.port, list[StreamingCall]()
        request = self.messages(sending.number)

        def ask(reading: ChunkQueue) -> list[StreamingCall]:
            route = port.route_to(request, self._reply, self._agent or None, 0, IN_TIME)
            idle_s = self._timeout_s
            calls.append(StreamingCall(port, reading, route.what, of=route.to, idle_s=idle_s, timeout_s=LONGEST_S))
            port.ask(route, request, calls[0], LONGEST_S, "")
            return calls

        first_s, last_s, count = 0.0, 0.0, 0
        until_s = self._generator.until_s + self._timeout_s if self._generator is not None else 0.0
        cutoff = asyncio.timeout(None)
        try:
            async with cutoff, Answer(port, self._reply, lambda: None, ask) as answer:
                async for _ in answer:
                    last_s = self._last_s = time.monotonic()
                    if not count:  # until then, the time without a part is the limit
                        first_s = last_s
                        cutoff.reschedule(port.bus.loop.time() + until_s - first_s)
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
        for _, epoch in calls[0].responders or {}:
            self._answered[epoch] += 1
        return first_s or now

    @property
    def facts(self) -> dict[str, float]:
        gap_s = self._gaps.at(50.0)
        began_s = self._generator.start_s if self._generator is not None else 0.0
        facts = {"parts": self._parts, "parts a second": self._parts / max(1e-9, self._last_s - began_s)}
        if self._left_open:
            facts["answers left open at the end"] = self._left_open
        return {**facts, "parts a second of one answer (median)": 1 / gap_s} if gap_s else facts


class Plain(Target[object]):
    """Requests in JSON, to services of other frameworks.

    Args:
        node, messages: see `Target`; the messages are JSON values.
        subject: where they are asked.
        timeout_s: the longest wait for an answer.
    """

    def __init__(self, node: Node, messages: Messages[object], subject: str, timeout_s: float) -> None:
        super().__init__(node, messages)
        self._subject = subject
        self._timeout_s = timeout_s

    async def act(self, sending: Sending) -> None:
        bus = self.node.port.bus
        body = json.dumps(self.messages(sending.number)).encode()
        call = RequestCall(bus.loop.create_future(), f"a request to {self._subject!r}", self._timeout_s)
        call.plain = True
        call.begin(bus.deadlines, bus.loop.time() + self._timeout_s)
        number = bus.take_numbers(1)
        bus.calls.add(number, call)
        try:
            bus.transport.send(self._subject, body, f"{bus.inbox}_{number}_1", {"Content-Type": JSON_CONTENT})
            await call.future
        finally:
            call.end()
            bus.calls.remove(call)
