from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Frame(_message.Message):
    __slots__ = ("type", "source", "epoch", "hops", "sequence", "time_us", "payloads", "deadlines_ms", "traces", "answers", "sources", "signs", "parts", "node", "causes", "queue_ms", "window", "one", "stable_id", "reply_type", "returnable", "first_sequence", "declaration")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    HOPS_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    DEADLINES_MS_FIELD_NUMBER: _ClassVar[int]
    TRACES_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    SIGNS_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    QUEUE_MS_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    ONE_FIELD_NUMBER: _ClassVar[int]
    STABLE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLY_TYPE_FIELD_NUMBER: _ClassVar[int]
    RETURNABLE_FIELD_NUMBER: _ClassVar[int]
    FIRST_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    DECLARATION_FIELD_NUMBER: _ClassVar[int]
    type: str
    source: str
    epoch: int
    hops: int
    sequence: int
    time_us: int
    payloads: _containers.RepeatedScalarFieldContainer[bytes]
    deadlines_ms: _containers.RepeatedScalarFieldContainer[int]
    traces: _containers.RepeatedScalarFieldContainer[str]
    answers: _containers.RepeatedScalarFieldContainer[int]
    sources: _containers.RepeatedScalarFieldContainer[str]
    signs: bool
    parts: _containers.RepeatedScalarFieldContainer[int]
    node: str
    causes: _containers.RepeatedCompositeFieldContainer[Cause]
    queue_ms: int
    window: int
    one: bool
    stable_id: bytes
    reply_type: str
    returnable: bool
    first_sequence: int
    declaration: bytes
    def __init__(self, type: _Optional[str] = ..., source: _Optional[str] = ..., epoch: _Optional[int] = ..., hops: _Optional[int] = ..., sequence: _Optional[int] = ..., time_us: _Optional[int] = ..., payloads: _Optional[_Iterable[bytes]] = ..., deadlines_ms: _Optional[_Iterable[int]] = ..., traces: _Optional[_Iterable[str]] = ..., answers: _Optional[_Iterable[int]] = ..., sources: _Optional[_Iterable[str]] = ..., signs: bool = ..., parts: _Optional[_Iterable[int]] = ..., node: _Optional[str] = ..., causes: _Optional[_Iterable[_Union[Cause, _Mapping]]] = ..., queue_ms: _Optional[int] = ..., window: _Optional[int] = ..., one: bool = ..., stable_id: _Optional[bytes] = ..., reply_type: _Optional[str] = ..., returnable: bool = ..., first_sequence: _Optional[int] = ..., declaration: _Optional[bytes] = ...) -> None: ...

class OneMessage(_message.Message):
    __slots__ = ("type", "source", "epoch", "hops", "sequence", "time_us", "payload", "deadline_ms", "answer", "signs", "queue_ms", "window", "reply_type", "first_sequence", "declaration")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    HOPS_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    SIGNS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_MS_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    REPLY_TYPE_FIELD_NUMBER: _ClassVar[int]
    FIRST_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    DECLARATION_FIELD_NUMBER: _ClassVar[int]
    type: str
    source: str
    epoch: int
    hops: int
    sequence: int
    time_us: int
    payload: bytes
    deadline_ms: int
    answer: int
    signs: bool
    queue_ms: int
    window: int
    reply_type: str
    first_sequence: int
    declaration: bytes
    def __init__(self, type: _Optional[str] = ..., source: _Optional[str] = ..., epoch: _Optional[int] = ..., hops: _Optional[int] = ..., sequence: _Optional[int] = ..., time_us: _Optional[int] = ..., payload: _Optional[bytes] = ..., deadline_ms: _Optional[int] = ..., answer: _Optional[int] = ..., signs: bool = ..., queue_ms: _Optional[int] = ..., window: _Optional[int] = ..., reply_type: _Optional[str] = ..., first_sequence: _Optional[int] = ..., declaration: _Optional[bytes] = ...) -> None: ...

