"""Converts values that JSON cannot represent, such as dates and dataclasses, to tagged JSON and back. Does no I/O.

JSON's scalars and lists represent themselves. Any other value is an object with one key, as in ``{"date":
"2027-01-02"}``. Instances are restored attribute by attribute, without their constructors and validators. These have
already run, and a second run could convert a value twice, or give a different result in each replay.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, MutableSequence
from contextlib import suppress
from dataclasses import MISSING, fields
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from inspect import getattr_static
from pathlib import Path
from types import NoneType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from google.protobuf.message import Message

from ._codec import decode_outcome, encode_outcome
from ._declared_classes import DeclaredClasses, is_model, needs_declaration

_COLLECTIONS: Mapping[str, Any] = {"tuple": tuple, "set": set, "frozenset": frozenset}
_STRING_FORMS: Mapping[str, tuple[Any, Callable[[str], Any]]] = {
    "date": (date, date.fromisoformat),
    "decimal": (Decimal, Decimal),
    "path": (Path, Path),
    "uuid": (UUID, UUID),
}
"""The classes that `str` converts without loss, each with its parser."""
_MODEL_STATE = ("__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")


def to_tagged(value: Any, declared: DeclaredClasses) -> Any:
    """Return the tagged form of a value. Raises `TypeError` with a remedy if it has none."""
    kind: Any = value.__class__
    if issubclass(kind, Message | bytes):
        return {"binary": b64encode(encode_outcome(value)).decode()}
    is_scalar = issubclass(kind, str | int | float | NoneType)  # An `IntEnum` may stand for a plain number.
    if needs_declaration(kind) and (not is_scalar or kind in declared.classes):
        return {"instance": _encode_instance(value, declared)}
    if is_scalar:
        return value
    if issubclass(kind, MutableSequence) and kind is not bytearray:  # This includes a message's repeated field.
        return [to_tagged(each, declared) for each in value]
    if issubclass(kind, Mapping):
        return {"dict": [to_tagged(list(item), declared) for item in value.items()]}
    if kind in _COLLECTIONS.values():
        return {kind.__name__: to_tagged(list(value), declared)}
    return _encode_scalar(value)


def _encode_scalar(value: object) -> dict[str, Any]:
    if isinstance(value, datetime | time):
        zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
        return {"datetime" if isinstance(value, datetime) else "time": [value.isoformat(), zone, value.fold]}
    if isinstance(value, timedelta):
        return {"timedelta": [value.days, value.seconds, value.microseconds]}
    for tag, (kind, _) in _STRING_FORMS.items():
        if isinstance(value, kind):
            return {tag: str(value)}
    raise TypeError(
        f"{type(value).__name__} is not plain data. Return JSON values, bytes, messages, dates, dataclasses, Pydantic "
        "models, or collections of these"
    )


def from_tagged(data: Any, declared: DeclaredClasses) -> Any:
    """Rebuild a value. Raises an exception, usually `TypeError`, if the declared classes do not fit the data."""
    if data.__class__ is list:
        return [from_tagged(each, declared) for each in data]
    if data.__class__ is not dict:
        return data
    ((tag, content),) = data.items()
    match tag:
        case "binary":
            return decode_outcome(b64decode(content), "it")
        case "instance":
            return _decode_instance(content, declared)
        case "dict":
            return dict(from_tagged(content, declared))
        case "datetime" | "time":
            text, zone, fold = content
            moment = (datetime if tag == "datetime" else time).fromisoformat(text)
            return moment.replace(tzinfo=ZoneInfo(zone) if zone else moment.tzinfo, fold=fold)
        case "timedelta":
            return timedelta(*content)
        case _ if tag in _COLLECTIONS:
            return _COLLECTIONS[tag](from_tagged(content, declared))
        case _:
            return _STRING_FORMS[tag][1](content)


# -- instances of declared classes -------------------------------------------------------------------------------------


def _encode_instance(value: Any, declared: DeclaredClasses) -> dict[str, Any]:
    kind: Any = value.__class__
    name = kind.__name__
    if kind not in declared.classes:
        raise TypeError(
            f"the class {name} is not declared. Mention it in the return annotation of the step's function, as in "
            f"`-> {name}`, or in the annotation of its field. Replace a lambda with an annotated function"
        )
    content: dict[str, Any] = {"class": name}
    if len(declared.classes) > 1:
        content["module"] = kind.__module__
        content["path"] = kind.__qualname__
    if _class_of(content, declared) is not kind:
        raise TypeError(f"several declared classes have the name {name}. Define the class once, outside all functions")
    if isinstance(value, Enum):
        return content | {"value": to_tagged(value.value, declared)}
    if is_model(kind):
        content["state"] = to_tagged([getattr(value, each) for each in _MODEL_STATE], declared)
    content["fields"] = {each: _encode_field(kind, each, getattr(value, each), declared) for each in _field_names(kind)}
    for key, attribute in getattr(value, "__dict__", {}).items():  # `__post_init__` may have set further attributes.
        if key not in content["fields"] and not _is_derived(kind, key):
            content.setdefault("attributes", {})[key] = _encode_field(kind, key, attribute, declared)
    return content


def _is_derived(kind: Any, name: str) -> bool:
    return name == "__orig_class__" or isinstance(getattr_static(kind, name, None), cached_property)


def _decode_instance(content: dict[str, Any], declared: DeclaredClasses) -> Any:
    kind = _class_of(content, declared)
    if "value" in content:
        return kind(from_tagged(content["value"], declared))
    values = _decode_fields(kind, content["fields"], declared)
    for name, data in content.get("attributes", {}).items():
        values[name] = _decode_field(kind, name, data, declared)
    if tuple in kind.__mro__:
        return kind._make(values[name] for name in kind._fields)
    instance: Any = object.__new__(kind)
    if is_model(kind):
        state = dict(zip(_MODEL_STATE, from_tagged(content["state"], declared), strict=True))
        instance.__setstate__({"__dict__": values, **state})
    else:
        for name, value in values.items():
            object.__setattr__(instance, name, value)
    return instance


def _class_of(content: dict[str, Any], declared: DeclaredClasses) -> Any:
    """Select a declared class. A class without alternatives has no stored module, and may have been renamed."""
    if "module" not in content and len(declared.classes) == 1:
        return declared.classes[0]
    named = [each for each in declared.classes if each.__name__ == content["class"]]
    if len(named) > 1:
        place = content.get("module"), content.get("path")
        # `dataclass(slots=True)` leaves an older class with the same name behind.
        named = [each for each in reversed(named) if (each.__module__, each.__qualname__) == place]
    if not named:
        raise TypeError(f"the class {content['class']} is not declared")
    return named[0]


def _field_names(kind: Any) -> list[str]:
    if is_model(kind):
        return list(kind.model_fields)
    return list(kind._fields) if tuple in kind.__mro__ else [field.name for field in fields(kind)]


def _decode_fields(kind: Any, stored: dict[str, Any], declared: DeclaredClasses) -> dict[str, Any]:
    """A release may add or remove fields. If it has done both, a default could hide the value of a renamed field."""
    names = _field_names(kind)
    added = [name for name in names if name not in stored]
    removed = [name for name in stored if name not in names]
    if added and removed:
        raise TypeError(f"{kind.__name__} has the field {added[0]!r} instead of {removed[0]!r}")
    values = {name: _decode_field(kind, name, stored[name], declared) for name in names if name in stored}
    for name in added:
        values[name] = _default(kind, name, values)
    return values


def _default(kind: Any, name: str, values: dict[str, Any]) -> Any:
    if is_model(kind):
        field = kind.model_fields[name]
        value = MISSING if field.is_required() else field.get_default(call_default_factory=True, validated_data=values)
    elif tuple in kind.__mro__:
        value = kind._field_defaults.get(name, MISSING)
    else:
        field = kind.__dataclass_fields__[name]
        value = field.default if field.default_factory is MISSING else field.default_factory()
    if value is MISSING:
        raise TypeError(f"the field {name!r} of {kind.__name__} has neither a stored value nor a default")
    return value


def _encode_field(kind: Any, name: str, value: Any, declared: DeclaredClasses) -> Any:
    """Pydantic converts the further types that its models support, such as URLs, if it can do so without loss."""
    try:
        return to_tagged(value, declared.of_field(kind, name))
    except TypeError:
        if is_model(kind) and name in kind.model_fields:
            with suppress(TypeError, ValueError, RuntimeError):
                adapter = _adapter(kind, name)
                text = adapter.dump_json(value, by_alias=True, round_trip=True, warnings=False).decode()
                if adapter.validate_json(text) == value:
                    return {"pydantic": text}
        raise


def _decode_field(kind: Any, name: str, data: Any, declared: DeclaredClasses) -> Any:
    if data.__class__ is dict and "pydantic" in data:
        return _adapter(kind, name).validate_json(data["pydantic"])
    return from_tagged(data, declared.of_field(kind, name))


@lru_cache(maxsize=256)
def _adapter(kind: Any, name: str) -> Any:
    from pydantic import TypeAdapter  # The model's module has imported this optional package.

    return TypeAdapter[Any](kind.model_fields[name].annotation)
