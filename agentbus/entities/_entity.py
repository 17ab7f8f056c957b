"""The base class `Entity`, and the decorator `reminder`."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Collection, Coroutine, Mapping
from dataclasses import replace
from textwrap import dedent
from typing import Any, ClassVar, cast

from google.protobuf.message import Message

from .._support._storage_defaults import ENTITY_BYTES, is_default
from .._support._validation import signature_of
from ..agents._agent import Agent, is_singleton
from ..agents._behavior_specs import Backoff, OnSpec, RpcSpec
from ..agents._decorator_validation import check_brackets, check_method, usage_example
from ..agents._decorators import on, rpc
from ..agents._handler_context import Context
from ..agents._middleware import Middleware
from ..errors import DefinitionError
from ..messaging._encoding._serialization import is_message_type
from ._codec import DeleteEntityKey, EntityKeyDeleted
from ._context import EntityContext, reminder_key
from ._model import ABSENT
from ._operators import remove_entity_type, require_operator, skip_entity_work
from ._release_options import check_options
from ._runner import EntityRunner
from ._singletons._definition import give_one_key
from ._undoing import rolling_back

type _ReminderMethod[A, T: Message, S: Message] = Callable[[A, T, EntityContext[S]], Coroutine[Any, Any, None]]

CONCURRENCY = 1024
MAX_RECEIPTS_S = 366 * 86400.0


class _StateType:
    """Keeps `Entity.state` away from instances, where ``self.state.field = ...`` would change the message's class."""

    def __init__(self, kind: type[Message]) -> None:
        self._kind = kind

    def __get__(self, instance: object, owner: type | None = None) -> type[Message]:
        if instance is not None:
            raise AttributeError("an entity has a state for each key. Write ctx.state instead of self.state.")
        return self._kind

    def __set__(self, instance: object, value: object) -> None:
        self.__get__(instance)


