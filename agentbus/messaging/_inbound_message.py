"""Incoming messages: a frame or a foreign message, with its subject and time. Pure but for the shape of headers.

A foreign client sends plain protobuf, or JSON when the header ``Content-Type: application/json`` says so. Errors
go to it, and come from it, in the headers of NATS's service protocol (ADR-32).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Mapping
from hashlib import blake2b
from typing import Any, Literal, Protocol, TypeVar

from .._subjects import type_name as name_of_token
from ..errors import (
    AgentBusError,
    Busy,
    DeadlineExceeded,
    HandlerFailed,
    HopLimitExceeded,
    InvalidBid,
    NoResponders,
    PayloadTooLarge,
    Refused,
    SchemaMismatch,
    Unauthorized,
    revive,
)
from ..transports._interface import Headers, Job, Opened
from ..transports._store_validation import MESSAGE_ID
from ._frames import WHOLE
from ._serialization import MAX_DEADLINE_MS, NO_CAUSE, Cause, Failure, Frame

JSON_CONTENT = "application/json"
SERVICE_ERROR = "Nats-Service-Error"
SERVICE_ERROR_CODE = "Nats-Service-Error-Code"
ERROR_KIND = "Agentbus-Error"
TIMEOUT_MS = "Agentbus-Timeout-Ms"
ANSWER = "Agentbus-Answer"
"""``whole`` asks for one answer, where others would get its parts."""
PART = "Agentbus-Part"
"""The number of a part, in an answer in parts."""
PARTS = "Agentbus-Parts"
"""How many there were, at the end of such an answer."""
BY_CODE: Mapping[str, type[AgentBusError]] = {
    str(kind.code): kind
    for kind in (
        SchemaMismatch,
        Unauthorized,
        Refused,
        PayloadTooLarge,
        Busy,
        NoResponders,
        DeadlineExceeded,
        HopLimitExceeded,
        InvalidBid,
    )
}
"""The errors for the codes of foreign agents. 503 stands for several errors, and is taken for `NoResponders`. Any other
code is a `HandlerFailed`."""

LONGEST_ID = 256
"""Characters of a foreign client's id that travel as the cause of other messages; a digest stands for a longer one."""
V = TypeVar("V")

_TRACE = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
"""A W3C traceparent: version, trace, parent, flags."""

Foreign = Literal["", "protobuf", "json"]


class ContractProgress(Protocol):
    """The contract that a message's handler fulfils. It is notified of its progress. See
    `bidding._contracts.Engagement`."""

    def begin(self, stop: Callable[[], None], *, late: bool) -> bool:
        """The handler is about to run, and `stop` ends it; False: it need not run any more."""
        ...

    def end(self) -> None:
        """The handler has ended, or will never run."""
        ...


