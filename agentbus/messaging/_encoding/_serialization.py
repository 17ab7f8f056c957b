"""Converts messages and errors to and from bytes and JSON. Does no I/O.

Messages travel in frames, and this module re-exports the names of `_frames`. A message without a frame is called
*foreign*. It is a single protobuf message, either binary or in protobuf's JSON mapping.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import cast

from google.protobuf import json_format
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import DecodeError, EncodeError, Message

from ..._support._error_attributes import is_marked
from ..._support._failure_classification import FATAL, REMOTE_REFUSAL, UNRECOGNIZED, FailureKind, classify, is_fatal
from ..._support._repeatable_errors import HANDLER_STARTED
from ..._support._retry_after import RetryAfter, retry_after_of
from ..._support._unknown_outcomes import INCONCLUSIVE, UNKNOWN_OUTCOME, has_unknown_outcome, is_inconclusive
from ..._text._strings import clip
from ...errors import (
    FINER,
    TRAVELLING,
    AgentBusError,
    Busy,
    DefinitionError,
    HandlerFailed,
    SchemaMismatch,
    TurnCancelled,
    error_text,
    revive,
)
from ...wire.v1.durable_pb2 import ReturnedEvent
from ...wire.v1.failure_pb2 import AgentFailed, Failure
from ...wire.v1.frame_pb2 import Credit, LastPart, Left, Pace, Signs, StandbyQuery
from ...wire.v1.large_pb2 import LargeMessage
from ...wire.v1.users_pb2 import RenewUser, SignedUserStatement, UserStatement
from ._causes._model import CAUSE_BYTES, NO_CAUSE, Cause, cause_bytes, sender_of, traceparent
from ._frames import (
    EPOCH_CHANCE_BITS,
    MAX_DEADLINE_MS,
    MAX_FRAME_HOPS,
    MAX_FRAME_MESSAGES,
    MAX_NUMBER,
    PLAIN,
    SEALED,
    Frame,
    MessageId,
    RequestOptions,
    decode_frame,
    encode_frame,
)
from ._json_validation import check_names, parse_with_loose_times

__all__ = [
    "CAUSE_BYTES",
    "EPOCH_CHANCE_BITS",
    "FAILURE_TYPE",
    "LARGE_TYPE",
    "MAX_DEADLINE_MS",
    "MAX_FRAME_HOPS",
    "MAX_FRAME_MESSAGES",
    "MAX_NUMBER",
    "NO_CAUSE",
    "PLAIN",
    "SEALED",
    "AgentFailed",
    "Cause",
    "Credit",
    "Failure",
    "Frame",
    "LargeMessage",
    "LastPart",
    "Left",
    "MessageId",
    "Pace",
    "RequestOptions",
    "ReturnedEvent",
    "RenewUser",
    "SignedUserStatement",
    "Signs",
    "StandbyQuery",
    "UserStatement",
    "as_error",
    "cause_bytes",
    "clip",
    "decode_frame",
    "encode_frame",
    "full_name",
    "instead",
    "is_message_type",
    "parse_json",
    "sender_of",
    "to_failure",
    "to_json",
    "traceparent",
]

FAILURE_TYPE: str = Failure.DESCRIPTOR.full_name
LARGE_TYPE: str = LargeMessage.DESCRIPTOR.full_name
_WRAPPERS = {str: "StringValue", bytes: "BytesValue", bool: "BoolValue", int: "Int64Value", float: "DoubleValue"}
"""The google.protobuf wrapper message for each Python scalar type."""


def is_message_type(kind: object) -> bool:
    """Whether `kind` is a generated protobuf message class."""
    return isinstance(kind, type) and issubclass(kind, Message) and hasattr(kind, "DESCRIPTOR")


def full_name(kind: type[Message] | Message) -> str:
    """Return the full protobuf name, such as ``examples.climate.v1.Reading``.

    Raises:
        DefinitionError: `kind` is neither a message nor a message class.
    """
    try:
        return kind.DESCRIPTOR.full_name
    except AttributeError:
        raise DefinitionError(f"{kind!r} is not a protobuf message: {instead(kind)}") from None


def instead(given: object) -> str:
    """Return advice on what to write in place of a value that is not a message or a message class."""
    kind = given if isinstance(given, type) else type(given)
    if is_message_type(kind):
        return f"write {kind.__name__}(...)"
    declare = 'declare one, as `class Ask(Message, package="app"): text: str`, where Message is agentbus.Message'
    if kind in _WRAPPERS:
        value = "" if given is kind else f"(value={clip(repr(given), 80)})"
        return f"write google.protobuf.wrappers_pb2.{_WRAPPERS[kind]}{value}, or {declare}"
    return f"{declare}, or generate one from a .proto file (`agentbus proto FOLDER`)"


STANDBY_TYPE: str = StandbyQuery.DESCRIPTOR.full_name


class Rejected(Busy):
    """A request was refused before its handler started. The caller receives a plain `Busy`."""


class NotStarted(Rejected):
    """A copy returned a request unhandled, as in a stop. The caller gets `Busy` if no other copy accepts it."""


class Returned(Rejected):
    """A request of a shared frame had to wait for a handler. The caller's node sends it again; see `_frame_sharing`."""


