from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Blob(_message.Message):
    __slots__ = ("cid",)
    CID_FIELD_NUMBER: _ClassVar[int]
    cid: str
    def __init__(self, cid: _Optional[str] = ...) -> None: ...

class ContentQuery(_message.Message):
    __slots__ = ("root",)
    ROOT_FIELD_NUMBER: _ClassVar[int]
    root: bytes
    def __init__(self, root: _Optional[bytes] = ...) -> None: ...

class ContentHeld(_message.Message):
    __slots__ = ("root", "store", "readers", "group", "origin", "other_origins")
    ROOT_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    READERS_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    OTHER_ORIGINS_FIELD_NUMBER: _ClassVar[int]
    root: bytes
    store: str
    readers: _containers.RepeatedScalarFieldContainer[str]
    group: str
    origin: bytes
    other_origins: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, root: _Optional[bytes] = ..., store: _Optional[str] = ..., readers: _Optional[_Iterable[str]] = ..., group: _Optional[str] = ..., origin: _Optional[bytes] = ..., other_origins: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ContentRequest(_message.Message):
    __slots__ = ("root", "token", "first", "pieces", "listens", "heard", "room", "more", "rejected")
    ROOT_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    PIECES_FIELD_NUMBER: _ClassVar[int]
    LISTENS_FIELD_NUMBER: _ClassVar[int]
    HEARD_FIELD_NUMBER: _ClassVar[int]
    ROOM_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    root: bytes
    token: str
    first: int
    pieces: _containers.RepeatedCompositeFieldContainer[ContentPiece]
    listens: bool
    heard: int
    room: int
    more: bool
    rejected: bytes
    def __init__(self, root: _Optional[bytes] = ..., token: _Optional[str] = ..., first: _Optional[int] = ..., pieces: _Optional[_Iterable[_Union[ContentPiece, _Mapping]]] = ..., listens: bool = ..., heard: _Optional[int] = ..., room: _Optional[int] = ..., more: bool = ..., rejected: _Optional[bytes] = ...) -> None: ...

class ContentPiece(_message.Message):
    __slots__ = ("cid", "at", "length", "alone")
    CID_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    ALONE_FIELD_NUMBER: _ClassVar[int]
    cid: bytes
    at: int
    length: int
    alone: bool
    def __init__(self, cid: _Optional[bytes] = ..., at: _Optional[int] = ..., length: _Optional[int] = ..., alone: bool = ...) -> None: ...

class CopiesQuery(_message.Message):
    __slots__ = ("number", "store", "keys")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    number: int
    store: str
    keys: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, number: _Optional[int] = ..., store: _Optional[str] = ..., keys: _Optional[_Iterable[int]] = ...) -> None: ...

class CopiesReport(_message.Message):
    __slots__ = ("number", "store", "kept", "sums", "room")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    SUMS_FIELD_NUMBER: _ClassVar[int]
    ROOM_FIELD_NUMBER: _ClassVar[int]
    number: int
    store: str
    kept: bytes
    sums: _containers.RepeatedScalarFieldContainer[int]
    room: int
    def __init__(self, number: _Optional[int] = ..., store: _Optional[str] = ..., kept: _Optional[bytes] = ..., sums: _Optional[_Iterable[int]] = ..., room: _Optional[int] = ...) -> None: ...

class CopiesRequest(_message.Message):
    __slots__ = ("number", "copies")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    number: int
    copies: _containers.RepeatedCompositeFieldContainer[WantedCopy]
    def __init__(self, number: _Optional[int] = ..., copies: _Optional[_Iterable[_Union[WantedCopy, _Mapping]]] = ...) -> None: ...

class WantedCopy(_message.Message):
    __slots__ = ("root", "readers", "group", "replicas", "size", "owner")
    ROOT_FIELD_NUMBER: _ClassVar[int]
    READERS_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    root: bytes
    readers: _containers.RepeatedScalarFieldContainer[str]
    group: str
    replicas: int
    size: int
    owner: str
    def __init__(self, root: _Optional[bytes] = ..., readers: _Optional[_Iterable[str]] = ..., group: _Optional[str] = ..., replicas: _Optional[int] = ..., size: _Optional[int] = ..., owner: _Optional[str] = ...) -> None: ...
