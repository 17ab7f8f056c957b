from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DeclarationHistory(_message.Message):
    __slots__ = ("declarations",)
    class Declaration(_message.Message):
        __slots__ = ("kind", "version", "readers", "fields")
        KIND_FIELD_NUMBER: _ClassVar[int]
        VERSION_FIELD_NUMBER: _ClassVar[int]
        READERS_FIELD_NUMBER: _ClassVar[int]
        FIELDS_FIELD_NUMBER: _ClassVar[int]
        kind: str
        version: int
        readers: _containers.RepeatedCompositeFieldContainer[DeclarationHistory.Reader]
        fields: bytes
        def __init__(self, kind: _Optional[str] = ..., version: _Optional[int] = ..., readers: _Optional[_Iterable[_Union[DeclarationHistory.Reader, _Mapping]]] = ..., fields: _Optional[bytes] = ...) -> None: ...
    class Reader(_message.Message):
        __slots__ = ("type", "topic", "durable", "method")
        TYPE_FIELD_NUMBER: _ClassVar[int]
        TOPIC_FIELD_NUMBER: _ClassVar[int]
        DURABLE_FIELD_NUMBER: _ClassVar[int]
        METHOD_FIELD_NUMBER: _ClassVar[int]
        type: str
        topic: str
        durable: str
        method: str
        def __init__(self, type: _Optional[str] = ..., topic: _Optional[str] = ..., durable: _Optional[str] = ..., method: _Optional[str] = ...) -> None: ...
    DECLARATIONS_FIELD_NUMBER: _ClassVar[int]
    declarations: _containers.RepeatedCompositeFieldContainer[DeclarationHistory.Declaration]
    def __init__(self, declarations: _Optional[_Iterable[_Union[DeclarationHistory.Declaration, _Mapping]]] = ...) -> None: ...
