"""Decides when the key of an `@rpc(key=...)` passes to the next request, within a node or across the realm.

`_keyed_queue` holds the waiting requests. A request holds its key until its handler has ended, and until any threads
that the handler left behind have ended too. Unless `key_scope` is ``"node"``, the node also needs the key's lock. One
task for each key in use acquires the lock and admits the requests one by one. So a request that waits for another node
counts as queued. It uses none of the behavior's `concurrency`, and its handler's timeout has not started.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Hashable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol

from ... import _upward as upward
from ..._concurrency._tasks import cancel, spawn
from ...errors import AgentBusError, Busy, error_text
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import full_name
from ...messaging._requests._accepted_request_tracking import HandlerTask
from .._behaviors._behavior_worker import answer
from .._behaviors._keyed_queue import KeyedQueue, Taken
from .._work._work_executor import ExecutorRegistry

if TYPE_CHECKING:
    from ._request_worker import RequestWorker

KeyOf = Callable[["Inbound", int], Hashable | None]

BATCH_S = 1.0
"""Seconds after which a node gives a lock back although it has more requests, so that other nodes get a turn."""
CHECK_S = 0.5
"""Seconds between two checks that the lock of a running handler is still held."""
CONTENDED = 256
"""The number of locks that a behavior holds or waits for, in addition to its `concurrency`."""


class Locks(Protocol):
    """Locks across the nodes of a realm. `agentbus.storage.leases._rpc_key_locks` implements them."""

    def name_of(self, key: object) -> str:
        """The name of a key's lock, which is the same in every process. Raises `TypeError` if there is none."""
        ...

    async def open(self) -> None:
        """Raises an error if this node cannot use the locks."""
        ...

    def hold(self, name: str, wanted: Callable[[], bool]) -> AbstractAsyncContextManager[Callable[[], bool]]:
        """Waits for a lock while it is wanted. The value of the block returns whether the lock is held."""
        ...

    async def let_others_in(self) -> None:
        """Waits long enough for another node to acquire a lock that was just released."""
        ...


class NodeKeys:
    """The keys of one behavior, within its node."""

    def __init__(self, worker: RequestWorker, opened: Callable[[Hashable], None] | None = None) -> None:
        spec = worker.spec
        self._worker = worker
        self._workplaces = worker.host.port.bus.shared(ExecutorRegistry)
        oldest = spec.overflow == "drop_oldest"
        self.turns = KeyedQueue(
            worker.mailbox, spec.mailbox, spec.mailbox_bytes, self._crowded, drop_oldest=oldest, opened=opened
        )

    def _crowded(self, inbound: Inbound, index: int) -> None:
        why = f"{self._worker.spec.mailbox} requests are already waiting for their key"
        self._worker.reject(inbound, range(index, index + 1), why)

    async def prepare(self) -> None:
        """Raises an error if the keys cannot work on this node."""

    def normalize(self, key: object) -> Hashable:
        """The key under which a request waits. Raises `TypeError` for a value that cannot be a key."""
        hash(key)
        return (key,)  # None is a key, too

    def taker(self, handling: HandlerTask, key_of: KeyOf) -> Callable[[], Taken | None]:
        """A function that a task calls when its last request has ended. It returns the next request, or None."""
        return partial(self.turns.next, handling.task, key_of)

    def ended(self, handling: HandlerTask, request: Taken, *, failed: bool) -> None:
        """Called when a handler has returned, or has `failed` by an exception or a cancellation."""
        if not self._workplaces.by_agent:
            return
        threads = self._left_behind(request, failed)
        if threads is not None:
            key = self.turns.key_of(handling.task)
            self.turns.reserve(key)
            self.turns.release(handling.task)
            threads.add_done_callback(lambda _: self._unreserve(key))

    def _left_behind(self, request: Taken, failed: bool) -> asyncio.Future[object] | None:
        """A future for the end of the handler's functions of `Context.work`; None if none runs. If a handler returns
        normally, functions that a background task of it still awaits do not count."""
        running = self._workplaces.running(self._worker.host.name)
        if not running:
            return None
        ends = [call.ended for call in running if call.owner == request and (failed or call.abandoned)]
        return asyncio.gather(*ends) if ends else None  # pyright: ignore[reportReturnType]

    def _unreserve(self, key: Hashable) -> None:
        self.turns.unreserve(key)
        self._worker.resume()

    def drain(self) -> list[Taken]:
        """Removes and returns all requests that wait for their key."""
        return self.turns.drain()

    def releasing(self) -> Collection[asyncio.Task[None]]:
        """The tasks that a stop has to wait for, because they give locks back."""
        return ()

    def abort(self) -> None:
        """Ends without giving locks back."""


@dataclass(slots=True)
class _AdmittedRequest:
    """A request that was admitted under a lock.

    Attributes:
        held: returns whether the lock is still held.
        over: is done when the request no longer needs the lock.
        started: whether a task has taken the request.
        handling: that task, while the handler runs.
    """

    held: Callable[[], bool]
    over: asyncio.Future[None]
    started: bool = False
    handling: HandlerTask | None = None

    def finish(self, _: object = None) -> None:
        if not self.over.done():
            self.over.set_result(None)


