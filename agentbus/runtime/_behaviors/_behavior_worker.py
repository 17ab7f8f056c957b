"""The base class of workers. A worker owns the mailbox of one behavior and runs its handler.

It runs up to `concurrency` handlers at once. Tasks exist only while there are messages, so an idle agent costs no task.
Starting a task costs no more than waking one. A task ends early if a handler has changed its context variables (see
`_contextvar_isolation`), and `_ended` then starts a new one.

The subclasses are in `_event_worker`, `_request_worker` and `_durable_worker`. They keep these invariants:

* At most `mailbox` messages wait.
* Every accepted request is answered, unless its requester has stopped waiting.
* Every accepted durable event is acknowledged, retried or dead-lettered.
* Soon after the mailbox is empty, no task is left.
"""

from __future__ import annotations

import asyncio
import contextvars
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from typing import cast

from google.protobuf.message import DecodeError, Message

from ...agents._agent import has_one_holder
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import TURNS_OF, OnSpec, PolicySpec, RpcSpec
from ...agents._middleware import Handler
from ...bidding._job_records import JobRecords
from ...declared._sender_conflicts import parsers_of
from ...errors import SchemaMismatch, Unauthorized
from ...limits import FLOOD, Bucket, Buckets, Limits
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import full_name, parse_json
from ...messaging._requests._accepted_request_tracking import HandlerTask
from ...observability._counters import Counters, TimeHistogram
from ...observability._loggers import traced
from ._contextvar_isolation import CleanContexts
from ._fair_mailbox import FairMailbox
from ._keyed_queue import KeyedQueue, Taken
from ._mailbox import Mailbox, part
from ._program_exit import ProgramExit
from ._ranked_mailbox import DurableMailbox, FairJobMailbox, JobMailbox
from ._running_handlers import Run, RunHistory, RunningHandlers
from ._start_gate import StartGate

SLICE_S = 0.002
"""Seconds for which a worker whose handlers never suspend may occupy the event loop."""


SENDERS = 4096
"""The number of senders over their rate limit that are remembered."""


def _mailbox_class(host: AgentView, spec: OnSpec | RpcSpec, *, fair: bool) -> type[Mailbox]:
    """A singleton's work is never reordered. `TurnBacklog` orders turns before they reach the mailbox."""
    if not has_one_holder(host.agent):
        if isinstance(spec, PolicySpec):
            return FairJobMailbox if fair else JobMailbox
        if isinstance(spec, OnSpec) and spec.durable and not fair and not spec.name.startswith(TURNS_OF):
            return DurableMailbox
    return FairMailbox if fair else Mailbox