class Entity(Agent):
    """An agent with a durable state for each key, such as each order or customer.

    This class stores a separate `Balance` for each account::

        class Accounts(Entity):
            state = Balance

            @rpc(Deposit, Balance, key="account")
            async def deposit(self, deposit: Deposit, ctx: EntityContext[Balance]) -> Balance:
                ctx.state.cents += deposit.cents
                return ctx.state

    * Each handler is a transaction. Its changes to the state, its reminders and its durable events take effect
      together, exactly once. An exception rolls them back, and a reply is sent only after the commit.
    * The handlers of one key run one at a time, and receive their events in the order of the log.
    * A failing event blocks only its own key, until a retry succeeds or the event becomes a dead letter.
    * A handler can run twice, so pass ``ctx.idempotency_key`` to external services.

    See docs/guides/entities.md. Methods with ``@on(..., key=...)``, ``@rpc(..., key=...)`` or `@reminder` receive an
    `EntityContext`. A key is a string of 1 to 256 bytes, and an integer is converted to a string. A key function must
    give the same result in every copy and release. If several methods handle an event, it runs as one transaction for
    each of its keys.

    With ``singleton = True``, the class has one implicit key, and runs on one node at a time. Its methods have no
    ``key=``, and each of its handlers, jobs and timers receives an `EntityContext`. See docs/guides/singletons.md.

    Otherwise, any number of copies may run under the same name, and up to 16 share the keys. With 8 to 15 copies,
    the busiest copy holds two of the 16 partitions. A frozen copy that resumes cannot commit changes to the keys that
    it has lost.

    A cancelled handler is rolled back, even if it catches the `CancelledError`. agentbus cancels a handler if its agent
    stops or restarts, if healing detects that it is stuck, or if its request times out or is cancelled. The handler's
    own `asyncio.timeout` causes no rollback if the handler catches the `TimeoutError`.

    Adding a copy cancels no running handler. A partition does not move while a long handler runs in it, so it never
    moves if its handlers take over a minute and always overlap. A release that adds a type, or changes the state's
    version or a key, takes over all keys at once. As in a stop, the running handlers then get `drain_s` to finish, and
    the entity pauses meanwhile.

    A failing or slow key delays no other key, up to these limits. A method runs for 1,024 keys at once unless it sets
    `concurrency`. A copy pauses reading while one of the 16 partitions has 1,024 unfinished keys, or while its
    unfinished keys take 256 MiB. If the handlers that fill a method's `concurrency` wait for keys that need the same
    method, the requested keys exceed the limit after about a second. This deadlock, like a cycle, is found only if
    the requests go directly from entity to entity. A slow handler delays the other keys of its partition for up to
    `drain_s` while its copy stops, and for up to a minute while another copy joins.

    A key is blocked between retries, and its requests wait for up to five minutes by default. To avoid overloading a
    slow service, lower the method's `concurrency`.

    `max_deliver` counts an attempt even if it ends because of a stop or a full bucket. If the last attempt is
    running, it gets at least 25 s to finish before a new release takes over its key.

    An event that kills the process becomes a dead letter after up to about nine crashes. Meanwhile, the keys that ran
    beside it are retried in ever smaller groups. A copy waits at most ten minutes for each suspected event, so a
    handler that crashes later can make dead letters of the events that ran beside it. With ``max_deliver=1``, one crash
    makes a dead letter of every event whose handler was running.

    These rules apply to an entity's messages:

    * Live events are sent after the commit, at most once.
    * A commit writes its durable events to the log with a marker, which proves to the next copy that they were sent.
    * A chain of events ends after 64 hops with `HopLimitExceeded`. A reminder restarts the count.
    * A request whose reply is discarded as `Quarantined` has an unknown outcome.
    * With identities, requests can take up to three seconds longer while one of three servers is down.
    * With sites, the order of a key's messages covers the events that have reached the log of the entity's site. Even a
      local event is copied into that log after `publish` has returned, so a request can overtake it.

    A new release (see docs/guides/changing-entities.md) is checked by these rules:

    * An entity remembers its last 16 declarations. A release with one of them counts as a rollback, and keeps the
      values of the fields that its state does not declare.
    * After a field is widened, as from `str` to ``list[str]`` or from `bool` to `int`, old copies hold no keys, and the
      old release is refused until it declares the wider type. You can roll back a change from `int` to `float` or from
      `str` to `bytes`, but a key then fails with `SchemaMismatch` if its value does not fit the old type.
    * A request for a method that no running copy has fails at once with `SchemaMismatch`. A request with an id waits
      for up to a minute after the last copy with that method has stopped, because the copy may be restarting.
    * If no other copy runs, a release can be recorded before its node has started. This happens if a start hook calls
      the entity, or if the start takes 30 s. Another node's request has the same effect, unless the release converts,
      widens or retires fields, changes ``key=``, or is the first release with `start_from`.
    * The durable names of a replaced agent without checkpoints are read from the realm's history, which lasts a day.
      With identities, the agent must have run in the last 30 days.
    * `start_from` continues from one agent. A method that replaces none of that agent's known handlers starts at the
      agent's last position, and logs a warning if it skips events.

    Attributes:
        state: The message type of a key's state.
        max_bytes: The size of the bucket ``entity-NAME``, 512 MiB by default. A higher value enlarges an existing
            bucket. With identities, the realm sets the size. Unless you set a size, the bucket grows up to 4 GiB.
        keep_receipts_s: How long a key recognizes a repeated request or event by its id, from a second to a year. The
            default is a day. See docs/guides/receipts.md.
        state_version: The version of the state's format. Increase it to convert the stored states with `upgrade_state`.
            Releases with a lower version cannot run afterwards.
        retired_fields: The fields that you have removed from the state, such as ``("card", "address.street")``. A path
            names a list or a map without an index. A key loses these values when one of its handlers next succeeds.
            Keep the names here until you increase `state_version`.
        former_keys: Allows a change of ``@on(key=...)``, as in ``{Purchase: "email"}``. Each value is the earlier field
            or function, or a tuple of them. The change takes effect at the same position in the log for all keys, and
            the states stay under their old keys. A release tests its key functions on a generated event, and on some
            recent and waiting events. If only the real events reveal a change, keep the earlier keys listed
            permanently, oldest first.
        start_from: Where the entity starts in the log when it runs for the first time: ``"oldest"``, ``"new"``, or the
            durable name of a stopped agent whose position it continues from. By default, it starts at the oldest event,
            but refuses to start if it would repeat the work of an agent or entity that it replaces.
    """

    state: ClassVar[type[Message]]
    max_bytes: ClassVar[int] = ENTITY_BYTES
    keep_receipts_s: ClassVar[float] = 86400.0
    state_version: ClassVar[int] = 1
    retired_fields: ClassVar[Collection[str]] = ()
    former_keys: ClassVar[Mapping[type[Message], Any]] = {}
    start_from: ClassVar[str | None] = None
    __agentbus_runner__ = EntityRunner

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if hasattr(cls, "state") and not is_message_type(cls.state):
            raise DefinitionError(f"{cls.__qualname__}.state must be a message class. Write `state = Order`.")
        if (
            type(cls.max_bytes) is bool
            or not isinstance(cast("object", cls.max_bytes), int)
            or not (cls.max_bytes > 0 or cls.max_bytes == -1)
        ):
            raise DefinitionError(
                f"{cls.__qualname__}.max_bytes is invalid. Use a number of bytes, or -1 for no limit."
            )
        if type(cls.keep_receipts_s) not in (int, float) or not 1 <= cls.keep_receipts_s <= MAX_RECEIPTS_S:
            raise DefinitionError(
                f"{cls.__qualname__}.keep_receipts_s is invalid. Use a number of seconds, from one second to one year."
            )
        check_options(cls)
        if hasattr(cls, "state"):
            cls.state = cast("Any", _StateType(cls.state))
        if hasattr(cls, "__agentbus_checkpoints__"):
            raise DefinitionError(f"{cls.__qualname__} cannot have checkpoints too. Keep its data in ctx.state.")
        reminders = [spec.type for spec in cls.behaviors.on if spec.key is reminder_key]
        if len(set(reminders)) < len(reminders):
            raise DefinitionError(f"{cls.__qualname__} has two @reminder methods for one type. Give each its own type.")
        if is_singleton(cls):
            give_one_key(cls)
            return
        cls.__agentbus_runner__ = EntityRunner
        events = tuple(_adapted(cls, spec) for spec in cls.behaviors.on)
        cls.behaviors = replace(cls.behaviors, on=events, rpc=tuple(_adapted(cls, spec) for spec in cls.behaviors.rpc))

    def upgrade_state(self, state: bytes, version: int) -> Message | bytes:
        """Convert a key's serialized state from any older `state_version`, and return the new state or its bytes.

        A key is converted when it is used, so keep this method in later releases. It may run several times for a key,
        and does not run for an empty state. The result must have no fields that the state's class lacks.

        Before a new version is recorded, up to 128 keys are converted in a dry run, and an error prevents the start.
        After a later error, the key stays unchanged, its events and reminders wait, and its requests raise
        `SchemaMismatch`. Only a backup undoes a conversion that returns wrong values.

        If a release returns to the fields of an earlier version, the dry run also checks the keys that still have that
        version. The release is refused if this method changes such a key, and returns the same result when it is called
        with the last recorded version instead. If you intend that change, make it in the next version.
        """
        raise NotImplementedError  # This method is called only if a subclass overrides it.

    @rpc(DeleteEntityKey, EntityKeyDeleted, key="key")
    async def _delete_entity_key(self, _: DeleteEntityKey, ctx: EntityContext[Any]) -> EntityKeyDeleted:
        require_operator(ctx)
        existed = ctx._transaction.entry != ABSENT  # pyright: ignore[reportPrivateUsage]
        ctx.delete()
        return EntityKeyDeleted(existed=existed)

    _skip_entity_work = skip_entity_work
    _remove_entity_type = remove_entity_type