def is_returned(failure: bytes) -> bool:
    """Return whether a valid serialized `Failure` was made from `Returned`."""
    return Failure.FromString(failure).error_type == Returned.__name__


def is_not_started(failure: bytes) -> bool:
    """Return whether a valid serialized `Failure` was made from `NotStarted`."""
    return Failure.FromString(failure).not_started


_INTERRUPTED = "__agentbus_interrupted__"


def as_interruption[E: AgentBusError](error: E) -> E:
    """Mark an error with which agentbus, and not the handler, ends a request. Callers do not pass the mark on."""
    setattr(error, _INTERRUPTED, True)
    return error


def is_interrupted(failure: bytes) -> bool:
    """Return whether a valid serialized `Failure` was made from the result of `as_interruption`."""
    return Failure.FromString(failure).interrupted


def is_rejected(failure: bytes) -> bool:
    """Return whether a valid serialized `Failure` was made from `Rejected`, and not from a handler's own `Busy`."""
    return Failure.FromString(failure).error_type in (Rejected.__name__, NotStarted.__name__, Returned.__name__)


IN_CYCLE = "__agentbus_in_cycle__"
ID_ACCEPTED = "__agentbus_id_accepted__"
"""The attributes of an error that stand for `Failure.in_cycle` and `Failure.id_accepted`."""