class Cause(_message.Message):
    __slots__ = ("message", "first", "budget", "count", "owner", "turn", "keeper", "since_s", "signature", "tab", "user", "scoped_ids", "request_id", "resends", "id_optional", "from_turn", "from_stored_work", "is_first", "shares_key", "is_old_work", "decision", "priority", "tenant", "held_limits")
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    KEEPER_FIELD_NUMBER: _ClassVar[int]
    SINCE_S_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    TAB_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    SCOPED_IDS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RESENDS_FIELD_NUMBER: _ClassVar[int]
    ID_OPTIONAL_FIELD_NUMBER: _ClassVar[int]
    FROM_TURN_FIELD_NUMBER: _ClassVar[int]
    FROM_STORED_WORK_FIELD_NUMBER: _ClassVar[int]
    IS_FIRST_FIELD_NUMBER: _ClassVar[int]
    SHARES_KEY_FIELD_NUMBER: _ClassVar[int]
    IS_OLD_WORK_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    HELD_LIMITS_FIELD_NUMBER: _ClassVar[int]
    message: str
    first: str
    budget: str
    count: int
    owner: str
    turn: str
    keeper: str
    since_s: int
    signature: bytes
    tab: str
    user: bytes
    scoped_ids: bool
    request_id: bytes
    resends: int
    id_optional: bool
    from_turn: bool
    from_stored_work: bool
    is_first: bool
    shares_key: bool
    is_old_work: bool
    decision: str
    priority: int
    tenant: str
    held_limits: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, message: _Optional[str] = ..., first: _Optional[str] = ..., budget: _Optional[str] = ..., count: _Optional[int] = ..., owner: _Optional[str] = ..., turn: _Optional[str] = ..., keeper: _Optional[str] = ..., since_s: _Optional[int] = ..., signature: _Optional[bytes] = ..., tab: _Optional[str] = ..., user: _Optional[bytes] = ..., scoped_ids: bool = ..., request_id: _Optional[bytes] = ..., resends: _Optional[int] = ..., id_optional: bool = ..., from_turn: bool = ..., from_stored_work: bool = ..., is_first: bool = ..., shares_key: bool = ..., is_old_work: bool = ..., decision: _Optional[str] = ..., priority: _Optional[int] = ..., tenant: _Optional[str] = ..., held_limits: _Optional[_Iterable[int]] = ...) -> None: ...

class LastPart(_message.Message):
    __slots__ = ("parts",)
    PARTS_FIELD_NUMBER: _ClassVar[int]
    parts: int
    def __init__(self, parts: _Optional[int] = ...) -> None: ...

