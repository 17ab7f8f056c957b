from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ProposalState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PROPOSAL_STATE_UNSPECIFIED: _ClassVar[ProposalState]
    PROPOSAL_STATE_OPEN: _ClassVar[ProposalState]
    PROPOSAL_STATE_ACCEPTED: _ClassVar[ProposalState]
    PROPOSAL_STATE_NOT_ACCEPTED: _ClassVar[ProposalState]
PROPOSAL_STATE_UNSPECIFIED: ProposalState
PROPOSAL_STATE_OPEN: ProposalState
PROPOSAL_STATE_ACCEPTED: ProposalState
PROPOSAL_STATE_NOT_ACCEPTED: ProposalState

class Charter(_message.Message):
    __slots__ = ("name", "members", "needed", "needed_for", "log", "witnesses")
    class Member(_message.Message):
        __slots__ = ("name", "key", "weight")
        NAME_FIELD_NUMBER: _ClassVar[int]
        KEY_FIELD_NUMBER: _ClassVar[int]
        WEIGHT_FIELD_NUMBER: _ClassVar[int]
        name: str
        key: bytes
        weight: int
        def __init__(self, name: _Optional[str] = ..., key: _Optional[bytes] = ..., weight: _Optional[int] = ...) -> None: ...
    class Threshold(_message.Message):
        __slots__ = ("type", "needed")
        TYPE_FIELD_NUMBER: _ClassVar[int]
        NEEDED_FIELD_NUMBER: _ClassVar[int]
        type: str
        needed: int
        def __init__(self, type: _Optional[str] = ..., needed: _Optional[int] = ...) -> None: ...
    class Witness(_message.Message):
        __slots__ = ("agent", "key")
        AGENT_FIELD_NUMBER: _ClassVar[int]
        KEY_FIELD_NUMBER: _ClassVar[int]
        agent: str
        key: str
        def __init__(self, agent: _Optional[str] = ..., key: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    NEEDED_FIELD_NUMBER: _ClassVar[int]
    NEEDED_FOR_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    WITNESSES_FIELD_NUMBER: _ClassVar[int]
    name: str
    members: _containers.RepeatedCompositeFieldContainer[Charter.Member]
    needed: int
    needed_for: _containers.RepeatedCompositeFieldContainer[Charter.Threshold]
    log: str
    witnesses: _containers.RepeatedCompositeFieldContainer[Charter.Witness]
    def __init__(self, name: _Optional[str] = ..., members: _Optional[_Iterable[_Union[Charter.Member, _Mapping]]] = ..., needed: _Optional[int] = ..., needed_for: _Optional[_Iterable[_Union[Charter.Threshold, _Mapping]]] = ..., log: _Optional[str] = ..., witnesses: _Optional[_Iterable[_Union[Charter.Witness, _Mapping]]] = ...) -> None: ...

class SignedProposal(_message.Message):
    __slots__ = ("charter_hash", "nonce", "type", "payload", "deadline_us", "proposer", "signature")
    CHARTER_HASH_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_US_FIELD_NUMBER: _ClassVar[int]
    PROPOSER_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    charter_hash: bytes
    nonce: bytes
    type: str
    payload: bytes
    deadline_us: int
    proposer: bytes
    signature: bytes
    def __init__(self, charter_hash: _Optional[bytes] = ..., nonce: _Optional[bytes] = ..., type: _Optional[str] = ..., payload: _Optional[bytes] = ..., deadline_us: _Optional[int] = ..., proposer: _Optional[bytes] = ..., signature: _Optional[bytes] = ...) -> None: ...

class SignedVote(_message.Message):
    __slots__ = ("member", "yes", "signature")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    YES_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    member: bytes
    yes: bool
    signature: bytes
    def __init__(self, member: _Optional[bytes] = ..., yes: bool = ..., signature: _Optional[bytes] = ...) -> None: ...

class ProposalWithVotes(_message.Message):
    __slots__ = ("proposal", "votes", "ended")
    PROPOSAL_FIELD_NUMBER: _ClassVar[int]
    VOTES_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    proposal: SignedProposal
    votes: _containers.RepeatedCompositeFieldContainer[SignedVote]
    ended: str
    def __init__(self, proposal: _Optional[_Union[SignedProposal, _Mapping]] = ..., votes: _Optional[_Iterable[_Union[SignedVote, _Mapping]]] = ..., ended: _Optional[str] = ...) -> None: ...

class DecisionProof(_message.Message):
    __slots__ = ("number", "record", "inclusion_proof", "checkpoint", "attachment")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    INCLUSION_PROOF_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    ATTACHMENT_FIELD_NUMBER: _ClassVar[int]
    number: int
    record: bytes
    inclusion_proof: _containers.RepeatedScalarFieldContainer[bytes]
    checkpoint: bytes
    attachment: bytes
    def __init__(self, number: _Optional[int] = ..., record: _Optional[bytes] = ..., inclusion_proof: _Optional[_Iterable[bytes]] = ..., checkpoint: _Optional[bytes] = ..., attachment: _Optional[bytes] = ...) -> None: ...

class DecisionSegment(_message.Message):
    __slots__ = ("entries",)
    class Entry(_message.Message):
        __slots__ = ("id", "valid", "new_charter", "nonce", "proposer", "member")
        ID_FIELD_NUMBER: _ClassVar[int]
        VALID_FIELD_NUMBER: _ClassVar[int]
        NEW_CHARTER_FIELD_NUMBER: _ClassVar[int]
        NONCE_FIELD_NUMBER: _ClassVar[int]
        PROPOSER_FIELD_NUMBER: _ClassVar[int]
        MEMBER_FIELD_NUMBER: _ClassVar[int]
        id: str
        valid: bool
        new_charter: bool
        nonce: bytes
        proposer: bytes
        member: str
        def __init__(self, id: _Optional[str] = ..., valid: bool = ..., new_charter: bool = ..., nonce: _Optional[bytes] = ..., proposer: _Optional[bytes] = ..., member: _Optional[str] = ...) -> None: ...
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[DecisionSegment.Entry]
    def __init__(self, entries: _Optional[_Iterable[_Union[DecisionSegment.Entry, _Mapping]]] = ...) -> None: ...

class ClerkRequest(_message.Message):
    __slots__ = ("log", "propose", "cast", "outcome", "read", "list_open", "show", "propose_once", "find_first")
    class Cast(_message.Message):
        __slots__ = ("id", "vote")
        ID_FIELD_NUMBER: _ClassVar[int]
        VOTE_FIELD_NUMBER: _ClassVar[int]
        id: str
        vote: SignedVote
        def __init__(self, id: _Optional[str] = ..., vote: _Optional[_Union[SignedVote, _Mapping]] = ...) -> None: ...
    class ListOpen(_message.Message):
        __slots__ = ("known",)
        KNOWN_FIELD_NUMBER: _ClassVar[int]
        known: _containers.RepeatedScalarFieldContainer[str]
        def __init__(self, known: _Optional[_Iterable[str]] = ...) -> None: ...
    LOG_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_FIELD_NUMBER: _ClassVar[int]
    CAST_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    LIST_OPEN_FIELD_NUMBER: _ClassVar[int]
    SHOW_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_ONCE_FIELD_NUMBER: _ClassVar[int]
    FIND_FIRST_FIELD_NUMBER: _ClassVar[int]
    log: bytes
    propose: SignedProposal
    cast: ClerkRequest.Cast
    outcome: str
    read: int
    list_open: ClerkRequest.ListOpen
    show: str
    propose_once: SignedProposal
    find_first: SignedProposal
    def __init__(self, log: _Optional[bytes] = ..., propose: _Optional[_Union[SignedProposal, _Mapping]] = ..., cast: _Optional[_Union[ClerkRequest.Cast, _Mapping]] = ..., outcome: _Optional[str] = ..., read: _Optional[int] = ..., list_open: _Optional[_Union[ClerkRequest.ListOpen, _Mapping]] = ..., show: _Optional[str] = ..., propose_once: _Optional[_Union[SignedProposal, _Mapping]] = ..., find_first: _Optional[_Union[SignedProposal, _Mapping]] = ...) -> None: ...

class ClerkReply(_message.Message):
    __slots__ = ("unavailable", "state", "reason", "refused", "unauthorized", "records", "proposals", "open", "more", "log_size", "checkpoint", "charter", "refusal")
    UNAVAILABLE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    UNAUTHORIZED_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    PROPOSALS_FIELD_NUMBER: _ClassVar[int]
    OPEN_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    LOG_SIZE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    CHARTER_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    unavailable: str
    state: ProposalState
    reason: str
    refused: bool
    unauthorized: bool
    records: _containers.RepeatedCompositeFieldContainer[DecisionProof]
    proposals: _containers.RepeatedCompositeFieldContainer[ProposalWithVotes]
    open: _containers.RepeatedScalarFieldContainer[str]
    more: bool
    log_size: int
    checkpoint: bytes
    charter: bytes
    refusal: str
    def __init__(self, unavailable: _Optional[str] = ..., state: _Optional[_Union[ProposalState, str]] = ..., reason: _Optional[str] = ..., refused: bool = ..., unauthorized: bool = ..., records: _Optional[_Iterable[_Union[DecisionProof, _Mapping]]] = ..., proposals: _Optional[_Iterable[_Union[ProposalWithVotes, _Mapping]]] = ..., open: _Optional[_Iterable[str]] = ..., more: bool = ..., log_size: _Optional[int] = ..., checkpoint: _Optional[bytes] = ..., charter: _Optional[bytes] = ..., refusal: _Optional[str] = ...) -> None: ...

class ClerkChanged(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
