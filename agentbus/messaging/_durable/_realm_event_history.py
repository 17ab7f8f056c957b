"""The realm's history: a stream of failures, restarts, ended turns, and starts and stops of nodes.

An entry is a JSON object on the subject ``{realm}.history.{node}.{kind}``. Readers take the node's name from the
subject, because a realm with identities lets a node write only under its own name. The worker processes of
one identity share that name, and add their number to each entry.

The history must never delay or fail an agent. `HistoryWriter.add` therefore only queues an entry, and a background task
stores it. The queue is bounded, and entries that the stream does not accept are dropped.
"""

from __future__ import annotations

import asyncio
import contextvars
import json
import re
import socket
import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import islice
from traceback import StackSummary, walk_tb
from typing import Any, cast

from ..._concurrency._tasks import cancel, cancel_and_wait, spawn
from ..._support._failure_classification import step_exception
from ..._support._storage_defaults import HISTORY_S, REPLICAS, default
from ..._support._subjects import node_of, worker_name, worker_number
from ...errors import AgentBusError, StorageFailed, error_text
from ...transports._domains import DomainTransport
from ...transports._extensions import extensions_of
from ...transports._interface import Consumption, Inspecting, Transport
from ...transports._stream_specs import StoredMessage, StreamLimits, StreamSpec, StreamState
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus
from .._sites._site_placement import locate, site_of
from .._sites._site_streams import placed_history
from ._node_slots import NodeSlot
from ._restore_marks import restore_marks

HISTORY_BYTES = 32 << 20
TEXT_CHARACTERS = 1000
STACK_CHARACTERS = 8000
EQUAL_S = 1.0
"""The shortest time between two entries for equal failures."""
MAX_QUEUED = 1024
"""The number of entries that may wait. Beyond that, the oldest failures and turns are dropped."""
COLLECT_S = 0.02
"""How long entries are collected before they are stored. The work that caused them goes first."""
STEADY_TURNS = 16
STEADY_S = 0.5
"""After `STEADY_TURNS` turns with shorter pauses, their entries are collected this long, to be stored together."""
STORE_S = 5.0
"""The timeout for storing an entry."""
CLOSE_S = 0.25
"""How long a stopping node waits for a working stream to acknowledge its last entries."""
RUNNING_S = 6 * 3600.0
"""Seconds between two ``running`` entries. They replace the ``started`` entry when that expires."""
RETRY_S = 10.0
"""Seconds until a node whose entries were not stored writes ``running``. The time doubles up to `RUNNING_S`."""
MAX_NAMES = 50
"""The number of agents, and of durable names, that a ``started`` entry lists."""
_PRIVATE = "_agentbus_private"
_GENERATED_NAME = re.compile(r"node-\d+-[0-9a-f]{8}")


def history_spec(realm: str, replicas: int = REPLICAS) -> StreamSpec:
    """Describe the history stream. When it is full, it drops its oldest entries."""
    limits = StreamLimits(max_bytes=default(HISTORY_BYTES), max_age_s=default(HISTORY_S), replicas=replicas)
    return StreamSpec(
        name=f"agentbus_{realm}_history", subjects=(f"{realm}.history.>",), limits=limits, batches=True, shrink=False
    )


