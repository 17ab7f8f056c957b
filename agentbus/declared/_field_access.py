"""Makes the fields of declared messages behave as their annotations say.

Protobuf's classes differ in three ways from what a type checker expects of a declaration. An unset optional field
returns the zero value instead of None. An enum field returns a plain number. Lists, maps and messages cannot be
assigned.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, cast

from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import DescriptorProto
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from ._annotation_to_protobuf import SCALARS, TIMESTAMP, FieldType, ValueType
from ._scalar_conversion import timestamp

_BASE: Any = DescriptorProto.__mro__[1]
"""The base class that implements field access for all messages."""
KEPT: Mapping[str, Any] = {name: getattr(_BASE, name) for name in ("__init__", "__eq__", "__repr__")}
"""Methods that each declared class defines itself, so that a needless ``@dataclass`` decorator does not replace
them."""
_shapes: dict[str, Mapping[str, FieldType]] = {}
"""The fields of each declared message, by its `ValueType.type_name`."""


def access(shapes: Mapping[str, FieldType]) -> dict[str, Any]:
    """Return the attribute access methods for a class with these fields. A class of plain scalars needs none."""
    special = {
        name: shape for name, shape in shapes.items() if shape.repeated or shape.optional or shape.kind.type_name
    }
    if not special:
        return {}
    views = {name: _view(name, shape) for name, shape in special.items() if _differs(shape)}
    methods = {"__setattr__": _setter(special)}
    return methods | {"__getattribute__": _getter(views)} if views else methods


def _differs(shape: FieldType) -> bool:
    return not shape.repeated and (shape.optional or shape.kind.python is not None)


def _view(name: str, shape: FieldType) -> Callable[[Message, Any], Any]:
    """Return a function that converts protobuf's value to the annotated type."""
    known = {int(member): member for member in shape.kind.python or ()}

    def view(message: Message, value: Any) -> Any:
        if shape.optional and not message.HasField(name) and not _protobuf_reads():
            return None
        return known.get(value, value) if known else value  # a newer sender may know more members

    return view


def _protobuf_reads() -> bool:
    """Whether protobuf itself reads the field.

    `json_format` and `text_format` fill an unset message field by reading it and changing the result, so they need an
    empty message where the application gets None. They use ordinary attribute access and have no hook, so only the
    calling frame distinguishes them. tests/declared/test_field_access.py fails if this stops working.
    """
    # The frames are this function, `view`, `read` and the code that reads the attribute.
    reader = sys._getframe(3)  # pyright: ignore[reportPrivateUsage]
    return reader.f_globals.get("__name__", "").startswith("google.protobuf.")


def _getter(views: Mapping[str, Callable[[Message, Any], Any]]) -> Any:
    get = _BASE.__getattribute__

    def read(self: Message, name: str) -> Any:
        value = get(self, name)
        view = views.get(name)
        return value if view is None else view(self, value)

    return read


def wrap_constructor(kind: Any, shapes: Mapping[str, FieldType]) -> None:
    """Let the constructor of a declared class check shapes, take strings for times, and name the field in errors."""
    _shapes[f".{kind.DESCRIPTOR.full_name}"] = shapes
    required = {name for name, shape in shapes.items() if not (shape.optional or shape.repeated)}
    compound = {name: _safe_type(shape) for name, shape in shapes.items() if shape.repeated or _nests(shape)}
    times = [name for name, shape in shapes.items() if shape.kind.type_name == TIMESTAMP.type_name]
    initialize = kind.__init__

    def construct(self: Message, /, **values: Any) -> None:
        for name in values:  # noqa: PLC0206 - `items` is slower, and every message passes here.
            value = values[name]
            if value is None:
                if name in required:
                    _warn_of_none(kind.__name__, name, shapes[name])
            elif name in compound and type(value) is not compound[name]:
                values[name] = _checked(kind.__name__, name, shapes[name], value)
        for name in times:
            if name in values and not isinstance(values[name], datetime):
                values[name] = _with_timestamps(self, name, values[name])
        try:
            initialize(self, **values)
        except (TypeError, ValueError) as original:
            for name in filter(shapes.__contains__, values):  # protobuf does not say which value it has rejected.
                try:
                    initialize(kind(), **{name: values[name]})
                except type(original) as error:
                    raise _invalid_value(self, name, shapes[name], values[name], error) from None
            raise

    construct.__qualname__ = kind.__qualname__  # Python shows this name if the caller passes a positional argument.
    kind.__init__ = construct


def _nests(shape: FieldType) -> bool:
    """Whether the field holds declared messages. Protobuf builds them from dicts without calling their constructor."""
    return shape.kind.type_name in _shapes


