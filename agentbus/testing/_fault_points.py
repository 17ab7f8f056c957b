"""Detects the points at which a fault can interrupt a node.

A point has a name that is the same in each run and each process:

* ``await Biller.bill+3 Bank.charge+1``: A task has begun to wait in the application's code. The name lists the calls,
  each with its line relative to the start of the function, so that edits elsewhere in the file do not change it.
* ``return Biller.bill``: A task has left the application's code, after it has waited there.
* ``receive shop.Order``: The node has received a message. This point covers the handlers that never wait.
* ``write STREAM``: The broker has stored a write, and has not acknowledged it yet.
"""

from __future__ import annotations

import linecache
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any

from .._concurrency._await_chains import module_of, suspended_frames
from ._simulated_process import ProcessState
from ._simulation_event_log import Event
from ._virtual_time import NumberedTask

LIBRARIES = sys.stdlib_module_names | {"agentbus"}
_TYPE_TOKEN = {"ev": 2, "any": 2, "all": 2, "call": 2, "log": 2, "to": 3}
"""The position of the message type in a subject, by the subject's second token. See docs/wire.md."""


def is_in_code(point: str) -> bool:
    """Return whether a point is in the application's code, and not in its traffic."""
    return point.startswith(("await ", "return "))


def describe_point(node: str, point: str, frames: Sequence[FrameType]) -> list[str]:
    """Return the report lines that describe the point which a node has just reached."""
    verb, _, rest = point.partition(" ")
    match verb:
        case "await":
            return [f"while {_function(frame)} waits at {_source(frame)}" for frame in frames]
        case "return":
            return [f"after {rest} has ended, and before {node} has sent the outcome"]
        case "receive":
            return [f"after {node} has received {rest or 'a message'}, and before it has sent anything"]
        case _:
            return [f"after a write of {node} to {rest} is stored, and before it is acknowledged"]


@dataclass(frozen=True, slots=True)
class PointVisit:
    """A node has reached a point. An ``await`` point also has the application's frames, and the task that waits."""

    node: str
    point: str
    frames: Sequence[FrameType] = ()
    task: NumberedTask[Any] | None = None


class PointDetector:
    """Calls `reached` whenever a node passes a point."""

    def __init__(self, reached: Callable[[PointVisit], None]) -> None:
        self._reached = reached
        self._waiting_in: dict[int, str] = {}  # the outermost function of the application, by the task's number

    def on_step(self, task: NumberedTask[Any]) -> None:
        """Inspect a task that has just run."""
        if task.process is None or task.process.state is not ProcessState.RUNNING:
            return
        frames = [each for each in suspended_frames(task) if module_of(each).partition(".")[0] not in LIBRARIES]
        if frames:
            self._waiting_in[task.number] = _function(frames[0])
            calls = (f"{_function(each)}+{each.f_lineno - each.f_code.co_firstlineno}" for each in frames)
            self._reached(PointVisit(task.process.name, f"await {' '.join(calls)}", frames, task))
        elif function := self._waiting_in.pop(task.number, None):
            self._reached(PointVisit(task.process.name, f"return {function}"))

    def on_event(self, event: Event) -> None:
        """Inspect an event of the broker."""
        if event.kind == "store":
            self._reached(PointVisit(event.source, f"write {event.target}"))
        elif event.kind in ("deliver", "job", "follow"):
            self._reached(PointVisit(event.target, f"receive {_application_type(event.subject)}".strip()))


def _application_type(subject: str) -> str:
    """Return the message type that a subject names, or an empty string for replies and agentbus's own messages."""
    tokens = subject.split(".")
    position = _TYPE_TOKEN.get(tokens[1]) if len(tokens) > 1 else None
    if position is None or position >= len(tokens) or tokens[position].startswith("agentbus-"):
        return ""
    return tokens[position].replace("-", ".")


def _function(frame: FrameType) -> str:
    return frame.f_code.co_qualname.rpartition("<locals>.")[2]


def _source(frame: FrameType) -> str:
    file, line = frame.f_code.co_filename, frame.f_lineno
    return f"{Path(file).name}:{line}: {linecache.getline(file, line).strip()}".removesuffix(": ")
