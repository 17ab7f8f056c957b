from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReceiptDirectory(_message.Message):
    __slots__ = ("blocks", "open_page", "expired")
    class Pages(_message.Message):
        __slots__ = ("first", "end")
        FIRST_FIELD_NUMBER: _ClassVar[int]
        END_FIELD_NUMBER: _ClassVar[int]
        first: int
        end: int
        def __init__(self, first: _Optional[int] = ..., end: _Optional[int] = ...) -> None: ...
    class Block(_message.Message):
        __slots__ = ("first_page", "expires_s", "size")
        FIRST_PAGE_FIELD_NUMBER: _ClassVar[int]
        EXPIRES_S_FIELD_NUMBER: _ClassVar[int]
        SIZE_FIELD_NUMBER: _ClassVar[int]
        first_page: int
        expires_s: float
        size: int
        def __init__(self, first_page: _Optional[int] = ..., expires_s: _Optional[float] = ..., size: _Optional[int] = ...) -> None: ...
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    OPEN_PAGE_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    blocks: _containers.RepeatedCompositeFieldContainer[ReceiptDirectory.Block]
    open_page: int
    expired: _containers.RepeatedCompositeFieldContainer[ReceiptDirectory.Pages]
    def __init__(self, blocks: _Optional[_Iterable[_Union[ReceiptDirectory.Block, _Mapping]]] = ..., open_page: _Optional[int] = ..., expired: _Optional[_Iterable[_Union[ReceiptDirectory.Pages, _Mapping]]] = ...) -> None: ...

class ReceiptPage(_message.Message):
    __slots__ = ("receipts", "declarations")
    class Receipt(_message.Message):
        __slots__ = ("digest", "content", "reply", "failed", "parts", "declaration", "final_for")
        DIGEST_FIELD_NUMBER: _ClassVar[int]
        CONTENT_FIELD_NUMBER: _ClassVar[int]
        REPLY_FIELD_NUMBER: _ClassVar[int]
        FAILED_FIELD_NUMBER: _ClassVar[int]
        PARTS_FIELD_NUMBER: _ClassVar[int]
        DECLARATION_FIELD_NUMBER: _ClassVar[int]
        FINAL_FOR_FIELD_NUMBER: _ClassVar[int]
        digest: bytes
        content: bytes
        reply: bytes
        failed: bool
        parts: int
        declaration: int
        final_for: str
        def __init__(self, digest: _Optional[bytes] = ..., content: _Optional[bytes] = ..., reply: _Optional[bytes] = ..., failed: bool = ..., parts: _Optional[int] = ..., declaration: _Optional[int] = ..., final_for: _Optional[str] = ...) -> None: ...
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    DECLARATIONS_FIELD_NUMBER: _ClassVar[int]
    receipts: _containers.RepeatedCompositeFieldContainer[ReceiptPage.Receipt]
    declarations: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, receipts: _Optional[_Iterable[_Union[ReceiptPage.Receipt, _Mapping]]] = ..., declarations: _Optional[_Iterable[bytes]] = ...) -> None: ...
