"""Replaces the state in an agent's attributes with an earlier one, which `restore` has built.

The new objects are not the old ones, so a replacement is exact only in two cases: no other code refers to an old
object, or that object is the value of an attribute and can be refilled. And `restore` does not repeat what the start
hooks have done within the objects. Otherwise the agent needs a new instance.
"""

from __future__ import annotations

import sys
import traceback
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, cast

from google.protobuf.message import Message

from ._object_graph import ObjectGraph
from ._state_attributes import StateAttributes, StateCopy

_CONTAINERS = (list, deque, dict, set, bytearray, Message)


class NeedsNewInstance(Exception):
    """The arguments are the cause and the remedy."""


class Replacement:
    """Replaces the state of one instance.

    Args:
        start: The snapshot after the start hooks, which have just ended.
    """

    def __init__(self, attributes: StateAttributes, start: bytes) -> None:
        self._attributes = attributes
        self._after_hooks = {name: self._fingerprint(name) for name in attributes.used_by_hooks()}
        self._start = start if self._after_hooks else None
        self._added_by_hooks: dict[str, int] = {}  # differences of fingerprints

    def replace(
        self,
        target: bytes,
        kept: Collection[str],
        *,
        has_changed: bool,
        ignored: object,
        has_tasks: Callable[[], bool],
    ) -> StateCopy:
        """Give the agent the state `target`. Raises `NeedsNewInstance`, and the errors of `restore`.

        Args:
            kept: Attributes that keep their values.
            has_changed: Whether the present snapshot differs from `target`.
            ignored: An object that agentbus itself refers to.
            has_tasks: Returns whether a task of the failed handler is still running.
        """
        self._compare_with_start()
        copy = self._attributes.build(target)
        names = self._attributes.names.difference(kept)
        values = copy.values_of(names)
        try:
            refilled = self._check(names, values, ignored, has_tasks)
        except NeedsNewInstance:
            if has_changed or has_tasks() or any(self._differs(name, value) for name, value in values.items()):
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

    def _check(
        self,
        names: Collection[str],
        values: dict[str, object],
        ignored: object,
        has_tasks: Callable[[], bool],
    ) -> set[str]:
        """Return the attributes whose objects must be refilled. Raises `NeedsNewInstance`."""
        if changed := self._added_by_hooks.keys() & names:
            raise NeedsNewInstance(
                f"a rollback would erase what a start hook has set within {', '.join(sorted(changed))}",
                "keep connections and settings in attributes that snapshot and restore do not use",
            )
        _release_locals(sys.exception())
        new = ObjectGraph(values.values())
        roots = {name: id(self._live(name)) for name in names}
        old = ObjectGraph(map(self._live, names), new.objects)
        held = old.referred_from_outside() - {id(ignored)}
        refilled = {name for name in values if roots[name] in held and self._can_refill(name, values[name], old, new)}
        if held and (held.difference(roots[name] for name in refilled) or has_tasks()):
            kinds = sorted({type(old.objects[key]).__name__ for key in held})
            raise NeedsNewInstance(
                f"other code refers to objects of the state ({', '.join(kinds)}), which a rollback would replace",
                "reach the state through self each time, and let a handler wait for the tasks that it starts",
            )
        return refilled

    def _can_refill(self, name: str, value: object, old: ObjectGraph, new: ObjectGraph) -> bool:
        live = self._live(name)
        if type(live) is not type(value):
            return False
        is_only_reference = old.references[id(live)] == new.references[id(value)] == 1
        return _has_only_attributes(live) or (isinstance(live, _CONTAINERS) and is_only_reference)

    def _compare_with_start(self) -> None:
        """Find what the hooks have changed beyond the snapshot. Most agents never need this call of `restore`."""
        if self._start is not None:
            values = self._attributes.build(self._start).values_of(self._after_hooks)
            for name, value in values.items():
                difference = self._after_hooks[name] - ObjectGraph([value]).fingerprint
                if difference and value is not self._live(name):
                    self._added_by_hooks[name] = difference
            self._start = None

    def _differs(self, name: str, value: object) -> bool:
        return self._fingerprint(name) - ObjectGraph([value]).fingerprint != self._added_by_hooks.get(name, 0)

    def _fingerprint(self, name: str) -> int:
        return ObjectGraph([self._live(name)]).fingerprint

    def _live(self, name: str) -> object:
        return self._attributes.live_value(name)


def _has_only_attributes(value: object) -> bool:
    """Return whether two objects of this class become one if they share their `__dict__`."""
    bases = type(value).__mro__[:-1]
    is_python = type(value).__new__ is object.__new__ and not any(vars(base).get("__slots__") for base in bases)
    return is_python and hasattr(value, "__dict__")


def _refill(old: Any, new: Any) -> None:
    if _has_only_attributes(old):
        object.__setattr__(old, "__dict__", vars(new))
    elif isinstance(new, Message):
        old.CopyFrom(new)
    else:
        old.clear()
        (old.update if isinstance(new, dict | set) else old.extend)(new)


def _release_locals(error: BaseException | None) -> None:
    """The traceback of the failed handler still refers to the objects in its local variables."""
    seen: set[int] = set()
    pending = [error]
    while pending:
        if (each := pending.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            traceback.clear_frames(each.__traceback__)
            pending += [each.__cause__, each.__context__]
            if isinstance(each, BaseExceptionGroup):
                pending += cast("BaseExceptionGroup[BaseException]", each).exceptions
