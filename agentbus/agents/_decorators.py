"""Decorators that mark what an agent does. Pure.

A decorator checks its method and stores a spec (`specs`) on it (`marks`); it changes nothing and starts nothing. Errors
appear when the module is imported: a `DefinitionError` says what to write instead.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Sequence
from typing import Any, Literal, TypeVar

from google.protobuf.message import Message

from .. import _late as late
from .._subjects import ALL, check_topic
from ..errors import DefinitionError, SubjectError
from ..limits import Rate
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
from ._registration import MARK, Answer, Rpc, add, specs_of

__all__ = ["Answer", "Hear", "Rpc", "Tick", "every", "lifespan", "on", "on_start", "on_stop", "rpc", "specs_of"]

A = TypeVar("A")
T = TypeVar("T", bound=Message)
Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)
S = TypeVar("S", bound=Callable[[Any, "late.Context"], AsyncIterator[None] | Coroutine[Any, Any, None]])

Hear = Callable[[A, T, "late.Context"], Coroutine[Any, Any, None]]
Tick = Callable[[A, "late.Context"], Coroutine[Any, Any, None]]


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
    middleware: tuple[late.Middleware, ...] = (),
    rate: Rate | None = None,
    unsigned: Unsigned = "refuse",
) -> Callable[[Hear[A, T]], Hear[A, T]]:
    """Marks a method that hears events: ``async def name(self, message, ctx)``.

    Args:
        kind: the protobuf type.
        topic: a pattern of topics; by default every topic, and events without one. The tokens ``{node}`` and
            ``{agent}`` stand for the names of the node and the agent.
        queue: the name of a queue group: each event goes to one member.
        durable: the name of a durable consumer. Behaviors with this name share the stored events, in the order of
            the stream, each at least once. They hear only events published with ``durable=True``.
        concurrency: events handled at the same time.
        mailbox: events that may wait. A durable behavior holds at most 256, those in its handler included.
        mailbox_bytes: the size of the events that may wait. A larger event is accepted when nothing else waits.
        overflow: what a full mailbox of live events drops: ``"reject"`` the new event, or ``"drop_oldest"``. With fair
            mailboxes, the sender with the most events in it loses its newest or its oldest one. Durable behaviors
            always use ``"block"``: they drop nothing, and fetch no more events until there is room.
        max_deliver: the number of attempts at a durable event, whatever their outcome, before it goes to the dead
            letters. By default five attempts that end with a defect; after an external cause, such as an unavailable
            service, an event is tried for a day.
        ack_wait_s: a durable event goes to another member when its handler's node was silent for so long.
        backoff: the pauses between attempts at a durable event. By default 0.2 s, doubled each time up to ten minutes;
            up to half a minute with `max_deliver`.
        middleware: wraps this handler.
        rate: the most that each sender may send to this behavior; overrides the node's `Limits.per_sender`.
        unsigned: on a node with signed frames, ``"allow"`` also accepts messages of clients that do not sign;
            `Context.sender` is empty then.

    Raises:
        DefinitionError: an argument or the method can't work; the text says what to write.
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
            raise DefinitionError(f"@on at {where}: durable events are fetched, not sent: leave rate= out")
        if durable is not None and queue is not None:
            raise DefinitionError(f"@on at {where}: a durable behavior is shared by its name: leave queue= out")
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
    middleware: tuple[late.Middleware, ...] = (),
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
    """Marks a method that answers requests: ``async def name(self, request, ctx) -> Reply``. A generator, which yields
    replies, answers in parts: those that ask by `stream` get each part at once.

    Args:
        request: the protobuf type of the request.
        reply: the protobuf type of the answer, or of its parts.
        concurrency: requests handled at the same time: 1 unless given, 64 for a generator or with `key`.
        mailbox: requests that may wait; beyond it the requester gets `Busy`.
        mailbox_bytes: the size of the requests that may wait.
        overflow: what a full mailbox answers with `Busy`: ``"reject"`` the new request, or ``"drop_oldest"``. With fair
            mailboxes, it is the newest or the oldest request of the sender with the most requests in it.
        middleware: wraps this handler.
        rate: the most that each sender may send to this behavior; overrides the node's `Limits.per_sender`.
        unsigned: on a node with signed frames, ``"allow"`` also accepts requests of clients that do not sign;
            `Context.sender` is empty then.
        approval: a name such as ``"payments"``: each request waits until a person who may approve that has agreed. The
            node must host `agentbus.security.approvals.Approvals`. `two_of` makes one to which two people must agree.
        when: returns whether a request needs the approval; all do unless given. If it raises, the request needs it.
        key: returns the key of a request, its session say. Requests of one key are handled one after the other, in the
            order of their arrival, those of different keys at the same time.
        join: makes one reply of all parts, for those that ask by `request`. They get an error otherwise.
        durable: for a generator: the turn goes on if its requester leaves, and in another process that hosts the agent
            if its own dies. The method runs again from its start then, see `Context.step`. Or a function that returns
            the turn's id: requests of one id get the same answer, and it is given once.
        key_scope: where `key` holds. With ``"realm"``, all nodes that host the agent handle one request of a key at a
            time; this needs JetStream. With ``"node"``, each node does so on its own. By default the scope is the
            node, and a second node that hosts the agent logs a warning.
        unread_s: for a generator, the seconds after which its reply ends if the reader takes nothing. None switches
            the limit off. Durable turns have no such limit.

    Raises:
        DefinitionError: an argument or the method can't work; the text says what to write.
    """

    def mark(function: Answer[A, Q, R]) -> Rpc[Q, R]:
        where = check_method(function, "rpc", 2, "async def name(self, request, ctx) -> Reply")
        parts = inspect.isasyncgenfunction(function)
        if hasattr(function, MARK):
            raise DefinitionError(f"@rpc at {where}: it is an @on already: write two methods")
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
            raise DefinitionError(f"@rpc at {where}: join= makes one answer of parts, and this method yields none")
        if durable and (not parts or key is not None):
            why = "leave key= out, and use ctx.session" if parts else "this method yields none"
            raise DefinitionError(f"@rpc at {where}: durable= is for answers in parts: {why}")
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
            return late.DurableRpc(function, spec, request, reply, durable)
        return Rpc(function, spec, request, reply)

    return mark


