"""Handle requests that ask this node to restart, or to take over from another node.

A request comes from a single node, which could also invent the witnesses that it names. This node therefore acts only
after it has learned of the fault from its own agents, or from f + 1 other nodes.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from ..agents._handler_context import Context
from ._codec import RehostRequest, RestartRequest, from_restart
from ._config import HealingConfig
from ._effector_interface import OnRehost, OnRestart
from ._model import Life, Record, Trouble

MAX_ASKED = 1024
"""The number of remembered requests, which keeps a repeated request from running twice."""
MAX_PENDING = 64
"""The maximum number of requests that wait until this node learns of the fault."""


class RequestHost(Protocol):
    """The part of `Healer` that the request handler needs."""

    config: HealingConfig
    on_restart: OnRestart | None
    on_rehost: OnRehost | None

    def agrees(self, life: Life, ctx: Context) -> bool:
        """Return whether this node knows of a fault of that agent or its node."""
        ...

    def is_peer(self, node: str, epoch: int, ctx: Context) -> bool:
        """Return whether that node is alive in that epoch, and is not quarantined."""
        ...

    async def write(self, record: Record, ctx: Context) -> None:
        """Write a record to the healing log."""
        ...


@dataclass(frozen=True, slots=True)
class _UnconfirmedRequest:
    action: str
    trouble: Trouble
    by: str
    by_epoch: int
    until_s: float


class RestartRequestHandler:
    """Holds restart and re-host requests until the fault is confirmed, and then calls the application.

    Args:
        agents_to_rehost: returns the name of each agent that needs a new host after a fault.
    """

    def __init__(self, host: RequestHost, agents_to_rehost: Callable[[Life], list[str]]) -> None:
        self._host = host
        self._agents_to_rehost = agents_to_rehost
        self._done: dict[str, float] = {}
        self._pending: dict[str, _UnconfirmedRequest] = {}

    async def restart(self, request: RestartRequest, ctx: Context) -> None:
        """Accept a request to restart this node or one of its agents. The caller has verified the sender."""
        trouble = from_restart(request)
        if (request.node, request.epoch) != (ctx.node, ctx.epoch) or self._is_done(request.agent, ctx):
            return  # The request is for an ended epoch, or has just been carried out.
        if self._host.on_restart is None or self._host.config.dry_run:
            why = "dry run" if self._host.config.dry_run else "the application gave no on_restart"
            await self._answer("restart", trouble, f"refused: {why}", ctx)
            return
        await self._wait("restart", request.agent, trouble, request, ctx)

    async def rehost(self, request: RehostRequest, ctx: Context) -> None:
        """Accept a request to take over an agent. The caller has verified the sender."""
        life, key = Life(request.agent, request.node, request.epoch), f"{request.fault}>"
        if self._host.on_rehost is None or self._host.config.dry_run or self._is_done(key, ctx):
            return
        trouble = Trouble(kind=request.fault.partition("/")[0], life=life, reason=request.reason)
        await self._wait("rehost", key, trouble, request, ctx)

    async def _wait(
        self, action: str, key: str, trouble: Trouble, request: RestartRequest | RehostRequest, ctx: Context
    ) -> None:
        """Hold a request until this node learns of the fault. Other nodes may have received it slightly earlier."""
        if len(self._pending) >= MAX_PENDING:
            return
        until_s = ctx.now() + self._host.config.turn_s
        asked = _UnconfirmedRequest(action, trouble, request.by, request.by_epoch, until_s)
        self._pending.setdefault(key, asked)
        await self.look(ctx)

    async def look(self, ctx: Context) -> None:
        """Carry out the waiting requests whose fault is now known, and refuse those that have expired."""
        for key, asked in list(self._pending.items()):
            by_peer = self._host.is_peer(asked.by, asked.by_epoch, ctx)
            if by_peer and self._host.agrees(asked.trouble.life, ctx):
                del self._pending[key]
                self._remember(key, ctx)
                await self._do(asked, ctx)
            elif asked.until_s <= ctx.now():
                del self._pending[key]
                unknown = f"this node found no fault, and fewer than {self._host.config.voices()} others reported one"
                refused = f"refused: {unknown if by_peer else 'the requester is unknown'}"
                await self._answer(asked.action, asked.trouble, refused, ctx)

    async def _do(self, asked: _UnconfirmedRequest, ctx: Context) -> None:
        trouble, rehost = asked.trouble, self._host.on_rehost
        if asked.action == "restart":
            await self.restart_now(trouble, ctx)
        elif rehost is not None:
            for agent in self._agents_to_rehost(trouble.life):
                if await self._call("rehost", partial(rehost, agent, trouble.life.node, trouble.reason), trouble, ctx):
                    await self._answer("rehost", trouble, "hosted here", ctx)

    async def restart_now(self, trouble: Trouble, ctx: Context) -> None:
        """Restart this node for a fault that needs no further confirmation."""
        if (restart := self._host.on_restart) is not None:
            # Log first, because the callback may end the process.
            await self._answer("restart", trouble, "restarting", ctx)
            await self._call("restart", partial(restart, trouble.life.agent, trouble.reason), trouble, ctx)

    def _is_done(self, key: str, ctx: Context) -> bool:
        return ctx.now() - self._done.get(key, -1e18) < self._host.config.restart_s

    def _remember(self, key: str, ctx: Context) -> None:
        self._done[key] = ctx.now()
        if len(self._done) > MAX_ASKED:
            del self._done[next(iter(self._done))]

    async def _call(
        self, action: str, callback: Callable[[], Awaitable[None] | None], trouble: Trouble, ctx: Context
    ) -> bool:
        """Run an application callback, and return whether it succeeded."""
        try:
            async with asyncio.timeout(self._host.config.effect_s):
                called = callback()
                if inspect.isawaitable(called):
                    await called
        except Exception as error:  # An error in the application's callback must not stop this node.
            await self._answer(action, trouble, f"failed: {type(error).__name__}: {error}", ctx)
            return False
        return True

    async def _answer(self, action: str, trouble: Trouble, outcome: str, ctx: Context) -> None:
        record = Record(trouble=trouble, action=action, reason=trouble.reason, rule="asked", outcome=outcome)
        await self._host.write(record, ctx)
