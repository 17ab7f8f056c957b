from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class FindTools(_message.Message):
    __slots__ = ("text",)
    TEXT_FIELD_NUMBER: _ClassVar[int]
    text: str
    def __init__(self, text: _Optional[str] = ...) -> None: ...

class FoundTools(_message.Message):
    __slots__ = ("tools", "unavailable")
    TOOLS_FIELD_NUMBER: _ClassVar[int]
    UNAVAILABLE_FIELD_NUMBER: _ClassVar[int]
    tools: _containers.RepeatedCompositeFieldContainer[OfferedTool]
    unavailable: bool
    def __init__(self, tools: _Optional[_Iterable[_Union[OfferedTool, _Mapping]]] = ..., unavailable: bool = ...) -> None: ...

class OfferedTool(_message.Message):
    __slots__ = ("name", "description", "schema", "timeout_s", "annotations", "output_schema", "approval_s")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_S_FIELD_NUMBER: _ClassVar[int]
    ANNOTATIONS_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_SCHEMA_FIELD_NUMBER: _ClassVar[int]
    APPROVAL_S_FIELD_NUMBER: _ClassVar[int]
    name: str
    description: str
    schema: str
    timeout_s: float
    annotations: str
    output_schema: str
    approval_s: float
    def __init__(self, name: _Optional[str] = ..., description: _Optional[str] = ..., schema: _Optional[str] = ..., timeout_s: _Optional[float] = ..., annotations: _Optional[str] = ..., output_schema: _Optional[str] = ..., approval_s: _Optional[float] = ...) -> None: ...

class CallTool(_message.Message):
    __slots__ = ("name", "arguments", "session", "user", "key", "durable", "turn", "turn_event", "was_submitted", "shared_key", "id_salt")
    class User(_message.Message):
        __slots__ = ("issuer", "subject")
        ISSUER_FIELD_NUMBER: _ClassVar[int]
        SUBJECT_FIELD_NUMBER: _ClassVar[int]
        issuer: str
        subject: str
        def __init__(self, issuer: _Optional[str] = ..., subject: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    DURABLE_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    TURN_EVENT_FIELD_NUMBER: _ClassVar[int]
    WAS_SUBMITTED_FIELD_NUMBER: _ClassVar[int]
    SHARED_KEY_FIELD_NUMBER: _ClassVar[int]
    ID_SALT_FIELD_NUMBER: _ClassVar[int]
    name: str
    arguments: str
    session: str
    user: CallTool.User
    key: str
    durable: bool
    turn: str
    turn_event: str
    was_submitted: bool
    shared_key: bool
    id_salt: str
    def __init__(self, name: _Optional[str] = ..., arguments: _Optional[str] = ..., session: _Optional[str] = ..., user: _Optional[_Union[CallTool.User, _Mapping]] = ..., key: _Optional[str] = ..., durable: bool = ..., turn: _Optional[str] = ..., turn_event: _Optional[str] = ..., was_submitted: bool = ..., shared_key: bool = ..., id_salt: _Optional[str] = ...) -> None: ...

class ToolResult(_message.Message):
    __slots__ = ("text", "waits_for", "failed", "question_id", "structured", "not_called", "outcome_unknown", "inconclusive", "pending_s", "pending_approval", "has_no_effect", "is_internal")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    QUESTION_ID_FIELD_NUMBER: _ClassVar[int]
    STRUCTURED_FIELD_NUMBER: _ClassVar[int]
    NOT_CALLED_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    INCONCLUSIVE_FIELD_NUMBER: _ClassVar[int]
    PENDING_S_FIELD_NUMBER: _ClassVar[int]
    PENDING_APPROVAL_FIELD_NUMBER: _ClassVar[int]
    HAS_NO_EFFECT_FIELD_NUMBER: _ClassVar[int]
    IS_INTERNAL_FIELD_NUMBER: _ClassVar[int]
    text: str
    waits_for: str
    failed: bool
    question_id: str
    structured: str
    not_called: bool
    outcome_unknown: bool
    inconclusive: bool
    pending_s: float
    pending_approval: str
    has_no_effect: bool
    is_internal: bool
    def __init__(self, text: _Optional[str] = ..., waits_for: _Optional[str] = ..., failed: bool = ..., question_id: _Optional[str] = ..., structured: _Optional[str] = ..., not_called: bool = ..., outcome_unknown: bool = ..., inconclusive: bool = ..., pending_s: _Optional[float] = ..., pending_approval: _Optional[str] = ..., has_no_effect: bool = ..., is_internal: bool = ...) -> None: ...

class RecordedToolCall(_message.Message):
    __slots__ = ("arguments", "key", "digest", "reference")
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    REFERENCE_FIELD_NUMBER: _ClassVar[int]
    arguments: str
    key: str
    digest: str
    reference: str
    def __init__(self, arguments: _Optional[str] = ..., key: _Optional[str] = ..., digest: _Optional[str] = ..., reference: _Optional[str] = ...) -> None: ...

class ToolApproval(_message.Message):
    __slots__ = ("origin", "arguments")
    class ArgumentsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    origin: str
    arguments: _containers.ScalarMap[str, str]
    def __init__(self, origin: _Optional[str] = ..., arguments: _Optional[_Mapping[str, str]] = ...) -> None: ...
