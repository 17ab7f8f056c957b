"""Runs A2A tasks, and stores them so that every process of a gateway can show, follow and cancel them.

An open task is stored without its answer, because the journal of a durable turn has the parts. A journal lasts only an
hour beyond its turn, so the whole task is stored when it ends. The process that sent the request, the task's owner,
usually does that. If the owner is gone, any process does it: when a client asks for the task, or in a periodic sweep.
A process that owns tasks renews a key with a short TTL, by which the others know that it is alive.

The keys start with the gateway's name and ``.tasks``, and continue with ``open.CALLER.AGENT.HASH``,
``ended.CALLER.AGENT.HASH`` or ``owners.EPOCH``. A caller can therefore reach only its own tasks. A task stays in the
bucket in which it was first stored.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from math import inf
from typing import Any, cast

from a2a import types as a2a
from a2a.utils.errors import TaskNotCancelableError, TaskNotFoundError

from .._concurrency._retry import repeat, retry
from .._concurrency._tasks import OwnedTasks, cancel_and_wait, spawn
from .._lowlevel.frames import ON_WAIT
from .._lowlevel.storage import get_confirmed
from ..agents._handler_context import Context
from ..approvals import question_of
from ..conversations import Part
from ..errors import (
    AgentBusError,
    Conflict,
    DeadlineExceeded,
    HandlerFailed,
    PayloadTooLarge,
    TurnCancelled,
    error_text,
)
from ..storage import Bucket, Delete, Entry, Put
from ..storage.turns import TurnInterrupted, TurnNotFound
from ._a2a_task import ENDED, LiveTask, final_status, status_of
from ._calls import Call
from ._clients import Client
from ._endings import Ending

KEEP_S = 86_400
"""Seconds for which an ended task is stored."""
OPEN_S = 8 * 86_400
"""The TTL of an open task. A durable turn takes at most seven days."""
RENEW_S, OWNER_S = 5, 20
"""Seconds after which a process renews its key, and after which the key expires."""
SWEEP_S = 60.0
RETRY_S = 1.0
CLOSE_S = 5.0
"""Seconds that a stopping process has to store the ends of its tasks."""
CUT = "\n[cut here: the answer is too long to be stored]"


def scope_of(owner: str, agent: str) -> str:
    """Return the part of a key that separates the tasks of one caller at one agent from all others."""
    return f"{owner}.{agent}"


def _key_of(scope: str, task_id: str) -> str:
    return f"{scope}.{sha256(task_id.encode()).hexdigest()[:32]}"


def _lost() -> HandlerFailed:
    return HandlerFailed("the gateway stopped during this task, and no result is stored")


class TaskManager:
    """The tasks of one gateway process. Its methods raise the errors of the storage, and A2A's errors.

    Args:
        ctx: The gateway's own context.
        buckets: Returns the buckets that hold tasks. New tasks are stored in the first.
    """

    def __init__(self, ctx: Context, buckets: Callable[[], Awaitable[Sequence[Bucket]]]) -> None:
        self._ctx, self._buckets = ctx, buckets
        self._prefix, self._me = f"{ctx.me}.tasks", str(ctx.epoch)
        self._live: dict[str, tuple[LiveTask, asyncio.Task[None]]] = {}
        self._renewed_at = -inf
        self._closing = False
        self._background = OwnedTasks()
        # Clients see the errors of the storage in their own requests.
        self._spawn(repeat(self._renew_if_busy, AgentBusError, RENEW_S), "renew")
        self._spawn(repeat(self._sweep, AgentBusError, SWEEP_S), "sweep")

    async def aclose(self) -> None:
        """Stop following the turns. Durable turns continue, and the tasks of other turns fail."""
        self._closing = True
        await cancel_and_wait(*self._background)

    def detach_readers(self) -> None:
        """End the open requests for durable tasks, which other gateway processes can follow."""
        for task, _ in self._live.values():
            if task.durable:
                task.detach()

    # -- for clients ---------------------------------------------------------------------------------------------------

    async def start(
        self,
        scope: str,
        head: a2a.Task,
        answer: Call[Part],
        *,
        durable: bool,
        on_stored: Callable[[int], None] | None = None,
        message_keys: Sequence[str] = (),
    ) -> LiveTask:
        """Send the request of `answer`, and return its task once the task is stored. `head` gets the turn's id."""
        await self._renew()
        head.status.CopyFrom(status_of(a2a.TaskState.TASK_STATE_WORKING))
        task = LiveTask(head, durable=durable, owner=self._me, bucket=(await self._buckets())[0])
        task.on_stored, task.message_keys = on_stored, message_keys
        stored: asyncio.Future[AgentBusError | None] = asyncio.get_running_loop().create_future()
        work = self._spawn(self._run(scope, task, answer, stored), "run")
        try:
            await asyncio.wait([stored, work], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            if not durable or not head.id:
                work.cancel()
            raise
        if error := stored.result() if stored.done() else _lost():
            raise error
        return task

    def abandon(self, scope: str, task: LiveTask) -> None:
        """Cancel a turn that is not durable, because its client has left."""
        found = self._live.get(_key_of(scope, task.head.id))
        if found is not None and not task.durable and not found[1].cancelling():
            found[1].cancel()

    def abandon_with(self, client: Client, scope: str, task: LiveTask) -> asyncio.Task[None] | None:
        """Abandon a task when its client loses a right, even if the client is not connected. Return the task's work."""
        if found := self._live.get(_key_of(scope, task.head.id)):
            client.abort_until_done(found[1], lambda: self.abandon(scope, task))
        return found and found[1]

    async def get(self, scope: str, task_id: str) -> a2a.Task:
        found = await self._load(_key_of(scope, task_id))
        return found.snapshot() if isinstance(found, LiveTask) else found

    async def get_all(self, scope: str) -> list[a2a.Task]:
        pattern = f"{self._prefix}.*.{scope}.*"
        entries = [entry for bucket in await self._buckets() for entry in await bucket.entries(pattern)]
        tasks = {task.id: task for task in (a2a.Task.FromString(entry.value) for entry in entries)}
        current = await asyncio.gather(
            *(self.get(scope, task.id) for task in tasks.values() if task.status.state not in ENDED)
        )
        return list((tasks | {task.id: task for task in current}).values())

    async def follow(self, scope: str, task_id: str) -> LiveTask | None:
        """Return a task that gets further updates, or None if it has ended or only another process can follow it."""
        key = _key_of(scope, task_id)
        task = await self._load(key)
        if key not in self._live and isinstance(task, LiveTask) and task.durable and not task.ended:
            self._live[key] = task, self._spawn(self._adopt(key, task), "follow")
        found = self._live.get(key)
        return None if found is None or found[0].ended else found[0]

    async def rejoin(self, scope: str, task_id: str) -> LiveTask | a2a.Task:
        """Return a task that gets further updates, or else wait for the task to end."""
        while (live := await self.follow(scope, task_id)) is None:
            if (task := await self.get(scope, task_id)).status.state in ENDED:
                return task
            await asyncio.sleep(RETRY_S)
        return live

    async def cancel(self, scope: str, task_id: str, sender: Context) -> a2a.Task:
        """Cancel a task in the name of `sender`, and return it."""
        key = _key_of(scope, task_id)
        task = await self._load(key)
        if not isinstance(task, LiveTask):
            raise TaskNotCancelableError(message="the task has ended")
        if task.durable and await self._cancel_turn(task_id, sender):
            followed = await self.follow(scope, task_id)
            ended = await (followed.wait_for(ENDED) if followed else self.get(scope, task_id))
        elif task.owner == self._me:
            if key in self._live and not self._live[key][1].cancelling():
                self._live[key][1].cancel()
            ended = await task.wait_for(ENDED)
            if task.durable:  # The request may have been on its way to the agent.
                await asyncio.sleep(RETRY_S)
                await self._cancel_turn(task_id, sender)
        else:
            raise TaskNotCancelableError(message="the task is not a durable turn, and another gateway process runs it")
        if ended.status.state != a2a.TaskState.TASK_STATE_CANCELED:
            raise TaskNotCancelableError(message="the task has ended")
        return ended

    @staticmethod
    async def _cancel_turn(turn: str, sender: Context) -> bool:
        try:
            await sender.cancel(turn)
        except TurnNotFound:
            return False
        return True

    # -- following turns -----------------------------------------------------------------------------------------------

    async def _run(
        self, scope: str, task: LiveTask, answer: Call[Part], stored: asyncio.Future[AgentBusError | None]
    ) -> None:
        def noted(_: object, approval: str, in_part: bool) -> None:
            if not in_part and not task.parts and not task.ended:  # The request itself needs the approval.
                task.set_approval(approval, question_of(approval))

        async def read() -> AgentBusError | None:
            async with answer:
                task.head.id = task.head.history[0].task_id = answer.id
                key = _key_of(scope, answer.id)
                self._live[key] = task, work
                await self._store_open(key, task)
                stored.set_result(None)
                try:
                    async for part in answer:
                        task.add(part)
                    return None
                except TurnInterrupted:  # No process hosts the agent now, but the turn goes on.
                    missing = None
                except DeadlineExceeded as late:  # After a stalled connection, the turn may run nevertheless.
                    if not task.durable:
                        raise
                    missing = late
            return await self._read_journal(task, missing)

        work = cast("asyncio.Task[None]", asyncio.current_task())
        ON_WAIT.set(noted)
        try:
            error = await read()
        except AgentBusError as raised:
            error = raised
            if not stored.done():
                stored.set_result(raised)
        except asyncio.CancelledError:
            if self._closing and task.durable:
                raise
            error = _lost() if self._closing else TurnCancelled()
        except Exception as raised:
            error = self._failed(raised)
        if task.head.id:  # Otherwise nothing was sent.
            await self._end(_key_of(scope, task.head.id), task, answer.ending(error))

    async def _adopt(self, key: str, task: LiveTask) -> None:
        try:
            error = await self._read_journal(task)
        except PayloadTooLarge as raised:
            error = raised
        except Exception as raised:
            error = self._failed(raised)
        await self._end(key, task, Ending(error, started=True))

    def _failed(self, error: Exception) -> HandlerFailed:
        """Log an unexpected error, and return the error that ends the task for its clients."""
        self._ctx.log.error("an A2A task cannot be followed", exc_info=error)
        return HandlerFailed("the gateway has failed during this task. Check the gateway's log")

    async def _read_journal(self, task: LiveTask, missing: AgentBusError | None = None) -> AgentBusError | None:
        """Add the remaining parts of a durable turn, through outages of the broker. Return the turn's error.

        If the turn has no journal, the error is `missing`.
        """
        while True:
            with suppress(AgentBusError):  # The state of the turn shows whether the error was its own.
                async with self._ctx.follow(task.head.id, Part, after=task.parts) as rest:
                    async for part in rest:
                        task.add(part)
                return None
            try:
                ended, error = await self._catch_up(task, missing)
            except PayloadTooLarge:
                raise
            except AgentBusError:
                ended, error = False, None
            if ended:
                return error
            await asyncio.sleep(RETRY_S)

    async def _catch_up(
        self, task: LiveTask, missing: AgentBusError | None = None
    ) -> tuple[bool, AgentBusError | None]:
        """Add the parts that are in the journal. Return whether the turn has ended, and its error."""
        if task.durable:
            with suppress(TurnNotFound):
                state = await self._ctx.turn_state(task.head.id, Part)
                for part in state.parts[task.parts :]:
                    task.add(part)
                assert state.error is None or isinstance(state.error, AgentBusError)
                return state.status not in ("waiting", "running"), state.error
        owned = task.owner != self._me and await self._is_alive(task)
        return not owned, missing or _lost()

    # -- storage -------------------------------------------------------------------------------------------------------

    async def _load(self, key: str) -> LiveTask | a2a.Task:
        """Return an open task with its current parts, or an ended task."""
        if key in self._live:
            return self._live[key][0]
        for bucket in await self._buckets():
            if entry := await bucket.get(f"{self._prefix}.ended.{key}"):  # The end of a task never changes.
                return a2a.Task.FromString(entry.value)
            if entry := await self._find(bucket, f"open.{key}"):
                task = _decode_open(entry.value, bucket)
                ended, error = await self._catch_up(task)
                if not ended:
                    return task
                await self._store_ended(key, task, final_status(Ending(error, started=True)))
            if entry := await self._find(bucket, f"ended.{key}"):
                return a2a.Task.FromString(entry.value)
        raise TaskNotFoundError

    async def _find(self, bucket: Bucket, key: str) -> Entry | None:
        """Read one of this gateway's keys. Only a confirmed read proves that a key is absent."""
        key = f"{self._prefix}.{key}"
        return await bucket.get(key) or await get_confirmed(bucket, key)

    async def _store_open(self, key: str, task: LiveTask) -> None:
        record, bucket = task.snapshot(), task.bucket
        record.metadata.update({"durable": task.durable, "owner": task.owner, "messages": " ".join(task.message_keys)})
        await bucket.put(f"{self._prefix}.open.{key}", _encode(record, bucket.max_value), ttl_s=OPEN_S)
        await asyncio.gather(*(bucket.put(each, record.id.encode(), ttl_s=OPEN_S) for each in task.message_keys))

    async def _store_ended(self, key: str, task: LiveTask, status: a2a.TaskStatus, *, started: bool = True) -> None:
        record, bucket = task.snapshot(), task.bucket
        record.status.CopyFrom(status)
        if status.HasField("message"):
            record.status.message.task_id, record.status.message.context_id = record.id, record.context_id
        ended = Put(f"{self._prefix}.ended.{key}", _encode(record, bucket.max_value), expected=0, ttl_s=KEEP_S)
        if task.on_stored is not None:
            task.on_stored(len(ended.value))
            task.on_stored = None  # A retry is not charged again.
        messages = [
            Put(each, record.id.encode(), ttl_s=KEEP_S) if started else Delete(each, ttl_s=OWNER_S)
            for each in task.message_keys
        ]
        with suppress(Conflict):  # Another process was first.
            await bucket.commit([ended, *messages, Delete(f"{self._prefix}.open.{key}", ttl_s=OWNER_S)])

    async def _end(self, key: str, task: LiveTask, ending: Ending) -> None:
        """Store the end of a task, and only then notify its readers. A cancellation does not interrupt this.

        During an outage, the readers are notified after the first attempt. The task stays in memory until it is
        stored, because it would otherwise count as lost.
        """

        async def store() -> None:
            status = final_status(ending)
            attempt = partial(self._store_ended, key, task, status, started=ending.started)

            def notify(_: object = None) -> None:
                if not task.ended:
                    task.set_status(status)

            try:
                await retry(attempt, AgentBusError, RETRY_S, timeout_s=KEEP_S, on_retry=notify)
            except AgentBusError as failure:
                self._ctx.log.warning(
                    "the end of an A2A task was not stored", task=task.head.id, error=error_text(failure)
                )
            finally:
                self._live.pop(key, None)
                notify()

        storing = spawn(store(), f"{self._ctx.me}: A2A end")
        while not storing.done():
            with suppress(asyncio.CancelledError):
                if not (await asyncio.wait([storing], timeout=CLOSE_S if self._closing else None))[0]:
                    storing.cancel()

    async def _is_alive(self, task: LiveTask) -> bool:
        """Whether the process that owns a task is alive."""
        return await self._find(task.bucket, f"owners.{task.owner}") is not None

    async def _renew(self) -> None:
        if self._ctx.now() - self._renewed_at >= RENEW_S:
            await (await self._buckets())[0].put(f"{self._prefix}.owners.{self._me}", b"alive", ttl_s=OWNER_S)
            self._renewed_at = self._ctx.now()

    async def _renew_if_busy(self) -> None:
        if self._live:
            await self._renew()

    async def _sweep(self) -> None:
        """Store the end of each task that no process follows, before its journal is removed."""
        for bucket in await self._buckets():
            for entry in await bucket.entries(f"{self._prefix}.open.>"):
                task = _decode_open(entry.value, bucket)
                if task.owner == self._me or not await self._is_alive(task):
                    with suppress(AgentBusError, TaskNotFoundError):
                        await self._load(entry.key.removeprefix(f"{self._prefix}.open."))

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        return self._background.spawn(work, f"{self._ctx.me}: A2A {name}")


def _decode_open(value: bytes, bucket: Bucket) -> LiveTask:
    head = a2a.Task.FromString(value)
    durable, owner = head.metadata.fields["durable"].bool_value, head.metadata.fields["owner"].string_value
    task = LiveTask(head, durable=durable, owner=owner, bucket=bucket)
    task.message_keys = head.metadata.fields["messages"].string_value.split()
    head.ClearField("metadata")
    return task


def _encode(task: a2a.Task, max_bytes: int) -> bytes:
    """Encode a task in at most `max_bytes`. The question is left out first, and then the end of the answer."""
    if task.ByteSize() > max_bytes:
        task.ClearField("history")
    if (excess := task.ByteSize() - max_bytes) > 0 and task.artifacts:
        part = task.artifacts[0].parts[0]
        part.text = part.text.encode()[: -excess - len(CUT)].decode(errors="ignore") + CUT
    return task.SerializeToString()
