"""Converts the events of a task at an external A2A server into the chunks of a reply. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby

from a2a import types as a2a

from ..conversations import Part
from ..errors import HandlerFailed, Refused, TurnCancelled
from ._a2a_task import ENDED, text_of_part


class RemoteTask:
    """The state of one task. A snapshot of the task repeats text, which is not passed on twice.

    Attributes:
        answer: The text of all chunks so far.
    """

    def __init__(self) -> None:
        self.id = self.context_id = self.answer = ""
        self._status = a2a.TaskStatus()
        self._texts: dict[str, list[str]] = {}  # by the id of the artifact
        self._progress: list[str] = []
        self._ends_with_status = False

    @property
    def state(self) -> a2a.TaskState:
        return self._status.state

    @property
    def needs_input(self) -> bool:
        return self.state == a2a.TaskState.TASK_STATE_INPUT_REQUIRED

    @property
    def settled(self) -> bool:
        """Whether the task will not continue by itself."""
        return self.state in ENDED or self.needs_input

    def read(self, event: a2a.StreamResponse) -> Iterator[Part]:
        for part in self._read(event):
            self.answer += part.text
            yield part

    def raise_failure(self) -> None:
        text = _text_of_parts(self._status.message.parts) or "the A2A server gave no reason"
        if self.state == a2a.TaskState.TASK_STATE_FAILED:
            raise HandlerFailed(text, error_type="TaskFailed")
        if self.state == a2a.TaskState.TASK_STATE_REJECTED:
            raise Refused(text)
        if self.state == a2a.TaskState.TASK_STATE_CANCELED:
            raise TurnCancelled(f"the task was cancelled at the A2A server: {text}")

    def _read(self, event: a2a.StreamResponse) -> Iterator[Part]:
        if event.HasField("message"):
            self.context_id = event.message.context_id or self.context_id
            self._status = a2a.TaskStatus(state=a2a.TaskState.TASK_STATE_COMPLETED)
            yield Part(text=_text_of_parts(event.message.parts))
        elif event.HasField("task"):
            self.id, self.context_id = event.task.id, event.task.context_id
            for artifact in event.task.artifacts:
                yield from self._read_artifact(artifact, append=False)
            yield from self._read_status(event.task.status)
        elif event.HasField("status_update"):
            self.id, self.context_id = event.status_update.task_id, event.status_update.context_id
            yield from self._read_status(event.status_update.status)
        elif event.HasField("artifact_update"):
            self.id, self.context_id = event.artifact_update.task_id, event.artifact_update.context_id
            yield from self._read_artifact(event.artifact_update.artifact, append=event.artifact_update.append)

    def _read_artifact(self, artifact: a2a.Artifact, *, append: bool) -> Iterator[Part]:
        starts = artifact.artifact_id not in self._texts or self._ends_with_status
        before, text = self._texts.setdefault(artifact.artifact_id, []), _text_of_parts(artifact.parts)
        new = text if append else text.removeprefix("".join(before))
        if not append:
            before.clear()
        before.append(text)
        if new:
            self._ends_with_status = False
            yield Part(text=self._on_new_line(new) if starts else new)

    def _read_status(self, status: a2a.TaskStatus) -> Iterator[Part]:
        before, self._status = self._status, status
        if (status.state, status.message) == (before.state, before.message):
            return
        text = _text_of_parts(status.message.parts)
        if status.state == a2a.TaskState.TASK_STATE_AUTH_REQUIRED:
            self._ends_with_status = self._ends_with_status or bool(text)
            yield Part(text=self._on_new_line(text), waits_for="authorization")
        elif self.needs_input or status.state == a2a.TaskState.TASK_STATE_COMPLETED:
            if not (text or self._texts):  # Some agents send their whole answer as messages about their progress.
                text = "\n".join(self._progress)
            if text and text.strip() not in ("".join(each).strip() for each in self._texts.values()):
                yield Part(text=self._on_new_line(text))
        elif text and status.state not in ENDED:
            self._progress.append(text)
            yield Part(status=text)

    def _on_new_line(self, text: str) -> str:
        return f"\n{text}" if text and self.answer else text


def _text_of_parts(parts: Iterable[a2a.Part]) -> str:
    """Join neighbouring text parts, and give data and files their own lines."""
    groups = groupby(parts, lambda part: part.HasField("text"))
    return "\n".join(("" if is_text else "\n").join(map(_text_of_part, group)) for is_text, group in groups)


def _text_of_part(part: a2a.Part) -> str:
    if part.HasField("raw"):
        return f"[file left out: {', '.join(filter(None, (part.filename, part.media_type, f'{len(part.raw)} bytes')))}]"
    return text_of_part(part)