class BehaviorWorker(ABC):
    """Runs one behavior.

    Args:
        host: the running agent.
        spec: the behavior.
        handler: handles a message. It is replaced when the agent restarts.

    Attributes:
        tasks: the tasks, each with the request, the frame or the event that it handles.
        gate: while it is set, no handler starts.
        parsers: the parser for each declaration that a sender has.
        reserved_for: while it is set, the messages for which it returns False are rejected.
        sampled: see `RunSource`.
        slots: the number of handlers that may run at once.
        times: the times of the handlers, if the node has a `Monitor`.
        turns: the per-key queue, if the behavior has a `key`.
    """

    __slots__ = (
        "__weakref__",
        "_buckets",
        "_fresh",
        "_history",
        "_watches_queue",
        "contexts",
        "counters",
        "gate",
        "handler",
        "host",
        "mailbox",
        "parsers",
        "records",
        "reserved_for",
        "sampled",
        "slots",
        "spec",
        "tasks",
        "times",
        "turns",
    )

    def __init__(self, host: AgentView, spec: OnSpec | RpcSpec, handler: Handler) -> None:
        self.host = host
        self.spec = spec
        self.slots = spec.concurrency
        self.handler = handler
        self.gate: StartGate | None = None
        self.reserved_for: Callable[[Inbound], bool] | None = None
        self.counters = Counters()
        self.times: TimeHistogram | None = None
        limits = host.port.bus.limits
        fair = limits is not None and limits.fair and spec.overflow != "block"
        self.mailbox = _mailbox_class(host, spec, fair=fair)(spec.mailbox, spec.mailbox_bytes)
        rate = spec.rate or (limits.per_sender if limits is not None and spec.overflow != "block" else None)
        self._buckets = Buckets(rate, (limits or Limits()).senders) if rate is not None else None
        self.tasks: dict[asyncio.Task[None], HandlerTask | Inbound | Taken | None] = {}
        self.parsers = parsers_of(spec.type)
        self.sampled = False
        self._history: RunHistory | None = None
        self.turns: KeyedQueue | None = None
        self._watches_queue = False  # whether `_saturated` was called for the current backlog
        self._fresh: set[asyncio.Task[None]] | None = None  # tasks that have not taken a message yet
        self.contexts = host.port.bus.shared(CleanContexts)
        self.records = host.port.bus.shared(JobRecords)

    def admit(self, inbound: Inbound) -> Inbound | None:
        """Returns the messages of a frame that are within the sender's rate limit. The others are refused and
        counted.
        """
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
        """Reports messages that exceed their sender's rate limit. A continuing flood is reported only occasionally."""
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
        """Accepts the permitted messages of a frame into the mailbox."""
        admitted = self.let_in(inbound)
        if admitted is not None:
            self.take_in(admitted)

    def let_in(self, inbound: Inbound) -> Inbound | None:
        """Returns the messages of a frame that pass the rate limit and the signature requirement. The others are
        refused.
        """
        if self.records.at_work:  # a message from a winner shows its buyer that it is still working
            self.records.note_progress(inbound.frame.source, inbound.frame.epoch, self.host.name)
        if self._buckets is not None and inbound.engagement is None:  # an award was already admitted with its call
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
        if self.host.ended or (self.reserved_for is not None and not self.reserved_for(inbound)):
            count = len(inbound.frame.payloads)
            self.counters.received += count
            why = "its agent is stopping" if self.host.state == "stopping" else "its node is starting"
            self.reject(inbound, range(count), "its agent is gone" if self.host.ended else why)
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
                self.reject_overflow(old, places, f"its mailbox of {size} is full")
        if len(self.tasks) < self.slots:
            self.resume()
        elif not self._watches_queue:
            self._saturated()

    def _saturated(self) -> None:
        """Called when a message has to wait because all handlers are busy."""
        self._watches_queue = True

    def refuse_unsigned(self, inbound: Inbound) -> None:
        """Refuses unsigned messages, and answers unsigned requests."""
        error = Unauthorized(f"{self.host.name}.{self.spec.name} accepts only signed messages")
        self.counters.received += 1
        self.counters.refused += 1
        self.host.port.bus.refuse(inbound.subject, error)
        answer(self.host, inbound, 0, error)

    @property
    def waiting(self) -> int:
        """The number of messages in the mailbox."""
        return self.mailbox.size

    @property
    def queued(self) -> int:
        """The number of waiting messages, including those held outside the mailbox."""
        return self.waiting

    @property
    def holds_up_work(self) -> bool:
        """Whether the running handlers keep this worker from starting other messages."""
        return self.queued > 0

    def resume(self) -> None:
        """Starts as many tasks as there is work for, if handlers may run."""
        if self.gate is not None:
            if self.gate.refusal and isinstance(self.spec, RpcSpec):
                self.reject_waiting(self.gate.refusal)
        elif self.host.running:
            busy = len(self.tasks) - len(self._fresh or ())
            ready = self.mailbox.size if self.turns is None else self.mailbox.size + self.turns.ready
            wanted = min(self.slots, busy + ready)
            if busy + ready > wanted and not self._watches_queue:
                self._saturated()
            while len(self.tasks) < wanted:
                context = self.contexts.fresh()
                task = self.host.port.bus.loop.create_task(self._begin(context), name=self.spec.name, context=context)
                if self._fresh is None:
                    self._fresh = set()
                self._fresh.add(task)
                self.keep(task)
        elif self.host.state == "standby":  # The broker sent these messages before the singleton's term ended.
            self.reject_waiting("its agent has moved to another node")
        elif self.host.suspended and isinstance(self.spec, RpcSpec):
            self.reject_waiting("its agent keeps restarting because of an outage")

    def keep(self, task: asyncio.Task[None]) -> None:
        """Tracks a task as one of this worker's tasks until it ends."""
        self.tasks[task] = None
        task.add_done_callback(self._ended)
        if not self.sampled:
            self.start_sampling()

    def start_sampling(self) -> None:
        """Lets the node track the age of this worker's handlers until the worker is idle."""
        self.host.port.bus.shared(RunningHandlers).watch(self)

    @property
    def busy(self) -> bool:
        return bool(self.tasks)

    @property
    def history(self) -> RunHistory:
        """It is created on first use, because most workers never appear in a sample."""
        if self._history is None:
            self._history = RunHistory()
        return self._history

    def runs(self) -> Iterator[Run]:
        """Iterates over the running handlers."""
        for task, work in self.tasks.items():
            if isinstance(work, Inbound):
                yield task, work, 0
            elif isinstance(work, HandlerTask) and work.inbound is not None:
                yield task, work.inbound, work.index

    async def _begin(self, context: contextvars.Context) -> None:
        task = cast("asyncio.Task[None]", asyncio.current_task())
        if self._fresh:
            self._fresh.discard(task)
        exited = None
        try:
            await self._run(context)
        except SystemExit as raised:
            exited = raised
        if exited is not None and self.host.port.bus.shared(ProgramExit).propagating() is None:
            self.report_exit(exited)
            raise exited
        # Free the slot now, not in `_ended`. Otherwise a message that arrives in between would be overtaken by later
        # messages to other behaviors.
        self.tasks.pop(task, None)

    def report_exit(self, exited: SystemExit) -> None:
        """Logs a handler's `sys.exit`, unless it has already been reported."""
        program = self.host.port.bus.shared(ProgramExit)
        if program.counted is not exited:
            program.counted = exited
            self.host.log.warning(
                "a handler called sys.exit, which ends the process", behavior=self.spec.name, **traced(exited)
            )

    def _ended(self, task: asyncio.Task[None]) -> None:
        if self._fresh:
            self._fresh.discard(task)  # it was cancelled before it started
        if self.turns is not None:
            self.turns.release(task)
        self.tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if isinstance(error, Exception):
            self.host.failed(self.spec.name, error)
        if self.host.ended:  # the task may have returned the rest of its frame
            self.reject_waiting("its agent is gone")
        self.resume()

    def reject(self, inbound: Inbound, places: range, why: str) -> None:
        """Drops messages without handling them."""
        self.counters.dropped += len(places)
        self.host.dropped(self.spec.name, len(places), why)

    def reject_overflow(self, inbound: Inbound, places: range, why: str) -> None:
        """Drops messages for which the mailbox has no room."""
        self.reject(inbound, places, why)

    def reject_waiting(self, why: str) -> None:
        """Empties the mailbox."""
        while self.mailbox.waiting:
            inbound, index = self.mailbox.take()
            self.reject(inbound, range(index, index + 1), why)

    async def prepare(self) -> None:  # noqa: B027 - most workers have nothing to do
        """Called once before the agent starts. Raises an error if the behavior cannot work on this node."""

    def reset(self) -> None:
        """Called before each term of a singleton, to forget the messages of the previous term."""
        self.halt("its agent has moved to another node")

    def abort(self) -> None:  # noqa: B027
        """Called when the agent ends as if its process had crashed."""

    def begin_stop(self) -> None:  # noqa: B027
        """Called when the agent starts to stop."""

    def end_stop(self) -> None:  # noqa: B027
        """Called when the agent has stopped."""

    def halt(self, why: str) -> None:
        """Starts no further handlers. Running handlers continue."""
        self.reject_waiting(why)

    def cancel(self, but: asyncio.Task[None] | None = None) -> None:
        """Cancels the running handlers."""
        for task in self.tasks:
            if task is not but:
                task.cancel()

    def after_handlers(self) -> Collection[asyncio.Task[None]]:
        """Returns the tasks that continue after the handlers. A stop waits for them, but a restart does not."""
        return ()

    def failed(self, error: Exception) -> None:
        """Counts a failure and reports it."""
        self.counters.note_error(error)
        self.host.failed(self.spec.name, error)

    def parse(self, inbound: Inbound, index: int) -> Message:
        """Parses a message. Raises `SchemaMismatch` and counts the message as malformed if that fails."""
        payload = inbound.frame.payloads[index]
        try:
            if inbound.foreign == "json":
                return parse_json(self.spec.type, payload)
            return self.parsers[inbound.frame.declaration](payload)
        except (DecodeError, UnicodeDecodeError) as error:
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
        """Handles waiting messages until the mailbox is empty, the agent stops, or a handler changes the task's
        `context`.
        """


def answer(host: AgentView, inbound: Inbound, index: int, outcome: Message | BaseException) -> None:
    """Sends a reply or an error in the format of the request. Does nothing if the sender wants no reply."""
    if not inbound.reply:
        return
    if inbound.engagement is not None:
        inbound.engagement.replied(outcome)
    error = outcome if isinstance(outcome, BaseException) else None
    message = outcome if isinstance(outcome, Message) else None
    port = host.port
    if inbound.foreign:
        port.bus.answer_foreign(inbound.reply, message, error, json=inbound.foreign == "json")
    elif error is not None:
        port.reply_error(inbound.inbox, inbound.frame.sequence + index, error, inbound.frame.hops + 1)
    elif message is not None:
        port.reply(inbound.inbox, inbound.frame.sequence + index, message, inbound.frame.hops + 1)
