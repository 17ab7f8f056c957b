"""The contexts of the handlers of an agent with one key."""

from __future__ import annotations

from typing import Any, NoReturn

from google.protobuf.message import Message

from ...agents._handler_context import Context
from ...messaging._encoding._serialization import Cause
from .._context import EntityContext


class SingletonContext(EntityContext[Any]):
    """An `EntityContext` that also serves a timer, which has no message."""

    __slots__ = ()

    async def caught_up(self) -> None:
        """See `Context.caught_up`. Only a read-only request can start before the earlier events have been handled."""
        if self._transaction.closed or self._transaction.is_read:
            await super().caught_up()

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
        raise AttributeError("a CheckpointedAgent keeps its state in `self`, and has no reminders. Use an Entity.")

    state = property(_needs_entity, _needs_entity)  # pyright: ignore[reportAssignmentType, reportIncompatibleMethodOverride]
    delete = _needs_entity
    remind = _needs_entity