@written("@every(10.0), for each ten seconds")
def every(period_s: float, *, jitter: float = 0.0, immediately: bool = False) -> Callable[[Tick[A]], Tick[A]]:
    """Marks a method that runs periodically: ``async def name(self, ctx)``.

    Args:
        period_s: the time from tick to tick. A tick that takes longer delays the next one; ticks never pile up.
        jitter: the share of the period, 0 to 1, by which each tick is moved at random.
        immediately: whether the first tick comes at the start, not a period later.

    Raises:
        DefinitionError: an argument or the method can't work; the text says what to write.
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
    """Marks a method that lives as long as the agent.

    With one `yield`, ``async def name(self, ctx) -> AsyncIterator[None]``: what is before it runs before `@on_start`,
    what is after it runs after `@on_stop`, all in one task. So a client can be closed where it was opened. Of several,
    the last one ends first.

    Without `yield`, ``async def name(self, ctx) -> None``: it runs beside the agent in a task of its own, the agent's
    own loop or a web server, and is cancelled when the agent stops. If it returns, the node stops.

    Raises:
        DefinitionError: the method can't work; the text says what to write.
    """
    where = check_method(function, "lifespan", 1, "async def name(self, ctx): open(); yield; close()")
    if hasattr(function, MARK):
        raise DefinitionError(f"@lifespan at {where}: it is another behavior already: write two methods")
    add(function, LifespanSpec(name=function.__name__, beside=inspect.iscoroutinefunction(function)))
    return function
