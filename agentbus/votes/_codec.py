"""The wire messages of voting, and the check that a message type covers all fields of a payload."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from google.protobuf.message import Message

from ..wire.v1.votes_pb2 import PROPOSAL_STATE_ACCEPTED as ACCEPTED
from ..wire.v1.votes_pb2 import PROPOSAL_STATE_NOT_ACCEPTED as NOT_ACCEPTED
from ..wire.v1.votes_pb2 import PROPOSAL_STATE_OPEN as OPEN
from ..wire.v1.votes_pb2 import PROPOSAL_STATE_UNSPECIFIED as UNKNOWN
from ..wire.v1.votes_pb2 import Charter as CharterMessage
from ..wire.v1.votes_pb2 import (
    ClerkChanged,
    ClerkReply,
    ClerkRequest,
    DecisionProof,
    DecisionSegment,
    ProposalWithVotes,
    SignedProposal,
    SignedVote,
)

__all__ = [
    "ACCEPTED",
    "CHARTER_TYPE",
    "NOT_ACCEPTED",
    "OPEN",
    "RECORD_TYPE",
    "UNKNOWN",
    "CharterMessage",
    "ClerkChanged",
    "ClerkReply",
    "ClerkRequest",
    "DecisionProof",
    "DecisionSegment",
    "ProposalWithVotes",
    "SignedProposal",
    "SignedVote",
    "is_understood",
]

CHARTER_TYPE: str = CharterMessage.DESCRIPTOR.full_name
RECORD_TYPE: str = ProposalWithVotes.DESCRIPTOR.full_name


def is_understood(kind: type[Message], payload: bytes) -> bool:
    """Return whether the type has every field and enum value of the payload, at any depth. Raises `DecodeError`."""
    message = kind.FromString(payload)
    size = message.ByteSize()
    message.DiscardUnknownFields()
    return message.ByteSize() == size and _has_known_enums(message)


def _has_known_enums(message: Message) -> bool:
    fields: list[tuple[Any, Any]] = list(message.ListFields())
    for field, value in fields:
        values: Iterable[Any]
        inner = field
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            inner, values = field.message_type.fields_by_name["value"], value.values()
        else:
            values = [value] if isinstance(value, Message | int) else value
        if inner.enum_type is not None and not all(each in inner.enum_type.values_by_number for each in values):
            return False
        if inner.message_type is not None and not all(map(_has_known_enums, values)):
            return False
    return True
