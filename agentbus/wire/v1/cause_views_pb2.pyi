from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class CauseEntries(_message.Message):
    __slots__ = ("causes",)
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    causes: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, causes: _Optional[_Iterable[bytes]] = ...) -> None: ...

class CauseColumns(_message.Message):
    __slots__ = ("causes",)
    class Merged(_message.Message):
        __slots__ = ("message", "first", "count")
        MESSAGE_FIELD_NUMBER: _ClassVar[int]
        FIRST_FIELD_NUMBER: _ClassVar[int]
        COUNT_FIELD_NUMBER: _ClassVar[int]
        message: bytes
        first: _containers.RepeatedScalarFieldContainer[bytes]
        count: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, message: _Optional[bytes] = ..., first: _Optional[_Iterable[bytes]] = ..., count: _Optional[_Iterable[int]] = ...) -> None: ...
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    causes: CauseColumns.Merged
    def __init__(self, causes: _Optional[_Union[CauseColumns.Merged, _Mapping]] = ...) -> None: ...

class InheritedCauses(_message.Message):
    __slots__ = ("causes",)
    class Entry(_message.Message):
        __slots__ = ("message", "first", "budget", "count", "owner", "turn", "keeper", "since_s", "signature", "user", "scoped_ids", "priority", "tenant")
        MESSAGE_FIELD_NUMBER: _ClassVar[int]
        FIRST_FIELD_NUMBER: _ClassVar[int]
        BUDGET_FIELD_NUMBER: _ClassVar[int]
        COUNT_FIELD_NUMBER: _ClassVar[int]
        OWNER_FIELD_NUMBER: _ClassVar[int]
        TURN_FIELD_NUMBER: _ClassVar[int]
        KEEPER_FIELD_NUMBER: _ClassVar[int]
        SINCE_S_FIELD_NUMBER: _ClassVar[int]
        SIGNATURE_FIELD_NUMBER: _ClassVar[int]
        USER_FIELD_NUMBER: _ClassVar[int]
        SCOPED_IDS_FIELD_NUMBER: _ClassVar[int]
        PRIORITY_FIELD_NUMBER: _ClassVar[int]
        TENANT_FIELD_NUMBER: _ClassVar[int]
        message: bytes
        first: bytes
        budget: bytes
        count: int
        owner: bytes
        turn: bytes
        keeper: bytes
        since_s: int
        signature: bytes
        user: bytes
        scoped_ids: bool
        priority: int
        tenant: bytes
        def __init__(self, message: _Optional[bytes] = ..., first: _Optional[bytes] = ..., budget: _Optional[bytes] = ..., count: _Optional[int] = ..., owner: _Optional[bytes] = ..., turn: _Optional[bytes] = ..., keeper: _Optional[bytes] = ..., since_s: _Optional[int] = ..., signature: _Optional[bytes] = ..., user: _Optional[bytes] = ..., scoped_ids: bool = ..., priority: _Optional[int] = ..., tenant: _Optional[bytes] = ...) -> None: ...
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    causes: _containers.RepeatedCompositeFieldContainer[InheritedCauses.Entry]
    def __init__(self, causes: _Optional[_Iterable[_Union[InheritedCauses.Entry, _Mapping]]] = ...) -> None: ...
