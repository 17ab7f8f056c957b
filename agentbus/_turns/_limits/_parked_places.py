"""Reports the parked turns that wait for a limit to its keeper, and wakes a turn when the keeper calls it.

Every copy watches all stored waits of its agent, so a turn keeps its place whichever process ends.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from ..._concurrency._retry import retry
from ..._concurrency._tasks import OwnedTasks, cancel
from ..._support._line import Rank
from ...agents._handler_context import Context
from ...errors import AgentBusError
from .._codec import WaitingTurn
from .._parked_turns import wake_turn
from ._holder import PermitHolder, PermitTicket
from ._permits import permit_request

RETRY_S = 1.0
"""Seconds between two attempts to wake a turn."""
MAX_WAKE_UPS = 64
"""The most turns that are woken at once."""


class _ReportedTurn(NamedTuple):
    behavior: str
    tickets: dict[PermitHolder, PermitTicket]


class ParkedPlaces:
    """The places of one agent's parked turns.

    Args:
        holders: The agent's limits, by name.
    """

    def __init__(self, ctx: Context, holders: Mapping[str, PermitHolder]) -> None:
        self._ctx = ctx
        self._holders = holders
        self._turns: dict[str, _ReportedTurn] = {}  # by the key of the wait
        self._tasks = OwnedTasks()
        self._wake_ups = asyncio.Semaphore(MAX_WAKE_UPS)

    def note(self, behavior: str, key: str, wait: WaitingTurn) -> None:
        """Apply a change of a stored wait, which the worker of `behavior` has seen."""
        known = self._turns.get(key)
        if wait.behavior != behavior or wait.woken or not wait.limits:
            if known is not None and known.behavior == behavior:
                self._withdraw(key)
        elif known is None:  # A turn that is parked again without a run keeps its places.
            turn = self._turns[key] = _ReportedTurn(behavior, {})
            wake = partial(self._wake_soon, key, wait.id, turn)
            for place in wait.limits:
                if (holder := self._holders.get(place.limit)) is None:  # A release has removed the limit.
                    wake()
                elif holder not in turn.tickets:
                    rank = Rank(place.priority, place.tenant, place.sender)
                    request = permit_request(rank, wait.id, place.since_s, is_parked=True)
                    turn.tickets[holder] = holder.open(request, wake)

    def forget(self, behavior: str) -> None:
        """Withdraw the places of a method whose waits this copy no longer watches."""
        for key in [key for key, turn in self._turns.items() if turn.behavior == behavior]:
            self._withdraw(key)

    def stop(self) -> None:
        cancel(*self._tasks)

    def _withdraw(self, key: str) -> None:
        for holder, ticket in self._turns.pop(key).tickets.items():
            holder.close(ticket)

    def _wake_soon(self, key: str, turn_id: str, turn: _ReportedTurn) -> None:
        self._tasks.spawn(self._wake(key, turn_id, turn), f"{self._ctx.me}: wake a turn", context=contextvars.Context())

    async def _wake(self, key: str, turn_id: str, turn: _ReportedTurn) -> None:
        async with self._wake_ups:
            await retry(partial(wake_turn, self._ctx, turn_id), AgentBusError, lambda _: RETRY_S)
        if self._turns.get(key) is turn:  # The watch misses a wait that was purged.
            self._withdraw(key)
