"""The decorators that mark the behaviors of an agent. No I/O.

A decorator validates its method and attaches a spec to it (see `_behavior_specs` and `_behavior_collection`). It does
not change or start anything. A mistake raises `DefinitionError` when the user's module is imported.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Sequence
from typing import Any, Literal, TypeVar

from google.protobuf.message import Message

from .. import _upward as upward
from .._subjects import ALL, check_topic
from ..errors import DefinitionError, SubjectError
from ..limits import Rate
from ._behavior_collection import MARK, Answer, Rpc, add, specs_of
from ._behavior_specs import (
    AT_ONCE,
    LONGEST_PAUSE_S,
    MAILBOX,
    MAILBOX_BYTES,
    MAX_DELIVER,
    UNREAD_S,
    Backoff,
    EverySpec,
    KeyScope,
    LifecycleSpec,
    LifespanSpec,
    OnSpec,
    Overflow,
    RpcSpec,
    Unsigned,
    wrappers,
)
from ._decorator_validation import (
    check_approval,
    check_brackets,
    check_counts,
    check_given_name,
    check_key_scope,
    check_kinds,
    check_method,
    check_positive,
    check_share,
    check_type,
    check_unread,
    check_unsigned,
    written,
)

__all__ = ["Answer", "Hear", "Rpc", "Tick", "every", "lifespan", "on", "on_start", "on_stop", "rpc", "specs_of"]

A = TypeVar("A")
T = TypeVar("T", bound=Message)
Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)
S = TypeVar("S", bound=Callable[[Any, "upward.Context"], AsyncIterator[None] | Coroutine[Any, Any, None]])

Hear = Callable[[A, T, "upward.Context"], Coroutine[Any, Any, None]]
Tick = Callable[[A, "upward.Context"], Coroutine[Any, Any, None]]


@written("@on(MessageType)")
def on(
    kind: type[T],
    *,
    topic: str = ALL,
    queue: str | None = None,
    durable: str | None = None,
    concurrency: int = 1,
    mailbox: int = MAILBOX,
    mailbox_bytes: int = MAILBOX_BYTES,
    overflow: Overflow | None = None,
    max_deliver: int | None = None,
    ack_wait_s: float = 30.0,
    backoff: Backoff | None = None,
    middleware: tuple[upward.Middleware, ...] = (),
    rate: Rate | None = None,
    unsigned: Unsigned = "refuse",
) -> Callable[[Hear[A, T]], Hear[A, T]]:
    """Marks a method that receives events: ``async def name(self, message, ctx)``.

    Args:
        kind: the protobuf type.
        topic: a topic pattern. The default matches all topics and events without a topic. The tokens ``{node}`` and
            ``{agent}`` stand for the names of the node and the agent.
        queue: the name of a queue group: each event goes to one member.
        durable: the name of a durable consumer. Behaviors with the same name share the stored events, which are
            delivered in stream order and at least once. They receive only events published with ``durable=True``.
        concurrency: how many events are handled at once.
        mailbox: how many events may wait. A durable behavior holds at most 256, including those being handled.
        mailbox_bytes: the total size of the events that may wait. A larger event is accepted if the mailbox is empty.
        overflow: what a full mailbox does with live events. ``"reject"`` drops the new event, and ``"drop_oldest"``
            drops the oldest one. A fair mailbox drops from the sender with the most waiting events. Durable behaviors
            always use ``"block"``, which stops fetching until there is room.
        max_deliver: the number of attempts at a durable event, whatever their outcome, before it becomes a dead letter.
            By default, an event gets five attempts that end in a defect. After an external failure, such as an
            unavailable service, it is retried for a day.
        ack_wait_s: seconds without a report from the handler's node after which a durable event goes to another member.
        backoff: the delay between attempts at a durable event. By default it starts at 0.2 s and doubles up to ten
            minutes, or up to 30 s if `max_deliver` is set.
        middleware: wraps this handler.
        rate: the rate limit for each sender. It overrides the node's `Limits.per_sender`.
        unsigned: on a node with signed frames, ``"allow"`` also accepts unsigned messages, whose `Context.sender` is
            empty.

    Raises:
        DefinitionError: an argument or the method is invalid.
    """

    check_brackets(kind, "on", "@on(MessageType)")

    def mark(function: Hear[A, T]) -> Hear[A, T]:
        where = check_method(function, "on", 2, "async def name(self, message, ctx) -> None")
        check_type(kind, f"@on at {where}")
        policy: Overflow = overflow or ("reject" if durable is None else "block")
        if policy not in ("reject", "drop_oldest", "block"):
            raise DefinitionError(f"@on at {where}: overflow={policy!r}: use 'reject' or 'drop_oldest'")
        if (policy == "block") != (durable is not None):
            raise DefinitionError(
                f"@on at {where}: overflow={policy!r} with durable={durable!r}: a durable behavior blocks, a live one "
                "rejects or drops the oldest"
            )
        if durable is not None and rate is not None:
            raise DefinitionError(f"@on at {where}: rate= does not apply to durable events. Remove it.")
        if durable is not None and queue is not None:
            raise DefinitionError(f"@on at {where}: a durable behavior is shared by its name. Remove queue=.")
        try:
            check_topic(topic, pattern=True)
            for label, value in (("queue", queue), ("durable", durable)):
                if value is not None:
                    check_given_name(value, label, "billing")
        except SubjectError as error:
            raise DefinitionError(f"@on at {where}: {error}") from None
        check_unsigned(where, "on", unsigned)
        exact, attempts = max_deliver is not None, MAX_DELIVER if max_deliver is None else max_deliver
        check_counts(where, "on", concurrency=concurrency, mailbox=mailbox, max_deliver=attempts)
        check_counts(where, "on", mailbox_bytes=mailbox_bytes)
        check_positive(where, "on", ack_wait_s=ack_wait_s)
        check_kinds(where, "on", rate=(rate, Rate), backoff=(backoff, Backoff))
        spec = OnSpec(
            name=function.__name__,
            type=kind,
            concurrency=concurrency,
            mailbox=mailbox,
            mailbox_bytes=mailbox_bytes,
            overflow=policy,
            middleware=wrappers(middleware, f"@on at {where}"),
            rate=rate,
            unsigned=unsigned,
            topic=topic,
            queue=queue,
            durable=durable,
            max_deliver=attempts,
            exact=exact,
            ack_wait_s=ack_wait_s,
            backoff=backoff or (Backoff() if exact else Backoff(max_s=LONGEST_PAUSE_S)),
        )
        add(function, spec)
        return function

    return mark


@written("@rpc(RequestType, ReplyType)")
def rpc(
    request: type[Q],
    reply: type[R],
    *,
    concurrency: int | None = None,
    mailbox: int = MAILBOX,
    mailbox_bytes: int = MAILBOX_BYTES,
    overflow: Literal["reject", "drop_oldest"] = "reject",
    middleware: tuple[upward.Middleware, ...] = (),
    rate: Rate | None = None,
    unsigned: Unsigned = "refuse",
    approval: str = "",
    when: Callable[[Q], object] | None = None,
    key: Callable[[Q], Hashable] | None = None,
    join: Callable[[Sequence[R]], R] | None = None,
    durable: bool | Callable[[Q], str] = False,
    key_scope: KeyScope | None = None,
    unread_s: float | None = UNREAD_S,
) -> Callable[[Answer[A, Q, R]], Rpc[Q, R]]:
    """Marks a method that answers requests: ``async def name(self, request, ctx) -> Reply``.

    If the method is a generator, its reply is streamed. Callers that use `stream` receive each chunk as soon as it is
    yielded.

    Args:
        request: the protobuf type of the request.
        reply: the protobuf type of the reply, or of its chunks.
        concurrency: how many requests are handled at once. The default is 1, or 64 for a generator or with `key`.
        mailbox: how many requests may wait. Further requests fail with `Busy`.
        mailbox_bytes: the total size of the requests that may wait.
        overflow: which request a full mailbox answers with `Busy`: the new one (``"reject"``) or the oldest one
            (``"drop_oldest"``). A fair mailbox picks it from the sender with the most waiting requests.
        middleware: wraps this handler.
        rate: the rate limit for each sender. It overrides the node's `Limits.per_sender`.
        unsigned: on a node with signed frames, ``"allow"`` also accepts unsigned requests, whose `Context.sender` is
            empty.
        approval: the name of an approval, such as ``"payments"``. Each request waits until an authorized person has
            approved it. The node must host `agentbus.security.approvals.Approvals`. Use `two_of` to require two people.
        when: returns whether a request needs the approval. By default all requests do. If the function raises, the
            request needs the approval.
        key: returns the key of a request, such as its session. Requests with the same key are handled one at a time in
            arrival order. Requests with different keys run concurrently.
        join: combines all chunks into one reply for callers that use `request`. Without it, those callers get an error.
        durable: makes a generator a durable turn, which continues if the requester disconnects. If the process dies,
            another process that hosts the agent runs the method again from the start (see `Context.step`). Pass a
            function that returns the turn's id to make requests with the same id share one turn.
        key_scope: where `key` applies. With ``"realm"``, requests with the same key run one at a time across all nodes
            that host the agent, which needs JetStream. With ``"node"``, each node orders only its own requests. The
            default is the node, and a second node that hosts the agent then logs a warning.
        unread_s: for a generator, the seconds after which the reply ends if the reader consumes nothing. None disables
            the limit. Durable turns have no such limit.

    Raises:
        DefinitionError: an argument or the method is invalid.
    """

    def mark(function: Answer[A, Q, R]) -> Rpc[Q, R]:
        where = check_method(function, "rpc", 2, "async def name(self, request, ctx) -> Reply")
        parts = inspect.isasyncgenfunction(function)
        if hasattr(function, MARK):
            raise DefinitionError(f"@rpc at {where}: the method is already an @on. Write two methods.")
        check_type(request, f"@rpc at {where}")
        check_type(reply, f"@rpc at {where}")
        if overflow not in ("reject", "drop_oldest"):
            raise DefinitionError(f"@rpc at {where}: overflow={overflow!r}: use 'reject' or 'drop_oldest'")
        check_unsigned(where, "rpc", unsigned)
        chosen = None if isinstance(durable, bool) else durable
        for name, value in (("key", key), ("join", join), ("durable", chosen)):
            if value is not None and not callable(value):
                raise DefinitionError(f"@rpc at {where}: {name}={value!r}: write a function")
        if join is not None and not parts:
            raise DefinitionError(f"@rpc at {where}: join= needs a generator, but this method does not yield.")
        if durable and (not parts or key is not None):
            why = "leave key= out, and use ctx.session" if parts else "this method does not yield"
            raise DefinitionError(f"@rpc at {where}: durable= is for streaming replies: {why}")
        check_key_scope(where, key, key_scope)
        check_unread(where, unread_s, applies=parts and not durable)
        at_once = concurrency if concurrency is not None else AT_ONCE if parts or key is not None else 1
        check_counts(where, "rpc", concurrency=at_once, mailbox=mailbox, mailbox_bytes=mailbox_bytes)
        check_kinds(where, "rpc", rate=(rate, Rate))
        check_approval(f"@rpc at {where}", approval, when)
        spec = RpcSpec(
            name=function.__name__,
            type=request,
            reply=reply,
            concurrency=at_once,
            mailbox=mailbox,
            mailbox_bytes=mailbox_bytes,
            overflow=overflow,
            middleware=wrappers(middleware, f"@rpc at {where}"),
            rate=rate,
            unsigned=unsigned,
            approval=approval,
            when=when,
            parts=parts,
            join=join,
            key=key,
            key_scope=key_scope,
            unread_s=None if durable else unread_s,
            durable=bool(durable),
        )
        if durable:
            return upward.DurableRpc(function, spec, request, reply, durable)
        return Rpc(function, spec, request, reply)

    return mark


@written("@every(10.0) to run every ten seconds")
def every(period_s: float, *, jitter: float = 0.0, immediately: bool = False) -> Callable[[Tick[A]], Tick[A]]:
    """Marks a method that runs periodically: ``async def name(self, ctx)``.

    Args:
        period_s: seconds between ticks. A slow tick delays the next one; ticks never pile up.
        jitter: the fraction of the period, from 0 to 1, by which each tick is shifted at random.
        immediately: whether the first tick runs at the start instead of one period later.

    Raises:
        DefinitionError: an argument or the method is invalid.
    """

    check_brackets(period_s, "every", "@every(10.0)")

    def mark(function: Tick[A]) -> Tick[A]:
        where = check_method(function, "every", 1, "async def name(self, ctx) -> None")
        check_positive(where, "every", period_s=period_s)
        check_share(where, "every", jitter=jitter)
        spec = EverySpec(name=function.__name__, period_s=float(period_s), jitter=jitter, immediately=immediately)
        add(function, spec)
        return function

    return mark


@written("@on_start without brackets")
def on_start(function: Tick[A]) -> Tick[A]:
    """Marks a method that runs when the agent starts: ``async def name(self, ctx)``. It runs before the agent's first
    message, and again after each restart."""
    check_method(function, "on_start", 1, "async def name(self, ctx) -> None")
    add(function, LifecycleSpec(name=function.__name__, when="start"))
    return function


@written("@on_stop without brackets")
def on_stop(function: Tick[A]) -> Tick[A]:
    """Marks a method that runs when the agent stops: ``async def name(self, ctx)``. It runs after the agent's last
    message."""
    check_method(function, "on_stop", 1, "async def name(self, ctx) -> None")
    add(function, LifecycleSpec(name=function.__name__, when="stop"))
    return function


@written("@lifespan without brackets")
def lifespan(function: S) -> S:
    """Marks a method that lasts as long as the agent. It has two forms.

    With one `yield`, ``async def name(self, ctx) -> AsyncIterator[None]``, it manages a resource. The code before the
    `yield` runs before `@on_start`, and the code after it runs after `@on_stop`. Both run in the same task, so a client
    is closed in the task that opened it. Several lifespans end in reverse order.

    Without `yield`, ``async def name(self, ctx) -> None``, it is a background task, such as the agent's own loop or a
    web server. It is cancelled when the agent stops. If it returns, the node stops.

    Raises:
        DefinitionError: the method is invalid.
    """
    where = check_method(function, "lifespan", 1, "async def name(self, ctx): open(); yield; close()")
    if hasattr(function, MARK):
        raise DefinitionError(f"@lifespan at {where}: the method is already another behavior. Write two methods.")
    add(function, LifespanSpec(name=function.__name__, beside=inspect.iscoroutinefunction(function)))
    return function
