"""The fixtures of conformance checks: connections, isolated subjects, message collectors and bounded waits.

Each `CheckContext` has a unique realm, so checks on one broker do not interfere. It closes every connection that it
opened. Deadlines use the time of the running event loop, so checks also work in virtual time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Protocol
from uuid import uuid4

from ..errors import AgentBusError, NotConnected
from ..transports._interface import (
    Consumption,
    Headers,
    Job,
    Receiver,
    StreamLimits,
    StreamSpec,
    Subscription,
    Transport,
    TransportFactory,
)

POLL_S = 0.02
"""Seconds between two polls of a condition that has no event."""


class BrokerControl(Protocol):
    """Stops and starts the broker for `check_transport`. Its streams must survive the restart."""

    async def stop(self) -> None: ...
    async def start(self) -> None: ...


@dataclass(frozen=True, slots=True)
class ReceivedMessage:
    """One live message as a receiver got it."""

    subject: str
    body: bytes
    reply: str
    headers: Headers | None


class ItemCollector[ItemT]:
    """Collects items in order, so that a check can wait for a number of items instead of sleeping."""

    def __init__(self, patience_s: float) -> None:
        self.items: list[ItemT] = []
        self._patience_s = patience_s
        self._awaited = 0
        self._reached = asyncio.Event()

    def add(self, item: ItemT) -> None:
        self.items.append(item)
        if len(self.items) >= self._awaited:
            self._reached.set()

    async def wait(self, number: int, what: str, *, within_s: float = 0.0) -> Sequence[ItemT]:
        """Wait for `number` items, and return all items.

        Raises `AssertionError` after `within_s`, which defaults to the kit's `patience_s`.
        """
        self._awaited = number
        self._reached.clear()
        if len(self.items) < number:
            try:
                async with asyncio.timeout(within_s or self._patience_s):
                    await self._reached.wait()
            except TimeoutError:
                raise AssertionError(f"{what}: {len(self.items)} came of {number}") from None
        return self.items


class MessageCollector(ItemCollector[ReceivedMessage]):
    """A receiver that collects live messages."""

    def __call__(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        self.add(ReceivedMessage(subject, body, reply, headers))

    @property
    def bodies(self) -> list[bytes]:
        return [message.body for message in self.items]

    @property
    def subjects(self) -> list[str]:
        return [message.subject for message in self.items]


class JobCollector(ItemCollector[Job]):
    """A receiver that collects jobs, and passes each job to `settle`."""

    def __init__(self, patience_s: float, settle: Callable[[Job], None] | None = None) -> None:
        super().__init__(patience_s)
        self._settle = settle

    def __call__(self, job: Job) -> None:
        self.add(job)
        if self._settle is not None:
            self._settle(job)

    def settle_next_with(self, settle: Callable[[Job], None]) -> None:
        """Use `settle` for future jobs."""
        self._settle = settle

    def settle_with(self, settle: Callable[[Job], None]) -> None:
        """Use `settle` for the collected jobs and for future jobs."""
        self.settle_next_with(settle)
        for job in list(self.items):
            settle(job)

    @property
    def bodies(self) -> list[bytes]:
        return [job.body for job in self.items]


class CheckContext:
    """The resources of one running check. As an async context manager, it closes its connections and consumers."""

    def __init__(
        self, factory: TransportFactory, *, patience_s: float = 5.0, broker: BrokerControl | None = None
    ) -> None:
        self.realm = f"conformance-{uuid4().hex[:12]}"
        self.patience_s = patience_s
        self._factory = factory
        self._broker = broker
        self._links: list[Transport] = []
        self._consumptions: list[Consumption] = []

    async def __aenter__(self) -> CheckContext:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for consumption in self._consumptions:
            consumption.stop()
        for link in self._links:
            await link.close(timeout_s=1.0)

    @property
    def broker(self) -> BrokerControl:
        """The control of the broker. Raises `AssertionError` if the kit was not given one."""
        require(self._broker is not None, "this check needs broker=, to stop and start it")
        assert self._broker is not None
        return self._broker

    async def link(self) -> Transport:
        """Open another connection."""
        async with asyncio.timeout(self.patience_s):
            link = await self._factory()
        self._links.append(link)
        require(link.connected, "a transport from the factory is not connected")
        return link

    def subject(self, *tokens: str) -> str:
        """Build a subject or pattern in this check's realm."""
        return ".".join((self.realm, *tokens))

    def inbox(self) -> MessageCollector:
        return MessageCollector(self.patience_s)

    def worker(self, settle: Callable[[Job], None] | None = None) -> JobCollector:
        return JobCollector(self.patience_s, settle)

    async def listen(self, link: Transport, subject: str, receiver: Receiver, queue: str = "") -> Subscription:
        """Subscribe, and wait until the broker has registered the subscription."""
        subscription = link.subscribe(subject, receiver, queue)
        await link.flush(timeout_s=self.patience_s)
        return subscription

    async def settle(self, *links: Transport) -> None:
        """Wait until the connections have received all messages that they sent to one another.

        The first round of flushes covers sending, and the second round covers receiving.
        """
        for _ in range(2):
            for link in links:
                await link.flush(timeout_s=self.patience_s)

    async def stream(self, link: Transport, label: str = "log", **limits: float) -> StreamSpec:
        """Create a small stream for the subjects under `label`."""
        spec = self.stream_spec(label, **limits)
        await link.ensure_stream(spec, timeout_s=self.patience_s)
        return spec

    def stream_spec(self, label: str = "log", **limits: float) -> StreamSpec:
        """Return the spec of a small stream, which holds 1 MiB unless `limits` say otherwise."""
        given: dict[str, float] = {"max_bytes": 1 << 20, **limits}
        return StreamSpec(
            name=f"{self.realm}-{label}",
            subjects=(self.subject(label, ">"),),
            limits=StreamLimits(
                max_bytes=int(given["max_bytes"]),
                max_age_s=given.get("max_age_s", 3600.0),
                max_messages=int(given.get("max_messages", -1)),
                duplicate_window_s=given.get("duplicate_window_s", 60.0),
            ),
        )

    def running(self, consumption: Consumption) -> Consumption:
        """Register a consumer to be stopped at the end of the check."""
        self._consumptions.append(consumption)
        return consumption

    async def until(self, condition: Callable[[], bool], what: str, *, within_s: float = 0.0) -> None:
        """Wait until `condition` is true. Raises `AssertionError` on a timeout."""
        try:
            async with asyncio.timeout(within_s or self.patience_s):
                while not condition():  # noqa: ASYNC110 - the condition has no event to wait for
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise AssertionError(what) from None


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """One guarantee of a transport, and the code that tests it.

    Attributes:
        name: The name for listings and test ids.
        promise: A description of the guarantee.
        deadline_s: The timeout of the whole check, in seconds.
        body: The coroutine function that performs the check.
    """

    name: str
    promise: str
    deadline_s: float
    body: Callable[[CheckContext], Awaitable[None]]

    def __str__(self) -> str:
        return self.name

    async def run(
        self, factory: TransportFactory, *, patience_s: float = 5.0, broker: BrokerControl | None = None
    ) -> None:
        """Run the check on connections from `factory`. Raises `AssertionError` if the guarantee is violated."""
        try:
            async with (
                asyncio.timeout(self.deadline_s),
                CheckContext(factory, patience_s=patience_s, broker=broker) as ground,
            ):
                await self.body(ground)
        except TimeoutError as error:
            raise AssertionError(f"{self.name}: {self.promise}: not done within {self.deadline_s} s") from error
        except (AssertionError, AgentBusError) as error:
            reason = str(error) if isinstance(error, AssertionError) else f"{type(error).__name__}: {error}"
            raise AssertionError(f"{self.name}: {self.promise}: {reason}") from error


