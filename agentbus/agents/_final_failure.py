"""The decorator `on_final_failure`, and the argument of its methods. `runtime._durable._failure_hooks` runs them."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message

from ..errors import DefinitionError
from ._behavior_collection import FAILED_HANDLERS, MARK, Rpc, UnnamedHandler
from ._behavior_specs import Endpoint
from ._decorator_validation import check_method, usage_example


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedWork[T: Message]:
    """The argument of an `on_final_failure` hook. It is the same in each attempt of the hook.

    Attributes:
        id: The id of a submitted turn, or the result of a ``durable=`` function. For all other work, it is the
            `Context.message_id`.
        message: The request, the event or the reminder's message.
        error: The error as a caller would receive it, which is usually `HandlerFailed`. After too many crashes, its
            `error_type` is ``Lost``.
    """

    id: str
    message: T
    error: Exception


@usage_example("@on_final_failure(handler)")
def on_final_failure[F: Callable[..., Any]](handler: object) -> Callable[[F], F]:
    """Marks a method that runs when stored work has failed for the last time: ``async def name(self, failed, ctx)``.

    An ``except`` block in a handler cannot know whether another attempt follows, and does not run after a crash. Use
    this hook to refund an order, or to mark it as failed::

        @on_final_failure(ship)
        async def gave_up(self, failed: FailedWork[Order], ctx: Context) -> None:
            await bank.refund(failed.message.id, key=ctx.idempotency_key)

    The hook runs at least once, with a stable `Context.idempotency_key`, before the work is listed as a dead letter or
    as a failed turn. In an entity or a checkpointed agent, the hook of an event or a reminder can change the state.
    The hook is not called for a cancelled turn, or for work that agentbus has stopped for an operator's decision.

    If the hook has had an effect, a plain retry of the work is refused. See docs/guides/failed-turns.md.

    Args:
        handler: A durable `rpc`, a durable `on`, a `cron`, a `stored_job`, or an entity's event handler or reminder.
            It must be a method of the same class or of a base class.

    Raises:
        DefinitionError: The handler does not handle stored work, or already has a hook.
    """
    name = handler if isinstance(handler, UnnamedHandler) else _name_of(handler)

    def mark(function: F) -> F:
        check_method(function, "on_final_failure", 2, "async def name(self, failed, ctx) -> None")
        setattr(function, FAILED_HANDLERS, (*getattr(function, FAILED_HANDLERS, ()), name))
        return function

    return mark


def _name_of(handler: Any) -> str:
    if isinstance(handler, Endpoint):
        return handler.name.rpartition(".")[2]
    method = inspect.unwrap(handler) if inspect.isfunction(handler) else handler
    if not (isinstance(method, Rpc) or hasattr(handler, MARK)):
        raise DefinitionError(
            f"@on_final_failure: {getattr(handler, '__qualname__', handler)!r:.80} is not a handler. Pass a decorated "
            "method in brackets, as in @on_final_failure(process)."
        )
    return handler.__name__
