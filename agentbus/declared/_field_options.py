"""The `field` function and the `Time` type, which declarations use in addition to plain annotations."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar, overload

T = TypeVar("T")
MISSING: Any = object()


@dataclass(slots=True)
class FieldOptions:
    """The arguments of a call to `field`."""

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
    """Set the options of a field of a `Message`.

    Args:
        default: The value of the unset field, which must be the zero value of its type. With a default, type checkers
            do not require the field in the constructor.
        default_factory: The equivalent of `default` for a list or a map, as in ``field(default_factory=list)``.
        number: The protobuf field number, which is otherwise derived from the name. Set it to rename a field, or to
            read messages of an existing ``.proto`` file.
    """
    return FieldOptions(default, default_factory, number)


if TYPE_CHECKING:
    from datetime import datetime
    from typing import Self

    from google.protobuf.timestamp_pb2 import Timestamp

    class Time:
        """A timestamp field, which accepts a `datetime` and returns a `Timestamp`."""

        @overload
        def __get__(self, instance: None, owner: type | None = None) -> Self: ...
        @overload
        def __get__(self, instance: object, owner: type | None = None) -> Timestamp: ...
        def __get__(self, instance: object, owner: type | None = None) -> Any: ...
        def __set__(self, instance: object, value: datetime | Timestamp | str) -> None: ...

else:

    class Time:
        """The type of a timestamp field, as in ``at: Time``.

        The field accepts a `datetime`, a ``google.protobuf.Timestamp``, or a string with a time zone such as
        ``"2026-01-31 12:00:00Z"``. It reads as a `Timestamp`, whose ``ToDatetime(UTC)`` returns a `datetime`. A
        `datetime` without a time zone is UTC, as in protobuf.
        """