async def ensure_history(transport: Transport, realm: str, replicas: int = REPLICAS) -> None:
    """Create the history stream. At a hub, it also copies those of the sites. Raises `StorageFailed`."""
    spec = placed_history(await locate(transport, realm), history_spec(realm, replicas))
    if extensions_of(transport).makes_streams:  # otherwise the node may not even ask for the stream's state
        await transport.ensure_stream(spec, timeout_s=STORE_S)
    else:
        extensions_of(transport).allow_groups(spec)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryEntry:
    """One entry of the history. The stored object omits empty fields. These are the kinds, with their `details`:

    * ``started``: The node has started its first agent. The details are its ``agents``, the agent of each of their
      ``durables``, the ``host``, the ``site``, and the ``expiries`` within 30 days. ``killed`` lists up to 50 nodes
      that died earlier on this host, and had generated names and the same agents. The new node replaces the first of
      them that is still missing. ``stopped`` has the epoch of each predecessor on this host that stopped gracefully,
      but could not confirm its own entry.
    * ``running``: Like ``started``. It is written every `RUNNING_S`, and sooner if earlier entries could not be stored
      or the node's identity is not renewed in time.
    * ``stopped``: The node has shut down gracefully, or has no agent left.
    * ``lost``: A stream has dropped at least `count` unhandled events. `name` is the durable name or the uplink.
    * ``failure``, ``refusal``: A behavior has raised an exception. A refusal is an `AgentBusError` that is not a bug.
      The exception of a turn's step is a failure with its own type. ``decision`` is the decision of supervision.
    * ``restart``, ``given_up``: Supervision has restarted or stopped the agent after this error, with its ``decision``.
    * ``calls``: Most calls to `agent` have started to fail with `error_type`. `behavior` is the request type.
    * ``stuck``, ``blocked``: A handler is stuck, or code has blocked the event loop.
    * ``tool_failure``, ``model_failure``: A call of a tool or a model has failed.
    * ``turn``: A turn has ended. The details are ``id``, ``session``, ``sender``, ``durable``, ``outcome``,
      ``duration_s``, ``input_tokens``, ``output_tokens``, ``cents``, ``models``, ``tools``, ``tool_failures``,
      ``step_count`` and ``steps``. The steps are the last 200 model calls, tool calls and approvals, each as ``[kind,
      name, start_s, end_s, error_type, tokens]``. After a takeover, the totals cover only the last process.
    * ``action``: An operator has used a control of the dashboard. The details depend on the control.

    Attributes:
        node, epoch: The node that wrote the entry, and its run.
        at_s: The Unix time at which the broker stored the entry.
        sequence: The entry's sequence number in the stream.
        name: The name of the tool or model.
        count: The number of equal failures since the previous entry.
        error_type, text, stack: The latest of those failures. Turns, tools and models have no text.
    """

    kind: str
    node: str = ""
    epoch: int = 0
    at_s: float = 0.0
    sequence: int = 0
    agent: str = ""
    behavior: str = ""
    name: str = ""
    count: int = 1
    error_type: str = ""
    text: str = ""
    stack: str = ""
    details: dict[str, Any] = field(default_factory=dict[str, Any])


_STORED = {"epoch": int, "count": int, "details": dict} | dict.fromkeys(
    ("agent", "behavior", "name", "error_type", "text", "stack"), str
)
"""The fields in an entry's body, with their types."""


def read_entry(message: StoredMessage) -> HistoryEntry | None:
    """Parse a message of the stream. Fields of the wrong type are ignored, and a malformed entry gives None."""
    tokens = message.subject.split(".")
    try:
        body: object = json.loads(message.body, parse_constant=lambda _: 0)
    except ValueError, RecursionError:
        return None
    if len(tokens) != 4 or not isinstance(body, dict):
        return None
    fields = {name: value for name, value in cast("dict[str, Any]", body).items() if type(value) is _STORED.get(name)}
    worker = cast("dict[str, Any]", body).get("worker")
    node = worker_name(tokens[2], worker) if type(worker) is int and worker < 10_000 else tokens[2]
    entry = HistoryEntry(kind=tokens[3], node=node, at_s=message.time_s, sequence=message.sequence, **fields)
    return replace(entry, text=entry.text[:TEXT_CHARACTERS], stack=entry.stack[-STACK_CHARACTERS:])


async def follow_history(
    transport: Transport, realm: str, receiver: Callable[[HistoryEntry], None], *, after: int = 0
) -> Consumption:
    """Call `receiver` with the retained entries after a sequence number, and then with each new entry.

    Raises:
        StorageFailed: The stream does not exist and cannot be created.
        Unauthorized: The realm has identities, and this connection is not an operator's.
    """

    def receive(message: StoredMessage) -> None:
        if (entry := read_entry(message)) is not None:
            receiver(entry)

    spec = history_spec(realm)
    await ensure_history(transport, realm)
    return await transport.follow(spec.name, spec.subjects, receive, after=after)


