from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class CallResolution(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CALL_RESOLUTION_UNSPECIFIED: _ClassVar[CallResolution]
    CALL_RESOLUTION_RECORDED: _ClassVar[CallResolution]
    CALL_RESOLUTION_NEW: _ClassVar[CallResolution]
CALL_RESOLUTION_UNSPECIFIED: CallResolution
CALL_RESOLUTION_RECORDED: CallResolution
CALL_RESOLUTION_NEW: CallResolution

class StoredCallRecord(_message.Message):
    __slots__ = ("path", "calls", "call_count", "has_read_key", "undo", "generation", "hook")
    class Hook(_message.Message):
        __slots__ = ("failure", "begun", "charged", "first_s", "has_ended", "error")
        FAILURE_FIELD_NUMBER: _ClassVar[int]
        BEGUN_FIELD_NUMBER: _ClassVar[int]
        CHARGED_FIELD_NUMBER: _ClassVar[int]
        FIRST_S_FIELD_NUMBER: _ClassVar[int]
        HAS_ENDED_FIELD_NUMBER: _ClassVar[int]
        ERROR_FIELD_NUMBER: _ClassVar[int]
        failure: bytes
        begun: int
        charged: int
        first_s: float
        has_ended: bool
        error: str
        def __init__(self, failure: _Optional[bytes] = ..., begun: _Optional[int] = ..., charged: _Optional[int] = ..., first_s: _Optional[float] = ..., has_ended: bool = ..., error: _Optional[str] = ...) -> None: ...
    class Call(_message.Message):
        __slots__ = ("number", "verb", "name", "to", "id", "payload", "started_s", "called_s", "has_no_effect", "reply", "refusal", "is_undone", "resolution", "receiver", "answered_s", "stream", "sequence", "declaration", "reply_declaration")
        NUMBER_FIELD_NUMBER: _ClassVar[int]
        VERB_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        TO_FIELD_NUMBER: _ClassVar[int]
        ID_FIELD_NUMBER: _ClassVar[int]
        PAYLOAD_FIELD_NUMBER: _ClassVar[int]
        STARTED_S_FIELD_NUMBER: _ClassVar[int]
        CALLED_S_FIELD_NUMBER: _ClassVar[int]
        HAS_NO_EFFECT_FIELD_NUMBER: _ClassVar[int]
        REPLY_FIELD_NUMBER: _ClassVar[int]
        REFUSAL_FIELD_NUMBER: _ClassVar[int]
        IS_UNDONE_FIELD_NUMBER: _ClassVar[int]
        RESOLUTION_FIELD_NUMBER: _ClassVar[int]
        RECEIVER_FIELD_NUMBER: _ClassVar[int]
        ANSWERED_S_FIELD_NUMBER: _ClassVar[int]
        STREAM_FIELD_NUMBER: _ClassVar[int]
        SEQUENCE_FIELD_NUMBER: _ClassVar[int]
        DECLARATION_FIELD_NUMBER: _ClassVar[int]
        REPLY_DECLARATION_FIELD_NUMBER: _ClassVar[int]
        number: int
        verb: str
        name: str
        to: str
        id: bytes
        payload: bytes
        started_s: float
        called_s: float
        has_no_effect: bool
        reply: bytes
        refusal: bytes
        is_undone: bool
        resolution: CallResolution
        receiver: str
        answered_s: float
        stream: str
        sequence: int
        declaration: bytes
        reply_declaration: bytes
        def __init__(self, number: _Optional[int] = ..., verb: _Optional[str] = ..., name: _Optional[str] = ..., to: _Optional[str] = ..., id: _Optional[bytes] = ..., payload: _Optional[bytes] = ..., started_s: _Optional[float] = ..., called_s: _Optional[float] = ..., has_no_effect: bool = ..., reply: _Optional[bytes] = ..., refusal: _Optional[bytes] = ..., is_undone: bool = ..., resolution: _Optional[_Union[CallResolution, str]] = ..., receiver: _Optional[str] = ..., answered_s: _Optional[float] = ..., stream: _Optional[str] = ..., sequence: _Optional[int] = ..., declaration: _Optional[bytes] = ..., reply_declaration: _Optional[bytes] = ...) -> None: ...
    PATH_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    CALL_COUNT_FIELD_NUMBER: _ClassVar[int]
    HAS_READ_KEY_FIELD_NUMBER: _ClassVar[int]
    UNDO_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    HOOK_FIELD_NUMBER: _ClassVar[int]
    path: str
    calls: _containers.RepeatedCompositeFieldContainer[StoredCallRecord.Call]
    call_count: int
    has_read_key: bool
    undo: str
    generation: int
    hook: StoredCallRecord.Hook
    def __init__(self, path: _Optional[str] = ..., calls: _Optional[_Iterable[_Union[StoredCallRecord.Call, _Mapping]]] = ..., call_count: _Optional[int] = ..., has_read_key: bool = ..., undo: _Optional[str] = ..., generation: _Optional[int] = ..., hook: _Optional[_Union[StoredCallRecord.Hook, _Mapping]] = ...) -> None: ...

class WorkCalls(_message.Message):
    __slots__ = ("records", "is_stopped", "decision", "forced_s", "unverified_writer", "former_letter")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    IS_STOPPED_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    FORCED_S_FIELD_NUMBER: _ClassVar[int]
    UNVERIFIED_WRITER_FIELD_NUMBER: _ClassVar[int]
    FORMER_LETTER_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[StoredCallRecord]
    is_stopped: bool
    decision: str
    forced_s: float
    unverified_writer: str
    former_letter: bytes
    def __init__(self, records: _Optional[_Iterable[_Union[StoredCallRecord, _Mapping]]] = ..., is_stopped: bool = ..., decision: _Optional[str] = ..., forced_s: _Optional[float] = ..., unverified_writer: _Optional[str] = ..., former_letter: _Optional[bytes] = ...) -> None: ...

class CallsHead(_message.Message):
    __slots__ = ("version", "tail", "pieces_id", "piece_count", "pieces_digest")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TAIL_FIELD_NUMBER: _ClassVar[int]
    PIECES_ID_FIELD_NUMBER: _ClassVar[int]
    PIECE_COUNT_FIELD_NUMBER: _ClassVar[int]
    PIECES_DIGEST_FIELD_NUMBER: _ClassVar[int]
    version: int
    tail: bytes
    pieces_id: str
    piece_count: int
    pieces_digest: bytes
    def __init__(self, version: _Optional[int] = ..., tail: _Optional[bytes] = ..., pieces_id: _Optional[str] = ..., piece_count: _Optional[int] = ..., pieces_digest: _Optional[bytes] = ...) -> None: ...

class SealedCalls(_message.Message):
    __slots__ = ("head", "signature")
    HEAD_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    head: bytes
    signature: bytes
    def __init__(self, head: _Optional[bytes] = ..., signature: _Optional[bytes] = ...) -> None: ...

class PublishingNotice(_message.Message):
    __slots__ = ("type", "after", "is_in_outbox")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    IS_IN_OUTBOX_FIELD_NUMBER: _ClassVar[int]
    type: str
    after: int
    is_in_outbox: bool
    def __init__(self, type: _Optional[str] = ..., after: _Optional[int] = ..., is_in_outbox: bool = ...) -> None: ...
