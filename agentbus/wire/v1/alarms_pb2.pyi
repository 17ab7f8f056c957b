from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Incident(_message.Message):
    __slots__ = ("id", "metric", "kind", "state", "scope", "nodes", "watchers", "started_s", "revision", "value", "usual_low", "usual_high", "value_node", "escalations", "rise", "fall")
    ID_FIELD_NUMBER: _ClassVar[int]
    METRIC_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    WATCHERS_FIELD_NUMBER: _ClassVar[int]
    STARTED_S_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    USUAL_LOW_FIELD_NUMBER: _ClassVar[int]
    USUAL_HIGH_FIELD_NUMBER: _ClassVar[int]
    VALUE_NODE_FIELD_NUMBER: _ClassVar[int]
    ESCALATIONS_FIELD_NUMBER: _ClassVar[int]
    RISE_FIELD_NUMBER: _ClassVar[int]
    FALL_FIELD_NUMBER: _ClassVar[int]
    id: str
    metric: str
    kind: str
    state: str
    scope: str
    nodes: _containers.RepeatedScalarFieldContainer[str]
    watchers: int
    started_s: float
    revision: int
    value: float
    usual_low: float
    usual_high: float
    value_node: str
    escalations: int
    rise: _containers.RepeatedScalarFieldContainer[float]
    fall: _containers.RepeatedScalarFieldContainer[float]
    def __init__(self, id: _Optional[str] = ..., metric: _Optional[str] = ..., kind: _Optional[str] = ..., state: _Optional[str] = ..., scope: _Optional[str] = ..., nodes: _Optional[_Iterable[str]] = ..., watchers: _Optional[int] = ..., started_s: _Optional[float] = ..., revision: _Optional[int] = ..., value: _Optional[float] = ..., usual_low: _Optional[float] = ..., usual_high: _Optional[float] = ..., value_node: _Optional[str] = ..., escalations: _Optional[int] = ..., rise: _Optional[_Iterable[float]] = ..., fall: _Optional[_Iterable[float]] = ...) -> None: ...

class MetricAlarm(_message.Message):
    __slots__ = ("metric", "kind", "hold_s", "severity", "value", "usual_low", "usual_high")
    METRIC_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    HOLD_S_FIELD_NUMBER: _ClassVar[int]
    SEVERITY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    USUAL_LOW_FIELD_NUMBER: _ClassVar[int]
    USUAL_HIGH_FIELD_NUMBER: _ClassVar[int]
    metric: str
    kind: str
    hold_s: float
    severity: float
    value: float
    usual_low: float
    usual_high: float
    def __init__(self, metric: _Optional[str] = ..., kind: _Optional[str] = ..., hold_s: _Optional[float] = ..., severity: _Optional[float] = ..., value: _Optional[float] = ..., usual_low: _Optional[float] = ..., usual_high: _Optional[float] = ...) -> None: ...

class NodeAlarms(_message.Message):
    __slots__ = ("node", "life", "revision", "metrics")
    NODE_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    METRICS_FIELD_NUMBER: _ClassVar[int]
    node: str
    life: int
    revision: int
    metrics: _containers.RepeatedCompositeFieldContainer[MetricAlarm]
    def __init__(self, node: _Optional[str] = ..., life: _Optional[int] = ..., revision: _Optional[int] = ..., metrics: _Optional[_Iterable[_Union[MetricAlarm, _Mapping]]] = ...) -> None: ...

class PendingIncidentChange(_message.Message):
    __slots__ = ("metric", "kind", "revision", "ends", "lasted_s")
    METRIC_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    LASTED_S_FIELD_NUMBER: _ClassVar[int]
    metric: str
    kind: str
    revision: int
    ends: bool
    lasted_s: float
    def __init__(self, metric: _Optional[str] = ..., kind: _Optional[str] = ..., revision: _Optional[int] = ..., ends: bool = ..., lasted_s: _Optional[float] = ...) -> None: ...

class AlarmGossip(_message.Message):
    __slots__ = ("source", "step", "round", "members", "digest", "versions", "entries", "incidents", "reporter", "pending", "absent_s")
    class AbsentSEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    INCIDENTS_FIELD_NUMBER: _ClassVar[int]
    REPORTER_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    ABSENT_S_FIELD_NUMBER: _ClassVar[int]
    source: str
    step: int
    round: int
    members: bytes
    digest: bytes
    versions: _containers.RepeatedCompositeFieldContainer[NodeAlarms]
    entries: _containers.RepeatedCompositeFieldContainer[NodeAlarms]
    incidents: _containers.RepeatedCompositeFieldContainer[Incident]
    reporter: str
    pending: _containers.RepeatedCompositeFieldContainer[PendingIncidentChange]
    absent_s: _containers.ScalarMap[str, float]
    def __init__(self, source: _Optional[str] = ..., step: _Optional[int] = ..., round: _Optional[int] = ..., members: _Optional[bytes] = ..., digest: _Optional[bytes] = ..., versions: _Optional[_Iterable[_Union[NodeAlarms, _Mapping]]] = ..., entries: _Optional[_Iterable[_Union[NodeAlarms, _Mapping]]] = ..., incidents: _Optional[_Iterable[_Union[Incident, _Mapping]]] = ..., reporter: _Optional[str] = ..., pending: _Optional[_Iterable[_Union[PendingIncidentChange, _Mapping]]] = ..., absent_s: _Optional[_Mapping[str, float]] = ...) -> None: ...

class IncidentStored(_message.Message):
    __slots__ = ("id", "revision")
    ID_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    id: str
    revision: int
    def __init__(self, id: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...

class HandlerCalls(_message.Message):
    __slots__ = ("node", "calls")
    class CallsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NODE_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    node: str
    calls: _containers.ScalarMap[str, int]
    def __init__(self, node: _Optional[str] = ..., calls: _Optional[_Mapping[str, int]] = ...) -> None: ...