def _safe_type(shape: FieldType) -> type | None:
    """Return the type of the values that need no check, so that the usual call of a constructor stays fast."""
    if not _nests(shape):
        return dict if shape.key else list
    if shape.repeated:
        return None
    return GetMessageClass(descriptor_pool.Default().FindMessageTypeByName(shape.kind.type_name[1:]))


def _checked(owner: str, name: str, shape: FieldType | None, value: Any) -> Any:
    """Return the value to store. Raise for a wrong shape, and warn about a None that would be read as zero."""
    if shape is None:
        return value  # Protobuf reports an unknown field.
    if value is None:
        if not (shape.optional or shape.repeated):
            _warn_of_none(owner, name, shape)
        return None
    if shape.key and isinstance(value, str):
        raise TypeError(f"{_mismatch(owner, name, shape, value)}. Pass a dict.")
    if shape.repeated and not shape.key and isinstance(cast("object", value), (str, Mapping)):
        raise TypeError(f"{_mismatch(owner, name, shape, value)}. Pass a list, such as [value] for one element.")
    return _checked_messages(f"{owner}.{name}", shape, value) if _nests(shape) else value


def _checked_messages(path: str, shape: FieldType, value: Any) -> Any:
    """Check the messages of a field that are given as dicts."""
    if shape.key:
        if isinstance(value, dict):
            return {key: _checked_dict(path, shape, each) for key, each in cast("dict[Any, Any]", value).items()}
        return value
    if not shape.repeated:
        return _checked_dict(path, shape, value)
    if not hasattr(value, "__iter__") or (value.__class__ is list and dict not in map(type, value)):
        return value
    return [_checked_dict(path, shape, each) for each in value]


def _checked_dict(path: str, shape: FieldType, value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    shapes = _shapes[shape.kind.type_name]
    return {name: _checked(path, name, shapes.get(name), each) for name, each in cast("dict[str, Any]", value).items()}


def _warn_of_none(owner: str, name: str, shape: FieldType) -> None:
    level = 1
    while sys._getframe(level - 1).f_globals is globals():  # pyright: ignore[reportPrivateUsage]
        level += 1  # The warning shows the caller's line, however deeply the message is nested.
    warnings.warn(
        f"{owner}.{name} is not optional, so None is read as a zero or empty value. Pass a value, or declare the field "
        f"as `{_type_name(shape.kind)} | None`.",
        stacklevel=level,
    )


def _mismatch(owner: str, name: str, shape: FieldType, value: object) -> str:
    expected = _type_name(shape.kind)
    if shape.key:
        expected = f"dict[{_type_name(shape.key)}, {expected}]"
    elif shape.repeated:
        expected = f"list[{expected}]"
    return f"{owner}.{name} takes {expected}, and cannot store this {type(value).__name__}"


def _invalid_value(message: Message, name: str, shape: FieldType, value: object, error: Exception) -> Exception:
    text = _mismatch(type(message).__name__, name, shape, value)
    if isinstance(error, UnicodeError):  # Callers may catch this class, whose message is built from its attributes.
        error.add_note(text)
        return error
    return type(error)(f"{text} ({error}). Convert the value, or change the field's type.")


def _type_name(kind: ValueType) -> str:
    scalars = (python.__name__ for python, scalar in SCALARS.items() if scalar == kind)
    return next(scalars, kind.type_name.rpartition(".")[2])


def _with_timestamps(message: Message, name: str, value: Any) -> Any:
    """Convert the value of a time field, or of a list or map of times. Raises a `ValueError` that names the field."""
    if isinstance(value, str | datetime):
        try:
            return timestamp(value)
        except ValueError as error:
            raise ValueError(f"{type(message).__name__}.{name}: {error}") from None
    if isinstance(value, dict):
        return {key: _with_timestamps(message, name, item) for key, item in cast("dict[Any, Any]", value).items()}
    if isinstance(value, list | tuple):
        return [_with_timestamps(message, name, item) for item in cast("Sequence[Any]", value)]
    return value


def _setter(shapes: Mapping[str, FieldType]) -> Any:
    get, put = _BASE.__getattribute__, _BASE.__setattr__

    def write(self: Message, name: str, value: Any) -> None:
        shape = shapes.get(name)
        if shape is not None and isinstance(value, str) and shape.kind.type_name == TIMESTAMP.type_name:
            value = _with_timestamps(self, name, value)
        if shape is not None and shape.repeated:
            copied = type(self)(**{name: value})  # validates the value before the old one is cleared
            self.ClearField(name)
            self.MergeFrom(copied)
        elif shape is not None and isinstance(value, Message):
            get(self, name).CopyFrom(value)
            get(self, name).SetInParent()
        elif shape is not None and value is None and shape.optional:
            self.ClearField(name)
        else:
            put(self, name, value)

    return write
