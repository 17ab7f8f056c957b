"""Maps Python annotations to protobuf field types, and defines `field` and `Time` for use in declarations."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from types import CodeType, FrameType
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    ClassVar,
    ForwardRef,
    NewType,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    overload,
)

from google.protobuf.descriptor import EnumDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, FieldDescriptorProto
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from .._support._type_aliases import unalias
from ..errors import DefinitionError

MISSING: Any = object()
KEYS: frozenset[type] = frozenset({str, int, bool})
SUPPORTED = (
    "str, int, float, bool, bytes, Time, an IntEnum, a message, and list[...], dict[..., ...] and ... | None of them"
)
INSTEAD: Mapping[str, str] = {
    "datetime": "write `Time`, from agentbus",
    "date": "write `str` for a date, or `Time` for a timestamp",
    "timedelta": "write `float`, and the unit in the name: `wait_s: float`",
    "Decimal": "write `str`, or `int` for the smallest unit",
    "UUID": "write `str`",
    "Path": "write `str`",
    "Any": "write `Struct`, from google.protobuf.struct_pb2, for any JSON object",
    "dict": "write `dict[str, str]` or similar, or `Struct` from google.protobuf.struct_pb2, for any JSON object",
    "list": "write `list[str]` or another typed list",
    "Literal": "write `str`, or an IntEnum",
    "tuple": "write `list[...]`",
    "set": "write `list[...]`",
    "Sequence": "write `list[...]`",
    "Mapping": "write `dict[..., ...]`",
}
MESSAGE = FieldDescriptorProto.TYPE_MESSAGE
_ITSELF: Any = TypeVar("_ITSELF")
"""A placeholder for the class that is being declared, so that its annotations can refer to it."""


@dataclass(slots=True)
class FieldOptions:
    """The arguments of a call to `field`."""

    default: Any
    default_factory: Callable[[], Any] | None
    number: int | None


@overload
def field[T](*, default: T, number: int | None = None) -> T: ...
@overload
def field[T](*, default_factory: Callable[[], T], number: int | None = None) -> T: ...
@overload
def field(*, number: int) -> Any: ...
def field(
    *, default: Any = MISSING, default_factory: Callable[[], Any] | None = None, number: int | None = None
) -> Any:
    """Set the options of a field of a `Message`.

    Args:
        default: The zero value of the field's type, such as 0. It makes the constructor's argument optional for type
            checkers.
        default_factory: The equivalent of `default` for a list or a map, as in ``field(default_factory=list)``.
        number: The protobuf field number, by default derived from the name. Set it to rename a field, or to match an
            existing ``.proto`` file.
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
        ``"2026-01-31 12:00:00Z"``. Reading the field returns a `Timestamp`, which you can convert to a `datetime` with
        ``ToDatetime(UTC)``. A `datetime` without a time zone is treated as UTC, as in protobuf.
        """


@dataclass(slots=True)
class ValueType:
    """The type of a single value of a field.

    Attributes:
        type: The protobuf field type.
        type_name: The full name of a message or enum type, with a leading dot.
        needs: The file that defines the type, or empty if the declaration itself defines it.
        python: The `IntEnum` to which values are converted, or None for other types.
    """

    type: FieldDescriptorProto.Type.ValueType
    type_name: str = ""
    needs: str = ""
    python: type[enum.IntEnum] | None = None


SCALARS: Mapping[type, ValueType] = {
    str: ValueType(FieldDescriptorProto.TYPE_STRING),
    bytes: ValueType(FieldDescriptorProto.TYPE_BYTES),
    int: ValueType(FieldDescriptorProto.TYPE_INT64),
    float: ValueType(FieldDescriptorProto.TYPE_DOUBLE),
    bool: ValueType(FieldDescriptorProto.TYPE_BOOL),
}
TIMESTAMP = ValueType(MESSAGE, f".{Timestamp.DESCRIPTOR.full_name}", Timestamp.DESCRIPTOR.file.name)


@dataclass(slots=True)
class FieldType:
    """The type of a field: its value type, and whether it is optional, a list or a map."""

    kind: ValueType
    optional: bool = False
    repeated: bool = False
    key: ValueType | None = None


_known: dict[object, FieldType] = {
    **{python: FieldType(kind) for python, kind in SCALARS.items()},
    **dict.fromkeys((Time, Timestamp), FieldType(TIMESTAMP)),
}
"""A cache of annotations that mean the same in every message. Built-in types are also listed as strings."""
for _python, _kind in SCALARS.items():
    _known[_python.__name__] = FieldType(_kind)
    _known[f"{_python.__name__} | None"] = FieldType(_kind, optional=True)
    _known[f"list[{_python.__name__}]"] = FieldType(_kind, repeated=True)


class AnnotationResolver:
    """Resolves the annotations of one declaration to field types.

    Args:
        message: The descriptor under construction, to which enums are added.
        full_name: The full name of the message.
        frame: The frame of the class statement, in which names are resolved.
        fields: The names of the message's fields.
    """

    def __init__(self, message: DescriptorProto, full_name: str, frame: FrameType, fields: Iterable[str]) -> None:
        self._message = message
        self._full_name = full_name
        self._frame = frame
        self._names: dict[str, object] | None = None
        self._enums: dict[type[enum.IntEnum], ValueType] = {}
        self._taken = set(fields)  # names inside the message

    def shape(self, annotation: object) -> FieldType:
        """Return the field type for an annotation. Raises `DefinitionError` if protobuf has no such type."""
        try:
            known = _known.get(annotation)
        except TypeError:  # not hashable
            raise DefinitionError(f"{annotation!r} is a value, not a type. Use a type such as `list[str]`.") from None
        if known is not None:
            return known
        meant = self._meant(annotation)
        if meant is not annotation:
            return self.shape(meant)
        shape = self._shape(annotation)
        if shape.kind in SCALARS.values():
            _known[annotation] = shape
        return shape

    def _shape(self, annotation: object) -> FieldType:
        origin = get_origin(annotation)
        if origin in (list, dict) and not get_args(annotation):  # typing.List and typing.Dict without types
            annotation, origin = origin, None
        if annotation is ClassVar or origin is ClassVar:
            raise DefinitionError("a message can contain only fields. Define the constant outside the class.")
        if origin is Union:
            inner = [one for one in get_args(annotation) if one is not type(None)]
            if len(inner) > 1 or len(inner) == len(get_args(annotation)):
                raise DefinitionError(
                    "a field can have only one type. Declare two fields of type `... | None` instead."
                )
            shape = self.shape(inner[0])
            if shape.repeated:
                raise DefinitionError("a list or a map can be empty, but not None. Remove `| None`.")
            return FieldType(shape.kind, optional=True)
        if origin is list:
            return FieldType(self._kind(get_args(annotation)[0]), repeated=True)
        if origin is dict:
            key, value = map(self._meant, get_args(annotation))
            if not isinstance(key, type) or key not in KEYS:
                raise DefinitionError(f"a map's key is of type str, int or bool, not {_called(key)}")
            return FieldType(self._kind(value), repeated=True, key=SCALARS[key])
        return FieldType(self._kind(annotation))

    def _meant(self, annotation: object) -> object:
        """Return the type behind any number of strings, forward references and aliases."""
        while (meant := self._unwrap(annotation)) is not annotation:
            annotation = meant
        return annotation

    def _unwrap(self, annotation: object) -> object:
        if isinstance(annotation, NewType):
            return annotation.__supertype__
        if get_origin(annotation) is Annotated:
            return get_args(annotation)[0]
        if not isinstance(annotation, str | ForwardRef):
            return unalias(annotation, self._undefined)
        frame = self._frame
        if self._names is None:
            there = {} if frame.f_locals is frame.f_globals else frame.f_locals
            self._names = {**there, self._message.name: _ITSELF}
        try:
            if isinstance(annotation, ForwardRef):
                return annotation.evaluate(globals=frame.f_globals, locals=self._names)
            # The string comes from the program's source code, never from a received message.
            return eval(_compiled(annotation), frame.f_globals, self._names)
        except NameError as error:
            return self._undefined(error.name or str(annotation))

    def _undefined(self, name: str) -> object:
        """Resolve a name that is not defined yet. Only the message's own name is allowed."""
        if name == self._message.name:
            return _ITSELF
        raise DefinitionError(
            f"{name!r} is not known where the class is declared, and a message cannot have a forward reference. "
            f"Declare {name} before {self._message.name}, or import it outside of `if TYPE_CHECKING:`."
        ) from None

    def _kind(self, annotation: object) -> ValueType:
        annotation = self._meant(annotation)
        if isinstance(annotation, type) and annotation in _known:
            return _known[annotation].kind
        if annotation is _ITSELF:
            return ValueType(MESSAGE, f".{self._full_name}")
        if isinstance(annotation, EnumTypeWrapper):
            generated: EnumDescriptor = annotation.DESCRIPTOR
            return ValueType(FieldDescriptorProto.TYPE_ENUM, f".{generated.full_name}", generated.file.name)
        if isinstance(annotation, type) and issubclass(annotation, Message):
            if getattr(annotation, "DESCRIPTOR", None) is not None:
                described = annotation.DESCRIPTOR
                if described.full_name == self._full_name:  # The class statement runs again, as in a notebook.
                    return self._kind(_ITSELF)
                return ValueType(MESSAGE, f".{described.full_name}", described.file.name)
        elif isinstance(annotation, type) and issubclass(annotation, enum.Enum):
            return self._enum(annotation)
        if get_origin(annotation) in (list, dict):
            raise DefinitionError(
                "lists and maps cannot be nested. Declare a message that contains the inner list or map."
            )
        if type(None) in get_args(annotation):
            raise DefinitionError("a list or a map cannot contain None. Remove `| None`.")
        name = _called(cast("object", annotation))
        instead = INSTEAD.get(name.partition("[")[0].rpartition(".")[2], f"the supported types are {SUPPORTED}")
        raise DefinitionError(f"a field cannot have the type {name}: {instead}")

    def _enum(self, kind: type[enum.Enum]) -> ValueType:
        """Define an enum inside the message, so that its member names cannot conflict with other messages."""
        name = kind.__name__
        if not issubclass(kind, enum.IntEnum):
            instead = "`int`" if issubclass(kind, enum.Flag) else f"`class {name}(IntEnum)`"
            raise DefinitionError(f"{name} is not an IntEnum. Instead, write {instead}.")
        if kind in self._enums:
            return self._enums[kind]
        members = list(kind.__members__.items())
        if not members or int(members[0][1]) != 0:
            raise DefinitionError(
                f"{name} must start with 0, which is the value of an unset field. To fix this, write `UNKNOWN = 0` "
                "first"
            )
        proto = EnumDescriptorProto(name=name)
        for member, value in members:
            if not -(2**31) <= value < 2**31:
                raise DefinitionError(f"{name}.{member} needs more than 32 bits. Instead of the enum, write `int`.")
            proto.value.add(name=member, number=int(value))
        if len(set(kind)) < len(members):
            proto.options.allow_alias = True
        scope, path = self._scope({name, *kind.__members__}, name)
        scope.enum_type.append(proto)
        made = ValueType(FieldDescriptorProto.TYPE_ENUM, f".{path}.{name}", python=kind)
        self._enums[kind] = made
        return made

    def _scope(self, names: set[str], enum_name: str) -> tuple[DescriptorProto, str]:
        """Return the message in which to define an enum, and the full name of that message.

        Protobuf puts the members of an enum into the namespace of the enclosing message. Conflicts are common, because
        many enums start with ``UNKNOWN``. An enum that shares a name with a field or another enum therefore gets a
        nested message of its own.
        """
        if names.isdisjoint(self._taken):
            self._taken |= names
            return self._message, self._full_name
        own = f"{enum_name}Enum"
        while own in self._taken:
            own += "_"
        self._taken.add(own)
        return self._message.nested_type.add(name=own), f"{self._full_name}.{own}"


def _called(annotation: object) -> str:
    return annotation.__name__ if isinstance(annotation, type) and get_origin(annotation) is None else str(annotation)


@lru_cache(4096)
def _compiled(annotation: str) -> CodeType:
    return compile(annotation.strip(), "<annotation>", "eval")
