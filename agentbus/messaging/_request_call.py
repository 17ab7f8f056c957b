"""A call: a request that waits for its answer.

A new node that has a request gives signs of life: see `pending`. They move the deadline of a call whose time in a queue
does not count, and tell where a cancellation goes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from importlib import import_module
from typing import Protocol, TypeVar

from google.protobuf.message import DecodeError, Message

from ..errors import (
    AgentBusError,
    Busy,
    DeadlineExceeded,
    HandlerFailed,
    NoResponders,
    NotConnected,
    SchemaMismatch,
    StorageFailed,
)
from ._deadline_queue import Bucket, DeadlineQueue
from ._serialization import FAILURE_TYPE, Signs, as_error

R = TypeVar("R", bound=Message)

PROGRESS_S = 1.0
"""Seconds between two signs of life: so much later than an agent may its requester hear of progress."""
_NONE: Bucket = {}
"""For calls that have no deadline."""
WITHOUT_FRAMES = "ask an agent that does not use agentbus with plain=True"
ON_WAIT: ContextVar[Callable[[RequestCall, str, bool], None] | None] = ContextVar("agentbus_on_wait", default=None)
"""Receives the approvals that calls made in this context wait for. The arguments are the call, the approval's name or
an empty string at the end of a wait, and whether the report came from a part of the answer instead of a note."""


class ControlPort(Protocol):
    """The part of a `Port` that sends control messages: heartbeats, cancellations, credit and pings."""

    source: str

    @property
    def deadlines(self) -> DeadlineQueue: ...

    def put(self, subject: str, message: Message, hops: int, cause: str) -> bool: ...

    def notify(self, subject: str, message: Message, nobody: Callable[[], None]) -> None: ...

    def ping(self, call: RequestCall) -> None: ...


class Responder:
    """An agent that has given a sign that it has a request.

    Attributes:
        source: the agent's name.
        epoch: the life of its node.
        where: its node's inbox.
        heard_s: when the last sign came, by the event loop.
        begun_s: when its handler was first known to have begun; None: it waits.
        waited: whether the request was in its queue at a sign.
        parts: how many parts it has made of the answer.
        seen: whether the peers' view has had it in this life.
        over: whether it has answered, or never will.
        turn: the durable turn that it has made of the request, if any.
        resumed: the task that reads the rest of that turn's answer from its journal, once this agent is lost.
    """

    __slots__ = ("begun_s", "epoch", "heard_s", "over", "parts", "resumed", "seen", "source", "turn", "waited", "where")

    def __init__(self, source: str, epoch: int, where: str, now: float) -> None:
        self.source = source
        self.epoch = epoch
        self.where = where
        self.heard_s = now
        self.begun_s: float | None = None
        self.parts = 0
        self.seen = self.waited = False
        self.over = False
        self.turn: Signs.Turn | None = None
        self.resumed: asyncio.Task[None] | None = None


class RequestCall:
    """A request that waits for one answer, its bytes and their type.

    Attributes:
        of: the agent whose answer counts; empty for any.
        plain: whether it was asked in plain protobuf.
        bucket: where its deadline stands among the node's.
        deadlines: these, for a call without a port.
        ends_s: for a call whose time in a queue does not count: when it ends in any case. 0 for other calls.
        due_s: the deadline, until it is noted; else 0. Few calls last until then.
        until_s: the deadline, where signs of life have moved it; else 0.
        port: has sent it; None: it is not to be cancelled where it is answered.
        responders: the agents that have given signs of life, by name and the life of their node; None: there are none.
        over: whether the answer to an award has come.
        strict: whether silence alone ends it.
        arriving: whether a large answer is being fetched: it may come from others than the agent.
        in_parts: whether its reader takes the answer part by part, and fetches the large ones.
        signer: the key that has signed the newest answer; empty without identities.
        on_wait: see `ON_WAIT`.
    """

    # Defaults of the class: most requests are answered before any of these is set.
    bucket: Bucket = _NONE
    sequence = -1
    plain = False
    over = False
    strict = False
    arriving = False
    in_parts = False
    signer = b""
    deadlines: DeadlineQueue | None = None
    due_s = 0.0
    until_s = 0.0
    responders: dict[tuple[str, int], Responder] | None = None

    def __init__(
        self,
        future: asyncio.Future[tuple[str, bytes]],
        what: str,
        timeout_s: float,
        of: str = "",
        port: ControlPort | None = None,
        ends_s: float = 0.0,
    ) -> None:
        self.future = future
        self.what = what
        self.timeout_s = timeout_s
        self.of = of
        self.port = port
        self.ends_s = ends_s
        self.on_wait = ON_WAIT.get()

    # -- its time --------------------------------------------------------------------------------------------------

    def begin(self, deadlines: DeadlineQueue, when_s: float) -> None:
        """Expires at that time, of the event loop."""
        self.deadlines = deadlines
        self.bucket = deadlines.add(self, when_s)

    def end(self) -> None:
        """Expires no more."""
        self.bucket.pop(self, None)

    def note(self, deadlines: DeadlineQueue) -> None:
        """Expires at `due_s`, if that was put off."""
        if self.due_s:
            self.begin(deadlines, self.due_s)
            self.due_s = 0.0

    def wait_until(self, when_s: float) -> None:
        """Expires at another time."""
        deadlines = self.deadlines if self.port is None else self.port.deadlines
        if deadlines is not None:
            self.bucket.pop(self, None)
            self.bucket = deadlines.add(self, when_s)

    def allow(self, seconds: float) -> None:
        """A large message is on its way, which gives no signs of life: moves the deadline by so much, unless the caller
        has named it."""
        if self.ends_s:
            now = self.future.get_loop().time()
            self.until_s = min(self.ends_s, max(self.until_s, now + self.timeout_s) + seconds)

    def expire(self) -> None:
        """The deadline has passed, unless signs of life have moved it."""
        if self.until_s > self.future.get_loop().time():
            self.wait_until(self.until_s)
            self.until_s = 0.0
        else:
            self.fail(DeadlineExceeded(f"{self.what}: {self._late()}{self.turn_hint()}"))

    def turn_hint(self) -> str:
        """What a timeout error adds if the request has become a durable turn."""
        turn = next((each.turn for each in (self.responders or {}).values() if each.turn is not None), None)
        return "" if turn is None else f". The durable turn goes on: read it with follow({turn.id!r}, ...)"

    def _late(self) -> str:
        responder = next(iter((self.responders or {}).values()), None)
        if responder is None or not self.ends_s:
            return f"no answer within {self.timeout_s:g} s"
        if responder.begun_s is not None:
            return f"no answer within {self.timeout_s:g} s after its handler had begun: timeout_s= allows more"
        if self.future.get_loop().time() >= self.ends_s:
            return f"it has waited in the queue of {responder.source!r} for too long"
        return f"it waited in the queue of {responder.source!r}, which has given no sign for {self.timeout_s:g} s"

    # -- what comes ------------------------------------------------------------------------------------------------

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        """The answer has come: bytes of type `kind`."""
        if not self.future.done():
            if kind == FAILURE_TYPE:
                error, responders = as_error(payload), (self.responders or {}).values()
                if not any(each.source == source and resume(self, each, error) for each in responders):
                    self.future.set_exception(error)
            else:
                self.future.set_result((kind, payload))

    def part(self, kind: str, responder: Responder, payload: bytes, number: int) -> None:
        """A part of an answer has come, or its end as number 0. Only a `PartsCall` asks for parts."""
        self.fail(SchemaMismatch(f"{self.what}: {responder.source!r} answers in parts, which nobody asked for"))

    def meet(self, source: str, epoch: int, where: str, now: float) -> Responder:
        """The agent that has given a sign of life now."""
        responders = self.responders
        if responders is None:
            responders = self.responders = {}
        responder = responders.get((source, epoch))
        if responder is None:
            responder = responders[source, epoch] = self.new_responder(source, epoch, where, now)
        responder.heard_s = now
        return responder

    def new_responder(self, source: str, epoch: int, where: str, now: float) -> Responder:
        """An agent that has given its first sign."""
        return Responder(source, epoch, where, now)

    def signed(self, responder: Responder, parts: int, *, begun: bool) -> None:
        """An agent has the request still; its handler has begun, or waits. If the time in a queue does not count, the
        deadline follows: from each sign while it waits, then from the handler's begin, or from the last part of an
        answer that is joined."""
        now = responder.heard_s
        progress = parts > responder.parts
        moved = not begun or (responder.begun_s is None and responder.waited) or progress
        responder.waited |= not begun
        if begun and responder.begun_s is None:
            responder.begun_s = now
        responder.parts = max(parts, responder.parts)
        if moved and self.ends_s:
            late_s = PROGRESS_S if progress else 0.0  # the next part may come just after a sign
            self.until_s = min(self.ends_s, now + self.timeout_s + late_s)

    def noted(self, responder: Responder, note: Signs.Note) -> None:
        """An agent has sent a note about the request."""
        if note.HasField("turn") and responder.resumed is None:
            responder.turn = note.turn if note.turn.id else None
        elif note.HasField("waits_for") and self.on_wait is not None:
            self.on_wait(self, note.waits_for, False)

    def lost(self, responder: Responder, why: str) -> None:
        """That agent will not answer any more."""
        responder.over = True
        error = DeadlineExceeded(f"{self.what}: {why}")
        if not resume(self, responder, error):
            self.fail(error)

    def fail(self, error: AgentBusError) -> None:
        """No answer will come."""
        if not self.future.done():
            self.future.set_exception(error)

    def missed(self, source: str, error: AgentBusError) -> None:
        """The answer of that agent can't be had."""
        self.fail(error)

    def refused(self, error: AgentBusError) -> None:
        """A client that does not use agentbus answered with an error."""
        self.fail(error)

    def distrusted(self) -> None:
        """An unsigned answer came, which does not count. It may explain why there is no other."""
        note = f" (an unsigned answer was ignored; {WITHOUT_FRAMES})"
        self.what = self.what.removesuffix(note) + note

    def nobody(self) -> None:
        """There are no responders."""
        hint = "is the agent running, in this realm? `agentbus ps` shows who is there"
        self.fail(NoResponders(f"nobody answers {self.what}: {hint}"))