def promise(text: str, *, deadline_s: float = 10.0) -> Callable[[Callable[[CheckContext], Awaitable[None]]], Check]:
    """Turn a coroutine function into a `Check`, whose name is the function's name with dashes."""

    def make(body: Callable[[CheckContext], Awaitable[None]]) -> Check:
        name = getattr(body, "__name__", "check").replace("_", "-")
        return Check(name=name, promise=text, deadline_s=deadline_s, body=body)

    return make


def require(kept: bool, detail: str) -> None:
    """Raise `AssertionError` unless `kept` is true. Unlike ``assert``, this also works under ``python -O``."""
    if not kept:
        raise AssertionError(detail)


def refused(call: Callable[[], object], error: type[AgentBusError], what: str) -> None:
    """Require that `call` raises `error`."""
    try:
        call()
    except error:
        return
    except AgentBusError as other:
        raise AssertionError(f"{what}: {type(other).__name__} was raised instead of {error.__name__}") from other
    raise AssertionError(f"{what}: no {error.__name__}")


async def refused_async(call: Awaitable[object], error: type[AgentBusError], what: str) -> str:
    """Require that awaiting `call` raises `error`, and return the error's message."""
    try:
        await call
    except error as expected:
        return str(expected)
    except AgentBusError as other:
        raise AssertionError(f"{what}: {type(other).__name__} was raised instead of {error.__name__}") from other
    raise AssertionError(f"{what}: no {error.__name__}")


async def send_paced(link: Transport, subject: str, bodies: Sequence[bytes], *, patience_s: float) -> None:
    """Send all bodies, and wait whenever the transport is congested."""
    for number, body in enumerate(bodies):
        if link.congested:
            await link.writable(timeout_s=patience_s)
        link.send(subject, body)
        if number % 500 == 499:
            await asyncio.sleep(0)


def is_linked(link: Transport) -> bool:
    """Whether the transport is connected, which implies that its subscriptions are restored."""
    return link.connected


async def send_until_taken(ground: CheckContext, link: Transport, subject: str, body: bytes) -> None:
    """Wait for the transport to reconnect, and then send a message."""
    await ground.until(lambda: is_linked(link), "the link did not come back after the broker's restart", within_s=10.0)
    try:
        link.send(subject, body)
    except NotConnected as error:
        raise AssertionError("send raised NotConnected though connected was true") from error
