"""Events, live and durable. Nobody answers them. The broker tells that it has them, the agents what they handled."""

from __future__ import annotations

import asyncio
import time
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Collection, Sequence

from google.protobuf.message import Message

from ..agents._sender_base import TIMEOUT_S
from ..errors import AgentBusError
from ..runtime._node import Node
from ._generator import LATER, Generator, Sending
from ._subscriber_statistics import Heard, Hearers
from ._targets import Messages, Target

CATCH_UP_S = 30.0
"""Seconds that agents have to handle the events that wait, as long as they go on."""
LOOK_S = 0.05
"""Seconds between two questions to the agents."""
CONFIRM_S = 10.0
"""Seconds that the broker has to tell of the last events."""


class Look:
    """Asks the agents for their statistics, in all tests of one command.

    Args:
        ask: asks once. It waits longer for the behaviors that it is given, by `Heard.node`: a busy node answers late.

    Attributes:
        last: the last statistics that were not empty.
    """

    def __init__(self, ask: Callable[[Collection[str]], Awaitable[Sequence[Heard]]]) -> None:
        self._ask = ask
        self.last: Sequence[Heard] = ()

    async def now(self, stop: asyncio.Event | None = None) -> Sequence[Heard]:
        """Waits for those that have answered last time, until `stop` is set."""
        asking = asyncio.ensure_future(self._ask([heard.node for heard in self.last]))
        stopping = asyncio.ensure_future((stop or asyncio.Event()).wait())
        try:
            done, _ = await asyncio.wait((asking, stopping), return_when=asyncio.FIRST_COMPLETED)
        finally:
            asking.cancel()
            stopping.cancel()
        told = asking.result() if asking in done else await self._ask(())
        self.last = told or self.last
        return told


class _Events(Target[Message]):
    """What both kinds have in common.

    Args:
        node, messages: see `Target`.
        topic: of the events.
        look: asks those who hear them.
        timeout_s: the longest wait for the stream, and for the agents to handle another event.
    """

    answered = False

    def __init__(self, node: Node, messages: Messages[Message], topic: str, look: Look, timeout_s: float) -> None:
        super().__init__(node, messages)
        self._topic = topic
        self._look = look
        self._timeout_s = timeout_s
        self._hearers = Hearers(())
        self._generator: Generator | None = None

    @abstractmethod
    async def act(self, sending: Sending) -> float | None: ...

    async def begin(self, generator: Generator) -> None:
        self._generator = generator
        self._hearers = Hearers(await self._look.now() or self._look.last)  # they may have gone since the last test

    async def end(self, stop: asyncio.Event) -> None:
        """Waits until the agents have handled what they were sent, or have handled nothing for `timeout_s`."""
        assert self._generator is not None
        hearers, sent = self._hearers, self._generator.answered
        since_s = time.monotonic()
        hearers.look(await self._look.now(stop))
        if not hearers.silent:
            self.waiting, self.behind_s = (
                hearers.waiting(sent),
                hearers.behind_s(sent, since_s - self._generator.start_s),
            )
        moved_s = since_s if hearers.silent else time.monotonic()
        while hearers.open(sent) and not stop.is_set():
            if time.monotonic() >= min(moved_s + self._timeout_s, since_s + CATCH_UP_S):
                break
            await asyncio.sleep(LOOK_S)
            if hearers.look(await self._look.now(stop)):
                moved_s = time.monotonic()
        left = hearers.open(sent)
        self.unhandled = hearers.unhandled(sent) - (left if stop.is_set() else 0)
        if left and not stop.is_set():
            self.gone = hearers.silent
            self.swamped = not self.gone and time.monotonic() < moved_s + self._timeout_s
        known = (heard for heard in hearers.done.values() if heard.tried or heard.node not in hearers.silent)
        self.nodes = {heard.node: heard.handled for heard in known}
        self.troubled = {node: heard.failed for node, heard in hearers.done.items() if heard.failed}
        self.dropped = sum(heard.dropped for heard in hearers.done.values())

    @property
    def facts(self) -> dict[str, float]:
        if not self.nodes:  # nobody has told
            return {}
        handled = sum(self.nodes.values())
        return {"handled": handled, "dropped by full mailboxes": self.dropped, "agents behind, s": self.behind_s}


class Events(_Events):
    """Live events: to a topic, or to one agent by its name. Latencies end when the broker has the event."""

    what = "events"
    measured = "the broker has the event"
    inline = True

    def __init__(
        self, node: Node, messages: Messages[Message], topic: str, look: Look, timeout_s: float, agent: str = ""
    ) -> None:
        super().__init__(node, messages, topic, look, timeout_s)
        self._agent = agent
        self._sent: list[Sending] = []
        self._news = asyncio.Event()
        self._ending = False
        self._task: asyncio.Task[None] | None = None

    async def begin(self, generator: Generator) -> None:
        await super().begin(generator)
        self._task = asyncio.create_task(self._confirm(generator), name="load: events that the broker has")

    async def end(self, stop: asyncio.Event) -> None:
        assert self._task is not None
        self._ending = True
        self._news.set()
        await asyncio.wait([self._task], timeout=CONFIRM_S)
        self._task.cancel()
        await super().end(stop)

    async def act(self, sending: Sending) -> float:
        message = self.messages(sending.number)
        if self._agent:
            await self.node.send(message, to=self._agent)
        else:
            await self.node.publish(message, topic=self._topic)
        self._sent.append(sending)
        self._news.set()
        return LATER

    async def _confirm(self, generator: Generator) -> None:
        """One round trip tells of all events that were sent before it."""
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
    """Durable events. Latencies end when the stream has the event."""

    what = "durable events"
    measured = "the stream has the event"

    async def act(self, sending: Sending) -> None:
        message = self.messages(sending.number)
        if self._timeout_s == TIMEOUT_S:  # an event without further options takes less time
            await self.node.publish(message, topic=self._topic, durable=True)
        else:
            await self.node.publish(message, topic=self._topic, durable=True, timeout_s=self._timeout_s)
