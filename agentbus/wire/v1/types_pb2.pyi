from google.protobuf import descriptor_pb2 as _descriptor_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DescribeTypes(_message.Message):
    __slots__ = ("types", "agent")
    TYPES_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    types: _containers.RepeatedScalarFieldContainer[str]
    agent: bool
    def __init__(self, types: _Optional[_Iterable[str]] = ..., agent: bool = ...) -> None: ...

class TypeDescriptions(_message.Message):
    __slots__ = ("files", "unknown", "agent")
    FILES_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    files: _descriptor_pb2.FileDescriptorSet
    unknown: _containers.RepeatedScalarFieldContainer[str]
    agent: DescribedAgent
    def __init__(self, files: _Optional[_Union[_descriptor_pb2.FileDescriptorSet, _Mapping]] = ..., unknown: _Optional[_Iterable[str]] = ..., agent: _Optional[_Union[DescribedAgent, _Mapping]] = ...) -> None: ...

class DescribedAgent(_message.Message):
    __slots__ = ("doc", "version", "behaviors")
    class Behavior(_message.Message):
        __slots__ = ("name", "doc", "request", "reply", "parts", "joins", "durable", "approval", "inner", "history", "honors_ids", "signals")
        NAME_FIELD_NUMBER: _ClassVar[int]
        DOC_FIELD_NUMBER: _ClassVar[int]
        REQUEST_FIELD_NUMBER: _ClassVar[int]
        REPLY_FIELD_NUMBER: _ClassVar[int]
        PARTS_FIELD_NUMBER: _ClassVar[int]
        JOINS_FIELD_NUMBER: _ClassVar[int]
        DURABLE_FIELD_NUMBER: _ClassVar[int]
        APPROVAL_FIELD_NUMBER: _ClassVar[int]
        INNER_FIELD_NUMBER: _ClassVar[int]
        HISTORY_FIELD_NUMBER: _ClassVar[int]
        HONORS_IDS_FIELD_NUMBER: _ClassVar[int]
        SIGNALS_FIELD_NUMBER: _ClassVar[int]
        name: str
        doc: str
        request: str
        reply: str
        parts: bool
        joins: bool
        durable: bool
        approval: str
        inner: bool
        history: bool
        honors_ids: bool
        signals: _containers.RepeatedScalarFieldContainer[str]
        def __init__(self, name: _Optional[str] = ..., doc: _Optional[str] = ..., request: _Optional[str] = ..., reply: _Optional[str] = ..., parts: bool = ..., joins: bool = ..., durable: bool = ..., approval: _Optional[str] = ..., inner: bool = ..., history: bool = ..., honors_ids: bool = ..., signals: _Optional[_Iterable[str]] = ...) -> None: ...
    DOC_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    BEHAVIORS_FIELD_NUMBER: _ClassVar[int]
    doc: str
    version: str
    behaviors: _containers.RepeatedCompositeFieldContainer[DescribedAgent.Behavior]
    def __init__(self, doc: _Optional[str] = ..., version: _Optional[str] = ..., behaviors: _Optional[_Iterable[_Union[DescribedAgent.Behavior, _Mapping]]] = ...) -> None: ...

class Declaration(_message.Message):
    __slots__ = ("types",)
    TYPES_FIELD_NUMBER: _ClassVar[int]
    types: _containers.RepeatedCompositeFieldContainer[DeclaredType]
    def __init__(self, types: _Optional[_Iterable[_Union[DeclaredType, _Mapping]]] = ...) -> None: ...

class DeclaredType(_message.Message):
    __slots__ = ("fields",)
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.RepeatedCompositeFieldContainer[DeclaredField]
    def __init__(self, fields: _Optional[_Iterable[_Union[DeclaredField, _Mapping]]] = ...) -> None: ...

class DeclaredField(_message.Message):
    __slots__ = ("name", "number", "type", "message", "oneof", "members")
    class MembersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    ONEOF_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    number: int
    type: str
    message: int
    oneof: int
    members: _containers.ScalarMap[str, int]
    def __init__(self, name: _Optional[str] = ..., number: _Optional[int] = ..., type: _Optional[str] = ..., message: _Optional[int] = ..., oneof: _Optional[int] = ..., members: _Optional[_Mapping[str, int]] = ...) -> None: ...
