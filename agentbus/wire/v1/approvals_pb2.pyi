from agentbus.wire.v1 import users_pb2 as _users_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ApprovalOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    APPROVAL_OUTCOME_UNSPECIFIED: _ClassVar[ApprovalOutcome]
    APPROVAL_OUTCOME_APPROVED: _ClassVar[ApprovalOutcome]
    APPROVAL_OUTCOME_REFUSED: _ClassVar[ApprovalOutcome]
    APPROVAL_OUTCOME_EXPIRED: _ClassVar[ApprovalOutcome]
    APPROVAL_OUTCOME_WITHDRAWN: _ClassVar[ApprovalOutcome]
APPROVAL_OUTCOME_UNSPECIFIED: ApprovalOutcome
APPROVAL_OUTCOME_APPROVED: ApprovalOutcome
APPROVAL_OUTCOME_REFUSED: ApprovalOutcome
APPROVAL_OUTCOME_EXPIRED: ApprovalOutcome
APPROVAL_OUTCOME_WITHDRAWN: ApprovalOutcome

class ApprovalAnswer(_message.Message):
    __slots__ = ("realm", "node", "id", "approval", "agent", "behavior", "message_id", "payload_sha256", "approved", "reason", "at_us", "user")
    REALM_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    APPROVAL_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_SHA256_FIELD_NUMBER: _ClassVar[int]
    APPROVED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    AT_US_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    realm: str
    node: str
    id: str
    approval: str
    agent: str
    behavior: str
    message_id: str
    payload_sha256: bytes
    approved: bool
    reason: str
    at_us: int
    user: _users_pb2.UserClaim
    def __init__(self, realm: _Optional[str] = ..., node: _Optional[str] = ..., id: _Optional[str] = ..., approval: _Optional[str] = ..., agent: _Optional[str] = ..., behavior: _Optional[str] = ..., message_id: _Optional[str] = ..., payload_sha256: _Optional[bytes] = ..., approved: bool = ..., reason: _Optional[str] = ..., at_us: _Optional[int] = ..., user: _Optional[_Union[_users_pb2.UserClaim, _Mapping]] = ...) -> None: ...

class AnswerRequest(_message.Message):
    __slots__ = ("signed", "key", "enrolment")
    SIGNED_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ENROLMENT_FIELD_NUMBER: _ClassVar[int]
    signed: bytes
    key: bytes
    enrolment: bytes
    def __init__(self, signed: _Optional[bytes] = ..., key: _Optional[bytes] = ..., enrolment: _Optional[bytes] = ...) -> None: ...

