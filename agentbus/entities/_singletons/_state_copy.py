"""The attributes of one state of a checkpointed agent, which `restore` builds without changing the agent's own."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, MutableMapping
from contextlib import suppress
from contextvars import ContextVar
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from ..._support._variable_block import VariableBlock
from ._object_graph import IMMUTABLE, is_data

if TYPE_CHECKING:
    from ._state_attributes import StateAttributes

ACCESSOR: ContextVar[object] = ContextVar("accessor", default=None)
"""Identifies the code that is using an agent's attributes. The value is a `HandlerCall`, a `Redirected`, or None."""
ABSENT = object()
"""Writing this value deletes an attribute."""
_get = object.__getattribute__


def set_live(agent: object, name: str, value: object) -> None:
    """Set or delete an attribute of the agent itself."""
    if value is ABSENT:
        object.__delattr__(agent, name)
    else:
        object.__setattr__(agent, name, value)


class StateCopy:
    """Holds the attributes that `restore` reads and writes while it builds a state.

    Args:
        before_sharing: Called before the copy first uses a mutable object that it shares with the agent.

    Attributes:
        written: The attributes that have been set or deleted.
        settings: The attributes that were read from the agent, because they were not known to belong to the state.
        instance: The new instance that has supplied initial values, if any were needed.
        taken: The attributes with mutable values from that instance.
        is_shared: Whether the copy has used a mutable object of the agent, which `restore` may have changed in place.
    """

    def __init__(self, attributes: StateAttributes, before_sharing: Callable[[], None]) -> None:
        self._attributes = attributes
        self._before_sharing = before_sharing
        self.values: dict[str, Any] = {}
        self.written: set[str] = set()
        self.settings: set[str] = set()
        self.instance: object | None = None
        self.taken: set[str] = set()
        self.is_shared = False

    def read(self, name: str) -> Any:
        if name == "__dict__":
            return _Vars(self, _get(self._attributes.agent, name))
        if name not in self.values:
            with VariableBlock(ACCESSOR, None):
                value = self._attributes.initial_value(name, self._constructed)
                if not self.is_shared and type(value) not in IMMUTABLE and value is self._attributes.live_value(name):
                    self.is_shared = True
                    self._before_sharing()
            if self._attributes.is_setting(name):
                self.settings.add(name)
            self.values[name] = value
        if self.values[name] is ABSENT:
            raise AttributeError(name)
        return self.values[name]

    def write(self, name: str, value: object) -> None:
        if name == "__dict__":
            self.read(name).update(cast("Mapping[str, object]", value))
        else:
            self.written.add(name)
            self.values[name] = value

    def values_of(self, names: Collection[str]) -> dict[str, object]:
        """Return those of the attributes that exist in this state."""
        values: dict[str, object] = {}
        for name in names:
            with suppress(AttributeError):
                values[name] = self.read(name)
        return values

    def release_instance(self) -> None:
        """Drop the new instance's own references to the values, which now belong to the agent."""
        if self.instance is not None:
            object.__setattr__(self.instance, "__dict__", _get(self._attributes.agent, "__dict__"))

    def _constructed(self, name: str) -> object:
        if self.instance is None:
            self.instance = self._attributes.new_instance()
        if isinstance(getattr(type(self.instance), name, None), cached_property):
            raise AttributeError(name)
        value: object = _get(self.instance, name)
        if is_data(type(value)):
            self.taken.add(name)
        return value


class _Vars(MutableMapping[str, Any]):
    """What ``vars(self)`` returns in `restore`. The attributes of agentbus itself do not change."""

    def __init__(self, copy: StateCopy, live: Mapping[str, Any]) -> None:
        self._copy = copy
        self._live = live

    def __getitem__(self, name: str) -> Any:
        try:
            return self._live[name] if name.startswith("__") else self._copy.read(name)
        except AttributeError:
            self._copy.write(name, ABSENT)  # The caller may be about to delete it.
            raise KeyError(name) from None

    def __setitem__(self, name: str, value: object) -> None:
        if not name.startswith("__"):
            self._copy.write(name, value)

    def __delitem__(self, name: str) -> None:
        self[name] = ABSENT

    def __iter__(self) -> Iterator[str]:
        values = {**self._live, **self._copy.values}
        return (name for name, value in values.items() if value is not ABSENT)

    def __len__(self) -> int:
        return sum(1 for _ in self)
