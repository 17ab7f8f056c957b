from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class CheckpointHead(_message.Message):
    __slots__ = ("format", "number", "version", "length", "digest", "chunks", "state", "progress", "declarations", "inherited", "handled", "former_seeds", "partition", "is_moved")
    class FormerSeed(_message.Message):
        __slots__ = ("handler", "seed", "filters", "until_s")
        HANDLER_FIELD_NUMBER: _ClassVar[int]
        SEED_FIELD_NUMBER: _ClassVar[int]
        FILTERS_FIELD_NUMBER: _ClassVar[int]
        UNTIL_S_FIELD_NUMBER: _ClassVar[int]
        handler: str
        seed: str
        filters: _containers.RepeatedScalarFieldContainer[str]
        until_s: float
        def __init__(self, handler: _Optional[str] = ..., seed: _Optional[str] = ..., filters: _Optional[_Iterable[str]] = ..., until_s: _Optional[float] = ...) -> None: ...
    class Sequences(_message.Message):
        __slots__ = ("sequences",)
        SEQUENCES_FIELD_NUMBER: _ClassVar[int]
        sequences: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, sequences: _Optional[_Iterable[int]] = ...) -> None: ...
    class HandledEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: CheckpointHead.Sequences
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[CheckpointHead.Sequences, _Mapping]] = ...) -> None: ...
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    CHUNKS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    DECLARATIONS_FIELD_NUMBER: _ClassVar[int]
    INHERITED_FIELD_NUMBER: _ClassVar[int]
    HANDLED_FIELD_NUMBER: _ClassVar[int]
    FORMER_SEEDS_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    IS_MOVED_FIELD_NUMBER: _ClassVar[int]
    format: int
    number: int
    version: int
    length: int
    digest: bytes
    chunks: int
    state: bytes
    progress: CheckpointProgress
    declarations: bytes
    inherited: CheckpointProgress
    handled: _containers.MessageMap[str, CheckpointHead.Sequences]
    former_seeds: _containers.RepeatedCompositeFieldContainer[CheckpointHead.FormerSeed]
    partition: bytes
    is_moved: bool
    def __init__(self, format: _Optional[int] = ..., number: _Optional[int] = ..., version: _Optional[int] = ..., length: _Optional[int] = ..., digest: _Optional[bytes] = ..., chunks: _Optional[int] = ..., state: _Optional[bytes] = ..., progress: _Optional[_Union[CheckpointProgress, _Mapping]] = ..., declarations: _Optional[bytes] = ..., inherited: _Optional[_Union[CheckpointProgress, _Mapping]] = ..., handled: _Optional[_Mapping[str, CheckpointHead.Sequences]] = ..., former_seeds: _Optional[_Iterable[_Union[CheckpointHead.FormerSeed, _Mapping]]] = ..., partition: _Optional[bytes] = ..., is_moved: bool = ...) -> None: ...

class FormerProgress(_message.Message):
    __slots__ = ("handlers", "start", "end", "skipped", "end_s")
    class Handler(_message.Message):
        __slots__ = ("entry", "method", "name", "events", "letters", "seeds")
        ENTRY_FIELD_NUMBER: _ClassVar[int]
        METHOD_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        EVENTS_FIELD_NUMBER: _ClassVar[int]
        LETTERS_FIELD_NUMBER: _ClassVar[int]
        SEEDS_FIELD_NUMBER: _ClassVar[int]
        entry: str
        method: str
        name: str
        events: CheckpointProgress.Position
        letters: CheckpointProgress.Position
        seeds: _containers.RepeatedCompositeFieldContainer[CheckpointHead.FormerSeed]
        def __init__(self, entry: _Optional[str] = ..., method: _Optional[str] = ..., name: _Optional[str] = ..., events: _Optional[_Union[CheckpointProgress.Position, _Mapping]] = ..., letters: _Optional[_Union[CheckpointProgress.Position, _Mapping]] = ..., seeds: _Optional[_Iterable[_Union[CheckpointHead.FormerSeed, _Mapping]]] = ...) -> None: ...
    class Skipped(_message.Message):
        __slots__ = ("sequence", "time_s", "consumers")
        SEQUENCE_FIELD_NUMBER: _ClassVar[int]
        TIME_S_FIELD_NUMBER: _ClassVar[int]
        CONSUMERS_FIELD_NUMBER: _ClassVar[int]
        sequence: int
        time_s: float
        consumers: _containers.RepeatedScalarFieldContainer[str]
        def __init__(self, sequence: _Optional[int] = ..., time_s: _Optional[float] = ..., consumers: _Optional[_Iterable[str]] = ...) -> None: ...
    HANDLERS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    END_S_FIELD_NUMBER: _ClassVar[int]
    handlers: _containers.RepeatedCompositeFieldContainer[FormerProgress.Handler]
    start: int
    end: int
    skipped: _containers.RepeatedCompositeFieldContainer[FormerProgress.Skipped]
    end_s: float
    def __init__(self, handlers: _Optional[_Iterable[_Union[FormerProgress.Handler, _Mapping]]] = ..., start: _Optional[int] = ..., end: _Optional[int] = ..., skipped: _Optional[_Iterable[_Union[FormerProgress.Skipped, _Mapping]]] = ..., end_s: _Optional[float] = ...) -> None: ...

class CheckpointProgress(_message.Message):
    __slots__ = ("crashes", "positions")
    class Position(_message.Message):
        __slots__ = ("after", "time_s", "open", "filters", "repeat_until", "refused", "next_event")
        class OpenEntry(_message.Message):
            __slots__ = ("key", "value")
            KEY_FIELD_NUMBER: _ClassVar[int]
            VALUE_FIELD_NUMBER: _ClassVar[int]
            key: int
            value: int
            def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
        AFTER_FIELD_NUMBER: _ClassVar[int]
        TIME_S_FIELD_NUMBER: _ClassVar[int]
        OPEN_FIELD_NUMBER: _ClassVar[int]
        FILTERS_FIELD_NUMBER: _ClassVar[int]
        REPEAT_UNTIL_FIELD_NUMBER: _ClassVar[int]
        REFUSED_FIELD_NUMBER: _ClassVar[int]
        NEXT_EVENT_FIELD_NUMBER: _ClassVar[int]
        after: int
        time_s: float
        open: _containers.ScalarMap[int, int]
        filters: _containers.RepeatedScalarFieldContainer[str]
        repeat_until: int
        refused: _containers.RepeatedScalarFieldContainer[int]
        next_event: int
        def __init__(self, after: _Optional[int] = ..., time_s: _Optional[float] = ..., open: _Optional[_Mapping[int, int]] = ..., filters: _Optional[_Iterable[str]] = ..., repeat_until: _Optional[int] = ..., refused: _Optional[_Iterable[int]] = ..., next_event: _Optional[int] = ...) -> None: ...
    class PositionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: CheckpointProgress.Position
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[CheckpointProgress.Position, _Mapping]] = ...) -> None: ...
    CRASHES_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    crashes: int
    positions: _containers.MessageMap[str, CheckpointProgress.Position]
    def __init__(self, crashes: _Optional[int] = ..., positions: _Optional[_Mapping[str, CheckpointProgress.Position]] = ...) -> None: ...
