"""The record of the calls that the attempts at one piece of work have made. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import NamedTuple

from ...messaging._durable._retry_policy import Attempts

HOOK_PATH = "agentbus: final failure/"
"""The `CallRecord.path` of an `@on_final_failure` hook."""
HOOK_FAILED = "Its @on_final_failure hook has failed too: "
"""Starts `HookProgress.error`."""
HOOK_UNDO = "its @on_final_failure hook"
"""The `CallRecord.undo` of such a hook that has had an effect."""


class Route(NamedTuple):
    """Everything about a call except its content. Only calls with equal routes can repeat each other.

    Attributes:
        verb: The method of the context, such as ``request``, ``publish`` or ``step``.
        name: The type of the message, or the name of the step or the tool.
        to: The receiver, the topic or the team.
        id: The id that the caller has chosen. The content of such a call is not compared.
    """

    verb: str
    name: str
    to: str = ""
    id: str = ""

    def __str__(self) -> str:
        receiver = f" to {self.to!r}" if self.to else ""
        chosen = f" with id={self.id!r}" if self.id else ""
        return f"{self.verb} {self.name}{receiver}{chosen}"


class Period(NamedTuple):
    """The Unix times from the start of an attempt to one of its calls. A value in between is the current time."""

    start_s: float
    end_s: float


class Arguments(NamedTuple):
    """The stored form of a call's plain values. turns.proto describes the fields."""

    digest: bytes
    times: Mapping[int, str]
    function: str
    text: str


class Resolution(Enum):
    """An operator's decision about stopped work."""

    RECORDED = "recorded"
    """The recorded calls stand. A differing call is replaced by the recorded one."""
    NEW = "new"
    """A differing call is new work, and so is all work that was undone."""


@dataclass(slots=True, eq=False)
class RecordedCall:
    """One call, which is recorded before it is made.

    Attributes:
        number: The index in `CallRecord.calls`.
        payload: The result of `recorded_payload`, or nothing if the call has no content to compare.
        has_effect: False once the reply or the error has proved that the call had no effect.
        reply: The serialized reply of a request without an effect, if a retry must get that reply again. For a
            `gather`, it is the result of `encode_gather`.
        refusal: The serialized `Failure` with which the receiver has refused the call, if a retry must get it again.
        is_undone: Whether a call with another chosen id has followed this one while an error was handled.
        resolution: An operator's decision. A retry need not repeat a call that has one.
        receiver: The agent that has received a request, if that is known.
        answered_s: The Unix time of the latest reply, which may have renewed the request's receipt.
        stream, sequence: Where the broker has stored an event, if it has acknowledged that. A retry then skips it.
        declaration, reply_declaration: How the release that has stored `payload` or `reply` declares its type.
        expires_s: The Unix time from which the broker may accept this attempt's event again. It is not stored.
    """

    number: int
    route: Route
    payload: bytes
    period: Period
    has_effect: bool = True
    reply: bytes | None = None
    refusal: bytes | None = None
    is_undone: bool = False
    resolution: Resolution | None = None
    receiver: str = ""
    answered_s: float = 0.0
    stream: str = ""
    sequence: int = 0
    declaration: bytes = b""
    reply_declaration: bytes = b""
    expires_s: float = inf

    @property
    def must_be_repeated(self) -> bool:
        """Whether a retry has to repeat this call before it sends a new message."""
        return self.has_effect and not self.route.id and self.resolution is None

    @property
    def has_digest(self) -> bool:
        """Whether `payload` is a result of `payload_digest`, which cannot be read."""
        return self.payload.startswith(b"\x00")

    @property
    def has_answer(self) -> bool:
        return self.reply is not None or self.refusal is not None


class GatherRecord(NamedTuple):
    """The data that a retry needs from a `gather` to named agents. gather.proto describes the fields.

    Attributes:
        replies: The sender, the payload and the key of each recorded reply.
    """

    replies: Sequence[tuple[str, bytes, bytes]]
    refusals: Mapping[str, bytes]
    order: Sequence[str]
    has_returned: bool


class HookProgress(NamedTuple):
    """How far the `@on_final_failure` hook of failed work has come. calls.proto describes the fields."""

    failure: bytes
    attempts: Attempts
    has_ended: bool = False
    error: str = ""


@dataclass(slots=True, eq=False)
class CallRecord:
    """What all attempts at one handler, step or tool call have done.

    Attributes:
        path: Distinguishes the records of one piece of work. It is empty for the handler itself.
        undo: Describes the call with which an attempt may have undone its work, if there was one.
        generation: Counts how often an operator has declared undone work to be new. It salts the ids and the key.
        hook: Set in the record of a hook, from before its first attempt until the work is listed as failed.
        changed: The calls that have changed since the record was last stored. The store clears it.
    """

    path: str
    calls: list[RecordedCall] = field(default_factory=list[RecordedCall])
    has_read_key: bool = False
    undo: str = ""
    generation: int = 0
    hook: HookProgress | None = None
    changed: set[RecordedCall] = field(default_factory=set[RecordedCall])

    @property
    def has_effect(self) -> bool:
        """Whether an attempt has read the key, or has made a call that may have had an effect."""
        return self.has_read_key or any(call.has_effect for call in self.calls)

    def add(self, route: Route, payload: bytes, period: Period, declaration: bytes = b"") -> RecordedCall:
        """Append a call."""
        call = RecordedCall(len(self.calls), route, payload, period, declaration=declaration)
        self.calls.append(call)
        self.changed.add(call)
        return call

    def resolve(self, resolution: Resolution) -> None:
        """Apply an operator's decision to the calls so far. The rule applies to all later calls as usual."""
        if resolution is Resolution.NEW and (self.undo or any(call.is_undone for call in self.calls)):
            self.generation += 1
            self.has_read_key = False
            self.calls.clear()
            self.changed.clear()
        self.undo = ""
        for call in self.calls:
            call.is_undone = False
            call.resolution = resolution
        self.changed.update(self.calls)

    def forget_unused_answers(self, last_refusal: RecordedCall | None) -> bool:
        """Forget the answers on which no effect depends, so that a retry asks again. Return whether there were any.

        A key can be read early and used later, so it counts as an effect after every answer. The exception is
        `last_refusal`, which is the refusal that has ended the attempt.
        """
        has_forgotten = False
        for call in reversed(self.calls):
            if call.has_answer and self.has_read_key and call is not last_refusal:
                break
            if call.has_answer:
                call.reply = call.refusal = None
                self.changed.add(call)
                has_forgotten = True
            if call.has_effect:
                break
            has_forgotten |= call in self.changed  # The stored record may still list it as an effect.
            self.calls.pop()  # Otherwise, a handler that polls with changing content would fill its record.
            self.changed.discard(call)
        return has_forgotten