class RealmKeys(NodeKeys):
    """The keys of one behavior, across all nodes that host its agent."""

    def __init__(self, worker: RequestWorker) -> None:
        super().__init__(worker, self._opened)
        host, spec = worker.host, worker.spec
        self._locks: Locks = upward.RealmLocks(
            host.port.bus, host.name, full_name(spec.type), across_sites=spec.key_scope == "realm"
        )
        self._room = asyncio.Semaphore(spec.concurrency + CONTENDED)
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}
        self._admitted: dict[Hashable, _AdmittedRequest] = {}

    async def prepare(self) -> None:
        await self._locks.open()

    def normalize(self, key: object) -> Hashable:
        return self._locks.name_of(key)

    def taker(self, handling: HandlerTask, key_of: KeyOf) -> Callable[[], Taken | None]:
        return partial(self._next, handling, key_of)

    def _next(self, handling: HandlerTask, key_of: KeyOf) -> Taken | None:
        while True:
            if (skipped := self._admitted.get(self.turns.key_of(handling.task))) is not None:
                skipped.finish()  # its handler was not called
            taken = self.turns.next(handling.task, key_of)
            if taken is None:
                return None
            turn = self._admitted.get(self.turns.key_of(handling.task))
            if turn is not None and turn.held():
                turn.started, turn.handling = True, handling
                return taken
            self._reject([taken], "the lock of its key was lost")

    def ended(self, handling: HandlerTask, request: Taken, *, failed: bool) -> None:
        turn = self._admitted.get(self.turns.key_of(handling.task))
        self.turns.release(handling.task)
        if turn is None:  # the node has crashed
            return
        turn.handling = None
        threads = self._left_behind(request, failed)
        if threads is None:
            turn.finish()
        else:
            threads.add_done_callback(turn.finish)

    def drain(self) -> list[Taken]:
        for turn in self._admitted.values():
            if not turn.started:
                turn.finish()
        return super().drain()

    def releasing(self) -> Collection[asyncio.Task[None]]:
        working = {key for key, turn in self._admitted.items() if not turn.over.done()}
        return [task for key, task in self._tasks.items() if key not in working]

    def abort(self) -> None:
        cancel(*self._tasks.values())

    def _opened(self, key: Hashable) -> None:
        def failed(error: BaseException) -> None:
            self._reject(self.turns.drain_line(key), f"the lock of its key is not available: {error_text(error)}")
            self._closed(key)

        name, context = f"{self._worker.host.name}.{self._worker.spec.name}: lock", self._worker.contexts.fresh()
        self._tasks[key] = spawn(
            self._serve(str(key)), name, context=context, expected=AgentBusError, on_failure=failed
        )

    async def _serve(self, key: str) -> None:
        """Admits the requests of one key under its lock, until none waits."""
        host = self._worker.host
        time = host.port.bus.loop.time

        def wanted() -> bool:
            return host.running and self.turns.waits(key)

        while self.turns.waits(key):
            if not host.running:  # during a restart, other nodes may have the lock
                await asyncio.sleep(CHECK_S)
                continue
            async with self._room, self._locks.hold(key, wanted) as held:
                until_s = time() + BATCH_S
                while wanted() and held() and time() < until_s:
                    await self._admit(key, held)
            if wanted() and time() >= until_s:
                await self._locks.let_others_in()
        self._closed(key)

    def _closed(self, key: Hashable) -> None:
        del self._tasks[key]
        self.turns.unreserve(key)

    async def _admit(self, key: str, held: Callable[[], bool]) -> None:
        """Lets one request run. Cancels its handler before another node can take the lock over."""
        loop = self._worker.host.port.bus.loop
        turn = self._admitted[key] = _AdmittedRequest(held, loop.create_future())
        self.turns.admit(key)
        self._worker.resume()
        try:
            while not turn.over.done():
                await asyncio.wait([turn.over], timeout=CHECK_S)
                if turn.handling is not None and not held():
                    self._interrupt(turn.handling)
                    turn.handling = None
                elif not (turn.started or turn.over.done() or self._worker.host.running):
                    self.turns.put_back(key)
                    return
        finally:
            del self._admitted[key]

    def _interrupt(self, handling: HandlerTask) -> None:
        host, name = self._worker.host, self._worker.spec.name
        if handling.inbound is not None:
            host.log.warning("a handler was cancelled because the lock of its key could not be renewed", behavior=name)
            text = (
                f"{host.name}.{name} lost the lock of its key, and may have done part of the work. "
                "Try again only if the request is safe to run twice."
            )
            answer(host, handling.inbound, handling.index, Busy(text))
            handling.stop()

    def _reject(self, requests: list[Taken], why: str) -> None:
        for inbound, index in requests:
            self._worker.reject(inbound, range(index, index + 1), why)
