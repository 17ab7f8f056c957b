from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class LargeMessage(_message.Message):
    __slots__ = ("root", "size", "type", "holder", "store", "declaration")
    ROOT_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    DECLARATION_FIELD_NUMBER: _ClassVar[int]
    root: bytes
    size: int
    type: str
    holder: str
    store: str
    declaration: bytes
    def __init__(self, root: _Optional[bytes] = ..., size: _Optional[int] = ..., type: _Optional[str] = ..., holder: _Optional[str] = ..., store: _Optional[str] = ..., declaration: _Optional[bytes] = ...) -> None: ...
