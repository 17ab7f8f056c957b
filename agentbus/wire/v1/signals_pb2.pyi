from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class TurnSignal(_message.Message):
    __slots__ = ("id", "payload", "declaration")
    ID_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    DECLARATION_FIELD_NUMBER: _ClassVar[int]
    id: str
    payload: bytes
    declaration: bytes
    def __init__(self, id: _Optional[str] = ..., payload: _Optional[bytes] = ..., declaration: _Optional[bytes] = ...) -> None: ...
