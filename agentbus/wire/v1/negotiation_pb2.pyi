from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class CallForProposals(_message.Message):
    __slots__ = ("job", "value", "team", "second_price", "again", "result", "copies")
    JOB_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TEAM_FIELD_NUMBER: _ClassVar[int]
    SECOND_PRICE_FIELD_NUMBER: _ClassVar[int]
    AGAIN_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    job: bytes
    value: float
    team: str
    second_price: bool
    again: bool
    result: str
    copies: bool
    def __init__(self, job: _Optional[bytes] = ..., value: _Optional[float] = ..., team: _Optional[str] = ..., second_price: bool = ..., again: bool = ..., result: _Optional[str] = ..., copies: bool = ...) -> None: ...

class Proposal(_message.Message):
    __slots__ = ("bid", "weight", "node")
    BID_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    bid: float
    weight: float
    node: str
    def __init__(self, bid: _Optional[float] = ..., weight: _Optional[float] = ..., node: _Optional[str] = ...) -> None: ...

class Award(_message.Message):
    __slots__ = ("call", "price", "payment", "agent", "patient", "referable", "referred")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PRICE_FIELD_NUMBER: _ClassVar[int]
    PAYMENT_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    PATIENT_FIELD_NUMBER: _ClassVar[int]
    REFERABLE_FIELD_NUMBER: _ClassVar[int]
    REFERRED_FIELD_NUMBER: _ClassVar[int]
    call: int
    price: float
    payment: float
    agent: str
    patient: bool
    referable: bool
    referred: bool
    def __init__(self, call: _Optional[int] = ..., price: _Optional[float] = ..., payment: _Optional[float] = ..., agent: _Optional[str] = ..., patient: bool = ..., referable: bool = ..., referred: bool = ...) -> None: ...

class Referral(_message.Message):
    __slots__ = ("bidders", "price")
    BIDDERS_FIELD_NUMBER: _ClassVar[int]
    PRICE_FIELD_NUMBER: _ClassVar[int]
    bidders: _containers.RepeatedScalarFieldContainer[str]
    price: float
    def __init__(self, bidders: _Optional[_Iterable[str]] = ..., price: _Optional[float] = ...) -> None: ...

class Subcontracted(_message.Message):
    __slots__ = ("result", "type", "payment", "by", "by_epoch")
    RESULT_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PAYMENT_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    BY_EPOCH_FIELD_NUMBER: _ClassVar[int]
    result: bytes
    type: str
    payment: float
    by: str
    by_epoch: int
    def __init__(self, result: _Optional[bytes] = ..., type: _Optional[str] = ..., payment: _Optional[float] = ..., by: _Optional[str] = ..., by_epoch: _Optional[int] = ...) -> None: ...

class Rejection(_message.Message):
    __slots__ = ("call", "price")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PRICE_FIELD_NUMBER: _ClassVar[int]
    call: int
    price: float
    def __init__(self, call: _Optional[int] = ..., price: _Optional[float] = ...) -> None: ...

class Cancellation(_message.Message):
    __slots__ = ("call", "agent")
    CALL_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    call: int
    agent: str
    def __init__(self, call: _Optional[int] = ..., agent: _Optional[str] = ...) -> None: ...
