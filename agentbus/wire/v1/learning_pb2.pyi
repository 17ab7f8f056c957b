from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class LearnKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LEARN_KIND_UNSPECIFIED: _ClassVar[LearnKind]
    LEARN_KIND_FIT: _ClassVar[LearnKind]
    LEARN_KIND_EVALUATE: _ClassVar[LearnKind]
    LEARN_KIND_HIDE: _ClassVar[LearnKind]
    LEARN_KIND_PREPARE: _ClassVar[LearnKind]
    LEARN_KIND_DESCRIBE: _ClassVar[LearnKind]
    LEARN_KIND_RECALL: _ClassVar[LearnKind]
LEARN_KIND_UNSPECIFIED: LearnKind
LEARN_KIND_FIT: LearnKind
LEARN_KIND_EVALUATE: LearnKind
LEARN_KIND_HIDE: LearnKind
LEARN_KIND_PREPARE: LearnKind
LEARN_KIND_DESCRIBE: LearnKind
LEARN_KIND_RECALL: LearnKind

class LearnersQuery(_message.Message):
    __slots__ = ("federation",)
    FEDERATION_FIELD_NUMBER: _ClassVar[int]
    federation: str
    def __init__(self, federation: _Optional[str] = ...) -> None: ...

class LearnerHere(_message.Message):
    __slots__ = ("federation", "node", "epoch", "evaluates", "works", "has_model", "data_schema")
    class DataSchemaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    FEDERATION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    EVALUATES_FIELD_NUMBER: _ClassVar[int]
    WORKS_FIELD_NUMBER: _ClassVar[int]
    HAS_MODEL_FIELD_NUMBER: _ClassVar[int]
    DATA_SCHEMA_FIELD_NUMBER: _ClassVar[int]
    federation: str
    node: str
    epoch: int
    evaluates: bool
    works: bool
    has_model: bool
    data_schema: _containers.ScalarMap[str, str]
    def __init__(self, federation: _Optional[str] = ..., node: _Optional[str] = ..., epoch: _Optional[int] = ..., evaluates: bool = ..., works: bool = ..., has_model: bool = ..., data_schema: _Optional[_Mapping[str, str]] = ...) -> None: ...

class ArrayForm(_message.Message):
    __slots__ = ("dtype", "shape")
    DTYPE_FIELD_NUMBER: _ClassVar[int]
    SHAPE_FIELD_NUMBER: _ClassVar[int]
    dtype: str
    shape: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, dtype: _Optional[str] = ..., shape: _Optional[_Iterable[int]] = ...) -> None: ...

class ModelWeights(_message.Message):
    __slots__ = ("forms", "data")
    FORMS_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    forms: _containers.RepeatedCompositeFieldContainer[ArrayForm]
    data: bytes
    def __init__(self, forms: _Optional[_Iterable[_Union[ArrayForm, _Mapping]]] = ..., data: _Optional[bytes] = ...) -> None: ...

class PrivacyOffer(_message.Message):
    __slots__ = ("scheme", "threshold", "sigma", "clip")
    SCHEME_FIELD_NUMBER: _ClassVar[int]
    THRESHOLD_FIELD_NUMBER: _ClassVar[int]
    SIGMA_FIELD_NUMBER: _ClassVar[int]
    CLIP_FIELD_NUMBER: _ClassVar[int]
    scheme: str
    threshold: int
    sigma: float
    clip: float
    def __init__(self, scheme: _Optional[str] = ..., threshold: _Optional[int] = ..., sigma: _Optional[float] = ..., clip: _Optional[float] = ...) -> None: ...

