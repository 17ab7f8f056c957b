from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DescribeData(_message.Message):
    __slots__ = ("entries",)
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: int
    def __init__(self, entries: _Optional[int] = ...) -> None: ...

class DataColumn(_message.Message):
    __slots__ = ("name", "low", "high", "step", "categories")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LOW_FIELD_NUMBER: _ClassVar[int]
    HIGH_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    CATEGORIES_FIELD_NUMBER: _ClassVar[int]
    name: str
    low: str
    high: str
    step: str
    categories: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., low: _Optional[str] = ..., high: _Optional[str] = ..., step: _Optional[str] = ..., categories: _Optional[_Iterable[str]] = ...) -> None: ...

class DataOffer(_message.Message):
    __slots__ = ("kind", "columns", "budget", "left", "edition", "programs", "assembly", "rows_per_person", "ranges")
    KIND_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    EDITION_FIELD_NUMBER: _ClassVar[int]
    PROGRAMS_FIELD_NUMBER: _ClassVar[int]
    ASSEMBLY_FIELD_NUMBER: _ClassVar[int]
    ROWS_PER_PERSON_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    kind: str
    columns: _containers.RepeatedCompositeFieldContainer[DataColumn]
    budget: int
    left: int
    edition: int
    programs: bool
    assembly: str
    rows_per_person: int
    ranges: bool
    def __init__(self, kind: _Optional[str] = ..., columns: _Optional[_Iterable[_Union[DataColumn, _Mapping]]] = ..., budget: _Optional[int] = ..., left: _Optional[int] = ..., edition: _Optional[int] = ..., programs: bool = ..., assembly: _Optional[str] = ..., rows_per_person: _Optional[int] = ..., ranges: bool = ...) -> None: ...

class AskStatistic(_message.Message):
    __slots__ = ("kind", "column", "step", "where", "millionths", "columns", "rows_per_person")
    KIND_FIELD_NUMBER: _ClassVar[int]
    COLUMN_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    MILLIONTHS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    ROWS_PER_PERSON_FIELD_NUMBER: _ClassVar[int]
    kind: str
    column: str
    step: str
    where: _containers.RepeatedScalarFieldContainer[str]
    millionths: int
    columns: _containers.RepeatedCompositeFieldContainer[DataColumn]
    rows_per_person: int
    def __init__(self, kind: _Optional[str] = ..., column: _Optional[str] = ..., step: _Optional[str] = ..., where: _Optional[_Iterable[str]] = ..., millionths: _Optional[int] = ..., columns: _Optional[_Iterable[_Union[DataColumn, _Mapping]]] = ..., rows_per_person: _Optional[int] = ...) -> None: ...

