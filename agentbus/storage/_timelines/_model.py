"""What happened to one turn or to one key of an entity."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Literal

from google.protobuf.message import Message

from ..._text._secret_masking import mask_credentials


@dataclass(frozen=True, slots=True, kw_only=True)
class TimelineEntry:
    """One line of a `Timeline`. All times are in seconds since 1970, and empty fields do not apply to the entry.

    A turn has these kinds of entries, with their statuses in brackets:

    * ``request`` (``stored``, ``retried``, ``accepted``): The request was stored. If the log has dropped a submitted
      request, the entry shows when a host accepted it. A retry's entries follow the failed turn's entries.
    * ``run`` (``started``, ``resumed``): A node has started or replayed the handler.
    * ``step`` (``running``, ``done``, ``failed``, ``cancelled``): A step, a request, a job or a durable event.
    * ``attempt`` (``failed``): A call has failed because of an outage, and is tried again.
    * ``sleep`` (``waiting``, ``done``): A call of `Context.sleep`.
    * ``wait`` (``waiting``, ``done``, ``failed``, ``cancelled``): A call of `Context.receive`.
    * ``signal`` (``received``, ``unread``): A signal was stored.
    * ``hook`` (``running``, ``done``, ``failed``): The `on_final_failure` hook.
    * ``end`` (``completed``, ``failed``, ``cancelled``): The turn has ended.

    A step, a sleep or a wait that was open at the turn's end is ``unfinished``. If the journal of a failed turn is
    gone, its retry shows the earlier steps as ``inherited``. A key has these kinds of entries:

    * ``event`` (``waiting``, ``failed``, or else ``stored``): An event that is still in the log.
    * ``attempt`` (``failed``): The event or the reminder that blocks the key has failed.
    * ``failure`` (``dead letter`` and its number): An event or a reminder has become a dead letter.
    * ``reminder`` (``pending``, ``repeating``): A reminder is set.

    Attributes:
        time_s: When it began, by the broker's clock. For a reminder, it is the due time.
        kind: One of the kinds above.
        name: The name of the step, the method or the reminder, or the type of the message.
        status: One of the statuses of its kind.
        ended_s: When a step, a sleep, a wait or a hook ended.
        due_s: When a sleep or a wait is due to end, or when the next attempt is due.
        node: The node that ran the handler or the step, or the sender of a message.
        attempts: The failed attempts so far.
        winners: The agents that have completed the jobs of a step, except for streamed jobs.
        error: The error's type and the start of its message.
        value: A message, or the result of a step if results were requested. A message of an unknown type is `bytes`.
    """

    time_s: float
    kind: Literal[
        "request", "run", "step", "attempt", "sleep", "wait", "signal", "hook", "end", "event", "reminder", "failure"
    ]
    name: str = ""
    status: str = ""
    ended_s: float | None = None
    due_s: float | None = None
    node: str = ""
    attempts: int = 0
    winners: tuple[str, ...] = ()
    error: str = ""
    value: Any = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "error", mask_credentials(self.error))


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """What happened to a durable turn or to a key of an entity. See `TurnHandle.timeline` and `read_timeline`.

    Example:
        for entry in (await turn.timeline()).entries:
            print(entry.kind, entry.name, entry.status, entry.error)

    Attributes:
        id: The turn's own id, or the key.
        method: The turn's method. It is empty for a key.
        status: For a turn, as in `TurnState`. For a key, ``idle``, ``busy``, ``retrying`` or ``absent``.
        activity: For a running turn, ``parked`` while it waits, for example for a signal, and ``retrying`` during an
            outage. Otherwise, it is empty.
        error: The error that has ended the turn, or that it is waiting out.
        input: The turn's request, while it is stored. A message of an unknown type is `bytes`.
        state: The key's committed state, in the same form.
        entries: The oldest entry is first.
        gaps: One sentence for each part of the history that could not be read.
    """

    agent: str
    id: str
    method: str = ""
    status: str
    activity: str = ""
    error: str = ""
    input: Message | bytes | None = None
    state: Message | bytes | None = None
    entries: tuple[TimelineEntry, ...] = ()
    gaps: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        object.__setattr__(self, "error", mask_credentials(self.error))


def redacted(timeline: Timeline) -> Timeline:
    """Return a timeline for a reader outside the realm. It has no messages or results, and only the types of errors."""
    entries = tuple(replace(each, value=None, error=_error_type(each.error)) for each in timeline.entries)
    return replace(timeline, input=None, state=None, error=_error_type(timeline.error), entries=entries)


def _error_type(error: str) -> str:
    name = error.partition(":")[0]
    return name if name.isidentifier() or not error else "Error"
