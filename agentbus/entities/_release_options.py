"""Reads and checks the options with which an entity class describes its changes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from inspect import iscoroutinefunction
from typing import Any

from google.protobuf.message import Message

from ..declared._field_lists import fields_of
from ..errors import DefinitionError
from ..messaging._encoding._serialization import full_name, is_message_type
from ._releases._declaration import EntityRelease
from ._releases._keys import KeyFunction, describe_key, former_keys_of, sample_digest
from ._workers import KeyedEventWorker

MAX_VERSION = 2**32 - 1


def _has_converter(cls: Any) -> bool:
    """Return whether the class overrides the `upgrade_state` of `Entity`."""
    return sum("upgrade_state" in vars(each) for each in cls.__mro__) > 1


def _has_version(cls: Any) -> bool:
    return type(cls.state_version) is int and 0 < cls.state_version <= MAX_VERSION


def check_options(cls: Any) -> None:
    """Raise `DefinitionError` for an invalid option."""
    for problem in _problems(cls):
        raise DefinitionError(f"{cls.__qualname__}.{problem}")


def _problems(cls: Any) -> Iterator[str]:
    if _has_converter(cls) and not _has_version(cls):
        yield "state_version is invalid. Use an integer of at least 1."
    if cls.state_version != 1 and iscoroutinefunction(cls.upgrade_state):
        yield "upgrade_state must be synchronous. Write `def` instead of `async def`."
    retired: Any = cls.retired_fields
    if type(retired) not in (tuple, list, set, frozenset) or not all(isinstance(each, str) for each in retired):
        yield 'retired_fields must list the names of fields. Write `retired_fields = ("card",)`.'
    for field in fields_of(cls.state.DESCRIPTOR) if retired and hasattr(cls, "state") else ():
        if field.path in retired:
            yield f"retired_fields lists {field.path!r}, which the state still has. Remove that field from the state."
    if not isinstance(cls.former_keys, Mapping) or not all(
        is_message_type(kind) and (isinstance(key, str) or callable(key)) for kind, key in _former_keys(cls)
    ):
        yield 'former_keys must map event classes to keys. Write `former_keys = {Purchase: "email"}`.'


def _former_keys(cls: Any) -> Iterator[tuple[type[Message], str | KeyFunction]]:
    return ((kind, key) for kind in cls.former_keys for key in former_keys_of(cls, kind))


def _functions_by_digest(cls: Any) -> dict[tuple[str, bytes], KeyFunction]:
    found: dict[tuple[str, bytes], KeyFunction] = {}
    for kind, key in _former_keys(cls):
        if callable(key):
            method = describe_key(kind, key, former_keys_of(cls, kind))
            found[full_name(kind), method.key_digest] = key
            found[full_name(kind), sample_digest(method)] = key
    return found


def release_of(agent: Any, workers: Sequence[KeyedEventWorker]) -> EntityRelease:
    """Return the declaration of an `Entity`."""
    cls = agent.__class__
    former = list(_former_keys(cls))
    return EntityRelease(
        state=cls.state,
        reminders=[each.spec.type for each in workers if each.is_reminder],
        events=list(dict.fromkeys(each.spec.type for each in workers if not each.is_reminder)),
        methods=[each.method for each in workers if not each.is_reminder],
        version=cls.state_version if _has_version(cls) else 1,
        upgrade=agent.upgrade_state if _has_converter(cls) else None,
        retired_fields=tuple(sorted(cls.retired_fields)),
        former_fields=frozenset((full_name(kind), key) for kind, key in former if isinstance(key, str) and key),
        former_functions=_functions_by_digest(cls),
        start_from=cls.start_from if isinstance(cls.start_from, str) else "",
    )