class Inbound:
    """Messages of one frame as a node received them.

    Attributes:
        frame: the messages, not parsed.
        subject: the subject on which they came.
        reply: where answers go; empty when none is wanted.
        received_s: the time of arrival, by the event loop.
        foreign: the format of a foreign client; empty for a frame of agentbus.
        job: the durable delivery it came in, if it did.
        engagement: the contract that its handler fulfils, if any.
        opened: the result of the signature check, on a node with a guard.
        weight: bytes that it takes.
    """

    __slots__ = (
        "_caused",
        "_inbox",
        "_read",
        "engagement",
        "foreign",
        "frame",
        "job",
        "opened",
        "received_s",
        "reply",
        "subject",
        "weight",
    )

    def __init__(
        self,
        frame: Frame,
        subject: str,
        reply: str,
        received_s: float,
        foreign: Foreign = "",
        job: Job | None = None,
    ) -> None:
        self.frame = frame
        self.subject = subject
        self.reply = reply
        self.received_s = received_s
        self.foreign: Foreign = foreign
        self.job = job
        self.engagement: ContractProgress | None = None
        self.opened: Opened | None = None
        self.weight = 0
        self._inbox = ""
        self._read: list[Any] | None = None
        self._caused: tuple[int, Cause] | None = None

    @classmethod
    def foreign_of(
        cls, subject: str, body: bytes, reply: str, headers: Headers | None, type_name: str, received_s: float
    ) -> Inbound:
        """A foreign message: one payload, whose type the subject or `type_name` says.

        Raises `SchemaMismatch` for a request whose header of the time limit holds none."""
        kind = type_name or name_of_token(subject.rsplit(".", 1)[-1])
        deadlines_ms = [limit] if reply and headers and (limit := timeout_ms(headers)) else []
        traces = [trace] if headers and _TRACE.fullmatch(trace := header(headers, "traceparent").strip()) else []
        frame = Frame(kind, "", 0, 0, 0, 0, [body], deadlines_ms, traces, [])
        if headers and reply and header(headers, ANSWER).strip().lower() == "whole":
            frame.asking = WHOLE
        inbound = cls(frame, subject, reply, received_s, "json" if is_json(headers) else "protobuf")
        inbound.weight = len(body)
        return inbound

    @property
    def principal(self) -> Hashable:
        """The sender: the key that signed the frame, or the name that it claims if frames are not signed."""
        return self.opened.key if self.opened is not None else self.frame.source

    @property
    def inbox(self) -> str:
        """Where frames of answers go: the asker's inbox, whatever frame the request came in. Found in `reply`, unless
        it was given."""
        if not self._inbox:
            self._inbox = self.reply.rsplit("_", 2)[0]
        return self._inbox

    @property
    def stored_id(self) -> str:
        """The identity of a foreign client's durable event: the id that it gave, or else its number in the stream.
        Empty for live messages."""
        job = self.job
        return "" if job is None else header(job.headers or {}, MESSAGE_ID) or str(job.sequence)

    def caused(self, index: int) -> Cause:
        """The cause of the messages that the handler of the message at `index` sends: the same object each time, so
        that it stands once in a frame."""
        if self._caused is None or self._caused[0] != index:
            frame = self.frame
            before = frame.cause(index) if frame.causes else NO_CAUSE
            own = str(frame.message_id(index)) if frame.source else self._foreign_id()
            trace = frame.traces[index] if frame.traces else ""
            self._caused = index, Cause(own, before.first or own, before.budget, trace)
        return self._caused[1]

    def _foreign_id(self) -> str:
        """Identifies a foreign client's message for those that it causes. A live request is known by its reply subject,
        of which only a digest is passed on. Empty for live events."""
        if self.job is None:
            return _digest(self.reply) if self.reply else ""
        return self.stored_id if len(self.stored_id) <= LONGEST_ID else _digest(self.stored_id)

    def read(self, parse: Callable[[bytes], V]) -> list[V]:
        """The parsed payloads: immutable values, parsed once for all listeners of this node. Listeners that share a
        frame must pass the same `parse`, which must not raise."""
        if self._read is None:
            self._read = [parse(payload) for payload in self.frame.payloads]
        return self._read


Listener = Callable[[Inbound], None]
"""Takes incoming messages. Called from the event loop; must neither block nor raise."""


def _digest(text: str) -> str:
    return blake2b(text.encode("utf-8", "replace"), digest_size=8).hexdigest()


def header(headers: Headers, name: str) -> str:
    """A header's value, its name compared without case; the last of several; empty when it is absent."""
    wanted, found = name.lower(), ""
    for key, value in headers.items():
        if key.lower() == wanted:
            found = value
    return found


def is_json(headers: Headers | None) -> bool:
    """Whether the headers say that a foreign message is JSON."""
    return headers is not None and header(headers, "Content-Type").partition(";")[0].strip().lower() == JSON_CONTENT


def timeout_ms(headers: Headers) -> int:
    """How long a foreign client waits for its answer, in milliseconds; 0 when it does not say. Raises
    `SchemaMismatch`."""
    text = header(headers, TIMEOUT_MS).strip()  # as a NATS server's messages have it already
    if not text:
        return 0
    limit = int(text) if text.isascii() and text.isdecimal() and len(text) <= len(str(MAX_DEADLINE_MS)) else 0
    if not 0 < limit <= MAX_DEADLINE_MS:
        raise SchemaMismatch(
            f"the header {TIMEOUT_MS} is {text[:40]!r}: write a whole number of milliseconds, 1 to {MAX_DEADLINE_MS}"
        )
    return limit


def foreign_headers(failure: Failure, error: BaseException) -> dict[str, str]:
    """The headers that tell a foreign client of an error."""
    code = error.code if isinstance(error, AgentBusError) else HandlerFailed.code
    text = " ".join(failure.text.split()) or failure.kind
    if failure.kind == "HandlerFailed" and failure.error_type:
        text = f"{failure.error_type}: {text}"
    return {SERVICE_ERROR: text[:400], SERVICE_ERROR_CODE: str(code), ERROR_KIND: failure.kind}


def foreign_error(headers: Headers | None, note: str = "") -> AgentBusError | None:
    """The error in a foreign agent's headers, or None. `note` is added to its text."""
    if headers is None:
        return None
    text, code = header(headers, SERVICE_ERROR), header(headers, SERVICE_ERROR_CODE)
    if not (text or code):
        return None
    kind = header(headers, ERROR_KIND)
    if kind:
        return revive(kind, text, "")
    text = f"{text or 'it did not say why'}{note}"
    known = BY_CODE.get(code)
    return known(text) if known else HandlerFailed(text, error_type=f"service error {code}")
