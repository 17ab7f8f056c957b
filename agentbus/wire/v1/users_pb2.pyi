from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class UserStatement(_message.Message):
    __slots__ = ("issuer", "subject", "client", "chain", "issued_s", "expires_s", "enrolment", "renews")
    ISSUER_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    CHAIN_FIELD_NUMBER: _ClassVar[int]
    ISSUED_S_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_S_FIELD_NUMBER: _ClassVar[int]
    ENROLMENT_FIELD_NUMBER: _ClassVar[int]
    RENEWS_FIELD_NUMBER: _ClassVar[int]
    issuer: str
    subject: str
    client: str
    chain: str
    issued_s: int
    expires_s: int
    enrolment: bytes
    renews: bytes
    def __init__(self, issuer: _Optional[str] = ..., subject: _Optional[str] = ..., client: _Optional[str] = ..., chain: _Optional[str] = ..., issued_s: _Optional[int] = ..., expires_s: _Optional[int] = ..., enrolment: _Optional[bytes] = ..., renews: _Optional[bytes] = ...) -> None: ...

class RenewUser(_message.Message):
    __slots__ = ("sequence", "site")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    site: str
    def __init__(self, sequence: _Optional[int] = ..., site: _Optional[str] = ...) -> None: ...

class SignedUserStatement(_message.Message):
    __slots__ = ("statement", "signature")
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    statement: bytes
    signature: bytes
    def __init__(self, statement: _Optional[bytes] = ..., signature: _Optional[bytes] = ...) -> None: ...

class UserClaim(_message.Message):
    __slots__ = ("issuer", "subject", "verified")
    ISSUER_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_FIELD_NUMBER: _ClassVar[int]
    issuer: str
    subject: str
    verified: bool
    def __init__(self, issuer: _Optional[str] = ..., subject: _Optional[str] = ..., verified: bool = ...) -> None: ...
