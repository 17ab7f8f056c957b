"""The frozen specs that decorators make of behaviors, and the endpoint that an `@rpc` is on its class. Pure."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, Literal, TypeVar, cast

from google.protobuf.message import Message

from .. import _late as late
from .._backoff import backoff_s
from .._subjects import ALL
from ..errors import DefinitionError
from ..limits import Rate
from ..messaging._serialization import full_name

Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)

Overflow = Literal["reject", "drop_oldest", "block"]
Unsigned = Literal["refuse", "allow"]
KeyScope = Literal["node", "realm"]
MessageType = type[Message]  # in a class with a field `type`, that name is the field
MAILBOX = 65536
"""Messages that a behavior's mailbox holds unless it says otherwise: one read of a socket brings thousands."""


AT_ONCE = 64
"""Requests that an `@rpc` handles at once if it answers in parts, or one at a time for each key."""
UNREAD_S = 600.0
"""Seconds after which a streaming reply ends if its reader takes nothing."""
MAX_DELIVER = 5
"""Attempts at a durable event whose handler has a defect."""
LONGEST_PAUSE_S = 600.0
"""Seconds between two attempts at most, unless the behavior says otherwise."""
MAILBOX_BYTES = 64 << 20
"""Bytes that may wait for a behavior unless it says otherwise."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backoff:
    """The pauses between attempts at a durable event: ``min(max_s, first_s * factor ** (attempt - 1))`` seconds.

    Attributes:
        first_s: the pause after the first attempt.
        factor: how much longer each pause is than the one before.
        max_s: the longest pause.
    """

    first_s: float = 0.2
    factor: float = 2.0
    max_s: float = 30.0

    def delay_s(self, attempt: int) -> float:
        """Seconds to wait after attempt number `attempt`, from 1."""
        return backoff_s(min(attempt - 1, 64), self.first_s, self.max_s, factor=self.factor)


def wrappers(given: object, where: str) -> tuple[late.Middleware, ...]:
    """The middleware that a program gives. Raises `DefinitionError` for anything but a collection of
    functions."""
    if callable(given) or not isinstance(given, Iterable):
        name = getattr(given, "__name__", "...")
        raise DefinitionError(f"{where}: middleware={name} takes several: write middleware=({name},)")
    found = tuple(cast("Iterable[late.Middleware]", given))
    for each in found:
        if not callable(each):
            raise DefinitionError(f"{where}: {each!r} is no middleware: use a function from handler to handler")
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class Spec:
    """The settings of every behavior that takes messages.

    Attributes:
        name: the method's name.
        type: the message type it takes.
        concurrency: messages handled at once; 1 keeps their order.
        mailbox: messages that may wait.
        mailbox_bytes: bytes that may wait; a larger message is accepted when nothing else waits.
        overflow: what a full mailbox does with one more.
        middleware: wrapped round the handler, the first outermost.
        rate: the most that each sender may send; None for the node's limits.
        unsigned: whether unsigned messages are accepted on a node with signed frames.
    """

    name: str
    type: MessageType
    concurrency: int = 1
    mailbox: int = MAILBOX
    mailbox_bytes: int = MAILBOX_BYTES
    overflow: Overflow = "reject"
    middleware: tuple[late.Middleware, ...] = ()
    rate: Rate | None = None
    unsigned: Unsigned = "refuse"


@dataclass(frozen=True, slots=True, kw_only=True)
class OnSpec(Spec):
    """`@on`: hears events of a type.

    Attributes:
        topic: the topic pattern; `ALL` also hears events without a topic.
        queue: competing consumers' group, if any.
        durable: the durable consumer's name; then it hears durable events, and those only.
        max_deliver: attempts before a durable event is dead-lettered.
        exact: whether all attempts count; otherwise those that failed with an external cause do not.
        ack_wait_s: seconds of silence after which a durable event is given to another.
        backoff: when a failed durable event is tried again.
    """

    topic: str = ALL
    queue: str | None = None
    durable: str | None = None
    max_deliver: int = MAX_DELIVER
    exact: bool = False
    ack_wait_s: float = 30.0
    backoff: Backoff = field(default_factory=lambda: Backoff(max_s=LONGEST_PAUSE_S))


@dataclass(frozen=True, slots=True, kw_only=True)
class RpcSpec(Spec):
    """`@rpc`: answers requests of a type.

    Attributes:
        reply: the type it answers with.
        approval: the approval that requests need; empty for none.
        when: returns whether a request needs it; None: each does.
        parts: whether it answers in parts.
        join: makes one answer of the parts.
        key: returns the key of a request: one request is handled at a time for each.
        key_scope: whether that holds within the node or across the realm; None if the program did not choose.
        unread_s: seconds after which a streaming reply ends if its reader takes nothing; None for no limit.
        durable: whether it starts durable turns, whose readers may pause for any time.
    """

    reply: MessageType
    approval: str = ""
    when: Callable[[Any], object] | None = None
    parts: bool = False
    join: Callable[[Sequence[Any]], Message] | None = None
    key: Callable[[Any], Hashable] | None = None
    key_scope: KeyScope | None = None
    unread_s: float | None = UNREAD_S
    durable: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicySpec(RpcSpec):
    """`@cooperative`, `@competitive`, `@hybrid`: answers requests of a type, and calls for proposals for it.

    Attributes:
        weight: 0 to 1, or a function of the job.
        strategy: the bid at the weight 1.
        shares: whether it uses its team's blackboard; None: by the weight.
        cost: the name of the cost method.
    """

    weight: float | Callable[[Any], float]
    strategy: late.Strategy
    shares: bool | None = None
    cost: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class EverySpec:
    """`@every`: acts on time.

    Attributes:
        period_s: seconds from tick to tick; a tick that takes longer delays the next, ticks never pile up.
        jitter: the share of the period by which each tick is moved at random, 0 to 1.
        immediately: the first tick comes at the start, not a period later.
    """

    name: str
    period_s: float
    jitter: float = 0.0
    immediately: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LifecycleSpec:
    """`@on_start` and `@on_stop`."""

    name: str
    when: Literal["start", "stop"]


@dataclass(frozen=True, slots=True, kw_only=True)
class LifespanSpec:
    """`@lifespan`.

    Attributes:
        beside: whether it runs beside the agent, in a task of its own; else it is a generator with one `yield`.
    """

    name: str
    beside: bool


AnySpec = OnSpec | RpcSpec | EverySpec | LifecycleSpec | LifespanSpec


@dataclass(frozen=True, slots=True)
class Behaviors:
    """The behaviors of one agent class.

    Attributes:
        needs: the approvals without which it does nothing, by name.
    """

    on: tuple[OnSpec, ...] = ()
    rpc: tuple[RpcSpec, ...] = ()
    every: tuple[EverySpec, ...] = ()
    start: tuple[LifecycleSpec, ...] = ()
    stop: tuple[LifecycleSpec, ...] = ()
    lifespans: tuple[LifespanSpec, ...] = ()
    needs: tuple[str, ...] = ()

    @property
    def has_life(self) -> bool:
        """Whether anything runs before the agent's first message or after its last."""
        return bool(self.start or self.stop or any(not spec.beside for spec in self.lifespans))


class Endpoint(Generic[Q, R]):
    """An `@rpc` as an attribute of the class: its pair of types. Pass it to `request` and `gather`."""

    __slots__ = ("name", "reply", "request")

    def __init__(self, name: str, request: type[Q], reply: type[R]) -> None:
        self.name = name
        self.request = request
        self.reply = reply

    def __repr__(self) -> str:
        return f"Endpoint({self.name}: {full_name(self.request)} -> {full_name(self.reply)})"