class NoisyNumbers(_message.Message):
    __slots__ = ("numbers", "read_at_s")
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    READ_AT_S_FIELD_NUMBER: _ClassVar[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    read_at_s: int
    def __init__(self, numbers: _Optional[_Iterable[int]] = ..., read_at_s: _Optional[int] = ...) -> None: ...

class AskOverlap(_message.Message):
    __slots__ = ("points",)
    POINTS_FIELD_NUMBER: _ClassVar[int]
    points: bytes
    def __init__(self, points: _Optional[bytes] = ...) -> None: ...

class OverlapPoints(_message.Message):
    __slots__ = ("asked", "owned")
    ASKED_FIELD_NUMBER: _ClassVar[int]
    OWNED_FIELD_NUMBER: _ClassVar[int]
    asked: bytes
    owned: bytes
    def __init__(self, asked: _Optional[bytes] = ..., owned: _Optional[bytes] = ...) -> None: ...

class RunAtData(_message.Message):
    __slots__ = ("program", "features")
    PROGRAM_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    program: str
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, program: _Optional[str] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...

class ReleaseOutput(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class ProgramOutput(_message.Message):
    __slots__ = ("output", "failure")
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    output: bytes
    failure: str
    def __init__(self, output: _Optional[bytes] = ..., failure: _Optional[str] = ...) -> None: ...

class PollProgram(_message.Message):
    __slots__ = ("id", "request")
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    id: str
    request: RunAtData
    def __init__(self, id: _Optional[str] = ..., request: _Optional[_Union[RunAtData, _Mapping]] = ...) -> None: ...

class ProgramStatus(_message.Message):
    __slots__ = ("waits_for", "result", "remaining_s")
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    REMAINING_S_FIELD_NUMBER: _ClassVar[int]
    waits_for: str
    result: ProgramOutput
    remaining_s: float
    def __init__(self, waits_for: _Optional[str] = ..., result: _Optional[_Union[ProgramOutput, _Mapping]] = ..., remaining_s: _Optional[float] = ...) -> None: ...

class AskAllele(_message.Message):
    __slots__ = ("assembly", "chromosome", "start", "reference", "alternate")
    ASSEMBLY_FIELD_NUMBER: _ClassVar[int]
    CHROMOSOME_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    REFERENCE_FIELD_NUMBER: _ClassVar[int]
    ALTERNATE_FIELD_NUMBER: _ClassVar[int]
    assembly: str
    chromosome: str
    start: int
    reference: str
    alternate: str
    def __init__(self, assembly: _Optional[str] = ..., chromosome: _Optional[str] = ..., start: _Optional[int] = ..., reference: _Optional[str] = ..., alternate: _Optional[str] = ...) -> None: ...

class AskRange(_message.Message):
    __slots__ = ("assembly", "chromosome", "start_from", "start_below", "end_from", "end_below", "reference", "alternate", "variant_type", "min_length", "max_length")
    ASSEMBLY_FIELD_NUMBER: _ClassVar[int]
    CHROMOSOME_FIELD_NUMBER: _ClassVar[int]
    START_FROM_FIELD_NUMBER: _ClassVar[int]
    START_BELOW_FIELD_NUMBER: _ClassVar[int]
    END_FROM_FIELD_NUMBER: _ClassVar[int]
    END_BELOW_FIELD_NUMBER: _ClassVar[int]
    REFERENCE_FIELD_NUMBER: _ClassVar[int]
    ALTERNATE_FIELD_NUMBER: _ClassVar[int]
    VARIANT_TYPE_FIELD_NUMBER: _ClassVar[int]
    MIN_LENGTH_FIELD_NUMBER: _ClassVar[int]
    MAX_LENGTH_FIELD_NUMBER: _ClassVar[int]
    assembly: str
    chromosome: str
    start_from: int
    start_below: int
    end_from: int
    end_below: int
    reference: str
    alternate: str
    variant_type: str
    min_length: int
    max_length: int
    def __init__(self, assembly: _Optional[str] = ..., chromosome: _Optional[str] = ..., start_from: _Optional[int] = ..., start_below: _Optional[int] = ..., end_from: _Optional[int] = ..., end_below: _Optional[int] = ..., reference: _Optional[str] = ..., alternate: _Optional[str] = ..., variant_type: _Optional[str] = ..., min_length: _Optional[int] = ..., max_length: _Optional[int] = ...) -> None: ...

class AlleleAnswer(_message.Message):
    __slots__ = ("exists", "other_assembly", "unknown_chromosome", "checked", "separate_bases")
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    OTHER_ASSEMBLY_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_CHROMOSOME_FIELD_NUMBER: _ClassVar[int]
    CHECKED_FIELD_NUMBER: _ClassVar[int]
    SEPARATE_BASES_FIELD_NUMBER: _ClassVar[int]
    exists: bool
    other_assembly: str
    unknown_chromosome: bool
    checked: bool
    separate_bases: bool
    def __init__(self, exists: bool = ..., other_assembly: _Optional[str] = ..., unknown_chromosome: bool = ..., checked: bool = ..., separate_bases: bool = ...) -> None: ...
