"""What a declaration writes beside plain annotations: `field` and `Time`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar, overload

T = TypeVar("T")
MISSING: Any = object()


@dataclass(slots=True)
class FieldOptions:
    """What `field` was given."""

    default: Any
    default_factory: Callable[[], Any] | None
    number: int | None


@overload
def field(*, default: T, number: int | None = None) -> T: ...
@overload
def field(*, default_factory: Callable[[], T], number: int | None = None) -> T: ...
@overload
def field(*, number: int) -> Any: ...
def field(
    *, default: Any = MISSING, default_factory: Callable[[], Any] | None = None, number: int | None = None
) -> Any:
    """The options of one field of a `Message`.

    Args:
        default: the value of a field that is not set, which is its type's zero value. Type checkers then no longer ask
            for the field in the constructor.
        default_factory: the same for a list or a map: ``field(default_factory=list)``.
        number: the field's number in the stored message, in place of the one that is derived from its name. It lets a
            field be renamed, and it lets a declaration read messages of an existing ``.proto`` file.
    """
    return FieldOptions(default, default_factory, number)


if TYPE_CHECKING:
    from datetime import datetime
    from typing import Self

    from google.protobuf.timestamp_pb2 import Timestamp

    class Time:
        """A field that holds a moment: it takes a `datetime` and gives a `Timestamp`."""

        @overload
        def __get__(self, instance: None, owner: type | None = None) -> Self: ...
        @overload
        def __get__(self, instance: object, owner: type | None = None) -> Timestamp: ...
        def __get__(self, instance: object, owner: type | None = None) -> Any: ...
        def __set__(self, instance: object, value: datetime | Timestamp | str) -> None: ...

else:

    class Time:
        """A field that holds a moment: ``at: Time``.

        The field takes a `datetime`, a ``google.protobuf.Timestamp``, or a string with a time zone such as
        ``"2026-01-31 12:00:00Z"``. It reads as a `Timestamp`, whose ``ToDatetime(UTC)`` returns a `datetime`. A
        `datetime` without a time zone is UTC, as in protobuf.
        """
