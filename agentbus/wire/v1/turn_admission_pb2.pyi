from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class TurnAdmission(_message.Message):
    __slots__ = ("behavior", "sender", "request", "declaration")
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    DECLARATION_FIELD_NUMBER: _ClassVar[int]
    behavior: str
    sender: str
    request: bytes
    declaration: bytes
    def __init__(self, behavior: _Optional[str] = ..., sender: _Optional[str] = ..., request: _Optional[bytes] = ..., declaration: _Optional[bytes] = ...) -> None: ...
