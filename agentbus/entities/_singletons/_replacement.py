"""Replaces the state in an agent's attributes with an earlier one, which `restore` has built.

`restore` builds new objects, so references to the old objects become stale. A replacement is therefore exact only if no
other code refers to an old object, or if that object is the value of an attribute and can be updated in place. In
addition, `restore` does not recompute what the start hooks have derived from the state. If a replacement cannot be
exact, the agent needs a new instance.
"""

from __future__ import annotations

import sys
import traceback
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, NamedTuple, cast

from google.protobuf.message import Message

from ._nested_settings import is_at, plain_values, put
from ._object_graph import ObjectGraph, has_only_attributes
from ._state_attributes import StateAttributes
from ._state_copy import StateCopy

_CONTAINERS = (list, deque, dict, set, bytearray, Message)


class NeedsNewInstance(Exception):
    """The state cannot be rolled back exactly. The arguments are the cause and the remedy."""


class Failure(NamedTuple):
    """The effects of a failed handler that matter for its rollback.

    Attributes:
        has_changed: Whether the present snapshot differs from the earlier one.
        unrestored: The result of `Replacement.find_unrestored`.
        message: The handler's message. The handler may have put it into the state while the worker still refers to it.
        has_tasks: Returns whether a task of the handler is still running.
    """

    has_changed: bool
    unrestored: Collection[str]
    message: object
    has_tasks: Callable[[], bool]


class Replacement:
    """Replaces the state of one instance.

    Args:
        start: The snapshot after the start hooks, which have just ended.
    """

    def __init__(self, attributes: StateAttributes, start: bytes) -> None:
        self._attributes = attributes
        self._after_hooks = {name: self._fingerprint(name) for name in attributes.used_by_hooks()}
        self._settings = dict(plain_values(self._live_values()))
        self._start = start if self._after_hooks or self._settings else None
        self._added_by_hooks: dict[str, int] = {}  # differences of fingerprints

    def build(self, state: bytes, before_sharing: Callable[[], None] = lambda: None) -> StateCopy:
        """Like `StateAttributes.build`, but the objects get the settings that they had at the start."""
        if self._start is not None:
            self._compare_with_start(self._attributes.build(self._start, before_sharing))
        copy = self._attributes.build(state, before_sharing)
        self._put_settings(copy)
        return copy

    def _compare_with_start(self, copy: StateCopy) -> None:
        """Find the values from the start that `restore` does not reproduce. Many agents never need this."""
        self._start = None
        values = copy.values_of(self._attributes.names)
        self._settings = {path: value for path, value in self._settings.items() if not is_at(values, path, value)}
        self._put_settings(copy)
        for name in self._after_hooks.keys() & values:
            self._added_by_hooks[name] = self._after_hooks[name] - ObjectGraph([values[name]]).fingerprint

    def _put_settings(self, copy: StateCopy) -> None:
        live = self._live_values()
        values = copy.values_of(self._attributes.names.intersection(path[0] for path in self._settings))
        for path, value in self._settings.items():
            if path[0] in values and is_at(live, path, value):
                put(values, path, value)

    def find_unrestored(self, current: bytes) -> set[str]:
        """Return the attributes in which a hook has set up something that `restore` does not reproduce.

        This also discovers attributes that `restore` uses only for a larger state. Raises the errors of `restore`.
        """
        copy = self.build(current)
        live = self._live_values()
        names = self._attributes.names
        values = copy.values_of(names.intersection(self._after_hooks))
        changed = {path[0] for path, value in self._settings.items() if not is_at(live, path, value)}
        changed.update(name for name in values if self._fingerprint(name) != ObjectGraph([values[name]]).fingerprint)
        return changed.intersection(self._after_hooks, names)

    def replace(self, target: bytes, kept: Collection[str], failure: Failure) -> StateCopy:
        """Restore `target`, except for the attributes in `kept`. Raises `NeedsNewInstance` and `build`'s errors."""
        copy = self.build(target)
        names = self._attributes.names.difference(kept)
        values = copy.values_of(names)
        try:
            refilled = self._check(names, values, failure)
        except NeedsNewInstance:
            if failure.has_changed or failure.has_tasks() or any(self._differs(*each) for each in values.items()):
                raise
            return copy
        agent = self._attributes.agent
        for name in names:
            if name in refilled:
                _refill(self._live(name), values[name])
            elif name in values:
                object.__setattr__(agent, name, values[name])
            else:
                with suppress(AttributeError):
                    object.__delattr__(agent, name)
        copy.release_instance()
        return copy

    def _check(self, names: Collection[str], values: dict[str, object], failure: Failure) -> set[str]:
        """Return the attributes whose objects must be updated in place. Raises `NeedsNewInstance`."""
        if failure.unrestored:
            raise NeedsNewInstance(
                f"restore does not reproduce what a start hook has set within {', '.join(sorted(failure.unrestored))}",
                "derive values from the state in restore, and keep connections in attributes that restore does not use",
            )
        _release_locals(sys.exception())
        new = ObjectGraph(values.values())
        roots = {name: id(self._live(name)) for name in names}
        old = ObjectGraph(map(self._live, names), new.objects)
        held = old.referred_from_outside() - {id(failure.message)}
        refilled = {name for name in values if roots[name] in held and self._can_refill(name, values[name], old, new)}
        if held.difference(roots[name] for name in refilled) or (held and failure.has_tasks()) or old.has_lent_fields():
            kinds = sorted({type(old.objects[key]).__name__ for key in held}) or ["a field of a message"]
            raise NeedsNewInstance(
                f"other code refers to objects of the state ({', '.join(kinds)}), which a rollback would replace",
                "access the state through self each time, and await all tasks that a handler starts",
            )
        return refilled

    def _can_refill(self, name: str, value: object, old: ObjectGraph, new: ObjectGraph) -> bool:
        live = self._live(name)
        if type(live) is not type(value):
            return False
        is_only_reference = old.references[id(live)] == new.references[id(value)] == 1
        return has_only_attributes(live) or (isinstance(live, _CONTAINERS) and is_only_reference)

    def _differs(self, name: str, value: object) -> bool:
        return self._fingerprint(name) - ObjectGraph([value]).fingerprint != self._added_by_hooks.get(name, 0)

    def _fingerprint(self, name: str) -> int:
        return ObjectGraph([self._live(name)]).fingerprint

    def _live(self, name: str) -> object:
        return self._attributes.live_value(name)

    def _live_values(self) -> dict[str, object]:
        return {name: self._live(name) for name in self._attributes.watched}


def _refill(old: Any, new: Any) -> None:
    if has_only_attributes(old):
        object.__setattr__(old, "__dict__", vars(new))
    elif isinstance(new, Message):
        old.CopyFrom(new)
    else:
        old.clear()
        (old.update if isinstance(new, dict | set) else old.extend)(new)


def _release_locals(error: BaseException | None) -> None:
    """Clear the frames of the failed handler's traceback, whose local variables still refer to state objects."""
    seen: set[int] = set()
    pending = [error]
    while pending:
        if (each := pending.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            traceback.clear_frames(each.__traceback__)
            pending += [each.__cause__, each.__context__]
            if isinstance(each, BaseExceptionGroup):
                pending += cast("BaseExceptionGroup[BaseException]", each).exceptions