class AnswerReply(_message.Message):
    __slots__ = ("node", "here", "error", "text")
    NODE_FIELD_NUMBER: _ClassVar[int]
    HERE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    node: str
    here: bool
    error: str
    text: str
    def __init__(self, node: _Optional[str] = ..., here: bool = ..., error: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...

class WaitingRequest(_message.Message):
    __slots__ = ("id", "after")
    class AfterEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    id: str
    after: _containers.ScalarMap[str, int]
    def __init__(self, id: _Optional[str] = ..., after: _Optional[_Mapping[str, int]] = ...) -> None: ...

class WaitingReply(_message.Message):
    __slots__ = ("realm", "node", "calls", "more", "cursor")
    REALM_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    realm: str
    node: str
    calls: _containers.RepeatedCompositeFieldContainer[WaitingCall]
    more: int
    cursor: int
    def __init__(self, realm: _Optional[str] = ..., node: _Optional[str] = ..., calls: _Optional[_Iterable[_Union[WaitingCall, _Mapping]]] = ..., more: _Optional[int] = ..., cursor: _Optional[int] = ...) -> None: ...

class WaitingCall(_message.Message):
    __slots__ = ("id", "approval", "agent", "behavior", "sender", "message_id", "type", "payload", "payload_size", "remaining_ms", "origin", "causes", "agreed", "user", "may_have_run")
    ID_FIELD_NUMBER: _ClassVar[int]
    APPROVAL_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_SIZE_FIELD_NUMBER: _ClassVar[int]
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    AGREED_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_RUN_FIELD_NUMBER: _ClassVar[int]
    id: str
    approval: str
    agent: str
    behavior: str
    sender: str
    message_id: str
    type: str
    payload: bytes
    payload_size: int
    remaining_ms: int
    origin: str
    causes: _containers.RepeatedScalarFieldContainer[str]
    agreed: _containers.RepeatedScalarFieldContainer[str]
    user: _users_pb2.UserClaim
    may_have_run: bool
    def __init__(self, id: _Optional[str] = ..., approval: _Optional[str] = ..., agent: _Optional[str] = ..., behavior: _Optional[str] = ..., sender: _Optional[str] = ..., message_id: _Optional[str] = ..., type: _Optional[str] = ..., payload: _Optional[bytes] = ..., payload_size: _Optional[int] = ..., remaining_ms: _Optional[int] = ..., origin: _Optional[str] = ..., causes: _Optional[_Iterable[str]] = ..., agreed: _Optional[_Iterable[str]] = ..., user: _Optional[_Union[_users_pb2.UserClaim, _Mapping]] = ..., may_have_run: bool = ...) -> None: ...

class ApprovalDecided(_message.Message):
    __slots__ = ("realm", "node", "id", "approval", "agent", "behavior", "sender", "message_id", "type", "payload_sha256", "outcome", "reason", "by", "asked_us", "decided_us", "proof", "earlier_proofs", "user")
    REALM_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    APPROVAL_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_SHA256_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    ASKED_US_FIELD_NUMBER: _ClassVar[int]
    DECIDED_US_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    EARLIER_PROOFS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    realm: str
    node: str
    id: str
    approval: str
    agent: str
    behavior: str
    sender: str
    message_id: str
    type: str
    payload_sha256: bytes
    outcome: ApprovalOutcome
    reason: str
    by: str
    asked_us: int
    decided_us: int
    proof: AnswerRequest
    earlier_proofs: _containers.RepeatedCompositeFieldContainer[AnswerRequest]
    user: _users_pb2.UserClaim
    def __init__(self, realm: _Optional[str] = ..., node: _Optional[str] = ..., id: _Optional[str] = ..., approval: _Optional[str] = ..., agent: _Optional[str] = ..., behavior: _Optional[str] = ..., sender: _Optional[str] = ..., message_id: _Optional[str] = ..., type: _Optional[str] = ..., payload_sha256: _Optional[bytes] = ..., outcome: _Optional[_Union[ApprovalOutcome, str]] = ..., reason: _Optional[str] = ..., by: _Optional[str] = ..., asked_us: _Optional[int] = ..., decided_us: _Optional[int] = ..., proof: _Optional[_Union[AnswerRequest, _Mapping]] = ..., earlier_proofs: _Optional[_Iterable[_Union[AnswerRequest, _Mapping]]] = ..., user: _Optional[_Union[_users_pb2.UserClaim, _Mapping]] = ...) -> None: ...

class KeptCall(_message.Message):
    __slots__ = ("node", "call", "asked_us", "until_us", "answers", "turn", "decided", "used_answers", "withdrawn")
    class Turn(_message.Message):
        __slots__ = ("key", "agent", "id", "event")
        KEY_FIELD_NUMBER: _ClassVar[int]
        AGENT_FIELD_NUMBER: _ClassVar[int]
        ID_FIELD_NUMBER: _ClassVar[int]
        EVENT_FIELD_NUMBER: _ClassVar[int]
        key: str
        agent: str
        id: str
        event: str
        def __init__(self, key: _Optional[str] = ..., agent: _Optional[str] = ..., id: _Optional[str] = ..., event: _Optional[str] = ...) -> None: ...
    NODE_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    ASKED_US_FIELD_NUMBER: _ClassVar[int]
    UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    DECIDED_FIELD_NUMBER: _ClassVar[int]
    USED_ANSWERS_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWN_FIELD_NUMBER: _ClassVar[int]
    node: str
    call: WaitingCall
    asked_us: int
    until_us: int
    answers: _containers.RepeatedCompositeFieldContainer[AnswerRequest]
    turn: KeptCall.Turn
    decided: bool
    used_answers: _containers.RepeatedCompositeFieldContainer[AnswerRequest]
    withdrawn: str
    def __init__(self, node: _Optional[str] = ..., call: _Optional[_Union[WaitingCall, _Mapping]] = ..., asked_us: _Optional[int] = ..., until_us: _Optional[int] = ..., answers: _Optional[_Iterable[_Union[AnswerRequest, _Mapping]]] = ..., turn: _Optional[_Union[KeptCall.Turn, _Mapping]] = ..., decided: bool = ..., used_answers: _Optional[_Iterable[_Union[AnswerRequest, _Mapping]]] = ..., withdrawn: _Optional[str] = ...) -> None: ...