@usage_example("@reminder(MessageType)")
def reminder[T: Message, A, S: Message](
    kind: type[T],
    *,
    concurrency: int = CONCURRENCY,
    max_deliver: int | None = None,
    backoff: Backoff | None = None,
    middleware: tuple[Middleware, ...] = (),
    stuck_after_s: float | None = None,
) -> Callable[[_ReminderMethod[A, T, S]], _ReminderMethod[A, T, S]]:
    """Mark the method of an `Entity` that handles reminders of a type: ``async def name(self, message, ctx)``.

    `EntityContext.remind` sets a reminder. It runs after the key's events that were stored before it was due, and
    before the later ones. A reminder whose handler fails is retried and becomes a dead letter, like a durable event.

    A key remembers 256 dead reminders. Beyond that limit, it forgets the oldest dead reminder of the name that has the
    most dead letters. That reminder then counts as cancelled, so you cannot retry it.

    Args:
        concurrency: The maximum number of keys that the method handles concurrently in each copy.
        max_deliver: As for `agentbus.on`.
        backoff: As for `agentbus.on`.
        middleware: As for `agentbus.on`.
        stuck_after_s: As for `agentbus.on`.

    Raises:
        DefinitionError: An argument or the method is invalid.
    """
    check_brackets(kind, "reminder", "@reminder(MessageType)")

    def mark(function: _ReminderMethod[A, T, S]) -> _ReminderMethod[A, T, S]:
        check_method(function, "reminder", 2, "async def name(self, message, ctx) -> None")
        return on(
            kind,
            key=reminder_key,
            concurrency=concurrency,
            max_deliver=max_deliver,
            backoff=backoff,
            middleware=middleware,
            stuck_after_s=stuck_after_s,
        )(function)

    return mark


