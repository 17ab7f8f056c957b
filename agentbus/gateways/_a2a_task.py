"""A turn as an A2A task in memory: the parts of the turn become the task's artifact and its changes of status."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Callable, Sequence
from copy import copy
from typing import Any
from uuid import uuid4

from a2a import types as a2a
from google.protobuf.json_format import MessageToDict

from ..conversations import Part
from ..errors import PayloadTooLarge
from ..storage import Bucket
from ._draining import interrupted
from ._endings import Ending

ARTIFACT = "answer"
MAX_BYTES = 32 << 20
"""The memory that the updates of one task may take."""
UPDATE_BYTES = 64
"""The estimated size of an update without its text."""
ENDED = frozenset(
    {
        a2a.TaskState.TASK_STATE_COMPLETED,
        a2a.TaskState.TASK_STATE_FAILED,
        a2a.TaskState.TASK_STATE_CANCELED,
        a2a.TaskState.TASK_STATE_REJECTED,
    }
)

TaskEvent = a2a.Task | a2a.TaskStatusUpdateEvent | a2a.TaskArtifactUpdateEvent


def text_of_part(part: a2a.Part) -> str:
    """Return the text of a part, its data as JSON, or a note in place of a file."""
    if part.HasField("data"):
        return json.dumps(_with_integers(MessageToDict(part.data)), ensure_ascii=False, sort_keys=True)
    if part.WhichOneof("content") in ("raw", "url"):
        return f"[file: {part.url or part.filename or part.media_type}]"
    return part.text


def _with_integers(value: Any) -> Any:
    """Protobuf stores every JSON number as a float. Above 2**53, a float may differ from the integer that was sent."""
    if type(value) is dict:
        return {key: _with_integers(each) for key, each in value.items()}  # pyright: ignore
    if type(value) is list:
        return list(map(_with_integers, value))  # pyright: ignore[reportUnknownArgumentType]
    return int(value) if type(value) is float and value.is_integer() and abs(value) < 2**53 else value


def status_of(state: a2a.TaskState, text: str = "", **metadata: str) -> a2a.TaskStatus:
    status = a2a.TaskStatus(state=state)
    status.timestamp.GetCurrentTime()
    if text:
        part = a2a.Part(text=text.encode(errors="replace").decode())
        status.message.CopyFrom(a2a.Message(message_id=uuid4().hex, role=a2a.Role.ROLE_AGENT, parts=[part]))
    if metadata:
        status.message.metadata.update(metadata)
    return status


def final_status(ending: Ending) -> a2a.TaskStatus:
    if ending.a2a_state in (a2a.TaskState.TASK_STATE_COMPLETED, a2a.TaskState.TASK_STATE_CANCELED):
        return status_of(ending.a2a_state)
    return status_of(ending.a2a_state, ending.message, **ending.a2a_metadata)


class LiveTask:
    """A task that has not ended, or has just ended. Any number of clients can read its events, each at its own pace.

    Attributes:
        head: The task with its current status, but without the artifact.
        durable: Whether the turn is durable.
        owner: The gateway process that sent the request.
        parts: How many parts of the turn have been added.
        bucket: The bucket that stores the task.
        on_stored: Receives the size of the ended task when this process stores it.
        message_keys: The keys under which a repeated message finds the id of this task.
    """

    def __init__(self, head: a2a.Task, *, durable: bool, owner: str, bucket: Bucket) -> None:
        self.bucket = bucket
        self.on_stored: Callable[[int], None] | None = None
        self.message_keys: Sequence[str] = ()
        self.head, self.durable, self.owner = head, durable, owner
        self.parts = 0
        self._first_status = copy(head.status)
        self._updates: list[str | a2a.TaskStatus] = []
        self._size = 0
        self._detached = False
        self._output: str | None = None
        self._changed = asyncio.Event()

    @property
    def ended(self) -> bool:
        return self.head.status.state in ENDED

    def add(self, part: Part) -> None:
        """Add the next part of the turn. Raises `PayloadTooLarge`."""
        self.parts += 1
        self._size += part.ByteSize() + UPDATE_BYTES
        if self._size > MAX_BYTES:
            raise PayloadTooLarge(f"the answer has more than {MAX_BYTES >> 20} MiB. Ask for less in one task")
        if part.tool:
            self.set_status(status_of(a2a.TaskState.TASK_STATE_WORKING, f"Calls {part.tool}.", tool=part.tool))
        elif part.status:
            self.set_status(status_of(a2a.TaskState.TASK_STATE_WORKING, part.status))
        elif not part.waits_for:
            self.set_approval("")
        if part.text:
            self._publish(part.text)
        if part.HasField("output"):
            self._output = part.output
        if part.waits_for:
            self.set_approval(part.waits_for, part.question_id)

    def set_approval(self, approval: str, question_id: str = "") -> None:
        """Report the approval that the turn waits for. An empty name ends the wait."""
        if approval:
            text = f"Waits for a person to give the approval {approval}. The id of the question is {question_id}."
            state = a2a.TaskState.TASK_STATE_AUTH_REQUIRED
            self.set_status(status_of(state, text, approval=approval, questionId=question_id))
        elif self.head.status.state != a2a.TaskState.TASK_STATE_WORKING:
            self.set_status(status_of(a2a.TaskState.TASK_STATE_WORKING))

    def set_status(self, status: a2a.TaskStatus) -> None:
        if status.HasField("message"):
            status.message.task_id, status.message.context_id = self.head.id, self.head.context_id
        self.head.status.CopyFrom(status)
        self._publish(status)

    def snapshot(self) -> a2a.Task:
        """Return the task as it is now, with the final output or else the text so far as its artifact."""
        task = a2a.Task()
        task.CopyFrom(self.head)
        streamed = (update for update in self._updates if isinstance(update, str))
        if text := "".join(streamed) if self._output is None else self._output:
            task.artifacts.add(artifact_id=ARTIFACT, parts=[a2a.Part(text=text)])
        return task

    async def events(self, *, from_start: bool = False) -> AsyncGenerator[TaskEvent]:
        """Yield the task as it is now or as it started, and then each update until the task has ended."""
        task, position = self.snapshot(), 0 if from_start else len(self._updates)
        if from_start:
            task.ClearField("artifacts")
            task.status.CopyFrom(self._first_status)
        task_id, context_id, append = task.id, task.context_id, bool(task.artifacts)
        yield task
        while position < len(self._updates) or not self.ended:
            if position == len(self._updates):
                await self._next_change()
            update = self._updates[position]
            position += 1
            if isinstance(update, str):
                artifact = a2a.Artifact(artifact_id=ARTIFACT, parts=[a2a.Part(text=update)])
                yield a2a.TaskArtifactUpdateEvent(
                    task_id=task_id, context_id=context_id, artifact=artifact, append=append
                )
                append = True
            else:
                yield a2a.TaskStatusUpdateEvent(task_id=task_id, context_id=context_id, status=update)

    async def wait_for(self, states: frozenset[a2a.TaskState]) -> a2a.Task:
        """Return the task as soon as it is in one of these states."""
        while self.head.status.state not in states:
            await self._next_change()
        return self.snapshot()

    def detach(self) -> None:
        """Fail the task's readers, because this process stops. The task itself continues."""
        self._detached = True
        self._changed.set()

    async def _next_change(self) -> None:
        count = len(self._updates)
        if not self._detached:
            await self._changed.wait()
        if len(self._updates) == count:
            raise interrupted(f". The task {self.head.id} continues. Read it with GetTask or SubscribeToTask")

    def _publish(self, update: str | a2a.TaskStatus) -> None:
        self._updates.append(update)
        self._changed.set()  # This wakes all current readers, even though the flag is cleared again.
        self._changed.clear()
