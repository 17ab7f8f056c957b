"""Messages and errors: their names, how they become bytes or JSON, and come back. Pure.

Messages travel in frames, see `frames`, whose names are here, too. Whatever is no frame is *foreign*: one plain
protobuf message, or protobuf's JSON mapping of one.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TypeVar, cast

from google.protobuf import json_format
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import DecodeError, EncodeError, Message

from ..errors import FINER, TRAVELLING, AgentBusError, DefinitionError, HandlerFailed, SchemaMismatch, revive, said
from ..wire.v1.durable_pb2 import ReturnedEvent
from ..wire.v1.failure_pb2 import AgentFailed, Failure
from ..wire.v1.frame_pb2 import Credit, LastPart, Left, Pace, Signs
from ..wire.v1.large_pb2 import LargeMessage
from ._frames import (
    CAUSE_BYTES,
    EPOCH_CHANCE_BITS,
    MAX_DEADLINE_MS,
    MAX_FRAME_HOPS,
    MAX_FRAME_MESSAGES,
    MAX_NUMBER,
    NO_CAUSE,
    PLAIN,
    SEALED,
    Cause,
    Frame,
    MessageId,
    RequestOptions,
    cause_bytes,
    decode_frame,
    encode_frame,
    sender_of,
    traceparent,
)
from ._json_validation import check_names, parse_with_loose_times

__all__ = [
    "AgentFailed",
    "RequestOptions",
    "CAUSE_BYTES",
    "Cause",
    "Credit",
    "EPOCH_CHANCE_BITS",
    "FAILURE_TYPE",
    "Failure",
    "Frame",
    "LARGE_TYPE",
    "LargeMessage",
    "LastPart",
    "Left",
    "MAX_DEADLINE_MS",
    "MAX_FRAME_HOPS",
    "MAX_FRAME_MESSAGES",
    "MAX_NUMBER",
    "MessageId",
    "NO_CAUSE",
    "PLAIN",
    "Pace",
    "ReturnedEvent",
    "SEALED",
    "Signs",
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
"""The messages of google.protobuf that hold one value."""

M = TypeVar("M", bound=Message)


def is_message_type(kind: object) -> bool:
    """Whether `kind` is a generated protobuf message class."""
    return isinstance(kind, type) and issubclass(kind, Message) and hasattr(kind, "DESCRIPTOR")


def full_name(kind: type[Message] | Message) -> str:
    """The full protobuf name, ``examples.climate.v1.Reading`` say. Raises `DefinitionError` when it isn't a message."""
    try:
        return kind.DESCRIPTOR.full_name
    except AttributeError:
        raise DefinitionError(f"{kind!r} is not a protobuf message: {instead(kind)}") from None


def instead(given: object) -> str:
    """What to write in place of what is no message, or no message class."""
    kind = given if isinstance(given, type) else type(given)
    if is_message_type(kind):
        return f"write {kind.__name__}(...)"
    declare = 'declare one, as `class Ask(Message, package="app"): text: str`, where Message is agentbus.Message'
    if kind in _WRAPPERS:
        value = "" if given is kind else f"(value={clip(repr(given), 80)})"
        return f"write google.protobuf.wrappers_pb2.{_WRAPPERS[kind]}{value}, or {declare}"
    return f"{declare}, or generate one from a .proto file (`agentbus proto FOLDER`)"


def to_failure(error: BaseException, room: int = 1 << 20) -> Failure:
    """The error as it travels: the nearest of its types that may travel, or else a `HandlerFailed`.

    Args:
        room: bytes that it may take at most; its texts are cut to that.
    """
    limit = max(1, min(2000, room // 8))  # characters; one is four bytes at most, in UTF-8
    if isinstance(error, HandlerFailed):
        kind, name, text = "HandlerFailed", error.error_type, error.text
    else:
        kind = _nearest(error, TRAVELLING, "HandlerFailed")
        name, text = _nearest(error, FINER, type(error).__name__), said(error)
    failure = Failure(kind=kind, text=clip(text, limit), error_type=clip(name, min(200, limit)))
    retryable = isinstance(error, AgentBusError) and bool(error.retryable)
    if retryable is not revive(kind, "", failure.error_type).retryable:  # an error of an application's own
        failure.retryable = retryable
    return failure


def _nearest(error: BaseException, kinds: Mapping[str, type[AgentBusError]], default: str) -> str:
    """The name of the first of these kinds that the error is of."""
    return next((base.__name__ for base in type(error).__mro__ if kinds.get(base.__name__) is base), default)


def as_error(payload: bytes) -> AgentBusError:
    """The error that a `Failure`'s bytes say."""
    try:
        failure = Failure.FromString(payload)
    except DecodeError as error:
        return SchemaMismatch(f"an error reply can't be parsed: {error}")
    error = revive(failure.kind, failure.text, failure.error_type)
    if failure.HasField("retryable"):
        error.retryable = failure.retryable
    return error


def clip(text: str, limit: int = 2000) -> str:
    """At most `limit` characters, the cut marked; without lone surrogates, which protobuf refuses."""
    short = text if len(text) <= limit else f"{text[: limit - 1]}…"
    return short.encode("utf-8", "replace").decode("utf-8")


def parse_json(kind: type[M], body: bytes) -> M:
    """A message from protobuf's JSON mapping. Unknown fields are ignored unless they look misspelt (`json_names`).
    Raises `SchemaMismatch`."""
    if body.lstrip()[:1] != b"{" and not full_name(kind).startswith("google.protobuf."):
        raise SchemaMismatch(f"not {full_name(kind)} in protobuf's JSON mapping: it begins without a brace")
    try:
        parse_with_loose_times(message := kind(), body)
    except (json_format.ParseError, RecursionError, ValueError, TypeError, AttributeError) as error:
        raise SchemaMismatch(f"not {full_name(kind)} in protobuf's JSON mapping: {clip(str(error), 300)}") from None
    check_names(cast("Descriptor", kind.DESCRIPTOR), json.loads(body))
    return message


def to_json(message: Message) -> bytes:
    """The message in protobuf's JSON mapping, on one line. Raises `SchemaMismatch` for what JSON can't say."""
    try:
        message.SerializeToString()  # JSON would leave out a required field without a word
        return json_format.MessageToJson(message, indent=None).encode()
    except (json_format.Error, EncodeError, ValueError, TypeError) as error:
        raise SchemaMismatch(f"{full_name(message)} can't be said in JSON: {clip(said(error), 300)}") from None


def serialize(message: Message) -> bytes:
    """The message's bytes. Raises `SchemaMismatch` for a missing required field, `DefinitionError` for no message."""
    try:
        return message.SerializeToString()
    except EncodeError as error:
        raise SchemaMismatch(f"{full_name(message)} can't be serialized: {error}") from None
    except (AttributeError, TypeError):
        raise DefinitionError(f"{message!r} is not a protobuf message: {instead(message)}") from None
