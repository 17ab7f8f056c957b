"""A worker: one behavior of one agent at work.

It has the behavior's mailbox and runs its handler: in order and one at a time, or `concurrency` at once. A task
exists only while there are messages to handle, so an idle agent costs no task. Starting a task costs as much as waking
one that waits.

Invariants: at most `mailbox` messages wait; every request taken is answered unless its requester has stopped
waiting; every durable job taken is settled; soon after the mailbox is empty, no task is left. (`EventWorker` is here;
`RequestWorker` in request_worker.py, `DurableWorker` in durable_worker.py.)

A task ends early when a message has changed its context (`clean_context`). `_ended` then starts another one for the
messages that are left.
"""

from __future__ import annotations

import asyncio
import contextvars
from abc import ABC, abstractmethod
from collections.abc import Collection
from typing import cast

from google.protobuf.message import DecodeError, Message

from ..agents._behavior_specs import OnSpec, RpcSpec
from ..agents._host_protocols import AgentView
from ..agents._middleware import Handler
from ..bidding._job_records import JobRecords
from ..errors import SchemaMismatch, Unauthorized, said
from ..limits import FLOOD, Bucket, Buckets, Limits
from ..messaging._accepted_requests import HandlerTask
from ..messaging._inbound_message import Inbound
from ..messaging._serialization import full_name, parse_json
from ..observability._counters import Counters
from ._context_vars import CleanContexts
from ._fair_mailbox import FairMailbox
from ._keyed_queue import KeyedQueue
from ._mailbox import Mailbox, part

SLICE_S = 0.002
"""How long a worker whose handlers never wait may keep the event loop, seconds."""


SENDERS = 4096
"""Senders of too much that are remembered."""


