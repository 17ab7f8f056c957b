"""Keeps turns that wait for other turns from occupying the slots that those turns need.

That deadlock needs a cycle of methods, such as a method that calls itself. While a turn waits for a method on such a
cycle, its worker gets an extra slot. The turn is not parked, because parking would run its unfinished steps again. A
turn that waits for any other method keeps its slot, so that `concurrency` still limits the load on a shared model.

A worker searches for longer cycles only while all of its turns wait. It asks each awaited method which methods it waits
for in turn. One process of an agent answers, so the search is repeated, and its findings add up.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import defaultdict
from collections.abc import Collection, Generator
from contextlib import contextmanager, suppress

from .._concurrency._tasks import cancel, spawn
from .._support._variable_block import VariableBlock
from ..errors import AgentBusError
from ..messaging._requests._request_call import ON_AWAITED_METHOD, DurableMethod
from ..runtime._durable._durable_worker import DurableWorker
from ._codec import TurnWoken, WakeTurn

MAX_EXTRA_SLOTS = 4096
"""The most extra slots of one method in one process."""
SEARCH_S = 1.0
"""The seconds between two searches for a cycle, and the timeout of each question."""

_OpenCalls = dict[asyncio.Future[object], DurableMethod]


class RecursiveTurns:
    """Tracks what the turns of one method wait for in this process.

    Args:
        resident: The ids of the turns that sleep or wait for a person in their handlers.
    """

    def __init__(self, worker: DurableWorker, method: DurableMethod, resident: Collection[str]) -> None:
        self._worker = worker
        self._method = method
        self._resident = resident
        self._cyclic = {method, DurableMethod(method.agent, "")}  # the methods that are known to lead back here
        self._calls: dict[str, _OpenCalls] = {}  # by the id of the calling turn
        self._lenders: set[str] = set()  # the turns for which the worker has an extra slot
        self._search: asyncio.Task[None] | None = None  # runs while a turn waits for another turn in its slot
        self._has_warned = False
        self._is_stopped = False

    def stop(self) -> None:
        """End the search. The turns that are still finishing start no further search."""
        self._is_stopped = True
        cancel(self._search)

    def awaited(self) -> set[DurableMethod]:
        """Return the methods whose turns are awaited here."""
        return {method for calls in self._calls.values() for method in calls.values()}

    @contextmanager
    def tracking(self, turn: str) -> Generator[None]:
        """Enclose the handler of a turn."""
        calls: _OpenCalls = {}
        is_running = True

        def started(method: DurableMethod, call: asyncio.Future[object]) -> None:
            if is_running and call not in calls:
                calls[call] = method
                call.add_done_callback(ended)
                self._update(turn, calls)

        def ended(call: asyncio.Future[object]) -> None:
            del calls[call]
            if is_running:
                self._update(turn, calls)

        try:
            with VariableBlock(ON_AWAITED_METHOD, started):
                yield
        finally:
            is_running = False
            if calls:
                self._update(turn, {})

    def _update(self, turn: str, calls: _OpenCalls) -> None:
        if calls:
            self._calls[turn] = calls
        else:
            self._calls.pop(turn, None)
        if self._cyclic.isdisjoint(calls.values()):
            self._lenders.discard(turn)
        else:
            self._lenders.add(turn)
        self._worker.set_extra_slots(min(len(self._lenders), MAX_EXTRA_SLOTS))
        if len(self._lenders) > MAX_EXTRA_SLOTS and not self._has_warned:
            self._has_warned = True
            self._worker.host.log.warning(
                "too many turns wait for other turns of their own method, so those turns may be unable to start. "
                "Run more copies of the agent, or move the inner work into another durable method",
                behavior=self._method.name,
                limit=MAX_EXTRA_SLOTS,
            )
        if self._search is None and not self._is_stopped and len(self._calls) > len(self._lenders):
            name = f"{self._method.agent}: awaited turns"
            self._search = spawn(self._search_for_cycles(), name, context=contextvars.Context())

    async def _search_for_cycles(self) -> None:
        graph: dict[DurableMethod, set[DurableMethod]] = defaultdict(set)  # what each method was seen to wait for
        while len(self._calls) > len(self._lenders):
            await asyncio.sleep(SEARCH_S)
            if len({*self._calls, *self._resident}) < self._worker.demand.limit:
                continue
            for method in sorted(self.awaited() - self._cyclic):
                if await self._leads_back(method, graph):
                    self._cyclic.add(method)
                    for turn, calls in list(self._calls.items()):
                        self._update(turn, calls)
        self._search = None

    async def _leads_back(self, first: DurableMethod, graph: dict[DurableMethod, set[DurableMethod]]) -> bool:
        reached = [first]
        for method in reached:
            with suppress(AgentBusError):  # The next search asks again.
                graph[method] |= await self._ask(method)
            if graph[method] & self._cyclic:
                return True
            reached.extend(sorted(graph[method].difference(reached)))
        return False

    async def _ask(self, method: DurableMethod) -> set[DurableMethod]:
        port = self._worker.host.port
        question = WakeTurn(awaited_by=method.name)
        reply = await port.request(port.route_to(question, TurnWoken, method.agent, 0), question, SEARCH_S, "")
        assert isinstance(reply, TurnWoken)
        return {DurableMethod(each.agent, each.name) for each in reply.awaited}
