"""A `@lifespan` without `yield`: the agent's own loop, or a web server, in a task of its own beside the agent."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from ..agents._context import Context
from ._context_vars import CleanContexts
from ._periodic_tasks import call

if TYPE_CHECKING:
    from ..agents._host_protocols import AgentView


class Companion:
    """Runs the method while the agent runs.

    Args:
        host: the agent's side.
        name: the method's name.
        act: the method.
        returned: called when the method has returned.
        failed: called when it has raised. Returns the seconds after which it begins again, None if it doesn't.

    Attributes:
        failures: when it failed before, seconds; `failed` keeps them.
    """

    __slots__ = ("_act", "_failed", "_host", "_returned", "failures", "name", "task")

    def __init__(
        self,
        host: AgentView,
        name: str,
        act: Callable[[Context], Awaitable[None]],
        returned: Callable[[Companion], None],
        failed: Callable[[Companion, Exception], float | None],
    ) -> None:
        self._host = host
        self._act = act
        self._returned = returned
        self._failed = failed
        self.name = name
        self.failures: tuple[float, ...] = ()
        bus = host.port.bus
        context = bus.shared(CleanContexts).fresh()
        self.task = bus.loop.create_task(self._run(), name=f"{host.name}.{name}", context=context)

    async def _run(self) -> None:
        while True:
            try:
                await call(self._act, Context(self._host))
            except Exception as error:
                pause_s = self._failed(self, error)
            else:
                self._returned(self)
                return
            if pause_s is None:
                return
            await asyncio.sleep(pause_s)
