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
    __slots__ = ("path", "calls", "call_count", "has_read_key", "undo", "generation")
    class Call(_message.Message):
        __slots__ = ("number", "verb", "name", "to", "id", "payload", "started_s", "called_s", "has_no_effect", "reply", "refusal", "is_undone", "resolution")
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
        def __init__(self, number: _Optional[int] = ..., verb: _Optional[str] = ..., name: _Optional[str] = ..., to: _Optional[str] = ..., id: _Optional[bytes] = ..., payload: _Optional[bytes] = ..., started_s: _Optional[float] = ..., called_s: _Optional[float] = ..., has_no_effect: bool = ..., reply: _Optional[bytes] = ..., refusal: _Optional[bytes] = ..., is_undone: bool = ..., resolution: _Optional[_Union[CallResolution, str]] = ...) -> None: ...
    PATH_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    CALL_COUNT_FIELD_NUMBER: _ClassVar[int]
    HAS_READ_KEY_FIELD_NUMBER: _ClassVar[int]
    UNDO_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    path: str
    calls: _containers.RepeatedCompositeFieldContainer[StoredCallRecord.Call]
    call_count: int
    has_read_key: bool
    undo: str
    generation: int
    def __init__(self, path: _Optional[str] = ..., calls: _Optional[_Iterable[_Union[StoredCallRecord.Call, _Mapping]]] = ..., call_count: _Optional[int] = ..., has_read_key: bool = ..., undo: _Optional[str] = ..., generation: _Optional[int] = ...) -> None: ...
