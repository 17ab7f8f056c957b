from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RecordedGather(_message.Message):
    __slots__ = ("replies", "refusals", "order", "has_returned")
    class Reply(_message.Message):
        __slots__ = ("sender", "payload", "key")
        SENDER_FIELD_NUMBER: _ClassVar[int]
        PAYLOAD_FIELD_NUMBER: _ClassVar[int]
        KEY_FIELD_NUMBER: _ClassVar[int]
        sender: str
        payload: bytes
        key: bytes
        def __init__(self, sender: _Optional[str] = ..., payload: _Optional[bytes] = ..., key: _Optional[bytes] = ...) -> None: ...
    class RefusalsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bytes
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    HAS_RETURNED_FIELD_NUMBER: _ClassVar[int]
    replies: _containers.RepeatedCompositeFieldContainer[RecordedGather.Reply]
    refusals: _containers.ScalarMap[str, bytes]
    order: _containers.RepeatedScalarFieldContainer[str]
    has_returned: bool
    def __init__(self, replies: _Optional[_Iterable[_Union[RecordedGather.Reply, _Mapping]]] = ..., refusals: _Optional[_Mapping[str, bytes]] = ..., order: _Optional[_Iterable[str]] = ..., has_returned: bool = ...) -> None: ...
