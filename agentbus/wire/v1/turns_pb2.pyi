from agentbus.wire.v1 import calls_pb2 as _calls_pb2
from agentbus.wire.v1 import failure_pb2 as _failure_pb2
from agentbus.wire.v1 import frame_pb2 as _frame_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TurnAsked(_message.Message):
    __slots__ = ("format", "id", "request", "sender", "sender_key", "sender_epoch", "request_prefix", "request_blob", "confirms_errors", "inherited", "key_origin", "first_stored_s", "receipt", "reader_inbox", "caller_inbox", "from_turn", "held_limits", "declaration", "submission", "expires", "wakes")
    class Submission(_message.Message):
        __slots__ = ("id", "type")
        ID_FIELD_NUMBER: _ClassVar[int]
        TYPE_FIELD_NUMBER: _ClassVar[int]
        id: str
        type: str
        def __init__(self, id: _Optional[str] = ..., type: _Optional[str] = ...) -> None: ...
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    SENDER_KEY_FIELD_NUMBER: _ClassVar[int]
    SENDER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    REQUEST_PREFIX_FIELD_NUMBER: _ClassVar[int]
    REQUEST_BLOB_FIELD_NUMBER: _ClassVar[int]
    CONFIRMS_ERRORS_FIELD_NUMBER: _ClassVar[int]
    INHERITED_FIELD_NUMBER: _ClassVar[int]
    KEY_ORIGIN_FIELD_NUMBER: _ClassVar[int]
    FIRST_STORED_S_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    READER_INBOX_FIELD_NUMBER: _ClassVar[int]
    CALLER_INBOX_FIELD_NUMBER: _ClassVar[int]
    FROM_TURN_FIELD_NUMBER: _ClassVar[int]
    HELD_LIMITS_FIELD_NUMBER: _ClassVar[int]
    DECLARATION_FIELD_NUMBER: _ClassVar[int]
    SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_FIELD_NUMBER: _ClassVar[int]
    WAKES_FIELD_NUMBER: _ClassVar[int]
    format: int
    id: str
    request: bytes
    sender: str
    sender_key: bytes
    sender_epoch: int
    request_prefix: str
    request_blob: str
    confirms_errors: bool
    inherited: bytes
    key_origin: str
    first_stored_s: float
    receipt: TurnReceipt
    reader_inbox: str
    caller_inbox: str
    from_turn: bool
    held_limits: _containers.RepeatedScalarFieldContainer[int]
    declaration: bytes
    submission: TurnAsked.Submission
    expires: bool
    wakes: str
    def __init__(self, format: _Optional[int] = ..., id: _Optional[str] = ..., request: _Optional[bytes] = ..., sender: _Optional[str] = ..., sender_key: _Optional[bytes] = ..., sender_epoch: _Optional[int] = ..., request_prefix: _Optional[str] = ..., request_blob: _Optional[str] = ..., confirms_errors: bool = ..., inherited: _Optional[bytes] = ..., key_origin: _Optional[str] = ..., first_stored_s: _Optional[float] = ..., receipt: _Optional[_Union[TurnReceipt, _Mapping]] = ..., reader_inbox: _Optional[str] = ..., caller_inbox: _Optional[str] = ..., from_turn: bool = ..., held_limits: _Optional[_Iterable[int]] = ..., declaration: _Optional[bytes] = ..., submission: _Optional[_Union[TurnAsked.Submission, _Mapping]] = ..., expires: bool = ..., wakes: _Optional[str] = ...) -> None: ...