def resume(call: RequestCall, responder: Responder, error: AgentBusError) -> bool:
    """Continues a call from the journal, if `error` only means that the process serving a durable turn is lost.

    Returns:
        Whether the call goes on, so that the error must not end it.
    """
    if responder.resumed is not None:
        return True
    if responder.turn is None or call.future.done() or not _is_interruption(error):
        return False
    reading = import_module("agentbus.storage.turns._resumable_reply").read_on(call, responder, error)
    task = responder.resumed = call.future.get_loop().create_task(reading, name=f"resume turn {responder.turn.id}")
    call.future.add_done_callback(lambda _: task.cancel())
    return True


def _is_interruption(error: AgentBusError) -> bool:
    if isinstance(error, HandlerFailed):
        return error.error_type == "Cancelled"
    return isinstance(error, DeadlineExceeded | Busy | NotConnected | StorageFailed)


def parse_reply(kind: type[R], name: str, type_name: str, payload: bytes) -> R:
    """A reply of type `kind`. An empty `type_name`, from a foreign agent, is taken for it. Raises `SchemaMismatch`."""
    if type_name and type_name != name:
        raise SchemaMismatch(f"the reply is a {type_name}, not a {name}")
    try:
        return kind.FromString(payload)
    except DecodeError as error:
        raise SchemaMismatch(f"the reply can't be parsed as {name}: {error}") from None
