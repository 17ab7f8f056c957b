from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class LimitRecord(_message.Message):
    __slots__ = ("keeper", "term", "holders", "starts", "tenant_starts", "pause_s", "is_pause_cut")
    class Starts(_message.Message):
        __slots__ = ("ages_s", "counts")
        AGES_S_FIELD_NUMBER: _ClassVar[int]
        COUNTS_FIELD_NUMBER: _ClassVar[int]
        ages_s: _containers.RepeatedScalarFieldContainer[float]
        counts: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, ages_s: _Optional[_Iterable[float]] = ..., counts: _Optional[_Iterable[int]] = ...) -> None: ...
    class Permit(_message.Message):
        __slots__ = ("ticket", "tenant", "has_started")
        TICKET_FIELD_NUMBER: _ClassVar[int]
        TENANT_FIELD_NUMBER: _ClassVar[int]
        HAS_STARTED_FIELD_NUMBER: _ClassVar[int]
        ticket: int
        tenant: str
        has_started: bool
        def __init__(self, ticket: _Optional[int] = ..., tenant: _Optional[str] = ..., has_started: bool = ...) -> None: ...
    class Holder(_message.Message):
        __slots__ = ("inbox", "permits")
        INBOX_FIELD_NUMBER: _ClassVar[int]
        PERMITS_FIELD_NUMBER: _ClassVar[int]
        inbox: str
        permits: _containers.RepeatedCompositeFieldContainer[LimitRecord.Permit]
        def __init__(self, inbox: _Optional[str] = ..., permits: _Optional[_Iterable[_Union[LimitRecord.Permit, _Mapping]]] = ...) -> None: ...
    class TenantStartsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: LimitRecord.Starts
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[LimitRecord.Starts, _Mapping]] = ...) -> None: ...
    KEEPER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    STARTS_FIELD_NUMBER: _ClassVar[int]
    TENANT_STARTS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_S_FIELD_NUMBER: _ClassVar[int]
    IS_PAUSE_CUT_FIELD_NUMBER: _ClassVar[int]
    keeper: str
    term: int
    holders: _containers.RepeatedCompositeFieldContainer[LimitRecord.Holder]
    starts: LimitRecord.Starts
    tenant_starts: _containers.MessageMap[str, LimitRecord.Starts]
    pause_s: float
    is_pause_cut: bool
    def __init__(self, keeper: _Optional[str] = ..., term: _Optional[int] = ..., holders: _Optional[_Iterable[_Union[LimitRecord.Holder, _Mapping]]] = ..., starts: _Optional[_Union[LimitRecord.Starts, _Mapping]] = ..., tenant_starts: _Optional[_Mapping[str, LimitRecord.Starts]] = ..., pause_s: _Optional[float] = ..., is_pause_cut: bool = ...) -> None: ...

class PermitRequest(_message.Message):
    __slots__ = ("ticket", "priority", "tenant", "sender", "turn", "is_parked", "since_s")
    TICKET_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    IS_PARKED_FIELD_NUMBER: _ClassVar[int]
    SINCE_S_FIELD_NUMBER: _ClassVar[int]
    ticket: int
    priority: int
    tenant: str
    sender: str
    turn: int
    is_parked: bool
    since_s: float
    def __init__(self, ticket: _Optional[int] = ..., priority: _Optional[int] = ..., tenant: _Optional[str] = ..., sender: _Optional[str] = ..., turn: _Optional[int] = ..., is_parked: bool = ..., since_s: _Optional[float] = ...) -> None: ...

class LimitReport(_message.Message):
    __slots__ = ("limit", "term", "number", "requests", "started", "ended", "is_full", "unstarted", "pause_s", "is_pause_cut")
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    STARTED_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    IS_FULL_FIELD_NUMBER: _ClassVar[int]
    UNSTARTED_FIELD_NUMBER: _ClassVar[int]
    PAUSE_S_FIELD_NUMBER: _ClassVar[int]
    IS_PAUSE_CUT_FIELD_NUMBER: _ClassVar[int]
    limit: str
    term: int
    number: int
    requests: _containers.RepeatedCompositeFieldContainer[PermitRequest]
    started: _containers.RepeatedScalarFieldContainer[int]
    ended: _containers.RepeatedScalarFieldContainer[int]
    is_full: bool
    unstarted: _containers.RepeatedScalarFieldContainer[int]
    pause_s: float
    is_pause_cut: bool
    def __init__(self, limit: _Optional[str] = ..., term: _Optional[int] = ..., number: _Optional[int] = ..., requests: _Optional[_Iterable[_Union[PermitRequest, _Mapping]]] = ..., started: _Optional[_Iterable[int]] = ..., ended: _Optional[_Iterable[int]] = ..., is_full: bool = ..., unstarted: _Optional[_Iterable[int]] = ..., pause_s: _Optional[float] = ..., is_pause_cut: bool = ...) -> None: ...

class LimitGrants(_message.Message):
    __slots__ = ("limit", "term", "number", "previous", "acknowledged", "granted", "next", "lost", "needs_full_report", "has_resigned", "has_slots", "pause_s")
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    NEEDS_FULL_REPORT_FIELD_NUMBER: _ClassVar[int]
    HAS_RESIGNED_FIELD_NUMBER: _ClassVar[int]
    HAS_SLOTS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_S_FIELD_NUMBER: _ClassVar[int]
    limit: str
    term: int
    number: int
    previous: int
    acknowledged: int
    granted: _containers.RepeatedScalarFieldContainer[int]
    next: _containers.RepeatedScalarFieldContainer[int]
    lost: _containers.RepeatedScalarFieldContainer[int]
    needs_full_report: bool
    has_resigned: bool
    has_slots: bool
    pause_s: float
    def __init__(self, limit: _Optional[str] = ..., term: _Optional[int] = ..., number: _Optional[int] = ..., previous: _Optional[int] = ..., acknowledged: _Optional[int] = ..., granted: _Optional[_Iterable[int]] = ..., next: _Optional[_Iterable[int]] = ..., lost: _Optional[_Iterable[int]] = ..., needs_full_report: bool = ..., has_resigned: bool = ..., has_slots: bool = ..., pause_s: _Optional[float] = ...) -> None: ...