class LearnRequest(_message.Message):
    __slots__ = ("federation", "run", "round", "kind", "plan", "version", "weights", "compression", "scheme", "step", "fits", "freight", "training", "saved_run", "layout_key", "layout", "frozen_hash", "offer", "two_sums", "shared_hash", "zero_arrays", "data_schema")
    class DataSchemaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    FEDERATION_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    COMPRESSION_FIELD_NUMBER: _ClassVar[int]
    SCHEME_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    FITS_FIELD_NUMBER: _ClassVar[int]
    FREIGHT_FIELD_NUMBER: _ClassVar[int]
    TRAINING_FIELD_NUMBER: _ClassVar[int]
    SAVED_RUN_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_KEY_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    FROZEN_HASH_FIELD_NUMBER: _ClassVar[int]
    OFFER_FIELD_NUMBER: _ClassVar[int]
    TWO_SUMS_FIELD_NUMBER: _ClassVar[int]
    SHARED_HASH_FIELD_NUMBER: _ClassVar[int]
    ZERO_ARRAYS_FIELD_NUMBER: _ClassVar[int]
    DATA_SCHEMA_FIELD_NUMBER: _ClassVar[int]
    federation: str
    run: int
    round: int
    kind: LearnKind
    plan: str
    version: int
    weights: ModelWeights
    compression: str
    scheme: str
    step: bytes
    fits: bool
    freight: Freight
    training: int
    saved_run: int
    layout_key: bytes
    layout: str
    frozen_hash: bytes
    offer: PrivacyOffer
    two_sums: bool
    shared_hash: bytes
    zero_arrays: _containers.RepeatedScalarFieldContainer[int]
    data_schema: _containers.ScalarMap[str, str]
    def __init__(self, federation: _Optional[str] = ..., run: _Optional[int] = ..., round: _Optional[int] = ..., kind: _Optional[_Union[LearnKind, str]] = ..., plan: _Optional[str] = ..., version: _Optional[int] = ..., weights: _Optional[_Union[ModelWeights, _Mapping]] = ..., compression: _Optional[str] = ..., scheme: _Optional[str] = ..., step: _Optional[bytes] = ..., fits: bool = ..., freight: _Optional[_Union[Freight, _Mapping]] = ..., training: _Optional[int] = ..., saved_run: _Optional[int] = ..., layout_key: _Optional[bytes] = ..., layout: _Optional[str] = ..., frozen_hash: _Optional[bytes] = ..., offer: _Optional[_Union[PrivacyOffer, _Mapping]] = ..., two_sums: bool = ..., shared_hash: _Optional[bytes] = ..., zero_arrays: _Optional[_Iterable[int]] = ..., data_schema: _Optional[_Mapping[str, str]] = ...) -> None: ...

class LearnReply(_message.Message):
    __slots__ = ("lacks_weights", "weights", "change", "samples", "metrics", "step", "freight", "lacks_layout", "thawed", "layout", "version", "other_frozen_arrays", "data_schema")
    class MetricsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    class DataSchemaEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    LACKS_WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    METRICS_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    FREIGHT_FIELD_NUMBER: _ClassVar[int]
    LACKS_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    THAWED_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    OTHER_FROZEN_ARRAYS_FIELD_NUMBER: _ClassVar[int]
    DATA_SCHEMA_FIELD_NUMBER: _ClassVar[int]
    lacks_weights: bool
    weights: ModelWeights
    change: bytes
    samples: int
    metrics: _containers.ScalarMap[str, float]
    step: bytes
    freight: Freight
    lacks_layout: bool
    thawed: _containers.RepeatedScalarFieldContainer[int]
    layout: str
    version: int
    other_frozen_arrays: bool
    data_schema: _containers.ScalarMap[str, str]
    def __init__(self, lacks_weights: bool = ..., weights: _Optional[_Union[ModelWeights, _Mapping]] = ..., change: _Optional[bytes] = ..., samples: _Optional[int] = ..., metrics: _Optional[_Mapping[str, float]] = ..., step: _Optional[bytes] = ..., freight: _Optional[_Union[Freight, _Mapping]] = ..., lacks_layout: bool = ..., thawed: _Optional[_Iterable[int]] = ..., layout: _Optional[str] = ..., version: _Optional[int] = ..., other_frozen_arrays: bool = ..., data_schema: _Optional[_Mapping[str, str]] = ...) -> None: ...

class Freight(_message.Message):
    __slots__ = ("inbox", "token", "size", "sha256")
    INBOX_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    inbox: str
    token: str
    size: int
    sha256: bytes
    def __init__(self, inbox: _Optional[str] = ..., token: _Optional[str] = ..., size: _Optional[int] = ..., sha256: _Optional[bytes] = ...) -> None: ...

class FreightRequest(_message.Message):
    __slots__ = ("token", "subject", "at", "until")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    token: str
    subject: str
    at: int
    until: int
    def __init__(self, token: _Optional[str] = ..., subject: _Optional[str] = ..., at: _Optional[int] = ..., until: _Optional[int] = ...) -> None: ...
