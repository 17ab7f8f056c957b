"""The mailbox of a durable turn, which consists of subjects of the realm's log.

A signal is a `TurnSignal` event with the topic ``AGENT.METHOD.MAILBOX.TYPE``. The envelope hides it from the
subscribers of its type. A retry of a turn has the same mailbox, and inherits what the failed turn has received.

The journal records what has been received. Each `Context.receive` is a step, and a further entry names the signal that
the step has taken. That entry counts only if the step has returned, so a cancelled `receive` leaves its signal behind.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple, cast

from google.protobuf.message import DecodeError, Message

from .._support._subjects import type_name, type_token
from ..errors import ConfigurationError, NotYetTrusted, SchemaMismatch, Unauthorized
from ..messaging._bus import Bus
from ..messaging._durable._durable_streams import log_spec
from ..messaging._encoding._serialization import full_name
from ..transports._current_reads import read_next
from ..transports._interface import Headers, Job, StoredMessage, StreamLimits
from ._codec import decode_outcome
from ._machine import StepId
from ._replay_state import ReplayState
from ._signal_codec import TurnSignal

RECEIVE = "receive "
"""Starts the name of the step of a `Context.receive`. The full name of the signal's type follows."""
TAKEN = "agentbus: signal of "
"""Starts the name of the entry that holds a `TakenSignal`. The name of its step follows."""
DEADLINE = "agentbus: deadline of "
"""Starts the name of the entry that holds the deadline of a `receive`, in seconds since 1970."""
OPENED = StepId("agentbus: the mailbox was opened", 0)
"""The entry that holds a `MailboxStart`."""


class SignalMailbox(NamedTuple):
    """The address of a turn's signals. `token` is the same for a turn and its retries."""

    agent: str
    method: str
    token: str

    def topic(self, signal_type: str) -> str:
        """Return the topic of the signals with this full type name, or the pattern of all signals for ``*``."""
        return ".".join((*self, type_token(signal_type)))


class MailboxStart(NamedTuple):
    """Where and when the log has stored a turn's first request. Older signals were for an earlier turn with its id.

    `mailbox` holds the parts of the turn's `SignalMailbox`, joined by dots.
    """

    mailbox: str
    sequence: int
    stored_s: float

    def precedes(self, sequence: int, stored_s: float) -> bool:
        """A new log counts from 1 again, and the clock of a new leader may be behind, so either order is enough."""
        return sequence > self.sequence or stored_s > self.stored_s


class TakenSignal(NamedTuple):
    """The signal that a step has received.

    Attributes:
        key: The result of `signal_key`.
        position: A sequence number up to which no signal of this type was left. It is 0 after ``sender=``.
        event: The event of the turn that has read the signal. `position` is valid only for that turn's log.
    """

    key: str
    sender: str
    stored_s: float
    position: int
    event: str


@dataclass(frozen=True, slots=True)
class StoredSignal:
    """A verified signal of the log. `type` is a full type name."""

    mailbox: SignalMailbox
    type: str
    key: str
    sender: str
    sequence: int
    stored_s: float
    envelope: TurnSignal


@dataclass(slots=True)
class _ReadMessage:
    """The part of a `Job` that the decoder needs."""

    subject: str
    body: bytes
    headers: Headers | None
    stored_s: float


def signal_key(signal_type: str, signal_id: str) -> str:
    """Return the string by which a journal recognizes the repetitions of a signal."""
    return sha256(f"{signal_type} {signal_id}".encode("utf-8", "replace")).hexdigest()[:32]


def parse_subject(bus: Bus, subject: str) -> tuple[SignalMailbox, str]:
    """Return the mailbox and the full type name of a subject that matches `SignalMailbox.topic`."""
    agent, method, token, kind = bus.subjects.topic(subject).split(".")
    return SignalMailbox(agent, method, token), type_name(kind)


async def stored_messages(bus: Bus, topic: str, after: int = 0) -> AsyncGenerator[StoredMessage]:
    """Yield the signals of a topic pattern in log order, including all that were stored before the call."""
    log = log_spec(bus.subjects.realm, StreamLimits()).name
    [subject] = bus.subjects.durables(full_name(TurnSignal), topic)
    while True:
        # A stale replica lacks only the newest messages, so only an empty answer needs the slower, confirmed read.
        found = await bus.transport.after(log, subject, after)
        if (found := found or (await read_next(bus.transport, log, [subject], after)).messages[0]) is None:
            return
        yield found
        after = found.sequence


def open_signal(bus: Bus, stored: StoredMessage) -> StoredSignal | None:
    """Verify a message. The result is None if it is no valid signal. Raises `NotYetTrusted`."""
    job = cast("Job", _ReadMessage(stored.subject, stored.body, stored.headers, stored.time_s))
    try:
        inbound = bus.reading.decode_stored(job, full_name(TurnSignal))
        if inbound.foreign or inbound.frame.type != full_name(TurnSignal):
            return None
        envelope = TurnSignal.FromString(inbound.frame.payloads[0])
    except NotYetTrusted:
        raise
    except SchemaMismatch, Unauthorized, DecodeError:
        return None
    frame = inbound.frame
    mailbox, kind = parse_subject(bus, stored.subject)
    key = signal_key(kind, envelope.id or frame.stable_id.hex() or str(frame.message_id(0)))
    return StoredSignal(mailbox, kind, key, frame.source, stored.sequence, stored.time_s, envelope)


def mailbox_start(journal: ReplayState) -> MailboxStart | None:
    """Return None if no process has run the turn yet."""
    outcome = journal.outcomes.get(OPENED)
    return None if outcome is None else MailboxStart(*decode_outcome(outcome, OPENED.name))


def taken_entry(step: StepId) -> StepId:
    """Return the entry that names the signal of a step."""
    return StepId(TAKEN + step.name, step.number)


def taken_signals(journal: ReplayState, key: str = "") -> Iterator[tuple[StepId, TakenSignal]]:
    """Yield the steps that have taken a signal, whether or not they have returned it.

    Args:
        key: A `signal_key`. Entries that do not contain it are skipped without being decoded.
    """
    wanted = key.encode()
    for entry, outcome in journal.outcomes.items():
        if entry.name.startswith(TAKEN) and wanted in outcome:
            yield (
                StepId(entry.name.removeprefix(TAKEN), entry.number),
                TakenSignal(*decode_outcome(outcome, entry.name)),
            )


def has_returned(journal: ReplayState, step: StepId) -> bool:
    """Return whether the handler has the result of a step."""
    return journal.has_finished(step) and step not in journal.failures


def has_received(journal: ReplayState, key: str) -> bool:
    """Return whether a turn has received the signal with this `signal_key`."""
    return any(taken.key == key and has_returned(journal, step) for step, taken in taken_signals(journal, key))


def is_receiving(journal: ReplayState, signal_type: str) -> bool:
    """Return whether a turn has called `receive` for this type, and that call has not ended."""
    calls = journal.calls.get(RECEIVE + signal_type, {}).values()
    return any(not journal.has_finished(call.step) and not journal.is_cancelled(call.step) for call in calls)


def undeclared_signal(method: str, kind: object, declared: Sequence[type[Message]]) -> ConfigurationError:
    """Return the error for a type that a method does not list in ``signals=``."""
    name = getattr(kind, "__name__", repr(kind))
    accepted = f"only the signals {', '.join(each.__name__ for each in declared)}" if declared else "no signals"
    return ConfigurationError(
        f"{name} is not a signal of the method {method!r}, which accepts {accepted}. Use a declared type, or add the "
        "message class to signals= in the method's @rpc."
    )