async def history_state(transport: Transport, realm: str) -> StreamState:
    """Return the state of the history stream, and create the stream if it is missing. Raises `StorageFailed`."""
    assert isinstance(transport, Inspecting)
    name = history_spec(realm).name
    try:
        return await transport.stream_state(name)
    except StorageFailed:
        await ensure_history(transport, realm)
        return await transport.stream_state(name)


async def history_restores(transport: Transport, realm: str) -> list[int]:
    """Return the sequence numbers at which restores from a backup have cut the history off. Raises `StorageFailed`."""
    layout = await transport.stream_layout(history_spec(realm).name) if isinstance(transport, DomainTransport) else None
    return [end for end, _ in restore_marks(layout.metadata)] if layout else []


def keep_private(error: BaseException) -> None:
    """Keep an error's text out of the history, because it may quote a conversation."""
    vars(error)[_PRIVATE] = True


def error_fields(error: BaseException) -> dict[str, Any]:
    """Return the type, text and stack of an error. The stack includes the errors that caused it, without their text."""
    chain = [error]
    while len(chain) < 4 and (causes := _causes(chain[-1])):
        chain.append(causes[0])
    private = _is_private(error)
    stack = "\nwhich caused:\n".join(f"{_stack(each, private)}{type(each).__name__}" for each in reversed(chain))
    step = step_exception(error)
    error_type, text = (type(error).__name__, error_text(error)) if step is None else (step.error_type, step.text)
    text = "" if private else text[:TEXT_CHARACTERS]
    return {"error_type": error_type[:200], "text": text, "stack": stack[-STACK_CHARACTERS:]}


def _causes(error: BaseException) -> list[BaseException]:
    """Return the direct causes of an error. Those of a group are its members."""
    if isinstance(error, BaseExceptionGroup):
        return list(cast("BaseExceptionGroup[BaseException]", error).exceptions)
    cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return [] if cause is None else [cause]


def _is_private(error: BaseException) -> bool:
    """Return whether an error or any of its causes is private. An error's text often quotes its causes."""
    left, seen = [error], set[int]()
    while left:
        each = left.pop()
        if _PRIVATE in vars(each):
            return True
        if id(each) not in seen:
            seen.add(id(each))
            left += _causes(each)
    return False


def _stack(error: BaseException, private: bool) -> str:
    """Format the innermost frames. Lines of source code may contain the error's text, so private errors have none."""
    frames = list(walk_tb(error.__traceback__))[-40:]
    places = [(at.f_code.co_filename, line, at.f_code.co_name, "" if private else None) for at, line in frames]
    return "".join(StackSummary.from_list(places).format())


@dataclass(slots=True)
class _Repeats:
    """The equal failures since the last entry, and the latest of them."""

    count: int = 0
    error: BaseException | None = None
    details: dict[str, Any] | None = None
    timer: asyncio.TimerHandle | None = None


