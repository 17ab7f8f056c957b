"""Convert answers and pending calls to and from protobuf. No other module uses their generated code."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

from google.protobuf.message import DecodeError

from ...errors import Unauthorized
from ...users import UserClaim, read_claim
from ...wire.v1.approvals_pb2 import (
    APPROVAL_OUTCOME_APPROVED,
    APPROVAL_OUTCOME_EXPIRED,
    APPROVAL_OUTCOME_REFUSED,
    APPROVAL_OUTCOME_WITHDRAWN,
    AnswerReply,
    AnswerRequest,
    ApprovalAnswer,
    ApprovalDecided,
    ApprovalOutcome,
    KeptCall,
    WaitingCall,
    WaitingReply,
    WaitingRequest,
)
from ...wire.v1.users_pb2 import UserClaim as WireClaim
from ._model import Answer, Call, Decided, Outcome, Subject

__all__ = [
    "AnswerReply",
    "AnswerRequest",
    "ApprovalDecided",
    "ApprovalOutcome",
    "KeptCall",
    "WaitingCall",
    "WaitingReply",
    "WaitingRequest",
    "answer_to",
    "call_of",
    "decode_answer",
    "decode_kept",
    "encode_answer",
    "encode_call",
    "encode_decided",
    "encode_kept",
]

MAX_BYTES = 8192
"""The maximum size of an answer."""
MAX_REASON = 1000
"""The maximum number of characters in a reason."""

_OUTCOMES = {
    Outcome.APPROVED: APPROVAL_OUTCOME_APPROVED,
    Outcome.REFUSED: APPROVAL_OUTCOME_REFUSED,
    Outcome.EXPIRED: APPROVAL_OUTCOME_EXPIRED,
    Outcome.WITHDRAWN: APPROVAL_OUTCOME_WITHDRAWN,
}


def _encode_user(user: UserClaim | None) -> WireClaim | None:
    return None if user is None else WireClaim(**user._asdict())


def _decode_user(message: ApprovalAnswer | WaitingCall) -> UserClaim | None:
    return read_claim(message.user) if message.HasField("user") else None


def encode_answer(answer: Answer) -> bytes:
    """Return the bytes that the person signs."""
    about = answer.about
    return ApprovalAnswer(
        realm=about.realm,
        node=about.node,
        id=about.id,
        approval=about.approval,
        agent=about.agent,
        behavior=about.behavior,
        message_id=about.message_id,
        payload_sha256=about.payload_sha256,
        approved=answer.approved,
        reason=answer.reason,
        at_us=answer.at_us,
        user=_encode_user(about.user),
    ).SerializeToString(deterministic=True)


def decode_answer(body: bytes) -> Answer:
    """Decode an answer. Raises `Unauthorized` if the bytes are not a valid answer."""
    if len(body) > MAX_BYTES:
        raise Unauthorized(f"the answer has {len(body)} bytes, but at most {MAX_BYTES} are allowed")
    try:
        message = ApprovalAnswer.FromString(body)
    except DecodeError as error:
        raise Unauthorized(f"not an answer to a pending call: {error}") from None
    if len(message.reason) > MAX_REASON:
        raise Unauthorized(f"the reason has {len(message.reason)} characters, but at most {MAX_REASON} are allowed")
    about = Subject(
        realm=message.realm,
        node=message.node,
        id=message.id,
        approval=message.approval,
        agent=message.agent,
        behavior=message.behavior,
        message_id=message.message_id,
        payload_sha256=message.payload_sha256,
        user=_decode_user(message),
    )
    return Answer(about=about, approved=message.approved, reason=message.reason, at_us=message.at_us)


def answer_to(
    reply: WaitingReply, call: WaitingCall, *, approved: bool, reason: str, at_us: int, payload_sha256: bytes
) -> Answer:
    """Create an answer to one `call` of a node's `reply`. Sign the result with `signed_answer`.

    Args:
        payload_sha256: The SHA-256 of the ``call.payload`` that the person has seen.
    """
    about = Subject(
        realm=reply.realm,
        node=reply.node,
        id=call.id,
        approval=call.approval,
        agent=call.agent,
        behavior=call.behavior,
        message_id=call.message_id,
        payload_sha256=payload_sha256,
        user=read_claim(call.user),
    )
    return Answer(about=about, approved=approved, reason=reason, at_us=at_us)


def encode_call(call: Call, now: float, *, whole: bool, agreed: Sequence[str] = ()) -> WaitingCall:
    """Encode a call for display. The payload is included only if `whole` is set. `agreed` lists earlier approvers."""
    about = call.about
    return WaitingCall(
        id=about.id,
        approval=about.approval,
        agent=about.agent,
        behavior=about.behavior,
        sender=call.sender,
        message_id=about.message_id,
        type=call.type,
        payload=call.payload if whole else b"",
        payload_size=len(call.payload),
        remaining_ms=max(0, min(int((call.until_s - now) * 1000), 2**32 - 1)),
        origin=call.origin,
        causes=call.causes,
        agreed=agreed,
        may_have_run=call.may_have_run,
        user=_encode_user(about.user),
    )


def encode_kept(call: Call, answers: Sequence[AnswerRequest], now: float, now_us: int) -> KeptCall:
    """Encode a call for storage. `now` is the monotonic time, and `now_us` is the same time in microseconds since
    1970."""
    until_us = now_us + int((call.until_s - now) * 1e6)
    encoded_call = encode_call(call, now, whole=True)
    return KeptCall(node=call.about.node, call=encoded_call, asked_us=call.asked_us, until_us=until_us, answers=answers)


def decode_kept(value: bytes) -> KeptCall | None:
    """Decode a stored call, or return None if the data is invalid."""
    try:
        return KeptCall.FromString(value)
    except DecodeError:
        return None


def call_of(kept: KeptCall, realm: str, now: float, now_us: int) -> Call:
    """Restore a call from the result of `encode_kept`."""
    stored_call = kept.call
    about = Subject(
        realm=realm,
        node=kept.node,
        id=stored_call.id,
        approval=stored_call.approval,
        agent=stored_call.agent,
        behavior=stored_call.behavior,
        message_id=stored_call.message_id,
        payload_sha256=sha256(stored_call.payload).digest(),
        user=_decode_user(stored_call),
    )
    return Call(
        about=about,
        sender=stored_call.sender,
        type=stored_call.type,
        payload=stored_call.payload,
        asked_us=kept.asked_us,
        until_s=now + (kept.until_us - now_us) / 1e6,
        origin=stored_call.origin,
        causes=tuple(stored_call.causes),
        of_turn=bool(kept.turn.key),
        may_have_run=stored_call.may_have_run,
    )


def encode_decided(
    decided: Decided, now_us: int, proof: AnswerRequest | None, earlier: Sequence[AnswerRequest] = ()
) -> ApprovalDecided:
    """Encode the event that reports a decision. `earlier` holds the answers of the people who approved before."""
    call, about = decided.call, decided.call.about
    return ApprovalDecided(
        realm=about.realm,
        node=about.node,
        id=about.id,
        approval=about.approval,
        agent=about.agent,
        behavior=about.behavior,
        sender=call.sender,
        message_id=about.message_id,
        type=call.type,
        payload_sha256=about.payload_sha256,
        outcome=_OUTCOMES[decided.outcome],
        reason=decided.reason,
        by=decided.by,
        asked_us=call.asked_us,
        decided_us=now_us,
        proof=proof,
        earlier_proofs=earlier,
        user=_encode_user(about.user or None),
    )
