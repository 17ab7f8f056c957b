from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class QueuedEvent(_message.Message):
    __slots__ = ("subject", "sequence", "stored_s", "address", "deliveries", "until_s", "priority", "tenant", "sender", "is_called")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    STORED_S_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    UNTIL_S_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    IS_CALLED_FIELD_NUMBER: _ClassVar[int]
    subject: str
    sequence: int
    stored_s: float
    address: str
    deliveries: int
    until_s: float
    priority: int
    tenant: str
    sender: str
    is_called: bool
    def __init__(self, subject: _Optional[str] = ..., sequence: _Optional[int] = ..., stored_s: _Optional[float] = ..., address: _Optional[str] = ..., deliveries: _Optional[int] = ..., until_s: _Optional[float] = ..., priority: _Optional[int] = ..., tenant: _Optional[str] = ..., sender: _Optional[str] = ..., is_called: bool = ...) -> None: ...
