from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SessionHead(_message.Message):
    __slots__ = ("format", "name", "turn", "changed_s", "first", "end", "expires_s", "kept", "tail", "chats", "request")
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    CHANGED_S_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_S_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    TAIL_FIELD_NUMBER: _ClassVar[int]
    CHATS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    format: int
    name: str
    turn: str
    changed_s: float
    first: int
    end: int
    expires_s: float
    kept: int
    tail: bytes
    chats: _containers.RepeatedScalarFieldContainer[bytes]
    request: str
    def __init__(self, format: _Optional[int] = ..., name: _Optional[str] = ..., turn: _Optional[str] = ..., changed_s: _Optional[float] = ..., first: _Optional[int] = ..., end: _Optional[int] = ..., expires_s: _Optional[float] = ..., kept: _Optional[int] = ..., tail: _Optional[bytes] = ..., chats: _Optional[_Iterable[bytes]] = ..., request: _Optional[str] = ...) -> None: ...

class SessionHistory(_message.Message):
    __slots__ = ("said",)
    class Call(_message.Message):
        __slots__ = ("id", "name", "arguments")
        ID_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
        id: str
        name: str
        arguments: str
        def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., arguments: _Optional[str] = ...) -> None: ...
    class Image(_message.Message):
        __slots__ = ("media_type", "cid", "data")
        MEDIA_TYPE_FIELD_NUMBER: _ClassVar[int]
        CID_FIELD_NUMBER: _ClassVar[int]
        DATA_FIELD_NUMBER: _ClassVar[int]
        media_type: str
        cid: str
        data: bytes
        def __init__(self, media_type: _Optional[str] = ..., cid: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...
    class Said(_message.Message):
        __slots__ = ("role", "text", "calls", "call_id", "images", "extra", "asked_bytes", "asked_tokens", "withheld", "native", "native_turn", "pinned")
        ROLE_FIELD_NUMBER: _ClassVar[int]
        TEXT_FIELD_NUMBER: _ClassVar[int]
        CALLS_FIELD_NUMBER: _ClassVar[int]
        CALL_ID_FIELD_NUMBER: _ClassVar[int]
        IMAGES_FIELD_NUMBER: _ClassVar[int]
        EXTRA_FIELD_NUMBER: _ClassVar[int]
        ASKED_BYTES_FIELD_NUMBER: _ClassVar[int]
        ASKED_TOKENS_FIELD_NUMBER: _ClassVar[int]
        WITHHELD_FIELD_NUMBER: _ClassVar[int]
        NATIVE_FIELD_NUMBER: _ClassVar[int]
        NATIVE_TURN_FIELD_NUMBER: _ClassVar[int]
        PINNED_FIELD_NUMBER: _ClassVar[int]
        role: str
        text: str
        calls: _containers.RepeatedCompositeFieldContainer[SessionHistory.Call]
        call_id: str
        images: _containers.RepeatedCompositeFieldContainer[SessionHistory.Image]
        extra: str
        asked_bytes: int
        asked_tokens: int
        withheld: bool
        native: str
        native_turn: str
        pinned: bool
        def __init__(self, role: _Optional[str] = ..., text: _Optional[str] = ..., calls: _Optional[_Iterable[_Union[SessionHistory.Call, _Mapping]]] = ..., call_id: _Optional[str] = ..., images: _Optional[_Iterable[_Union[SessionHistory.Image, _Mapping]]] = ..., extra: _Optional[str] = ..., asked_bytes: _Optional[int] = ..., asked_tokens: _Optional[int] = ..., withheld: bool = ..., native: _Optional[str] = ..., native_turn: _Optional[str] = ..., pinned: bool = ...) -> None: ...
    SAID_FIELD_NUMBER: _ClassVar[int]
    said: _containers.RepeatedCompositeFieldContainer[SessionHistory.Said]
    def __init__(self, said: _Optional[_Iterable[_Union[SessionHistory.Said, _Mapping]]] = ...) -> None: ...
