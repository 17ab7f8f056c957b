from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EntityEntry(_message.Message):
    __slots__ = ("state", "reminders", "version", "state_chunks", "reminder_chunks")
    STATE_FIELD_NUMBER: _ClassVar[int]
    REMINDERS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STATE_CHUNKS_FIELD_NUMBER: _ClassVar[int]
    REMINDER_CHUNKS_FIELD_NUMBER: _ClassVar[int]
    state: bytes
    reminders: _containers.RepeatedCompositeFieldContainer[EntityReminder]
    version: int
    state_chunks: EntityChunks
    reminder_chunks: EntityChunks
    def __init__(self, state: _Optional[bytes] = ..., reminders: _Optional[_Iterable[_Union[EntityReminder, _Mapping]]] = ..., version: _Optional[int] = ..., state_chunks: _Optional[_Union[EntityChunks, _Mapping]] = ..., reminder_chunks: _Optional[_Union[EntityChunks, _Mapping]] = ...) -> None: ...

class EntityChunks(_message.Message):
    __slots__ = ("name", "count", "digest")
    NAME_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    count: int
    digest: bytes
    def __init__(self, name: _Optional[str] = ..., count: _Optional[int] = ..., digest: _Optional[bytes] = ...) -> None: ...

class EntityReminder(_message.Message):
    __slots__ = ("name", "due_s", "frame", "series", "occurrences")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DUE_S_FIELD_NUMBER: _ClassVar[int]
    FRAME_FIELD_NUMBER: _ClassVar[int]
    SERIES_FIELD_NUMBER: _ClassVar[int]
    OCCURRENCES_FIELD_NUMBER: _ClassVar[int]
    name: str
    due_s: float
    frame: bytes
    series: EntitySeries
    occurrences: int
    def __init__(self, name: _Optional[str] = ..., due_s: _Optional[float] = ..., frame: _Optional[bytes] = ..., series: _Optional[_Union[EntitySeries, _Mapping]] = ..., occurrences: _Optional[int] = ...) -> None: ...

class EntitySeries(_message.Message):
    __slots__ = ("start_s", "every_s", "cron", "timezone", "id", "next_s", "counted_s")
    START_S_FIELD_NUMBER: _ClassVar[int]
    EVERY_S_FIELD_NUMBER: _ClassVar[int]
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    NEXT_S_FIELD_NUMBER: _ClassVar[int]
    COUNTED_S_FIELD_NUMBER: _ClassVar[int]
    start_s: float
    every_s: float
    cron: str
    timezone: str
    id: bytes
    next_s: float
    counted_s: float
    def __init__(self, start_s: _Optional[float] = ..., every_s: _Optional[float] = ..., cron: _Optional[str] = ..., timezone: _Optional[str] = ..., id: _Optional[bytes] = ..., next_s: _Optional[float] = ..., counted_s: _Optional[float] = ...) -> None: ...