class TurnSubmitted(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class TurnReceipt(_message.Message):
    __slots__ = ("place", "turn", "content", "key", "reopens", "first_event", "began_in_format_8", "decision", "used_decision", "sender", "sender_key", "sender_epoch", "request_id", "id", "behavior", "owner", "is_submitted", "has_event", "is_brief")
    PLACE_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REOPENS_FIELD_NUMBER: _ClassVar[int]
    FIRST_EVENT_FIELD_NUMBER: _ClassVar[int]
    BEGAN_IN_FORMAT_8_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    USED_DECISION_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    SENDER_KEY_FIELD_NUMBER: _ClassVar[int]
    SENDER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IS_SUBMITTED_FIELD_NUMBER: _ClassVar[int]
    HAS_EVENT_FIELD_NUMBER: _ClassVar[int]
    IS_BRIEF_FIELD_NUMBER: _ClassVar[int]
    place: str
    turn: str
    content: bytes
    key: str
    reopens: str
    first_event: str
    began_in_format_8: bool
    decision: str
    used_decision: str
    sender: str
    sender_key: bytes
    sender_epoch: int
    request_id: bytes
    id: str
    behavior: str
    owner: str
    is_submitted: bool
    has_event: bool
    is_brief: bool
    def __init__(self, place: _Optional[str] = ..., turn: _Optional[str] = ..., content: _Optional[bytes] = ..., key: _Optional[str] = ..., reopens: _Optional[str] = ..., first_event: _Optional[str] = ..., began_in_format_8: bool = ..., decision: _Optional[str] = ..., used_decision: _Optional[str] = ..., sender: _Optional[str] = ..., sender_key: _Optional[bytes] = ..., sender_epoch: _Optional[int] = ..., request_id: _Optional[bytes] = ..., id: _Optional[str] = ..., behavior: _Optional[str] = ..., owner: _Optional[str] = ..., is_submitted: bool = ..., has_event: bool = ..., is_brief: bool = ...) -> None: ...

class TurnRecord(_message.Message):
    __slots__ = ("format", "entries", "owner", "chosen", "id", "joined", "reader_inbox", "receipt_key", "refused")
    class Entry(_message.Message):
        __slots__ = ("taken", "part", "begun", "done", "ended", "called", "failed", "tool_called", "retried", "abandoned_chunks", "outage", "calls")
        TAKEN_FIELD_NUMBER: _ClassVar[int]
        PART_FIELD_NUMBER: _ClassVar[int]
        BEGUN_FIELD_NUMBER: _ClassVar[int]
        DONE_FIELD_NUMBER: _ClassVar[int]
        ENDED_FIELD_NUMBER: _ClassVar[int]
        CALLED_FIELD_NUMBER: _ClassVar[int]
        FAILED_FIELD_NUMBER: _ClassVar[int]
        TOOL_CALLED_FIELD_NUMBER: _ClassVar[int]
        RETRIED_FIELD_NUMBER: _ClassVar[int]
        ABANDONED_CHUNKS_FIELD_NUMBER: _ClassVar[int]
        OUTAGE_FIELD_NUMBER: _ClassVar[int]
        CALLS_FIELD_NUMBER: _ClassVar[int]
        taken: TurnRecord.Taken
        part: bytes
        begun: TurnRecord.Step
        done: TurnRecord.Done
        ended: TurnRecord.Ended
        called: TurnRecord.Called
        failed: TurnRecord.Failed
        tool_called: TurnRecord.ToolCalled
        retried: TurnRecord.Retried
        abandoned_chunks: int
        outage: TurnRecord.Outage
        calls: _calls_pb2.StoredCallRecord
        def __init__(self, taken: _Optional[_Union[TurnRecord.Taken, _Mapping]] = ..., part: _Optional[bytes] = ..., begun: _Optional[_Union[TurnRecord.Step, _Mapping]] = ..., done: _Optional[_Union[TurnRecord.Done, _Mapping]] = ..., ended: _Optional[_Union[TurnRecord.Ended, _Mapping]] = ..., called: _Optional[_Union[TurnRecord.Called, _Mapping]] = ..., failed: _Optional[_Union[TurnRecord.Failed, _Mapping]] = ..., tool_called: _Optional[_Union[TurnRecord.ToolCalled, _Mapping]] = ..., retried: _Optional[_Union[TurnRecord.Retried, _Mapping]] = ..., abandoned_chunks: _Optional[int] = ..., outage: _Optional[_Union[TurnRecord.Outage, _Mapping]] = ..., calls: _Optional[_Union[_calls_pb2.StoredCallRecord, _Mapping]] = ...) -> None: ...
    class Called(_message.Message):
        __slots__ = ("step", "digest", "overlaps", "reused_key", "retries", "id_salt", "arguments", "scope", "is_direct", "is_reaction", "is_optional", "ordinal", "resolution", "is_abandoned")
        STEP_FIELD_NUMBER: _ClassVar[int]
        DIGEST_FIELD_NUMBER: _ClassVar[int]
        OVERLAPS_FIELD_NUMBER: _ClassVar[int]
        REUSED_KEY_FIELD_NUMBER: _ClassVar[int]
        RETRIES_FIELD_NUMBER: _ClassVar[int]
        ID_SALT_FIELD_NUMBER: _ClassVar[int]
        ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
        SCOPE_FIELD_NUMBER: _ClassVar[int]
        IS_DIRECT_FIELD_NUMBER: _ClassVar[int]
        IS_REACTION_FIELD_NUMBER: _ClassVar[int]
        IS_OPTIONAL_FIELD_NUMBER: _ClassVar[int]
        ORDINAL_FIELD_NUMBER: _ClassVar[int]
        RESOLUTION_FIELD_NUMBER: _ClassVar[int]
        IS_ABANDONED_FIELD_NUMBER: _ClassVar[int]
        step: TurnRecord.Step
        digest: bytes
        overlaps: bool
        reused_key: str
        retries: int
        id_salt: str
        arguments: TurnRecord.Arguments
        scope: str
        is_direct: bool
        is_reaction: bool
        is_optional: bool
        ordinal: int
        resolution: _calls_pb2.CallResolution
        is_abandoned: bool
        def __init__(self, step: _Optional[_Union[TurnRecord.Step, _Mapping]] = ..., digest: _Optional[bytes] = ..., overlaps: bool = ..., reused_key: _Optional[str] = ..., retries: _Optional[int] = ..., id_salt: _Optional[str] = ..., arguments: _Optional[_Union[TurnRecord.Arguments, _Mapping]] = ..., scope: _Optional[str] = ..., is_direct: bool = ..., is_reaction: bool = ..., is_optional: bool = ..., ordinal: _Optional[int] = ..., resolution: _Optional[_Union[_calls_pb2.CallResolution, str]] = ..., is_abandoned: bool = ...) -> None: ...
    class Arguments(_message.Message):
        __slots__ = ("digest", "times", "function", "text")
        class TimesEntry(_message.Message):
            __slots__ = ("key", "value")
            KEY_FIELD_NUMBER: _ClassVar[int]
            VALUE_FIELD_NUMBER: _ClassVar[int]
            key: int
            value: str
            def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
        DIGEST_FIELD_NUMBER: _ClassVar[int]
        TIMES_FIELD_NUMBER: _ClassVar[int]
        FUNCTION_FIELD_NUMBER: _ClassVar[int]
        TEXT_FIELD_NUMBER: _ClassVar[int]
        digest: bytes
        times: _containers.ScalarMap[int, str]
        function: str
        text: str
        def __init__(self, digest: _Optional[bytes] = ..., times: _Optional[_Mapping[int, str]] = ..., function: _Optional[str] = ..., text: _Optional[str] = ...) -> None: ...
    class Failed(_message.Message):
        __slots__ = ("step", "is_unknown", "is_followed", "cause", "needs_new_ids", "is_key_unused", "cancelled_after_s", "resolution")
        STEP_FIELD_NUMBER: _ClassVar[int]
        IS_UNKNOWN_FIELD_NUMBER: _ClassVar[int]
        IS_FOLLOWED_FIELD_NUMBER: _ClassVar[int]
        CAUSE_FIELD_NUMBER: _ClassVar[int]
        NEEDS_NEW_IDS_FIELD_NUMBER: _ClassVar[int]
        IS_KEY_UNUSED_FIELD_NUMBER: _ClassVar[int]
        CANCELLED_AFTER_S_FIELD_NUMBER: _ClassVar[int]
        RESOLUTION_FIELD_NUMBER: _ClassVar[int]
        step: TurnRecord.Step
        is_unknown: bool
        is_followed: bool
        cause: TurnRecord.Step
        needs_new_ids: bool
        is_key_unused: bool
        cancelled_after_s: float
        resolution: _calls_pb2.CallResolution
        def __init__(self, step: _Optional[_Union[TurnRecord.Step, _Mapping]] = ..., is_unknown: bool = ..., is_followed: bool = ..., cause: _Optional[_Union[TurnRecord.Step, _Mapping]] = ..., needs_new_ids: bool = ..., is_key_unused: bool = ..., cancelled_after_s: _Optional[float] = ..., resolution: _Optional[_Union[_calls_pb2.CallResolution, str]] = ...) -> None: ...
    class Outage(_message.Message):
        __slots__ = ("name", "attempts", "unsafe_attempts", "first_s", "due_s", "status", "outcome", "has_used_key", "question")
        NAME_FIELD_NUMBER: _ClassVar[int]
        ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
        UNSAFE_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
        FIRST_S_FIELD_NUMBER: _ClassVar[int]
        DUE_S_FIELD_NUMBER: _ClassVar[int]
        STATUS_FIELD_NUMBER: _ClassVar[int]
        OUTCOME_FIELD_NUMBER: _ClassVar[int]
        HAS_USED_KEY_FIELD_NUMBER: _ClassVar[int]
        QUESTION_FIELD_NUMBER: _ClassVar[int]
        name: str
        attempts: int
        unsafe_attempts: int
        first_s: float
        due_s: float
        status: str
        outcome: bytes
        has_used_key: bool
        question: int
        def __init__(self, name: _Optional[str] = ..., attempts: _Optional[int] = ..., unsafe_attempts: _Optional[int] = ..., first_s: _Optional[float] = ..., due_s: _Optional[float] = ..., status: _Optional[str] = ..., outcome: _Optional[bytes] = ..., has_used_key: bool = ..., question: _Optional[int] = ...) -> None: ...
    class Retried(_message.Message):
        __slots__ = ("number", "error", "steps")
        NUMBER_FIELD_NUMBER: _ClassVar[int]
        ERROR_FIELD_NUMBER: _ClassVar[int]
        STEPS_FIELD_NUMBER: _ClassVar[int]
        number: int
        error: str
        steps: _containers.RepeatedCompositeFieldContainer[TurnRecord.Step]
        def __init__(self, number: _Optional[int] = ..., error: _Optional[str] = ..., steps: _Optional[_Iterable[_Union[TurnRecord.Step, _Mapping]]] = ...) -> None: ...
    class ToolCalled(_message.Message):
        __slots__ = ("own_key", "path", "digest", "first_key", "awaits_retry", "arguments", "id_salt")
        OWN_KEY_FIELD_NUMBER: _ClassVar[int]
        PATH_FIELD_NUMBER: _ClassVar[int]
        DIGEST_FIELD_NUMBER: _ClassVar[int]
        FIRST_KEY_FIELD_NUMBER: _ClassVar[int]
        AWAITS_RETRY_FIELD_NUMBER: _ClassVar[int]
        ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
        ID_SALT_FIELD_NUMBER: _ClassVar[int]
        own_key: str
        path: str
        digest: bytes
        first_key: str
        awaits_retry: bool
        arguments: str
        id_salt: str
        def __init__(self, own_key: _Optional[str] = ..., path: _Optional[str] = ..., digest: _Optional[bytes] = ..., first_key: _Optional[str] = ..., awaits_retry: bool = ..., arguments: _Optional[str] = ..., id_salt: _Optional[str] = ...) -> None: ...
    class Taken(_message.Message):
        __slots__ = ("event", "node", "reader_inbox", "caller_inbox", "behavior", "declaration")
        EVENT_FIELD_NUMBER: _ClassVar[int]
        NODE_FIELD_NUMBER: _ClassVar[int]
        READER_INBOX_FIELD_NUMBER: _ClassVar[int]
        CALLER_INBOX_FIELD_NUMBER: _ClassVar[int]
        BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
        DECLARATION_FIELD_NUMBER: _ClassVar[int]
        event: str
        node: str
        reader_inbox: str
        caller_inbox: str
        behavior: str
        declaration: bytes
        def __init__(self, event: _Optional[str] = ..., node: _Optional[str] = ..., reader_inbox: _Optional[str] = ..., caller_inbox: _Optional[str] = ..., behavior: _Optional[str] = ..., declaration: _Optional[bytes] = ...) -> None: ...
    class Step(_message.Message):
        __slots__ = ("name", "number")
        NAME_FIELD_NUMBER: _ClassVar[int]
        NUMBER_FIELD_NUMBER: _ClassVar[int]
        name: str
        number: int
        def __init__(self, name: _Optional[str] = ..., number: _Optional[int] = ...) -> None: ...
    class Done(_message.Message):
        __slots__ = ("step", "outcome", "sub_turn", "session", "session_kind")
        STEP_FIELD_NUMBER: _ClassVar[int]
        OUTCOME_FIELD_NUMBER: _ClassVar[int]
        SUB_TURN_FIELD_NUMBER: _ClassVar[int]
        SESSION_FIELD_NUMBER: _ClassVar[int]
        SESSION_KIND_FIELD_NUMBER: _ClassVar[int]
        step: TurnRecord.Step
        outcome: bytes
        sub_turn: str
        session: str
        session_kind: str
        def __init__(self, step: _Optional[_Union[TurnRecord.Step, _Mapping]] = ..., outcome: _Optional[bytes] = ..., sub_turn: _Optional[str] = ..., session: _Optional[str] = ..., session_kind: _Optional[str] = ...) -> None: ...
    class Ended(_message.Message):
        __slots__ = ("failure", "cause", "is_final")
        FAILURE_FIELD_NUMBER: _ClassVar[int]
        CAUSE_FIELD_NUMBER: _ClassVar[int]
        IS_FINAL_FIELD_NUMBER: _ClassVar[int]
        failure: _failure_pb2.Failure
        cause: TurnRecord.Step
        is_final: bool
        def __init__(self, failure: _Optional[_Union[_failure_pb2.Failure, _Mapping]] = ..., cause: _Optional[_Union[TurnRecord.Step, _Mapping]] = ..., is_final: bool = ...) -> None: ...
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CHOSEN_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    READER_INBOX_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_KEY_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    format: int
    entries: _containers.RepeatedCompositeFieldContainer[TurnRecord.Entry]
    owner: str
    chosen: bool
    id: str
    joined: str
    reader_inbox: str
    receipt_key: str
    refused: bool
    def __init__(self, format: _Optional[int] = ..., entries: _Optional[_Iterable[_Union[TurnRecord.Entry, _Mapping]]] = ..., owner: _Optional[str] = ..., chosen: bool = ..., id: _Optional[str] = ..., joined: _Optional[str] = ..., reader_inbox: _Optional[str] = ..., receipt_key: _Optional[str] = ..., refused: bool = ...) -> None: ...

class JournalUpdate(_message.Message):
    __slots__ = ("journal", "first", "number", "value")
    JOURNAL_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    journal: str
    first: int
    number: int
    value: bytes
    def __init__(self, journal: _Optional[str] = ..., first: _Optional[int] = ..., number: _Optional[int] = ..., value: _Optional[bytes] = ...) -> None: ...

class StepOutcome(_message.Message):
    __slots__ = ("json", "raw", "message", "failure", "tagged", "error_class", "derived_numbers", "reported")
    class Written(_message.Message):
        __slots__ = ("type", "message")
        TYPE_FIELD_NUMBER: _ClassVar[int]
        MESSAGE_FIELD_NUMBER: _ClassVar[int]
        type: str
        message: bytes
        def __init__(self, type: _Optional[str] = ..., message: _Optional[bytes] = ...) -> None: ...
    JSON_FIELD_NUMBER: _ClassVar[int]
    RAW_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    TAGGED_FIELD_NUMBER: _ClassVar[int]
    ERROR_CLASS_FIELD_NUMBER: _ClassVar[int]
    DERIVED_NUMBERS_FIELD_NUMBER: _ClassVar[int]
    REPORTED_FIELD_NUMBER: _ClassVar[int]
    json: str
    raw: bytes
    message: StepOutcome.Written
    failure: _failure_pb2.Failure
    tagged: str
    error_class: str
    derived_numbers: _containers.RepeatedScalarFieldContainer[int]
    reported: _failure_pb2.Failure
    def __init__(self, json: _Optional[str] = ..., raw: _Optional[bytes] = ..., message: _Optional[_Union[StepOutcome.Written, _Mapping]] = ..., failure: _Optional[_Union[_failure_pb2.Failure, _Mapping]] = ..., tagged: _Optional[str] = ..., error_class: _Optional[str] = ..., derived_numbers: _Optional[_Iterable[int]] = ..., reported: _Optional[_Union[_failure_pb2.Failure, _Mapping]] = ...) -> None: ...

class CancelTurn(_message.Message):
    __slots__ = ("id", "submitted")
    class Submitted(_message.Message):
        __slots__ = ("method", "id", "owner")
        METHOD_FIELD_NUMBER: _ClassVar[int]
        ID_FIELD_NUMBER: _ClassVar[int]
        OWNER_FIELD_NUMBER: _ClassVar[int]
        method: str
        id: str
        owner: str
        def __init__(self, method: _Optional[str] = ..., id: _Optional[str] = ..., owner: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    SUBMITTED_FIELD_NUMBER: _ClassVar[int]
    id: str
    submitted: CancelTurn.Submitted
    def __init__(self, id: _Optional[str] = ..., submitted: _Optional[_Union[CancelTurn.Submitted, _Mapping]] = ...) -> None: ...

class WithdrawTurn(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class TurnCancelled(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class JoinTurn(_message.Message):
    __slots__ = ("id", "behavior")
    ID_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    id: str
    behavior: str
    def __init__(self, id: _Optional[str] = ..., behavior: _Optional[str] = ...) -> None: ...

class TurnJoined(_message.Message):
    __slots__ = ("answer", "declaration", "is_provisional")
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    DECLARATION_FIELD_NUMBER: _ClassVar[int]
    IS_PROVISIONAL_FIELD_NUMBER: _ClassVar[int]
    answer: bytes
    declaration: bytes
    is_provisional: bool
    def __init__(self, answer: _Optional[bytes] = ..., declaration: _Optional[bytes] = ..., is_provisional: bool = ...) -> None: ...

class WakeTurn(_message.Message):
    __slots__ = ("id", "awaited_by", "question")
    ID_FIELD_NUMBER: _ClassVar[int]
    AWAITED_BY_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    id: str
    awaited_by: str
    question: int
    def __init__(self, id: _Optional[str] = ..., awaited_by: _Optional[str] = ..., question: _Optional[int] = ...) -> None: ...

class TurnWoken(_message.Message):
    __slots__ = ("awaited",)
    class Method(_message.Message):
        __slots__ = ("agent", "name")
        AGENT_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        agent: str
        name: str
        def __init__(self, agent: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...
    AWAITED_FIELD_NUMBER: _ClassVar[int]
    awaited: _containers.RepeatedCompositeFieldContainer[TurnWoken.Method]
    def __init__(self, awaited: _Optional[_Iterable[_Union[TurnWoken.Method, _Mapping]]] = ...) -> None: ...

class WaitingTurn(_message.Message):
    __slots__ = ("id", "behavior", "sequence", "deliveries", "address", "until_s", "woken", "probed_s", "limits", "signals")
    ID_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_S_FIELD_NUMBER: _ClassVar[int]
    WOKEN_FIELD_NUMBER: _ClassVar[int]
    PROBED_S_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    SIGNALS_FIELD_NUMBER: _ClassVar[int]
    id: str
    behavior: str
    sequence: int
    deliveries: int
    address: str
    until_s: float
    woken: bool
    probed_s: float
    limits: _containers.RepeatedCompositeFieldContainer[LimitPlace]
    signals: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, id: _Optional[str] = ..., behavior: _Optional[str] = ..., sequence: _Optional[int] = ..., deliveries: _Optional[int] = ..., address: _Optional[str] = ..., until_s: _Optional[float] = ..., woken: bool = ..., probed_s: _Optional[float] = ..., limits: _Optional[_Iterable[_Union[LimitPlace, _Mapping]]] = ..., signals: _Optional[_Iterable[str]] = ...) -> None: ...

class LimitPlace(_message.Message):
    __slots__ = ("limit", "priority", "tenant", "sender", "is_handler", "since_s")
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    IS_HANDLER_FIELD_NUMBER: _ClassVar[int]
    SINCE_S_FIELD_NUMBER: _ClassVar[int]
    limit: str
    priority: int
    tenant: str
    sender: str
    is_handler: bool
    since_s: float
    def __init__(self, limit: _Optional[str] = ..., priority: _Optional[int] = ..., tenant: _Optional[str] = ..., sender: _Optional[str] = ..., is_handler: bool = ..., since_s: _Optional[float] = ...) -> None: ...

class FailedTurn(_message.Message):
    __slots__ = ("id", "agent", "behavior", "failed_s", "error", "had_effect", "may_have_compensated", "request_id", "blob", "chosen_id")
    ID_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    FAILED_S_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    HAD_EFFECT_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_COMPENSATED_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    BLOB_FIELD_NUMBER: _ClassVar[int]
    CHOSEN_ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    agent: str
    behavior: str
    failed_s: float
    error: str
    had_effect: bool
    may_have_compensated: bool
    request_id: bytes
    blob: str
    chosen_id: str
    def __init__(self, id: _Optional[str] = ..., agent: _Optional[str] = ..., behavior: _Optional[str] = ..., failed_s: _Optional[float] = ..., error: _Optional[str] = ..., had_effect: bool = ..., may_have_compensated: bool = ..., request_id: _Optional[bytes] = ..., blob: _Optional[str] = ..., chosen_id: _Optional[str] = ...) -> None: ...

class FailedTurnData(_message.Message):
    __slots__ = ("asked", "event", "cause", "hops", "owner", "errors")
    ASKED_FIELD_NUMBER: _ClassVar[int]
    EVENT_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    HOPS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    asked: TurnAsked
    event: str
    cause: _frame_pb2.Cause
    hops: int
    owner: str
    errors: bytes
    def __init__(self, asked: _Optional[_Union[TurnAsked, _Mapping]] = ..., event: _Optional[str] = ..., cause: _Optional[_Union[_frame_pb2.Cause, _Mapping]] = ..., hops: _Optional[int] = ..., owner: _Optional[str] = ..., errors: _Optional[bytes] = ...) -> None: ...

class RetryTurn(_message.Message):
    __slots__ = ("id", "force", "resolution", "user", "is_by_caller")
    ID_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    RESOLUTION_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    IS_BY_CALLER_FIELD_NUMBER: _ClassVar[int]
    id: str
    force: bool
    resolution: _calls_pb2.CallResolution
    user: bytes
    is_by_caller: bool
    def __init__(self, id: _Optional[str] = ..., force: bool = ..., resolution: _Optional[_Union[_calls_pb2.CallResolution, str]] = ..., user: _Optional[bytes] = ..., is_by_caller: bool = ...) -> None: ...

class RetryStarted(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...
