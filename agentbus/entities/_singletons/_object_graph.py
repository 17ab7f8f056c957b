"""Finds the objects that a state consists of, and those among them that other code refers to."""

from __future__ import annotations

import gc
import sys
from collections import Counter
from collections.abc import Collection, Container, Iterable
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import CodeType, CoroutineType, FrameType, FunctionType, GeneratorType, ModuleType

from ...agents._agent import Agent

IMMUTABLE = frozenset({type(None), bool, int, float, complex, str, bytes, Decimal})
_SHARED_MODULES = frozenset({"asyncio", "uvloop", "threading", "queue", "logging", "_asyncio", "_thread", "_queue"})
_PROGRAM_TYPES = (type, ModuleType, CodeType, FrameType, CoroutineType, GeneratorType, Enum, Agent)


def is_infrastructure(kind: type) -> bool:
    """Return whether a rollback never replaces an object of this type, for example because a task may wait for it."""
    return kind.__module__.partition(".")[0] in _SHARED_MODULES


@lru_cache(1024)
def is_data(kind: type) -> bool:
    """Return whether an object of this type can be a part of a state, other than as a number or a string."""
    return not (kind in IMMUTABLE or is_infrastructure(kind) or issubclass(kind, _PROGRAM_TYPES))


def _is_value(kind: type) -> bool:
    """An object with a hash of its content does not change, so it does not matter who else refers to it."""
    return kind is FunctionType or kind.__hash__ not in (None, object.__hash__)


class ObjectGraph:
    """The objects that can be reached from some roots, except through those with the ids in `excluded`.

    Attributes:
        objects: The objects by their ids, without numbers and strings.
        references: For each id, how often it is a root or an object of the graph refers to it.
        fingerprint: A hash of the objects' types, numbers and strings, which does not depend on their order.
    """

    def __init__(self, roots: Iterable[object], excluded: Container[int] = ()) -> None:
        self.objects: dict[int, object] = {}
        self.references: Counter[int] = Counter()
        self.fingerprint = 0
        level = list(roots)
        while level:
            level = _referents(self._add(level, excluded))

    def _add(self, level: list[object], excluded: Container[int]) -> Collection[object]:
        """Add the objects of one level, and return the new ones."""
        self.fingerprint += sum(hash((each,)) for each in level if type(each) in IMMUTABLE)
        found = [each for each in level if type(each) not in IMMUTABLE and is_data(type(each))]
        self.references.update(map(id, found))
        new = {id(each): each for each in found if id(each) not in self.objects and id(each) not in excluded}
        self.fingerprint += sum(hash(type(each)) for each in new.values() if type(each) is not dict)
        self.objects |= new
        return new.values()

    def mutable(self) -> set[int]:
        """Return the ids of the objects that can change."""
        return {key for key, each in self.objects.items() if not _is_value(type(each))}

    def referred_from_outside(self) -> set[int]:
        """Return the ids of the mutable objects that have more references than the graph and the roots explain.

        The garbage collector finds the objects that are still in use in the same way.
        """
        probe = {0: object()}
        own = sys.getrefcount(probe[0])
        return {key for key in self.mutable() if sys.getrefcount(self.objects[key]) - own > self.references[key]}


def _referents(objects: Collection[object]) -> list[object]:
    """The globals of a function belong to the program, so only its closure is followed."""
    closures: list[object] = [each.__closure__ for each in objects if type(each) is FunctionType]
    return closures + gc.get_referents(*(each for each in objects if type(each) is not FunctionType))