class EntityPartition(_message.Message):
    __slots__ = ("holder", "position", "time_s", "open", "commit", "outbox", "types", "restores", "epoch", "position_s", "oldest", "oldest_s", "handled_s", "outbox_chunks", "loose", "is_only", "ticks", "key_samples")
    class LooseEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class TicksEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: EntityTick
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[EntityTick, _Mapping]] = ...) -> None: ...
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    TIME_S_FIELD_NUMBER: _ClassVar[int]
    OPEN_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    OUTBOX_FIELD_NUMBER: _ClassVar[int]
    TYPES_FIELD_NUMBER: _ClassVar[int]
    RESTORES_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    POSITION_S_FIELD_NUMBER: _ClassVar[int]
    OLDEST_FIELD_NUMBER: _ClassVar[int]
    OLDEST_S_FIELD_NUMBER: _ClassVar[int]
    HANDLED_S_FIELD_NUMBER: _ClassVar[int]
    OUTBOX_CHUNKS_FIELD_NUMBER: _ClassVar[int]
    LOOSE_FIELD_NUMBER: _ClassVar[int]
    IS_ONLY_FIELD_NUMBER: _ClassVar[int]
    TICKS_FIELD_NUMBER: _ClassVar[int]
    KEY_SAMPLES_FIELD_NUMBER: _ClassVar[int]
    holder: str
    position: int
    time_s: float
    open: _containers.RepeatedCompositeFieldContainer[EntityOpenKey]
    commit: int
    outbox: _containers.RepeatedCompositeFieldContainer[EntityEvent]
    types: _containers.RepeatedScalarFieldContainer[str]
    restores: _containers.RepeatedScalarFieldContainer[float]
    epoch: int
    position_s: float
    oldest: int
    oldest_s: float
    handled_s: float
    outbox_chunks: EntityChunks
    loose: _containers.ScalarMap[str, int]
    is_only: bool
    ticks: _containers.MessageMap[str, EntityTick]
    key_samples: _containers.RepeatedCompositeFieldContainer[EntityKeySample]
    def __init__(self, holder: _Optional[str] = ..., position: _Optional[int] = ..., time_s: _Optional[float] = ..., open: _Optional[_Iterable[_Union[EntityOpenKey, _Mapping]]] = ..., commit: _Optional[int] = ..., outbox: _Optional[_Iterable[_Union[EntityEvent, _Mapping]]] = ..., types: _Optional[_Iterable[str]] = ..., restores: _Optional[_Iterable[float]] = ..., epoch: _Optional[int] = ..., position_s: _Optional[float] = ..., oldest: _Optional[int] = ..., oldest_s: _Optional[float] = ..., handled_s: _Optional[float] = ..., outbox_chunks: _Optional[_Union[EntityChunks, _Mapping]] = ..., loose: _Optional[_Mapping[str, int]] = ..., is_only: bool = ..., ticks: _Optional[_Mapping[str, EntityTick]] = ..., key_samples: _Optional[_Iterable[_Union[EntityKeySample, _Mapping]]] = ...) -> None: ...

class EntityKeySample(_message.Message):
    __slots__ = ("subject", "sequence", "time_s", "keys")
    class Key(_message.Message):
        __slots__ = ("function", "checksum")
        FUNCTION_FIELD_NUMBER: _ClassVar[int]
        CHECKSUM_FIELD_NUMBER: _ClassVar[int]
        function: bytes
        checksum: int
        def __init__(self, function: _Optional[bytes] = ..., checksum: _Optional[int] = ...) -> None: ...
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIME_S_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    subject: str
    sequence: int
    time_s: float
    keys: _containers.RepeatedCompositeFieldContainer[EntityKeySample.Key]
    def __init__(self, subject: _Optional[str] = ..., sequence: _Optional[int] = ..., time_s: _Optional[float] = ..., keys: _Optional[_Iterable[_Union[EntityKeySample.Key, _Mapping]]] = ...) -> None: ...

class EntityTick(_message.Message):
    __slots__ = ("id", "began_s", "attempts", "running")
    ID_FIELD_NUMBER: _ClassVar[int]
    BEGAN_S_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    id: str
    began_s: float
    attempts: int
    running: bool
    def __init__(self, id: _Optional[str] = ..., began_s: _Optional[float] = ..., attempts: _Optional[int] = ..., running: bool = ...) -> None: ...