class Signs(_message.Message):
    __slots__ = ("node", "waiting", "begun", "parts", "notes")
    class Effect(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        EFFECT_UNSPECIFIED: _ClassVar[Signs.Effect]
        EFFECT_NONE: _ClassVar[Signs.Effect]
        EFFECT_READ_ONLY: _ClassVar[Signs.Effect]
    EFFECT_UNSPECIFIED: Signs.Effect
    EFFECT_NONE: Signs.Effect
    EFFECT_READ_ONLY: Signs.Effect
    class Note(_message.Message):
        __slots__ = ("request", "turn", "waits_for", "status", "awaited_turn", "effect", "awaited_method", "needs_confirmation", "question_id")
        REQUEST_FIELD_NUMBER: _ClassVar[int]
        TURN_FIELD_NUMBER: _ClassVar[int]
        WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
        STATUS_FIELD_NUMBER: _ClassVar[int]
        AWAITED_TURN_FIELD_NUMBER: _ClassVar[int]
        EFFECT_FIELD_NUMBER: _ClassVar[int]
        AWAITED_METHOD_FIELD_NUMBER: _ClassVar[int]
        NEEDS_CONFIRMATION_FIELD_NUMBER: _ClassVar[int]
        QUESTION_ID_FIELD_NUMBER: _ClassVar[int]
        request: int
        turn: Signs.Turn
        waits_for: str
        status: str
        awaited_turn: str
        effect: Signs.Effect
        awaited_method: str
        needs_confirmation: bool
        question_id: str
        def __init__(self, request: _Optional[int] = ..., turn: _Optional[_Union[Signs.Turn, _Mapping]] = ..., waits_for: _Optional[str] = ..., status: _Optional[str] = ..., awaited_turn: _Optional[str] = ..., effect: _Optional[_Union[Signs.Effect, str]] = ..., awaited_method: _Optional[str] = ..., needs_confirmation: bool = ..., question_id: _Optional[str] = ...) -> None: ...
    class Turn(_message.Message):
        __slots__ = ("id", "behavior", "type", "pending", "repeatable", "detached")
        ID_FIELD_NUMBER: _ClassVar[int]
        BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
        TYPE_FIELD_NUMBER: _ClassVar[int]
        PENDING_FIELD_NUMBER: _ClassVar[int]
        REPEATABLE_FIELD_NUMBER: _ClassVar[int]
        DETACHED_FIELD_NUMBER: _ClassVar[int]
        id: str
        behavior: str
        type: str
        pending: bool
        repeatable: bool
        detached: int
        def __init__(self, id: _Optional[str] = ..., behavior: _Optional[str] = ..., type: _Optional[str] = ..., pending: bool = ..., repeatable: bool = ..., detached: _Optional[int] = ...) -> None: ...
    NODE_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    BEGUN_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    node: str
    waiting: _containers.RepeatedScalarFieldContainer[int]
    begun: _containers.RepeatedScalarFieldContainer[int]
    parts: _containers.RepeatedScalarFieldContainer[int]
    notes: _containers.RepeatedCompositeFieldContainer[Signs.Note]
    def __init__(self, node: _Optional[str] = ..., waiting: _Optional[_Iterable[int]] = ..., begun: _Optional[_Iterable[int]] = ..., parts: _Optional[_Iterable[int]] = ..., notes: _Optional[_Iterable[_Union[Signs.Note, _Mapping]]] = ...) -> None: ...

class Left(_message.Message):
    __slots__ = ("agent", "request")
    AGENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    agent: str
    request: int
    def __init__(self, agent: _Optional[str] = ..., request: _Optional[int] = ...) -> None: ...

class Credit(_message.Message):
    __slots__ = ("agent", "request", "until")
    AGENT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    agent: str
    request: int
    until: int
    def __init__(self, agent: _Optional[str] = ..., request: _Optional[int] = ..., until: _Optional[int] = ...) -> None: ...

class Pace(_message.Message):
    __slots__ = ("uptime_s", "accepts_resends", "split_types", "receipts")
    class Receipts(_message.Message):
        __slots__ = ("turn_types", "entity_types", "entity_s")
        TURN_TYPES_FIELD_NUMBER: _ClassVar[int]
        ENTITY_TYPES_FIELD_NUMBER: _ClassVar[int]
        ENTITY_S_FIELD_NUMBER: _ClassVar[int]
        turn_types: _containers.RepeatedScalarFieldContainer[str]
        entity_types: _containers.RepeatedScalarFieldContainer[str]
        entity_s: float
        def __init__(self, turn_types: _Optional[_Iterable[str]] = ..., entity_types: _Optional[_Iterable[str]] = ..., entity_s: _Optional[float] = ...) -> None: ...
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_RESENDS_FIELD_NUMBER: _ClassVar[int]
    SPLIT_TYPES_FIELD_NUMBER: _ClassVar[int]
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    uptime_s: float
    accepts_resends: bool
    split_types: _containers.RepeatedScalarFieldContainer[str]
    receipts: Pace.Receipts
    def __init__(self, uptime_s: _Optional[float] = ..., accepts_resends: bool = ..., split_types: _Optional[_Iterable[str]] = ..., receipts: _Optional[_Union[Pace.Receipts, _Mapping]] = ...) -> None: ...

class StandbyQuery(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
