"""The decorators that mark the behaviors of an agent. No I/O.

A decorator validates its method and attaches a spec to it (see `_behavior_specs` and `_behavior_collection`). It does
not change or start anything. A mistake raises `DefinitionError` when the user's module is imported.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Sequence
from typing import Any, Literal

from google.protobuf.message import Message

from .. import _upward as upward
from .._support._message_limits import STREAMING_CONCURRENCY
from .._support._storage_defaults import ONE, default
from .._support._subjects import ALL, check_topic
from ..declared._stored_names import require_package
from ..errors import DefinitionError, SubjectError
from ..limits import Rate
from ._behavior_collection import MARK, Answer, Rpc, add, specs_of
from ._behavior_specs import (
    DEFAULT_BACKOFF,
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
    check_stuck_after,
    check_type,
    check_unread,
    check_unsigned,
    key_function,
    rank_function,
    usage_example,
)

__all__ = ["Answer", "Rpc", "Tick", "every", "lifespan", "on", "on_start", "on_stop", "rpc", "specs_of"]


type _EventMethod[A, T: Message, C: upward.Context] = Callable[[A, T, C], Coroutine[Any, Any, None]]
type _RequestMethod[A, Q: Message, C: upward.Context, R: Message] = Callable[
    [A, Q, C], Coroutine[Any, Any, R] | AsyncIterator[R]
]
type Tick[A] = Callable[[A, upward.Context], Coroutine[Any, Any, None]]


@usage_example("@on(MessageType)")
def on[T: Message, A, C: upward.Context](
    kind: type[T],
    *,
    topic: str = ALL,
    queue: str | None = None,
    durable: str | None = None,
    concurrency: int = ONE,
    mailbox: int = MAILBOX,
    mailbox_bytes: int = MAILBOX_BYTES,
    overflow: Overflow | None = None,
    max_deliver: int | None = None,
    ack_wait_s: float = 30.0,
    backoff: Backoff | None = None,
    middleware: tuple[upward.Middleware, ...] = (),
    rate: Rate | None = None,
    unsigned: Unsigned = "refuse",
    key: str | Callable[[T], str | int] | None = None,
    stuck_after_s: float | None = None,
    start_from: str | None = None,
) -> Callable[[_EventMethod[A, T, C]], _EventMethod[A, T, C]]:
    """Marks a method that receives events: ``async def name(self, message, ctx)``.

    docs/guides/events.md explains topics, queue groups, retries and dead letters. A durable behavior has these further
    properties:

    * A signature that is `NotYetTrusted` is checked again for up to a day. Neither these checks nor a broker restart
      use up an attempt.
    * A crash of the process counts as an attempt if the handler had started. Without `max_deliver`, a crash during the
      first delivery does not count, and neither does an attempt that a stop or a restart interrupts.
    * An attempt also fails if your code cancels the handler's task, or if the handler or one of its tasks calls
      ``sys.exit``. If the last attempt exits, the next process stores the dead letter. In an entity, ``sys.exit`` in a
      task that the handler has started counts as a crash.
    * A worker holds `concurrency` events, and prefetches about a quarter of a second of work, or more on a connection
      with high latency. A singleton without state and a node with a custom `Transport` always fill their `mailbox`.
      With such a transport, set `mailbox` to the `concurrency` of a slow handler.
    * If the handler slows down, its prefetched events go to the other workers without using up an attempt. This takes
      about a second if the broker has no other events left, and otherwise ten seconds. It takes longer on a connection
      with high latency.
    * Events that were in transit when a connection broke are delivered again after `ack_wait_s`. In a cluster with
      identities, a server's restart, ``agentbus realm push`` or a change of permissions can cause the same delay.
    * By default, nats-server allows 1,000 consumers on a stream. Each durable behavior uses two, so a realm can have
      500. To allow more, raise `max_consumers` of the stream `agentbus_REALM_log`.

    Two behaviors of one agent can interleave at each `await`, and between events after 2 ms of work.

    A stopping node unsubscribes its agents one by one, so a live event can reach only some of them.

    The number of newly dropped live events is logged at most once a second, and a stopping node logs each behavior's
    total.

    Args:
        kind: the protobuf type of the events.
        topic: a topic pattern, in which ``{node}`` and ``{agent}`` stand for the names of this node and this agent. The
            default matches every event.
        queue: the name of a queue group, whose members divide the events.
        durable: the name of a consumer. The behavior then receives only durable events, each at least once.
        concurrency: how many events are handled at once. A `CheckpointedAgent` or a singleton `Entity` allows only 1.
        mailbox: how many events may wait. A durable behavior holds at most 256, including those that it is handling.
            Within this limit, the behavior fetches only the events that it can start soon.
        mailbox_bytes: the total size of the waiting events. An empty mailbox also accepts a larger event.
        overflow: whether a full mailbox drops the new event (``"reject"``, the default) or the oldest
            (``"drop_oldest"``). With `Limits.fair`, this applies to the sender with the most waiting events. A durable
            behavior always uses ``"block"``, which stops fetching events until there is room.
        max_deliver: the number of attempts before a durable event becomes a dead letter. With a number, every attempt
            counts, even an interrupted one, and each event costs one more stored message. None allows five attempts,
            and retries external failures for up to a day.
        ack_wait_s: how long the broker waits for the node's automatic progress reports before it redelivers a durable
            event. The node sends three reports in this time.
        backoff: the delay between attempts. By default, it doubles from 0.2 s up to ten minutes, or up to 30 s with
            `max_deliver`. Without either option, the attempts after an error that agentbus does not recognize are
            spread over three minutes.
        middleware: functions that wrap this handler.
        rate: the rate limit for each sender. It overrides the node's `Limits.per_sender`.
        unsigned: whether a node that verifies signatures accepts unsigned messages, whose `Context.sender` is empty.
        key: in an `agentbus.entities.Entity`, the field that holds the key of an event, or a function that returns the
            key. The behavior is then durable, and `concurrency` counts keys and defaults to 1,024.
        stuck_after_s: how long the handler may take, not counting its waits for other agents, approvals and the broker.
            After that time the handler is reported as stuck, and self-healing may cancel it, which counts as an
            attempt. ``math.inf`` means never. By default, the limit is five times the longest earlier run and at least
            30 s. Before the first successful run, the normal duration is unknown, so the limit is an hour. A run that
            blocks other events is still reported after 30 s.
        start_from: where a new `durable` name starts: ``"oldest"``, ``"new"``, or the durable name that it replaces. By
            default it starts with the oldest event. If the agent would then repeat or skip events, it does not start
            until you set this option. The methods of an entity or a checkpointed agent do not accept this option,
            because such an agent stores its position with its state.
    """
    # agentbus counts the attempts itself, and stores the count on the broker. It does not use JetStream's delivery
    # limit, which would silently stop delivering an event that crashes the process every time, without making it a dead
    # letter. By default, no count is stored for an event that succeeds at once.
    # The broker does not record who was waiting for a dropped event. A loss is certain only if the node has seen the
    # events waiting, or if one subscriber's waiting events fill the whole stream.
    # A node opens one NATS subscription per subject, even if several of its agents subscribe. Each member of a queue
    # group has its own subscription, because the broker divides the events among subscriptions.

    check_brackets(kind, "on", "@on(MessageType)")

    names = (("queue", queue), ("durable", durable), ("start_from", start_from))
    if key is not None and durable is None:
        durable = "{agent}"

    def mark(function: _EventMethod[A, T, C]) -> _EventMethod[A, T, C]:
        where = check_method(function, "on", 2, "async def name(self, message, ctx) -> None")
        check_type(kind, f"@on at {where}")
        if durable is not None:
            require_package(kind)
        policy: Overflow = overflow or ("reject" if durable is None else "block")
        if policy not in ("reject", "drop_oldest", "block"):
            raise DefinitionError(f"@on at {where}: overflow={policy!r}: use 'reject' or 'drop_oldest'")
        if (policy == "block") != (durable is not None):
            raise DefinitionError(
                f"@on at {where}: overflow={policy!r} with durable={durable!r}: a durable behavior blocks, a live one "
                "rejects or drops the oldest"
            )
        if start_from is not None and (durable is None or key is not None):
            raise DefinitionError(
                f"@on at {where}: start_from= needs durable=, and does not work with key=. In an entity, set "
                "`start_from` in the class."
            )
        if durable is not None and rate is not None:
            raise DefinitionError(f"@on at {where}: rate= does not apply to durable events. Remove it.")
        if durable is not None and queue is not None:
            raise DefinitionError(f"@on at {where}: a durable behavior is shared by its name. Remove queue=.")
        try:
            check_topic(topic, pattern=True)
            for label, value in names:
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
            backoff=backoff or (Backoff() if exact else DEFAULT_BACKOFF),
            key=key_function(f"@on at {where}", kind, key),
            stuck_after_s=check_stuck_after(where, "on", stuck_after_s),
            start_from=start_from,
        )
        add(function, spec)
        return function

    return mark


@usage_example("@rpc(RequestType, ReplyType)")
def rpc[Q: Message, R: Message, A, C: upward.Context](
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
    key: str | Callable[[Q], Hashable] | None = None,
    join: Callable[[Sequence[R]], R] | None = None,
    durable: bool | Callable[[Q], str] = False,
    signals: tuple[type[Message], ...] = (),
    key_scope: KeyScope | None = None,
    unread_s: float | None = UNREAD_S,
    stuck_after_s: float | None = None,
    read_only: bool = False,
    priority: str | Callable[[Q], int] | None = None,
    tenant: str | Callable[[Q], str | int] | None = None,
) -> Callable[[_RequestMethod[A, Q, C, R]], Rpc[Q, R]]:
    """Marks a method that answers requests: ``async def name(self, request, ctx) -> Reply``.

    A generator method streams its reply. See docs/guides/requests.md and docs/guides/streaming.md. If the method
    forwards the items of an inner generator, put any ``asyncio.timeout`` in the method itself. A timeout that expired
    in the paused inner generator would cancel the handler instead of raising `TimeoutError`.

    If a request waits in the mailbox for 5 s, the node logs a warning, at most once a minute for each behavior.

    With `priority` or `tenant`, a turn that cannot start at once costs two extra writes to the bucket ``checkpoints``.
    If the function of either option raises an error or returns another type, the turn fails with `Refused`. A custom
    transport starts turns in the order of their arrival.

    Each agent name and each behavior has its own keys. Unless `key_scope` is ``"node"``, the node holds a lease for
    each key that is in use:

    * The agent needs JetStream and write access to the bucket `checkpoints` in order to start.
    * Keys must be strings, bytes, numbers, UUIDs, dates, times, enums, None, or tuples of these.
    * Waiting for a lease counts as time in the queue, so it counts against `timeout_s`, but not against `concurrency`
      or the handler's default 5 s.
    * There is no order between nodes. A node with many requests for one key releases the lease after each second of
      work.
    * A node that cannot renew a lease cancels the handler after 11 s, and the caller gets `Busy`. Another node can
      take the lease after 12 s.
    * If the bucket is full, or does not respond for 30 s, the waiting requests get `Busy`.
    * A behavior holds or waits for at most `concurrency` + 256 leases at once. Further requests wait.

    Args:
        reply: the protobuf type of the reply, or of its chunks.
        concurrency: how many requests are handled at once. None means 64 if the method is a generator, is durable or
            has a `key` or `read_only`, and 1 otherwise. A `CheckpointedAgent` or a singleton `Entity` runs one
            transaction at a time.
        mailbox: how many requests may wait.
        mailbox_bytes: the total size of the waiting requests.
        overflow: as for `on`. The dropped request fails with `Busy`.
        middleware: as for `on`.
        rate: as for `on`.
        unsigned: as for `on`.
        approval: a name such as ``"payments"``, or `two_of`. Each request waits until a person who is authorized for
            that name has approved it. The node must host `agentbus.security.approvals.Approvals`.
        when: a function that returns whether a request needs the approval. If it is missing or raises, the request
            does.
        key: the name of a field, or a function that returns a request's key. Requests with the same key are handled one
            at a time in the whole realm, and each node takes them in arrival order. In an `agentbus.entities.Entity`,
            the key selects the state.
        join: a function that combines the chunks into one reply for callers that use `request`.
        durable: True makes each run of the method a durable turn (see docs/guides/turns.md). A function instead
            returns a request's turn id. Requests with the same id then share one turn, unless their users differ.
        signals: the message classes that a durable method waits for with `Context.receive`.
        key_scope: ``"node"`` locks a key only within each node, which is faster and needs no storage. In a realm with
            sites, the default lock covers one site, and ``"realm"`` covers all sites but needs the uplink.
        unread_s: a streaming reply ends with `DeadlineExceeded` if its caller reads no chunk for this long, as when a
            web framework abandons a generator. None disables the limit. The node logs a warning after 30 s. Neither
            applies to durable turns.
        stuck_after_s: as for `on`. By default, a handler is not stuck before the deadline of its request, and a
            streaming reply is never stuck.
        read_only: in an entity or a `CheckpointedAgent`, answer from the last committed state, even while another
            handler runs or the key is blocked. The request does not wait for earlier events, and `ctx.time_s` is the
            current time. The request fails if the handler changes the state or a reminder, or publishes an event. A
            request with an explicit `id` waits for its key, and a repetition gets the stored reply.
        priority: the name of an integer field, or a function of the request. Waiting turns with a higher priority start
            first. The turn's steps, jobs and child turns inherit it. See docs/guides/limits.md.
        tenant: the name of a field, or a function of the request. Within a priority, tenants take turns.
    """
    # A node renews its lease every second, and another node can take a lease that has not been renewed for 12 s.
    # Locking a free key takes three JetStream operations: one read and one write before the handler runs, and one write
    # afterwards.

    def mark(function: _RequestMethod[A, Q, Any, R]) -> Rpc[Q, R]:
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
        for name, value in (("join", join), ("durable", chosen)):
            if value is not None and not callable(value):
                raise DefinitionError(f"@rpc at {where}: {name}={value!r}: write a function")
        if join is not None and not parts:
            raise DefinitionError(f"@rpc at {where}: join= needs a generator, but this method does not yield.")
        if durable and key is not None:
            raise DefinitionError(f"@rpc at {where}: durable turns have no keys, so leave key= out. Use ctx.session.")
        _check_signals(where, signals, is_durable=bool(durable))
        check_key_scope(where, key, key_scope)
        check_unread(where, unread_s, applies=parts and not durable)
        at_once = (
            concurrency
            if concurrency is not None
            else default(STREAMING_CONCURRENCY)
            if parts or durable or read_only or key is not None
            else 1
        )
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
            key=key_function(f"@rpc at {where}", request, key),
            key_scope=key_scope,
            unread_s=None if durable else unread_s,
            durable=bool(durable),
            signals=tuple(signals),
            read_only=read_only,
            stuck_after_s=check_stuck_after(where, "rpc", stuck_after_s),
            priority=rank_function(f"@rpc at {where}", request, "priority", priority, is_durable=bool(durable)),
            tenant=rank_function(f"@rpc at {where}", request, "tenant", tenant, is_durable=bool(durable)),
        )
        if durable:
            return upward.DurableRpc(function, spec, request, reply, durable)
        return Rpc(function, spec, request, reply)

    return mark


def _check_signals(where: str, signals: Any, *, is_durable: bool) -> None:
    if type(signals) not in (tuple, list):
        name = getattr(signals, "__name__", "Decision")
        raise DefinitionError(f"@rpc at {where}: signals= needs a tuple of message classes. Write signals=({name},).")
    for kind in signals:
        check_type(kind, f"@rpc at {where}: signals=")
    if signals and not is_durable:
        raise DefinitionError(f"@rpc at {where}: only a durable turn can receive signals. Add durable=True.")


@usage_example("@every(10.0) to run every ten seconds")
def every[A](
    period_s: float, *, jitter: float = 0.0, immediately: bool = False, stuck_after_s: float | None = None
) -> Callable[[Tick[A]], Tick[A]]:
    """Marks a method that runs periodically: ``async def name(self, ctx)``.

    A run has no time limit, but a warning is logged once if it takes longer than both ten periods and 1 s. A slow run
    delays the next one, and missed runs are not made up.

    In a singleton, the method waits for the backlog of durable events after an outage. See `Context.caught_up`.

    In a `CheckpointedAgent` or a singleton `Entity`, each run is a transaction, which waits for all stored events and
    delays the agent's other work. The next holder repeats an interrupted run, and the next run retries a failed run,
    with the same `ctx.idempotency_key`. After five bugs or crashes, the next run gets a new key.

    Args:
        period_s: the seconds between two runs of the method.
        jitter: the width of the random variation, from 0 to 1 periods, which keeps agents from all running at once.
            With a period of 10 s, 0.2 means up to 1 s early or late.
        immediately: whether the method first runs when the agent starts, instead of one period later.
        stuck_after_s: a run that takes longer is reported as stuck, but never cancelled. ``math.inf`` means never. The
            default is five times the longest earlier run and at least 30 s. The first run also gets ten periods.
    """

    check_brackets(period_s, "every", "@every(10.0)")

    def mark(function: Tick[A]) -> Tick[A]:
        where = check_method(function, "every", 1, "async def name(self, ctx) -> None")
        check_positive(where, "every", period_s=period_s)
        check_share(where, "every", jitter=jitter)
        spec = EverySpec(
            name=function.__name__,
            period_s=float(period_s),
            jitter=jitter,
            immediately=immediately,
            stuck_after_s=check_stuck_after(where, "every", stuck_after_s),
        )
        add(function, spec)
        return function

    return mark


@usage_example("@on_start without brackets")
def on_start[A](function: Tick[A]) -> Tick[A]:
    """Marks a method that runs when the agent starts: ``async def name(self, ctx)``. It runs before the agent's first
    message, and again after each restart."""
    check_method(function, "on_start", 1, "async def name(self, ctx) -> None")
    add(function, LifecycleSpec(name=function.__name__, when="start"))
    return function


@usage_example("@on_stop without brackets")
def on_stop[A](function: Tick[A]) -> Tick[A]:
    """Marks a method that runs when the agent stops: ``async def name(self, ctx)``. It runs after the agent's last
    message."""
    check_method(function, "on_stop", 1, "async def name(self, ctx) -> None")
    add(function, LifecycleSpec(name=function.__name__, when="stop"))
    return function


@usage_example("@lifespan without brackets")
def lifespan[S: Callable[[Any, "upward.Context"], AsyncIterator[None] | Coroutine[Any, Any, None]]](function: S) -> S:
    """Marks a method that runs for as long as the agent does: ``async def name(self, ctx)``.

    A method with one `yield` manages a resource (see docs/guides/lifecycle.md). Such methods run in the same task as
    `@on_start` and `@on_stop`, and end in reverse order.

    A method without `yield` is a background task with no time limit, which is cancelled before `@on_stop`. If it
    returns, the node stops and logs a warning, because the usual cause is a forgotten `yield`.

    Start an asyncio server before a `yield`. Afterwards, close it and await its response tasks yourself, because
    `server.wait_closed()` does not wait for them with uvloop. `serve_forever()` in a method without `yield` also
    works, but cuts off open responses when the node stops.
    """
    where = check_method(function, "lifespan", 1, "async def name(self, ctx): open(); yield; close()")
    if hasattr(function, MARK):
        raise DefinitionError(f"@lifespan at {where}: the method is already another behavior. Write two methods.")
    add(function, LifespanSpec(name=function.__name__, beside=inspect.iscoroutinefunction(function)))
    return function