class AgentSnapshot(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class EntityOpenKey(_message.Message):
    __slots__ = ("key", "first", "last", "unverified", "attempted", "attempts", "charged", "first_attempt_s", "crashes", "running", "cancelled", "time_s", "sent")
    KEY_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    UNVERIFIED_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTED_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    CHARGED_FIELD_NUMBER: _ClassVar[int]
    FIRST_ATTEMPT_S_FIELD_NUMBER: _ClassVar[int]
    CRASHES_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    TIME_S_FIELD_NUMBER: _ClassVar[int]
    SENT_FIELD_NUMBER: _ClassVar[int]
    key: str
    first: int
    last: int
    unverified: _containers.RepeatedScalarFieldContainer[int]
    attempted: int
    attempts: int
    charged: int
    first_attempt_s: float
    crashes: int
    running: bool
    cancelled: bool
    time_s: float
    sent: bytes
    def __init__(self, key: _Optional[str] = ..., first: _Optional[int] = ..., last: _Optional[int] = ..., unverified: _Optional[_Iterable[int]] = ..., attempted: _Optional[int] = ..., attempts: _Optional[int] = ..., charged: _Optional[int] = ..., first_attempt_s: _Optional[float] = ..., crashes: _Optional[int] = ..., running: bool = ..., cancelled: bool = ..., time_s: _Optional[float] = ..., sent: _Optional[bytes] = ...) -> None: ...

class EntityEvent(_message.Message):
    __slots__ = ("subject", "frame")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    FRAME_FIELD_NUMBER: _ClassVar[int]
    subject: str
    frame: bytes
    def __init__(self, subject: _Optional[str] = ..., frame: _Optional[bytes] = ...) -> None: ...

class EntityMarker(_message.Message):
    __slots__ = ("commit", "sent")
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    SENT_FIELD_NUMBER: _ClassVar[int]
    commit: int
    sent: int
    def __init__(self, commit: _Optional[int] = ..., sent: _Optional[int] = ...) -> None: ...

class EntityTypes(_message.Message):
    __slots__ = ("types", "state", "files", "history", "first_version", "fields", "methods", "active_methods", "cutovers", "unused", "events", "replies", "replaced_consumers", "former")
    class EventsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: EventFields
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[EventFields, _Mapping]] = ...) -> None: ...
    class RepliesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: EventFields
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[EventFields, _Mapping]] = ...) -> None: ...
    TYPES_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    FIRST_VERSION_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    METHODS_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_METHODS_FIELD_NUMBER: _ClassVar[int]
    CUTOVERS_FIELD_NUMBER: _ClassVar[int]
    UNUSED_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    REPLACED_CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    FORMER_FIELD_NUMBER: _ClassVar[int]
    types: _containers.RepeatedScalarFieldContainer[str]
    state: str
    files: bytes
    history: bytes
    first_version: int
    fields: _containers.RepeatedCompositeFieldContainer[EntityField]
    methods: _containers.RepeatedCompositeFieldContainer[EntityMethod]
    active_methods: _containers.RepeatedCompositeFieldContainer[EntityMethod]
    cutovers: _containers.RepeatedCompositeFieldContainer[EntityCutover]
    unused: _containers.RepeatedScalarFieldContainer[str]
    events: _containers.MessageMap[str, EventFields]
    replies: _containers.MessageMap[str, EventFields]
    replaced_consumers: _containers.RepeatedScalarFieldContainer[str]
    former: bytes
    def __init__(self, types: _Optional[_Iterable[str]] = ..., state: _Optional[str] = ..., files: _Optional[bytes] = ..., history: _Optional[bytes] = ..., first_version: _Optional[int] = ..., fields: _Optional[_Iterable[_Union[EntityField, _Mapping]]] = ..., methods: _Optional[_Iterable[_Union[EntityMethod, _Mapping]]] = ..., active_methods: _Optional[_Iterable[_Union[EntityMethod, _Mapping]]] = ..., cutovers: _Optional[_Iterable[_Union[EntityCutover, _Mapping]]] = ..., unused: _Optional[_Iterable[str]] = ..., events: _Optional[_Mapping[str, EventFields]] = ..., replies: _Optional[_Mapping[str, EventFields]] = ..., replaced_consumers: _Optional[_Iterable[str]] = ..., former: _Optional[bytes] = ...) -> None: ...

class EventFields(_message.Message):
    __slots__ = ("fields", "earlier", "replaced_s")
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    REPLACED_S_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.RepeatedCompositeFieldContainer[EntityField]
    earlier: _containers.RepeatedCompositeFieldContainer[EventFields]
    replaced_s: float
    def __init__(self, fields: _Optional[_Iterable[_Union[EntityField, _Mapping]]] = ..., earlier: _Optional[_Iterable[_Union[EventFields, _Mapping]]] = ..., replaced_s: _Optional[float] = ...) -> None: ...

class AgentHandlers(_message.Message):
    __slots__ = ("consumers", "former_consumers", "results", "choices", "entity_positions")
    class ResultsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: EventFields
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[EventFields, _Mapping]] = ...) -> None: ...
    class ChoicesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class EntityPositionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    FORMER_CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    CHOICES_FIELD_NUMBER: _ClassVar[int]
    ENTITY_POSITIONS_FIELD_NUMBER: _ClassVar[int]
    consumers: _containers.RepeatedScalarFieldContainer[str]
    former_consumers: _containers.RepeatedScalarFieldContainer[str]
    results: _containers.MessageMap[str, EventFields]
    choices: _containers.ScalarMap[str, str]
    entity_positions: _containers.ScalarMap[str, int]
    def __init__(self, consumers: _Optional[_Iterable[str]] = ..., former_consumers: _Optional[_Iterable[str]] = ..., results: _Optional[_Mapping[str, EventFields]] = ..., choices: _Optional[_Mapping[str, str]] = ..., entity_positions: _Optional[_Mapping[str, int]] = ...) -> None: ...

