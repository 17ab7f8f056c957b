"""The application's handlers on a node, and their counters."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple, cast

from ..agents._agent import default_name_of
from ..agents._behavior_specs import TURNS_OF, OnSpec, RpcSpec
from ..agents._handler_context import Context
from ..agents._wrapped_behaviors import is_application_work
from ..observability._counters import Counters
from ..runtime._behaviors._mistake_warnings import is_built_in
from ..runtime._lifecycle._agent_runner import AgentRunner

if TYPE_CHECKING:
    from ..runtime._node import Node

# pyright: reportPrivateUsage=false

__all__ = ["AgentRunner", "application_handlers", "default_name_of", "runners_of"]


class CountedHandler(NamedTuple):
    """A method of one agent.

    Attributes:
        is_shared: Whether each call goes to one copy of the agent. Otherwise, each copy gets all calls.
        trigger: The messages that call it, as ``request/TYPE`` or ``event/TYPE/TOPIC``. It is empty for a timer.
    """

    method: str
    counters: Counters
    is_shared: bool
    trigger: str = ""


def runners_of(ctx: Context) -> list[AgentRunner]:
    """Return the agents of the context's node."""
    return list(cast("Node", cast("AgentRunner", ctx._host)._node).cells.values())


def application_handlers(runner: AgentRunner) -> Iterator[CountedHandler]:
    """Yield the handlers and timers of an agent, except those that do the work of agentbus itself."""
    counters = runner.statistics().behaviors
    is_singleton = bool(getattr(runner.agent, "singleton", False))
    for key, worker in runner.workers.items():
        spec = worker.spec
        if not key.startswith(TURNS_OF) and is_application_work(getattr(runner.agent, spec.name), spec.type):
            yield CountedHandler(spec.name, counters[key], is_singleton or _is_shared(spec), _trigger(spec))
    for timer in runner.behaviors.every:
        if not is_built_in(runner, timer):
            yield CountedHandler(timer.name, counters.get(timer.name) or Counters(), is_singleton)


def _trigger(spec: OnSpec | RpcSpec) -> str:
    name = spec.type.DESCRIPTOR.full_name
    return f"request/{name}" if isinstance(spec, RpcSpec) else f"event/{name}/{spec.topic}"


def _is_shared(spec: OnSpec | RpcSpec) -> bool:
    return isinstance(spec, RpcSpec) or bool(spec.queue or spec.durable or spec.key)
