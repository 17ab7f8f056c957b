"""Limits the resends of a node, so that they get past a frozen copy but do not add to an overload.

A request is also silent while it waits on a slow line, or in the socket of a busy receiver. Resending it then only
lengthens that queue. Silent calls therefore wait here, and pass two checks:

* A round trip to the broker shows that the earlier attempt has left this node's line.
* A token bucket limits the rate. A resend that gets the first response to its request earns more tokens than it has
  cost, as in gRPC's retry throttling. After a real loss, the rate thus grows quickly. In an overload, the earlier
  attempts respond first, and the rate stays low.

The newest call goes first, so that one stuck burst does not block the resends of all later requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sized
from contextvars import Context

from ..._concurrency._tasks import cancel_and_wait, spawn
from ...errors import AgentBusError
from ...transports._interface import Transport

MAX_TOKENS = 256.0
TOKENS_PER_S = 16.0
BYTES_PER_TOKEN = 4096
"""A resend costs one token, and another for each of these bytes."""
REWARD = 3
"""A useful resend earns this multiple of its cost. With two copies, half of the resends reach the frozen one again."""
ROUND_S = 0.25
ROUND_TRIP_S = 60.0
MAX_REPLY_S = 1.0
CHECKS_PER_S = 1000
"""The rate at which a node with many open calls checks whether they have become silent."""

Resend = Callable[[], int]
"""Sends a request again if it is still silent. Returns the cost in tokens, or 0 if nothing was sent."""


def cost_of(size: int) -> int:
    """Return the tokens for one resend of a request with this many bytes.

    The cost has a limit, because one huge request must not block the node's other resends for minutes.
    """
    return min(int(MAX_TOKENS), 1 + size // BYTES_PER_TOKEN)


class ResendBudget:
    """The silent calls of one node, and the tokens for their resends."""

    def __init__(self, transport: Transport, open_calls: Sized) -> None:
        self._open_calls = open_calls
        self._transport = transport
        self._now = asyncio.get_running_loop().time
        self._waiting: dict[object, Resend] = {}  # by call, with the newest last
        self._tokens = MAX_TOKENS  # A large request can make this negative.
        self._refilled_s = self._now()
        self._task: asyncio.Task[None] | None = None  # runs while calls wait

    @property
    def check_pause_s(self) -> float:
        """The pause between two checks of a call that keeps the node at `CHECKS_PER_S`."""
        return len(self._open_calls) / CHECKS_PER_S

    def add(self, call: object, resend: Resend) -> None:
        """Call `resend` once, when the line and the budget allow it."""
        self._waiting[call] = resend
        if self._task is None or self._task.done():
            self._task = spawn(self._run(), "resend silent requests", context=Context())

    def discard(self, call: object) -> None:
        """Forget a call that has ended."""
        self._waiting.pop(call, None)

    def reward(self, cost: int) -> None:
        """Report that a resend has got a response while all other attempts were silent."""
        self._tokens = min(MAX_TOKENS, self._tokens + REWARD * cost)

    async def aclose(self) -> None:
        """Stop resending."""
        self._waiting.clear()
        await cancel_and_wait(self._task)

    async def _run(self) -> None:
        while self._waiting:
            calls = list(self._waiting)  # Later calls may have sent an attempt after the round trip has started.
            if not (await self._round_trip() and self._resend(calls)):
                await asyncio.sleep(ROUND_S)

    async def _round_trip(self) -> bool:
        """Wait until the broker has the earlier attempts, and their responses have had some time to return."""
        started_s = self._now()
        try:
            await self._transport.flush(timeout_s=ROUND_TRIP_S)
        except AgentBusError:
            return False
        await asyncio.sleep(min(MAX_REPLY_S, self._now() - started_s))
        return True

    def _resend(self, calls: list[object]) -> bool:
        """Return whether the tokens were enough for all calls."""
        now = self._now()
        self._tokens = min(MAX_TOKENS, self._tokens + (now - self._refilled_s) * TOKENS_PER_S)
        self._refilled_s = now
        for call in reversed(calls):
            if self._tokens <= 0:
                return False
            if (resend := self._waiting.pop(call, None)) is not None:
                self._tokens -= resend()
        return True