class OutcomeFields(_message.Message):
    __slots__ = ("fields", "raw_type")
    class FieldsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bytes
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    RAW_TYPE_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.ScalarMap[str, bytes]
    raw_type: str
    def __init__(self, fields: _Optional[_Mapping[str, bytes]] = ..., raw_type: _Optional[str] = ...) -> None: ...

class EntityField(_message.Message):
    __slots__ = ("numbers", "path", "type", "oneof", "members", "retired", "inherited")
    class MembersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    ONEOF_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    RETIRED_FIELD_NUMBER: _ClassVar[int]
    INHERITED_FIELD_NUMBER: _ClassVar[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    path: str
    type: str
    oneof: str
    members: _containers.ScalarMap[str, int]
    retired: bool
    inherited: bool
    def __init__(self, numbers: _Optional[_Iterable[int]] = ..., path: _Optional[str] = ..., type: _Optional[str] = ..., oneof: _Optional[str] = ..., members: _Optional[_Mapping[str, int]] = ..., retired: bool = ..., inherited: bool = ...) -> None: ...

class EntityMethod(_message.Message):
    __slots__ = ("entry", "name", "key_digest", "key_path", "kept", "waits_until_s", "has_one_key")
    class Step(_message.Message):
        __slots__ = ("name", "number", "type")
        NAME_FIELD_NUMBER: _ClassVar[int]
        NUMBER_FIELD_NUMBER: _ClassVar[int]
        TYPE_FIELD_NUMBER: _ClassVar[int]
        name: str
        number: int
        type: int
        def __init__(self, name: _Optional[str] = ..., number: _Optional[int] = ..., type: _Optional[int] = ...) -> None: ...
    ENTRY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_DIGEST_FIELD_NUMBER: _ClassVar[int]
    KEY_PATH_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    WAITS_UNTIL_S_FIELD_NUMBER: _ClassVar[int]
    HAS_ONE_KEY_FIELD_NUMBER: _ClassVar[int]
    entry: str
    name: str
    key_digest: bytes
    key_path: _containers.RepeatedCompositeFieldContainer[EntityMethod.Step]
    kept: bool
    waits_until_s: float
    has_one_key: bool
    def __init__(self, entry: _Optional[str] = ..., name: _Optional[str] = ..., key_digest: _Optional[bytes] = ..., key_path: _Optional[_Iterable[_Union[EntityMethod.Step, _Mapping]]] = ..., kept: bool = ..., waits_until_s: _Optional[float] = ..., has_one_key: bool = ...) -> None: ...

class EntityCutover(_message.Message):
    __slots__ = ("sequence", "time_s", "methods", "letters_handled")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIME_S_FIELD_NUMBER: _ClassVar[int]
    METHODS_FIELD_NUMBER: _ClassVar[int]
    LETTERS_HANDLED_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    time_s: float
    methods: _containers.RepeatedCompositeFieldContainer[EntityMethod]
    letters_handled: bool
    def __init__(self, sequence: _Optional[int] = ..., time_s: _Optional[float] = ..., methods: _Optional[_Iterable[_Union[EntityMethod, _Mapping]]] = ..., letters_handled: bool = ...) -> None: ...

class EntityCopy(_message.Message):
    __slots__ = ("node", "epoch", "eligible", "partitions", "types", "requests", "claims_keys", "standby", "draining_chains", "accepts_node_heartbeats")
    class DrainingChainsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    NODE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ELIGIBLE_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    TYPES_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    CLAIMS_KEYS_FIELD_NUMBER: _ClassVar[int]
    STANDBY_FIELD_NUMBER: _ClassVar[int]
    DRAINING_CHAINS_FIELD_NUMBER: _ClassVar[int]
    ACCEPTS_NODE_HEARTBEATS_FIELD_NUMBER: _ClassVar[int]
    node: str
    epoch: int
    eligible: bool
    partitions: _containers.RepeatedScalarFieldContainer[int]
    types: _containers.RepeatedScalarFieldContainer[str]
    requests: _containers.RepeatedScalarFieldContainer[str]
    claims_keys: bool
    standby: bool
    draining_chains: _containers.ScalarMap[int, int]
    accepts_node_heartbeats: bool
    def __init__(self, node: _Optional[str] = ..., epoch: _Optional[int] = ..., eligible: bool = ..., partitions: _Optional[_Iterable[int]] = ..., types: _Optional[_Iterable[str]] = ..., requests: _Optional[_Iterable[str]] = ..., claims_keys: bool = ..., standby: bool = ..., draining_chains: _Optional[_Mapping[int, int]] = ..., accepts_node_heartbeats: bool = ...) -> None: ...

class EntityNodeHeartbeat(_message.Message):
    __slots__ = ("revisions",)
    class RevisionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    revisions: _containers.ScalarMap[str, int]
    def __init__(self, revisions: _Optional[_Mapping[str, int]] = ...) -> None: ...

class ForwardedRequest(_message.Message):
    __slots__ = ("frame", "subject", "reply", "foreign", "waited_s", "signer", "unadmitted")
    class Signer(_message.Message):
        __slots__ = ("key", "role", "node", "number", "issued_us")
        KEY_FIELD_NUMBER: _ClassVar[int]
        ROLE_FIELD_NUMBER: _ClassVar[int]
        NODE_FIELD_NUMBER: _ClassVar[int]
        NUMBER_FIELD_NUMBER: _ClassVar[int]
        ISSUED_US_FIELD_NUMBER: _ClassVar[int]
        key: bytes
        role: str
        node: str
        number: int
        issued_us: int
        def __init__(self, key: _Optional[bytes] = ..., role: _Optional[str] = ..., node: _Optional[str] = ..., number: _Optional[int] = ..., issued_us: _Optional[int] = ...) -> None: ...
    FRAME_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    REPLY_FIELD_NUMBER: _ClassVar[int]
    FOREIGN_FIELD_NUMBER: _ClassVar[int]
    WAITED_S_FIELD_NUMBER: _ClassVar[int]
    SIGNER_FIELD_NUMBER: _ClassVar[int]
    UNADMITTED_FIELD_NUMBER: _ClassVar[int]
    frame: bytes
    subject: str
    reply: str
    foreign: str
    waited_s: float
    signer: ForwardedRequest.Signer
    unadmitted: bool
    def __init__(self, frame: _Optional[bytes] = ..., subject: _Optional[str] = ..., reply: _Optional[str] = ..., foreign: _Optional[str] = ..., waited_s: _Optional[float] = ..., signer: _Optional[_Union[ForwardedRequest.Signer, _Mapping]] = ..., unadmitted: bool = ...) -> None: ...

class EntityWaits(_message.Message):
    __slots__ = ("edges",)
    class Edge(_message.Message):
        __slots__ = ("caller", "handler", "queued", "needs_slot")
        CALLER_FIELD_NUMBER: _ClassVar[int]
        HANDLER_FIELD_NUMBER: _ClassVar[int]
        QUEUED_FIELD_NUMBER: _ClassVar[int]
        NEEDS_SLOT_FIELD_NUMBER: _ClassVar[int]
        caller: str
        handler: str
        queued: bool
        needs_slot: bool
        def __init__(self, caller: _Optional[str] = ..., handler: _Optional[str] = ..., queued: bool = ..., needs_slot: bool = ...) -> None: ...
    EDGES_FIELD_NUMBER: _ClassVar[int]
    edges: _containers.RepeatedCompositeFieldContainer[EntityWaits.Edge]
    def __init__(self, edges: _Optional[_Iterable[_Union[EntityWaits.Edge, _Mapping]]] = ...) -> None: ...

class DeleteEntityKey(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: str
    def __init__(self, key: _Optional[str] = ...) -> None: ...

class EntityKeyDeleted(_message.Message):
    __slots__ = ("existed",)
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    existed: bool
    def __init__(self, existed: bool = ...) -> None: ...

class SkipEntityWork(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: str
    def __init__(self, key: _Optional[str] = ...) -> None: ...

class EntityWorkSkipped(_message.Message):
    __slots__ = ("sequence", "reminder")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    REMINDER_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    reminder: str
    def __init__(self, sequence: _Optional[int] = ..., reminder: _Optional[str] = ...) -> None: ...

class RemoveEntityType(_message.Message):
    __slots__ = ("type", "discard", "keep")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    DISCARD_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    type: str
    discard: bool
    keep: bool
    def __init__(self, type: _Optional[str] = ..., discard: bool = ..., keep: bool = ...) -> None: ...
