"""Preserves settings that are nested in the objects of a state, such as a rate or a lock that a start hook has set.

An attribute of such an object is a setting if `restore` does not reproduce the value that it had at the start. Only
values such as numbers, strings, functions and locks can be settings. Mutable data cannot.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import cast

from ._object_graph import has_only_attributes, is_data, is_value

MAX_DEPTH = 4
_MISSING = object()

type Path = tuple[str, ...]


def plain_values(values: Mapping[str, object], path: Path = ()) -> Iterator[tuple[Path, object]]:
    """Yield the possible settings within the agent's attributes `values`, with their paths."""
    for name, value in values.items():
        if not is_data(type(value)) or is_value(value):
            if path:
                yield (*path, name), value
        elif len(path) < MAX_DEPTH and has_only_attributes(value):
            yield from plain_values(vars(value), (*path, name))


def is_at(values: Mapping[str, object], path: Path, value: object) -> bool:
    """Return whether the path leads to this value, or to an equal one."""
    found = _owner(values, path).get(path[-1], _MISSING)
    return found is value or (type(found) is type(value) and found == value)


def put(values: Mapping[str, object], path: Path, value: object) -> None:
    """Set the value, if its object exists."""
    _owner(values, path)[path[-1]] = value


def _owner(values: Mapping[str, object], path: Path) -> dict[str, object]:
    owner: Mapping[str, object] = values
    for name in path[:-1]:
        owner = getattr(owner.get(name), "__dict__", {})
    return cast("dict[str, object]", owner)