def to_failure(error: BaseException, room: int = 1 << 20) -> Failure:
    """Convert an error for the wire, as its nearest base class that can be sent, or else as `HandlerFailed`.

    Args:
        room: The maximum size in bytes. The strings are truncated to fit.
    """
    limit = max(1, min(2000, room // 8))  # characters; one is four bytes at most, in UTF-8
    if isinstance(error, HandlerFailed):
        kind = "TurnCancelled" if isinstance(error, TurnCancelled) else "HandlerFailed"
        name, text = error.error_type, error.text
    else:
        kind = _nearest(error, TRAVELLING, "HandlerFailed")
        name, text = _nearest(error, FINER, type(error).__name__), error_text(error)
    failure = Failure(kind=kind, text=clip(text, limit), error_type=clip(name, min(200, limit)))
    retryable = (
        bool(error.retryable) if isinstance(error, AgentBusError) else classify(error).kind is FailureKind.OUTAGE
    )
    if retryable is not revive(kind, "", failure.error_type).retryable:  # The caller cannot derive it from the type.
        failure.retryable = retryable
    if isinstance(error, SchemaMismatch) and error.needs_stream:
        failure.needs_stream = True
    if isinstance(error, NotStarted):
        failure.not_started = True
    if is_marked(error, _INTERRUPTED):
        failure.interrupted = True
    if kind == "HandlerFailed" and classify(error).kind is FailureKind.REFUSAL:
        failure.refusal = True
    if is_marked(error, IN_CYCLE):
        failure.in_cycle = True
    if is_marked(error, ID_ACCEPTED):
        failure.id_accepted = True
    wait = retry_after_of(error)
    if wait.delay_s:
        failure.retry_after_s = wait.delay_s
    if wait.until_s:
        failure.retry_at_s = wait.until_s
    if is_fatal(error):
        failure.fatal = True
    if not retryable and has_unknown_outcome(error):
        failure.outcome_unknown = True
    if not retryable and is_inconclusive(error):
        failure.inconclusive = True
    if classify(error).unrecognized:
        failure.unrecognized = True
    return failure


def _nearest(error: BaseException, kinds: Mapping[str, type[AgentBusError]], default: str) -> str:
    """Return the name of the error's nearest base class in `kinds`, or `default`."""
    return next((base.__name__ for base in type(error).__mro__ if kinds.get(base.__name__) is base), default)


def as_error(payload: bytes) -> AgentBusError:
    """Return the error that a serialized `Failure` describes."""
    try:
        failure = Failure.FromString(payload)
    except (DecodeError, UnicodeDecodeError) as error:
        return SchemaMismatch(f"an error reply can't be parsed: {error}")
    error = revive(failure.kind, failure.text, failure.error_type)
    if failure.HasField("retryable"):
        error.retryable = failure.retryable
    RetryAfter(failure.retry_after_s, failure.retry_at_s).attach_to(error)
    if failure.refusal:
        setattr(error, REMOTE_REFUSAL, True)
    if failure.id_accepted:
        setattr(error, ID_ACCEPTED, True)
    if failure.fatal:
        setattr(error, FATAL, True)
    setattr(error, HANDLER_STARTED, not (isinstance(error, Busy) and is_rejected(payload)))
    if failure.outcome_unknown:
        setattr(error, UNKNOWN_OUTCOME, True)
    if failure.inconclusive:
        setattr(error, INCONCLUSIVE, True)
    if failure.unrecognized:
        setattr(error, UNRECOGNIZED, True)
    if failure.in_cycle:
        setattr(error, IN_CYCLE, True)
    if isinstance(error, SchemaMismatch):
        error.needs_stream = failure.needs_stream
    return error


def parse_json[M: Message](kind: type[M], body: bytes) -> M:
    """Parse protobuf's JSON mapping. Unknown fields are ignored unless they look misspelt. Raises `SchemaMismatch`."""
    if body.lstrip()[:1] != b"{" and not full_name(kind).startswith("google.protobuf."):
        raise SchemaMismatch(f"not {full_name(kind)} in protobuf's JSON mapping: it does not start with a brace")
    try:
        parse_with_loose_times(message := kind(), body)
    except (json_format.ParseError, RecursionError, ValueError, TypeError, AttributeError) as error:
        raise SchemaMismatch(f"not {full_name(kind)} in protobuf's JSON mapping: {clip(str(error), 300)}") from None
    check_names(cast("Descriptor", kind.DESCRIPTOR), json.loads(body))
    return message


def to_json(message: Message) -> bytes:
    """Serialize a message as one line of JSON. Raises `SchemaMismatch` if JSON cannot represent it."""
    try:
        message.SerializeToString()  # JSON would silently omit a missing required field
        return json_format.MessageToJson(message, indent=None).encode()
    except (json_format.Error, EncodeError, ValueError, TypeError) as error:
        raise SchemaMismatch(
            f"{full_name(message)} cannot be represented in JSON: {clip(error_text(error), 300)}"
        ) from None


def serialize(message: Message, deterministic: bool = False) -> bytes:
    """Serialize a message. With `deterministic`, the entries of a map have the same order in every process.

    Raises `SchemaMismatch` for a missing required field, and `DefinitionError` for a non-message.
    """
    try:
        return message.SerializeToString(deterministic=True) if deterministic else message.SerializeToString()
    except EncodeError as error:
        raise SchemaMismatch(f"{full_name(message)} can't be serialized: {error}") from None
    except AttributeError, TypeError:
        raise DefinitionError(f"{message!r} is not a protobuf message: {instead(message)}") from None