class HistoryWriter:
    """Writes the entries of one node: ``bus.shared(HistoryWriter)``.

    Attributes:
        replicas: The number of replicas if this node creates the stream.
        agents, durables: The agents with which the node started, and the agent of each of their durable names.
        expiries: Returns the dates on which the node will stop working, as JSON objects.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.replicas: int = REPLICAS
        self.agents: list[str] = []
        self.durables: dict[str, str] = {}
        self.expiries: Callable[[], list[dict[str, Any]]] = list
        self._queue: deque[tuple[str, bytes]] = deque()
        self._repeats: dict[tuple[str, str, str, str, type], _Repeats] = {}
        self._task: asyncio.Task[None] | None = None
        self._stores: list[asyncio.Task[bool]] = []
        self._soon: asyncio.TimerHandle | None = None
        self._refresh: asyncio.TimerHandle | None = None
        self._context = contextvars.Context()
        self._slot: NodeSlot | None = None
        self._sent = 0
        self._steady_turns = 0  # the entries of turns since the last pause or other entry
        self._added_at = 0.0
        self._write_at = 0.0  # when `_soon` is due
        self._retry_s = RETRY_S
        self._hosting = self._closed = self._created = False
        # A node that may not create the stream does not know that it exists.
        self._works = extensions_of(bus.transport).makes_streams

    def add(self, kind: str, **fields: Any) -> None:
        """Queue an entry with these fields of `HistoryEntry`. A long text is truncated."""
        if self._closed:
            return
        if len(self._queue) >= MAX_QUEUED:
            del self._queue[self._queue[0][0] == "started"]
        body = {"epoch": self._bus.epoch} | {name: value for name, value in fields.items() if value}
        if text := fields.get("text"):
            body["text"] = text[:TEXT_CHARACTERS]
        if self._bus.name != self._bus.node:
            body["worker"] = worker_number(self._bus.name)
        self._queue.append((kind, json.dumps(body, default=str).encode()))
        self._schedule_writing(kind)

    def _schedule_writing(self, kind: str) -> None:
        now = self._bus.loop.time()
        self._steady_turns = self._steady_turns + 1 if kind == "turn" and now - self._added_at < STEADY_S else 0
        self._added_at = now
        can_wait = self._steady_turns > STEADY_TURNS and len(self._queue) < MAX_QUEUED // 4
        delay_s = STEADY_S if can_wait else COLLECT_S
        if self._soon is None or now + delay_s < self._write_at:
            cancel(self._soon)
            self._write_at = now + delay_s
            self._soon = self._bus.loop.call_later(delay_s, self._start_writing, context=self._context)

    def _start_writing(self) -> None:
        cancel(self._soon)
        self._soon = None
        if self._queue and (self._task is None or self._task.done()):
            self._task = spawn(self._write(), "history: write", context=self._context)

    def failure(
        self,
        kind: str,
        error: BaseException,
        agent: str,
        behavior: str = "",
        name: str = "",
        details: dict[str, Any] | None = None,
    ) -> None:
        """Record an error. Errors of one type in one place are counted, and written once in `EQUAL_S`."""
        key = (kind, agent, behavior, name, type(error))
        held = self._repeats.get(key)
        if held is not None:
            held.count, held.error, held.details = held.count + 1, error, details
        elif len(self._repeats) < 4 * MAX_QUEUED:
            self._repeats[key] = _Repeats(1, error, details)
            self._release(key)

    def _release(self, key: tuple[str, str, str, str, type]) -> None:
        held = self._repeats.pop(key, None)
        if held is not None and held.timer is not None:
            held.timer.cancel()
        if held is not None and held.error is not None:
            kind, agent, behavior, name, _ = key
            fields = error_fields(held.error)
            self.add(kind, agent=agent, behavior=behavior, name=name, count=held.count, details=held.details, **fields)
            timer = self._bus.loop.call_later(EQUAL_S, self._release, key, context=self._context)
            self._repeats[key] = _Repeats(timer=timer)

    def hosting(self, hosting: bool) -> None:
        """Record that the node has got its first agent, or has none left. Only nodes with agents answer discovery."""
        if hosting == self._hosting:
            return
        self._hosting = hosting
        if hosting:
            self._take_slot()
        elif self._slot is not None:
            self._slot.note_stop(self._bus.epoch)
        self.add("started" if hosting else "stopped", details=hosting and self._description())
        self._plan_refresh()

    def _take_slot(self) -> None:
        """Find out how this node's predecessors have ended. Those of a node with a fixed name have the same name."""
        bus = self._bus
        self._release_slot(stopped=False)
        if self._closed or bus.transport.url.startswith("memory:"):
            return
        agents = sorted(set(self.agents) - {node_of(bus.name)})
        program = (agents or sys.argv) if _GENERATED_NAME.fullmatch(node_of(bus.name)) else bus.name
        self._slot = NodeSlot(bus.name, [socket.gethostname(), bus.subjects.realm, program])

    def _release_slot(self, *, stopped: bool) -> None:
        if self._slot is not None:
            self._slot.release(stopped=stopped)
            self._slot = None

    def _plan_refresh(self, after_s: float = RUNNING_S) -> None:
        cancel(self._refresh)
        # A realm in memory ends with its process, and a simulation detects deadlocks by the absence of timers.
        if self._hosting and not self._bus.transport.url.startswith("memory:"):
            self._refresh = self._bus.loop.call_later(after_s, self.announce, context=self._context)

    def announce(self) -> None:
        """Write a ``running`` entry, if the node hosts agents."""
        if self._hosting:
            self.add("running", details=self._description())
            self._plan_refresh()

    def _description(self) -> dict[str, Any]:
        """Return the facts that explain what has happened if the node later disappears."""
        facts = {
            "agents": self.agents[:MAX_NAMES],
            "durables": dict(islice(self.durables.items(), MAX_NAMES)),
            "host": socket.gethostname(),
            "site": site_of(self._bus.transport),
            "expiries": self.expiries(),
            "killed": self._slot and [name for name in self._slot.killed if name != self._bus.name],
            "stopped": self._slot and self._slot.stopped,
        }
        return {name: value for name, value in facts.items() if value}

    async def _write(self) -> None:
        transport = self._bus.transport
        while self._queue:
            # During an outage, the entries wait in the queue.
            while not transport.connected:  # noqa: ASYNC110 - a transport has no event for this
                await asyncio.sleep(EQUAL_S)
            if not self._created:
                try:
                    await ensure_history(transport, self._bus.subjects.realm, self.replicas)
                    self._created = True
                except AgentBusError:  # the stream may exist although this user may not create it
                    self._works = False
            self._send()
            self._works = all(await asyncio.gather(*self._stores))
            self._stores = []
            if self._works:
                self._retry_s = RETRY_S
            else:
                self._announce_again()
                await asyncio.sleep(STORE_S)

    def _announce_again(self) -> None:
        """Plan an early ``running`` entry. Without the lost ``started`` entry, nobody would miss this node."""
        if self._refresh is not None and self._refresh.when() > self._bus.loop.time() + self._retry_s:
            self._plan_refresh(self._retry_s)
            self._retry_s = min(2 * self._retry_s, RUNNING_S)

    def _send(self) -> None:
        """Start storing all queued entries, in order."""
        while self._queue:
            self._sent += 1
            store = self._store(*self._queue.popleft(), self._sent)
            self._stores.append(spawn(store, "history: store", context=self._context))

    async def _store(self, kind: str, body: bytes, number: int) -> bool:
        bus = self._bus
        subject, message_id = f"{bus.subjects.realm}.history.{bus.node}.{kind}", f"{bus.node}:{bus.epoch}:{number}"
        try:
            await bus.transport.store(subject, body, message_id=unguessable_id(message_id), timeout_s=STORE_S)
        except AgentBusError:
            return False
        if kind == "stopped" and not self._hosting:
            self._release_slot(stopped=True)
        return True

    async def close(self, *, crash: bool = False) -> None:
        """Write the remaining entries and the node's stop, unless the node crashes."""
        try:
            if not crash:
                for key in list(self._repeats):
                    self._release(key)
                self.hosting(False)
                await self._flush()
        finally:
            self._closed, self._hosting = True, False
            self._release_slot(stopped=False)
            self._plan_refresh()
            cancel(self._soon, *(held.timer for held in self._repeats.values()))
            self._repeats.clear()
            self._queue.clear()
            if crash:
                cancel(self._task, *self._stores)
            else:
                await cancel_and_wait(self._task, *self._stores)

    async def _flush(self) -> None:
        self._start_writing()
        if self._task is None or not self._bus.transport.connected:
            return
        if self._works:
            await asyncio.wait([self._task], timeout=CLOSE_S)
        self._send()
        await asyncio.sleep(0)  # each store sends its message before it first waits