class BehaviorWorker(ABC):
    """Runs one behavior.

    Args:
        host: the agent's side.
        spec: the behavior.
        handler: handles a message; replaced when the agent restarts.

    Attributes:
        turns: the order of requests by key, where there is one.
    """

    __slots__ = (
        "__weakref__",
        "_buckets",
        "_fresh",
        "_watches_queue",
        "contexts",
        "counters",
        "handler",
        "host",
        "mailbox",
        "records",
        "spec",
        "tasks",
        "turns",
    )

    def __init__(self, host: AgentView, spec: OnSpec | RpcSpec, handler: Handler) -> None:
        self.host = host
        self.spec = spec
        self.handler = handler
        self.counters = Counters()
        limits = host.port.bus.limits
        fair = limits is not None and limits.fair and spec.overflow != "block"
        self.mailbox = (FairMailbox if fair else Mailbox)(spec.mailbox, spec.mailbox_bytes)
        rate = spec.rate or (limits.per_sender if limits is not None and spec.overflow != "block" else None)
        self._buckets = Buckets(rate, (limits or Limits()).senders) if rate is not None else None
        self.tasks: dict[asyncio.Task[None], HandlerTask | None] = {}
        self.turns: KeyedQueue | None = None
        self._watches_queue = False  # whether `_saturated` has been called for the present queue
        self._fresh: set[asyncio.Task[None]] | None = None  # of these, those that have taken nothing yet
        self.contexts = host.port.bus.shared(CleanContexts)
        self.records = host.port.bus.shared(JobRecords)

    def admit(self, inbound: Inbound) -> Inbound | None:
        """The messages of a frame that its sender's rate allows. The others are refused and counted."""
        if self._buckets is None:
            return inbound
        count = len(inbound.frame.payloads)
        bucket = self._buckets.of(inbound.principal, inbound.received_s)
        passed = bucket.take(count, inbound.received_s)
        if passed == count:
            return inbound
        self.counters.received += count - passed
        self.counters.dropped += count - passed
        self.counters.limited += count - passed
        self.limited(inbound, range(passed, count), bucket)
        return part(inbound, range(passed)) if passed else None

    def limited(self, inbound: Inbound, places: range, bucket: Bucket) -> None:
        """Tells of messages that their sender may not send now; of a flood now and then."""
        count = bucket.tell(len(places))
        if not count:
            return
        host = self.host
        why = f"{inbound.frame.source or 'a foreign client'} sends more than {bucket.rate.per_s:g} a second"
        host.dropped(self.spec.name, count, why)
        bus = host.port.bus
        if bus.watcher is not None:
            if len(bus.exceeded) >= SENDERS:
                bus.exceeded.clear()
            bus.exceeded[inbound.principal] = bucket.rate.per_s
            bus.watcher.saw(inbound.principal, FLOOD, count / bucket.rate.per_s)

    def offer(self, inbound: Inbound) -> None:
        """Takes the messages of a frame that its sender may send."""
        admitted = self.let_in(inbound)
        if admitted is not None:
            self.take_in(admitted)

    def let_in(self, inbound: Inbound) -> Inbound | None:
        """The messages of a frame that are accepted: their sender may send them now, and has signed them if required.
        The others are refused."""
        if self.records.at_work:  # a winner that sends its buyer a message is at work
            self.records.heard(inbound.frame.source, self.host.name)
        if self._buckets is not None and inbound.engagement is None:  # else its call was admitted
            admitted = self.admit(inbound)
            if admitted is None:
                return None
            inbound = admitted
        if inbound.foreign and self.spec.unsigned == "refuse" and self.host.port.bus.guard is not None:
            self.refuse_unsigned(inbound)
            return None
        return inbound

    def take_in(self, inbound: Inbound) -> None:
        """Puts accepted messages into the mailbox. If it is full, `overflow` decides which are dropped."""
        if self.host.ended:
            count = len(inbound.frame.payloads)
            self.counters.received += count
            self.reject(inbound, range(count), "its agent is gone")
            return
        if self.mailbox.put(inbound):
            self.counters.received += len(inbound.frame.payloads)
        else:
            before = self.mailbox.size
            rejected = self.mailbox.put_some(inbound, drop_oldest=self.spec.overflow == "drop_oldest")
            lost = sum(len(places) for _, places in rejected)
            self.counters.received += self.mailbox.size - before + lost
            for old, places in rejected:
                many = self.mailbox.size + len(places) > self.spec.mailbox
                size = f"{self.spec.mailbox}" if many else f"{self.spec.mailbox_bytes >> 20} MiB (mailbox_bytes)"
                self.reject(old, places, f"its mailbox of {size} is full")
        if len(self.tasks) < self.spec.concurrency:
            self.resume()
        elif not self._watches_queue:
            self._saturated()

    def _saturated(self) -> None:
        """Called when a message has to wait because all handlers are busy."""
        self._watches_queue = True

    def refuse_unsigned(self, inbound: Inbound) -> None:
        """Refuses unsigned messages, and answers unsigned requests."""
        error = Unauthorized(f"{self.host.name}.{self.spec.name} takes only what is signed")
        self.counters.received += 1
        self.counters.refused += 1
        self.host.port.bus.refuse(inbound.subject, error)
        answer(self.host, inbound, 0, error)

    @property
    def waiting(self) -> int:
        """Messages in its mailbox."""
        return self.mailbox.size

    @property
    def queued(self) -> int:
        """Messages that wait."""
        return self.waiting

    def resume(self) -> None:
        """Starts as many tasks as there is work for, if handlers may run."""
        if self.host.running:
            busy = len(self.tasks) - len(self._fresh or ())
            ready = self.mailbox.size if self.turns is None else self.mailbox.size + self.turns.ready
            wanted = min(self.spec.concurrency, busy + ready)
            if busy + ready > wanted and not self._watches_queue:
                self._saturated()
            while len(self.tasks) < wanted:
                context = self.contexts.fresh()
                task = self.host.port.bus.loop.create_task(self._begin(context), name=self.spec.name, context=context)
                if self._fresh is None:
                    self._fresh = set()
                self._fresh.add(task)
                self.keep(task)

    def keep(self, task: asyncio.Task[None]) -> None:
        """Counts a task among its own until it has ended."""
        self.tasks[task] = None
        task.add_done_callback(self._ended)

    async def _begin(self, context: contextvars.Context) -> None:
        task = cast("asyncio.Task[None]", asyncio.current_task())
        if self._fresh:
            self._fresh.discard(task)
        await self._run(context)
        # What comes before `_ended` is called gets a task at once. Later messages to other behaviors would overtake it.
        self.tasks.pop(task, None)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if self._fresh:
            self._fresh.discard(task)  # it was cancelled before it had begun
        if self.turns is not None:
            self.turns.release(task)
        self.tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if isinstance(error, Exception):
            self.host.failed(self.spec.name, error)
        if self.host.ended:  # the rest of a frame that it was at has come back
            self.reject_waiting("its agent is gone")
        self.resume()

    def reject(self, inbound: Inbound, places: range, why: str) -> None:
        """Gives messages up without handling them."""
        self.counters.dropped += len(places)
        self.host.dropped(self.spec.name, len(places), why)

    def reject_waiting(self, why: str) -> None:
        """Empties the mailbox."""
        while self.mailbox.waiting:
            inbound, index = self.mailbox.take()
            self.reject(inbound, range(index, index + 1), why)

    async def prepare(self) -> None:  # noqa: B027 - most workers have nothing to do
        """Called once before the agent starts. Raises an error if the behavior cannot work on this node."""

    def abort(self) -> None:  # noqa: B027
        """Called when the agent ends as if its process had crashed."""

    def begin_stop(self) -> None:  # noqa: B027
        """Called when the agent starts to stop."""

    def end_stop(self) -> None:  # noqa: B027
        """Called when the agent has stopped."""

    def halt(self, why: str) -> None:
        """Begins no further message. Running handlers go on."""
        self.reject_waiting(why)

    def cancel(self, but: asyncio.Task[None] | None = None) -> None:
        """Cancels the running handlers."""
        for task in self.tasks:
            if task is not but:
                task.cancel()

    def after_handlers(self) -> Collection[asyncio.Task[None]]:
        """Tasks that go on after the handlers. A stop waits for them, a restart doesn't."""
        return ()

    def failed(self, error: Exception) -> None:
        """Counts a failure and reports it."""
        self.counters.last_error = f"{type(error).__name__}: {said(error)}"[:500]
        self.host.failed(self.spec.name, error)

    def parse(self, inbound: Inbound, index: int) -> Message:
        """The message. Raises `SchemaMismatch`, counted as malformed."""
        payload = inbound.frame.payloads[index]
        try:
            if inbound.foreign == "json":
                return parse_json(self.spec.type, payload)
            return self.spec.type.FromString(payload)
        except DecodeError as error:
            self.malformed()
            text = f"{len(payload)} bytes can't be parsed as {full_name(self.spec.type)}: {error}"
            raise SchemaMismatch(text) from None
        except SchemaMismatch as error:
            self.malformed(str(error))
            raise

    def malformed(self, why: str = "") -> None:
        """Counts a payload that can't be parsed."""
        self.counters.malformed += 1
        self.host.dropped(self.spec.name, 1, why or f"not a {full_name(self.spec.type)}")

    @abstractmethod
    async def _run(self, context: contextvars.Context) -> None:
        """Handles waiting messages until the mailbox is empty, the host has stopped, or a message has changed
        `context`, in which this runs."""


def answer(host: AgentView, inbound: Inbound, index: int, outcome: Message | BaseException) -> None:
    """Answers a request with a message or an error, in kind; does nothing when no answer is wanted."""
    if not inbound.reply:
        return
    error = outcome if isinstance(outcome, BaseException) else None
    message = outcome if isinstance(outcome, Message) else None
    port = host.port
    if inbound.foreign:
        port.bus.answer_foreign(inbound.reply, message, error, json=inbound.foreign == "json")
    elif error is not None:
        port.reply_error(inbound.inbox, inbound.frame.sequence + index, error, inbound.frame.hops + 1)
    elif message is not None:
        port.reply(inbound.inbox, inbound.frame.sequence + index, message, inbound.frame.hops + 1)
