from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class Failure(_message.Message):
    __slots__ = ("kind", "text", "error_type", "retryable", "needs_stream", "not_started", "refusal", "in_cycle", "id_accepted", "retry_after_s", "retry_at_s", "fatal", "interrupted", "outcome_unknown", "inconclusive", "unrecognized")
    KIND_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    ERROR_TYPE_FIELD_NUMBER: _ClassVar[int]
    RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    NEEDS_STREAM_FIELD_NUMBER: _ClassVar[int]
    NOT_STARTED_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    IN_CYCLE_FIELD_NUMBER: _ClassVar[int]
    ID_ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_S_FIELD_NUMBER: _ClassVar[int]
    RETRY_AT_S_FIELD_NUMBER: _ClassVar[int]
    FATAL_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTED_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    INCONCLUSIVE_FIELD_NUMBER: _ClassVar[int]
    UNRECOGNIZED_FIELD_NUMBER: _ClassVar[int]
    kind: str
    text: str
    error_type: str
    retryable: bool
    needs_stream: bool
    not_started: bool
    refusal: bool
    in_cycle: bool
    id_accepted: bool
    retry_after_s: int
    retry_at_s: int
    fatal: bool
    interrupted: bool
    outcome_unknown: bool
    inconclusive: bool
    unrecognized: bool
    def __init__(self, kind: _Optional[str] = ..., text: _Optional[str] = ..., error_type: _Optional[str] = ..., retryable: bool = ..., needs_stream: bool = ..., not_started: bool = ..., refusal: bool = ..., in_cycle: bool = ..., id_accepted: bool = ..., retry_after_s: _Optional[int] = ..., retry_at_s: _Optional[int] = ..., fatal: bool = ..., interrupted: bool = ..., outcome_unknown: bool = ..., inconclusive: bool = ..., unrecognized: bool = ...) -> None: ...

class AgentFailed(_message.Message):
    __slots__ = ("agent", "node", "behavior", "error_type", "text", "count", "decision")
    AGENT_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    ERROR_TYPE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    agent: str
    node: str
    behavior: str
    error_type: str
    text: str
    count: int
    decision: str
    def __init__(self, agent: _Optional[str] = ..., node: _Optional[str] = ..., behavior: _Optional[str] = ..., error_type: _Optional[str] = ..., text: _Optional[str] = ..., count: _Optional[int] = ..., decision: _Optional[str] = ...) -> None: ...
