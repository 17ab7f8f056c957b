"""The handler contexts for agents with one key."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NoReturn

from google.protobuf.message import Message

from ...agents._attempts import innermost
from ...agents._handler_context import Context
from ...messaging._encoding._idempotency import scoped_event_id
from ...messaging._encoding._serialization import Cause, full_name, serialize
from .._context import EntityContext


class SingletonContext(EntityContext[Any]):
    """An `EntityContext` that also serves a timer, which has no message."""

    __slots__ = ()

    async def caught_up(self) -> None:
        """See `Context.caught_up`. Only a read-only request can start before the earlier events have been handled."""
        if self._transaction.closed or self._transaction.is_read:
            await super().caught_up()

    async def publish(self, message: Message, **options: Any) -> None:
        """See `EntityContext.publish`."""
        if options.get("durable") and (was_published := self._changes.was_published) is not None:
            await self._publish_again(message, options, was_published)
        else:
            await super().publish(message, **options)

    async def _publish_again(
        self, message: Message, options: dict[str, Any], was_published: Callable[[str, bytes], Awaitable[bool]]
    ) -> None:
        """Publish with the ids of the handler that first started this work, so that receivers detect duplicates."""
        subject = self._host.port.bus.subjects.durable(full_name(message), options.get("topic", ""))
        payload = serialize(message, True)
        ids = innermost(self._transaction.ids)
        if (name := options.get("id")) is None:
            stable_id = ids.fork().event_id(self._step_path(), subject, payload)
        else:
            stable_id = scoped_event_id(self._chosen_event_id(name, subject), payload, self._caller_scope())
        if not await was_published(subject, stable_id):
            await Context.publish(self, message, **options)
        elif name is None:
            ids.event_id(self._step_path(), subject, payload)  # An equal event after this one has the next id.

    def _cause(self) -> tuple[int, Cause | str]:
        return (0, Cause(trace=self._trace)) if self._inbound is None else super()._cause()

    def _decision(self) -> str:
        return "" if self._inbound is None else super()._decision()


class CheckpointContext(SingletonContext):
    """The context of a checkpointed agent. Like any `Context`, it can still send after its handler has ended."""

    __slots__ = ()

    async def publish(self, message: Message, **options: Any) -> None:
        """See `EntityContext.publish`."""
        sender = self._plain() if self._transaction.closed else super()
        await sender.publish(message, **options)

    def speaking_as(self, name: str) -> Context:
        """See `Context.speaking_as`. Its messages are not part of the transaction."""
        return self._plain().speaking_as(name)

    def _plain(self) -> Context:
        return Context(self._host, self._inbound).with_trace(self._trace)

    def _needs_entity(self, *_: object, **__: object) -> NoReturn:
        raise AttributeError(
            "a CheckpointedAgent has no ctx.state, ctx.delete or ctx.remind. Keep the state in attributes of `self`, "
            "or use an Entity."
        )

    state = property(_needs_entity, _needs_entity)  # pyright: ignore[reportAssignmentType, reportIncompatibleMethodOverride]
    delete = _needs_entity
    remind = _needs_entity
