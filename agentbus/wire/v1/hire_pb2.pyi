from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class HirePrice(_message.Message):
    __slots__ = ("call", "part", "byte", "credit")
    CALL_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    BYTE_FIELD_NUMBER: _ClassVar[int]
    CREDIT_FIELD_NUMBER: _ClassVar[int]
    call: int
    part: int
    byte: int
    credit: int
    def __init__(self, call: _Optional[int] = ..., part: _Optional[int] = ..., byte: _Optional[int] = ..., credit: _Optional[int] = ...) -> None: ...

class FindListings(_message.Message):
    __slots__ = ("request",)
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    request: str
    def __init__(self, request: _Optional[str] = ...) -> None: ...

class HireListings(_message.Message):
    __slots__ = ("behaviors", "node", "ledger", "account")
    class Behavior(_message.Message):
        __slots__ = ("name", "description", "request", "reply", "parts", "price", "features")
        NAME_FIELD_NUMBER: _ClassVar[int]
        DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
        REQUEST_FIELD_NUMBER: _ClassVar[int]
        REPLY_FIELD_NUMBER: _ClassVar[int]
        PARTS_FIELD_NUMBER: _ClassVar[int]
        PRICE_FIELD_NUMBER: _ClassVar[int]
        FEATURES_FIELD_NUMBER: _ClassVar[int]
        name: str
        description: str
        request: str
        reply: str
        parts: bool
        price: HirePrice
        features: _containers.RepeatedScalarFieldContainer[str]
        def __init__(self, name: _Optional[str] = ..., description: _Optional[str] = ..., request: _Optional[str] = ..., reply: _Optional[str] = ..., parts: bool = ..., price: _Optional[_Union[HirePrice, _Mapping]] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...
    BEHAVIORS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    LEDGER_FIELD_NUMBER: _ClassVar[int]
    ACCOUNT_FIELD_NUMBER: _ClassVar[int]
    behaviors: _containers.RepeatedCompositeFieldContainer[HireListings.Behavior]
    node: str
    ledger: str
    account: str
    def __init__(self, behaviors: _Optional[_Iterable[_Union[HireListings.Behavior, _Mapping]]] = ..., node: _Optional[str] = ..., ledger: _Optional[str] = ..., account: _Optional[str] = ...) -> None: ...

class OpenTab(_message.Message):
    __slots__ = ("behavior", "price", "ledger", "account", "limit", "known", "payer", "lasts_s")
    BEHAVIOR_FIELD_NUMBER: _ClassVar[int]
    PRICE_FIELD_NUMBER: _ClassVar[int]
    LEDGER_FIELD_NUMBER: _ClassVar[int]
    ACCOUNT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    LASTS_S_FIELD_NUMBER: _ClassVar[int]
    behavior: str
    price: HirePrice
    ledger: str
    account: str
    limit: int
    known: _containers.RepeatedScalarFieldContainer[str]
    payer: str
    lasts_s: int
    def __init__(self, behavior: _Optional[str] = ..., price: _Optional[_Union[HirePrice, _Mapping]] = ..., ledger: _Optional[str] = ..., account: _Optional[str] = ..., limit: _Optional[int] = ..., known: _Optional[_Iterable[str]] = ..., payer: _Optional[str] = ..., lasts_s: _Optional[int] = ...) -> None: ...

class TabOpened(_message.Message):
    __slots__ = ("id", "secret", "account", "credit")
    ID_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    ACCOUNT_FIELD_NUMBER: _ClassVar[int]
    CREDIT_FIELD_NUMBER: _ClassVar[int]
    id: str
    secret: bytes
    account: str
    credit: int
    def __init__(self, id: _Optional[str] = ..., secret: _Optional[bytes] = ..., account: _Optional[str] = ..., credit: _Optional[int] = ...) -> None: ...

class TabUpdate(_message.Message):
    __slots__ = ("id", "calls", "open", "arrived", "payment", "total", "proof", "closed", "payer", "confirmed", "confirmation")
    ID_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    OPEN_FIELD_NUMBER: _ClassVar[int]
    ARRIVED_FIELD_NUMBER: _ClassVar[int]
    PAYMENT_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    PAYER_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    CONFIRMATION_FIELD_NUMBER: _ClassVar[int]
    id: str
    calls: int
    open: _containers.RepeatedScalarFieldContainer[int]
    arrived: int
    payment: int
    total: int
    proof: bytes
    closed: bool
    payer: str
    confirmed: int
    confirmation: bytes
    def __init__(self, id: _Optional[str] = ..., calls: _Optional[int] = ..., open: _Optional[_Iterable[int]] = ..., arrived: _Optional[int] = ..., payment: _Optional[int] = ..., total: _Optional[int] = ..., proof: _Optional[bytes] = ..., closed: bool = ..., payer: _Optional[str] = ..., confirmed: _Optional[int] = ..., confirmation: _Optional[bytes] = ...) -> None: ...

class ConfirmTab(_message.Message):
    __slots__ = ("update",)
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    update: TabUpdate
    def __init__(self, update: _Optional[_Union[TabUpdate, _Mapping]] = ...) -> None: ...

class TabConfirmed(_message.Message):
    __slots__ = ("ended",)
    ENDED_FIELD_NUMBER: _ClassVar[int]
    ended: bool
    def __init__(self, ended: bool = ...) -> None: ...

class StoredTab(_message.Message):
    __slots__ = ("ledger", "total", "proof", "stored_s")
    LEDGER_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    PROOF_FIELD_NUMBER: _ClassVar[int]
    STORED_S_FIELD_NUMBER: _ClassVar[int]
    ledger: str
    total: int
    proof: bytes
    stored_s: float
    def __init__(self, ledger: _Optional[str] = ..., total: _Optional[int] = ..., proof: _Optional[bytes] = ..., stored_s: _Optional[float] = ...) -> None: ...

class PaymentDue(_message.Message):
    __slots__ = ("urgent",)
    URGENT_FIELD_NUMBER: _ClassVar[int]
    urgent: bool
    def __init__(self, urgent: bool = ...) -> None: ...

class RunChunk(_message.Message):
    __slots__ = ("program", "input", "fuel", "memory", "features")
    PROGRAM_FIELD_NUMBER: _ClassVar[int]
    INPUT_FIELD_NUMBER: _ClassVar[int]
    FUEL_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    program: str
    input: bytes
    fuel: int
    memory: int
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, program: _Optional[str] = ..., input: _Optional[bytes] = ..., fuel: _Optional[int] = ..., memory: _Optional[int] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...

class ChunkResult(_message.Message):
    __slots__ = ("output", "trap", "features")
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    TRAP_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    output: bytes
    trap: str
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, output: _Optional[bytes] = ..., trap: _Optional[str] = ..., features: _Optional[_Iterable[str]] = ...) -> None: ...
