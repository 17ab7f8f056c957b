from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BoardGossipKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BOARD_GOSSIP_KIND_UNSPECIFIED: _ClassVar[BoardGossipKind]
    BOARD_GOSSIP_KIND_BEAT: _ClassVar[BoardGossipKind]
    BOARD_GOSSIP_KIND_BUCKETS: _ClassVar[BoardGossipKind]
    BOARD_GOSSIP_KIND_HAVE: _ClassVar[BoardGossipKind]
    BOARD_GOSSIP_KIND_ITEMS: _ClassVar[BoardGossipKind]

class BoardHandoverStep(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BOARD_HANDOVER_STEP_UNSPECIFIED: _ClassVar[BoardHandoverStep]
    BOARD_HANDOVER_STEP_ASK: _ClassVar[BoardHandoverStep]
    BOARD_HANDOVER_STEP_OFFER: _ClassVar[BoardHandoverStep]
    BOARD_HANDOVER_STEP_DECLINE: _ClassVar[BoardHandoverStep]
    BOARD_HANDOVER_STEP_CLAIM: _ClassVar[BoardHandoverStep]
    BOARD_HANDOVER_STEP_GIVE: _ClassVar[BoardHandoverStep]
    BOARD_HANDOVER_STEP_SHARE: _ClassVar[BoardHandoverStep]
BOARD_GOSSIP_KIND_UNSPECIFIED: BoardGossipKind
BOARD_GOSSIP_KIND_BEAT: BoardGossipKind
BOARD_GOSSIP_KIND_BUCKETS: BoardGossipKind
BOARD_GOSSIP_KIND_HAVE: BoardGossipKind
BOARD_GOSSIP_KIND_ITEMS: BoardGossipKind
BOARD_HANDOVER_STEP_UNSPECIFIED: BoardHandoverStep
BOARD_HANDOVER_STEP_ASK: BoardHandoverStep
BOARD_HANDOVER_STEP_OFFER: BoardHandoverStep
BOARD_HANDOVER_STEP_DECLINE: BoardHandoverStep
BOARD_HANDOVER_STEP_CLAIM: BoardHandoverStep
BOARD_HANDOVER_STEP_GIVE: BoardHandoverStep
BOARD_HANDOVER_STEP_SHARE: BoardHandoverStep

class BoardStamp(_message.Message):
    __slots__ = ("wall_ms", "logical", "actor")
    WALL_MS_FIELD_NUMBER: _ClassVar[int]
    LOGICAL_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    wall_ms: int
    logical: int
    actor: str
    def __init__(self, wall_ms: _Optional[int] = ..., logical: _Optional[int] = ..., actor: _Optional[str] = ...) -> None: ...

class BoardNote(_message.Message):
    __slots__ = ("key", "stamp", "raw", "text", "whole", "real", "truth", "serial")
    KEY_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    RAW_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    WHOLE_FIELD_NUMBER: _ClassVar[int]
    REAL_FIELD_NUMBER: _ClassVar[int]
    TRUTH_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    key: str
    stamp: BoardStamp
    raw: bytes
    text: str
    whole: int
    real: float
    truth: bool
    serial: int
    def __init__(self, key: _Optional[str] = ..., stamp: _Optional[_Union[BoardStamp, _Mapping]] = ..., raw: _Optional[bytes] = ..., text: _Optional[str] = ..., whole: _Optional[int] = ..., real: _Optional[float] = ..., truth: bool = ..., serial: _Optional[int] = ...) -> None: ...

class BoardRetired(_message.Message):
    __slots__ = ("actor", "first", "last")
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    actor: str
    first: int
    last: int
    def __init__(self, actor: _Optional[str] = ..., first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class BoardTally(_message.Message):
    __slots__ = ("counter", "actor", "plus", "minus")
    COUNTER_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    PLUS_FIELD_NUMBER: _ClassVar[int]
    MINUS_FIELD_NUMBER: _ClassVar[int]
    counter: str
    actor: str
    plus: int
    minus: int
    def __init__(self, counter: _Optional[str] = ..., actor: _Optional[str] = ..., plus: _Optional[int] = ..., minus: _Optional[int] = ...) -> None: ...

class BoardHandover(_message.Message):
    __slots__ = ("step", "instance", "actor", "generation", "checksum")
    STEP_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    step: BoardHandoverStep
    instance: str
    actor: str
    generation: int
    checksum: int
    def __init__(self, step: _Optional[_Union[BoardHandoverStep, str]] = ..., instance: _Optional[str] = ..., actor: _Optional[str] = ..., generation: _Optional[int] = ..., checksum: _Optional[int] = ...) -> None: ...

class BoardSharedTallies(_message.Message):
    __slots__ = ("actor", "tallies", "writes")
    class WritesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    ACTOR_FIELD_NUMBER: _ClassVar[int]
    TALLIES_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    actor: str
    tallies: _containers.RepeatedCompositeFieldContainer[BoardTally]
    writes: _containers.ScalarMap[str, int]
    def __init__(self, actor: _Optional[str] = ..., tallies: _Optional[_Iterable[_Union[BoardTally, _Mapping]]] = ..., writes: _Optional[_Mapping[str, int]] = ...) -> None: ...

class BoardGossip(_message.Message):
    __slots__ = ("kind", "source", "life", "notes", "tallies", "root", "sums", "opened", "have", "want", "ahead_ms", "handover", "retired")
    KIND_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    TALLIES_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    SUMS_FIELD_NUMBER: _ClassVar[int]
    OPENED_FIELD_NUMBER: _ClassVar[int]
    HAVE_FIELD_NUMBER: _ClassVar[int]
    WANT_FIELD_NUMBER: _ClassVar[int]
    AHEAD_MS_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    RETIRED_FIELD_NUMBER: _ClassVar[int]
    kind: BoardGossipKind
    source: str
    life: int
    notes: _containers.RepeatedCompositeFieldContainer[BoardNote]
    tallies: _containers.RepeatedCompositeFieldContainer[BoardTally]
    root: int
    sums: _containers.RepeatedScalarFieldContainer[int]
    opened: _containers.RepeatedScalarFieldContainer[int]
    have: _containers.RepeatedScalarFieldContainer[int]
    want: _containers.RepeatedScalarFieldContainer[int]
    ahead_ms: int
    handover: BoardHandover
    retired: _containers.RepeatedCompositeFieldContainer[BoardRetired]
    def __init__(self, kind: _Optional[_Union[BoardGossipKind, str]] = ..., source: _Optional[str] = ..., life: _Optional[int] = ..., notes: _Optional[_Iterable[_Union[BoardNote, _Mapping]]] = ..., tallies: _Optional[_Iterable[_Union[BoardTally, _Mapping]]] = ..., root: _Optional[int] = ..., sums: _Optional[_Iterable[int]] = ..., opened: _Optional[_Iterable[int]] = ..., have: _Optional[_Iterable[int]] = ..., want: _Optional[_Iterable[int]] = ..., ahead_ms: _Optional[int] = ..., handover: _Optional[_Union[BoardHandover, _Mapping]] = ..., retired: _Optional[_Iterable[_Union[BoardRetired, _Mapping]]] = ...) -> None: ...

class BoardStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BoardStatus(_message.Message):
    __slots__ = ("node", "team", "root", "notes", "deleted", "tallies", "bytes", "others", "messages_sent", "bytes_sent", "refused_ahead", "refused_full", "malformed", "instance")
    NODE_FIELD_NUMBER: _ClassVar[int]
    TEAM_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    TALLIES_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_SENT_FIELD_NUMBER: _ClassVar[int]
    BYTES_SENT_FIELD_NUMBER: _ClassVar[int]
    REFUSED_AHEAD_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FULL_FIELD_NUMBER: _ClassVar[int]
    MALFORMED_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    node: str
    team: str
    root: int
    notes: int
    deleted: int
    tallies: int
    bytes: int
    others: int
    messages_sent: int
    bytes_sent: int
    refused_ahead: int
    refused_full: int
    malformed: int
    instance: str
    def __init__(self, node: _Optional[str] = ..., team: _Optional[str] = ..., root: _Optional[int] = ..., notes: _Optional[int] = ..., deleted: _Optional[int] = ..., tallies: _Optional[int] = ..., bytes: _Optional[int] = ..., others: _Optional[int] = ..., messages_sent: _Optional[int] = ..., bytes_sent: _Optional[int] = ..., refused_ahead: _Optional[int] = ..., refused_full: _Optional[int] = ..., malformed: _Optional[int] = ..., instance: _Optional[str] = ...) -> None: ...
