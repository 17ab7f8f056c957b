from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BudgetTerms(_message.Message):
    __slots__ = ("unit", "limit", "per", "user_budget", "user_unit", "user_limit")
    UNIT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PER_FIELD_NUMBER: _ClassVar[int]
    USER_BUDGET_FIELD_NUMBER: _ClassVar[int]
    USER_UNIT_FIELD_NUMBER: _ClassVar[int]
    USER_LIMIT_FIELD_NUMBER: _ClassVar[int]
    unit: str
    limit: int
    per: str
    user_budget: str
    user_unit: str
    user_limit: int
    def __init__(self, unit: _Optional[str] = ..., limit: _Optional[int] = ..., per: _Optional[str] = ..., user_budget: _Optional[str] = ..., user_unit: _Optional[str] = ..., user_limit: _Optional[int] = ...) -> None: ...

class BudgetAccount(_message.Message):
    __slots__ = ("format", "unit", "scope", "limit", "spent", "warned", "holds", "orphans")
    class Hold(_message.Message):
        __slots__ = ("id", "node", "epoch", "settled", "reserved")
        ID_FIELD_NUMBER: _ClassVar[int]
        NODE_FIELD_NUMBER: _ClassVar[int]
        EPOCH_FIELD_NUMBER: _ClassVar[int]
        SETTLED_FIELD_NUMBER: _ClassVar[int]
        RESERVED_FIELD_NUMBER: _ClassVar[int]
        id: str
        node: str
        epoch: int
        settled: int
        reserved: int
        def __init__(self, id: _Optional[str] = ..., node: _Optional[str] = ..., epoch: _Optional[int] = ..., settled: _Optional[int] = ..., reserved: _Optional[int] = ...) -> None: ...
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    UNIT_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    SPENT_FIELD_NUMBER: _ClassVar[int]
    WARNED_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    ORPHANS_FIELD_NUMBER: _ClassVar[int]
    format: int
    unit: str
    scope: str
    limit: int
    spent: int
    warned: int
    holds: _containers.RepeatedCompositeFieldContainer[BudgetAccount.Hold]
    orphans: _containers.RepeatedCompositeFieldContainer[BudgetAccount.Hold]
    def __init__(self, format: _Optional[int] = ..., unit: _Optional[str] = ..., scope: _Optional[str] = ..., limit: _Optional[int] = ..., spent: _Optional[int] = ..., warned: _Optional[int] = ..., holds: _Optional[_Iterable[_Union[BudgetAccount.Hold, _Mapping]]] = ..., orphans: _Optional[_Iterable[_Union[BudgetAccount.Hold, _Mapping]]] = ...) -> None: ...

class BudgetKeepers(_message.Message):
    __slots__ = ("keepers",)
    class Keeper(_message.Message):
        __slots__ = ("node", "key")
        NODE_FIELD_NUMBER: _ClassVar[int]
        KEY_FIELD_NUMBER: _ClassVar[int]
        node: str
        key: bytes
        def __init__(self, node: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...
    KEEPERS_FIELD_NUMBER: _ClassVar[int]
    keepers: _containers.RepeatedCompositeFieldContainer[BudgetKeepers.Keeper]
    def __init__(self, keepers: _Optional[_Iterable[_Union[BudgetKeepers.Keeper, _Mapping]]] = ...) -> None: ...

class BudgetWarning(_message.Message):
    __slots__ = ("owner", "name", "scope", "unit", "limit", "spent")
    OWNER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    UNIT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    SPENT_FIELD_NUMBER: _ClassVar[int]
    owner: str
    name: str
    scope: str
    unit: str
    limit: int
    spent: int
    def __init__(self, owner: _Optional[str] = ..., name: _Optional[str] = ..., scope: _Optional[str] = ..., unit: _Optional[str] = ..., limit: _Optional[int] = ..., spent: _Optional[int] = ...) -> None: ...

class AccountChange(_message.Message):
    __slots__ = ("owner", "budget", "turn", "since_s", "signature", "session", "revision", "account", "user", "keeper")
    OWNER_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    SINCE_S_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    ACCOUNT_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    KEEPER_FIELD_NUMBER: _ClassVar[int]
    owner: str
    budget: str
    turn: str
    since_s: int
    signature: bytes
    session: str
    revision: int
    account: bytes
    user: str
    keeper: str
    def __init__(self, owner: _Optional[str] = ..., budget: _Optional[str] = ..., turn: _Optional[str] = ..., since_s: _Optional[int] = ..., signature: _Optional[bytes] = ..., session: _Optional[str] = ..., revision: _Optional[int] = ..., account: _Optional[bytes] = ..., user: _Optional[str] = ..., keeper: _Optional[str] = ...) -> None: ...

class AccountChanged(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...