def _adapted[SpecT: (OnSpec, RpcSpec)](cls: type[Entity], spec: SpecT) -> SpecT:
    """Check a behavior, and give it the defaults of an entity if it has a key."""
    if problem := _problem(cls, spec):
        raise DefinitionError(f"{cls.__qualname__}.{spec.method_name}: {problem}")
    if spec.key is None:
        return spec
    if isinstance(spec, RpcSpec):
        # A gateway requires ids of a behavior that advertises them, which would make a read wait for a blocked key.
        spec = replace(spec, key_scope="realm", honors_ids=not spec.read_only)
    concurrency = CONCURRENCY if is_default(spec.concurrency) else spec.concurrency
    return replace(spec, concurrency=concurrency, middleware=(*spec.middleware, rolling_back))


def _problem(cls: type[Entity], spec: OnSpec | RpcSpec) -> str:
    if spec.key is None:
        if isinstance(spec, RpcSpec) and spec.read_only:
            return 'read_only= reads one key of an entity. Add key="FIELD".'
        method = inspect.getattr_static(cls, spec.name).__get__(object(), cls)
        return 'only a behavior with a key gets an EntityContext. Add key="FIELD".' if _needs_key(method) else ""
    if isinstance(spec, OnSpec):
        if spec.durable != "{agent}":
            return "a behavior with a key is durable under the entity's name. Remove durable=."
        return "all copies must read the same events. Remove {node} from the topic." if "{node}" in spec.topic else ""
    if spec.parts or spec.approval or spec.meter:
        return (
            "a transaction cannot stream its reply, or have an approval or a price. Do that in a method without key=."
        )
    if spec.key_scope == "node" or spec.overflow != "reject":
        return "key_scope= and overflow= do not apply to an entity. Remove them."
    return ""


def _needs_key(method: Callable[..., object]) -> bool:
    """Return whether a method's annotations or code show that it expects an `EntityContext`."""
    hints = (each.annotation for each in signature_of(method).parameters.values())
    if any(EntityContext.__name__ in str(hint) for hint in hints):  # A hint may be a string.
        return True
    try:
        nodes = ast.walk(ast.parse(dedent(inspect.getsource(method))))
    except OSError, TypeError, SyntaxError:
        return False
    used = {node.attr for node in nodes if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "ctx"}
    return any(hasattr(EntityContext, name) and not hasattr(Context, name) for name in used)
