"""Finds the attributes that hold a checkpointed agent's state, and builds their values for any snapshot.

`restore` expects a new instance: it may append to a list that the constructor has created. But a rollback must keep the
user's object, with its connections, locks and caches. The state is therefore defined as *the attributes that `snapshot`
and `restore` use*, and this module observes those two methods to learn the names.

To build a state, `restore` runs on the agent itself, while its attributes are redirected to a `StateCopy`. An attribute
that `restore` reads before it has set it comes from a new instance. A rollback assigns the values of the copy to the
agent. A reader keeps the redirection, so that it sees the committed state together with the other, live attributes.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Collection
from contextlib import suppress
from contextvars import ContextVar
from copy import deepcopy
from decimal import Decimal
from types import MemberDescriptorType
from typing import Any, Protocol

from ..._support._variable_block import VariableBlock
from ...agents._agent import new_instance
from ...storage.checkpoints._checkpointed_agent import OBSERVERS, CheckpointedAgent, serialize_snapshot

ACCESSOR: ContextVar[object] = ContextVar("accessor", default=None)
"""For whom the current code uses an agent's attributes: a transaction, a `Redirection`, or None."""
IMMUTABLE = frozenset({type(None), bool, int, float, complex, str, bytes, Decimal})
_SYNCHRONIZING = ("asyncio", "threading", "queue", "_asyncio", "_thread", "_queue")
"""An object from one of these modules is never replaced, because a task may be waiting for it."""
UNOBSERVED_SNAPSHOTS = 63
_get = object.__getattribute__


class Redirection(Protocol):
    """Receives the accesses to the attributes of one agent."""

    def read(self, name: str) -> Any: ...

    def write(self, name: str, value: object) -> None: ...


class Redirected:
    """The value of `ACCESSOR` for a redirection. `target` is None once the redirection has ended."""

    __slots__ = ("attributes", "target")

    def __init__(self, attributes: StateAttributes, target: Redirection) -> None:
        self.attributes = attributes
        self.target: Redirection | None = target


class StateAttributes:
    """Observes one instance of an agent, from its constructor until `close`.

    Args:
        accessed: Called before other code sets an attribute of the state, or reads one with a mutable value.

    Attributes:
        names: The attributes of the state, as far as they are known.
    """

    def __init__(self, agent: CheckpointedAgent, accessed: Callable[[str], None]) -> None:
        self.agent = agent
        self._accessed = accessed
        self.names: set[str] = set()
        self._watched: set[str] = set()  # `names`, and the attributes that may turn out to belong to them
        self._in_snapshot: set[str] = set()
        self._read_by_restore: set[str] = set()
        self._set_by_restore: set[str] = set()
        self._set_by_hooks: set[str] | None = set()  # None once the agent runs
        self._set_by_lifespans: set[str] = set()  # those that were set before the first `restore`
        self._set_by_start: set[str] = set()  # those that were set after it
        self._prepared: dict[str, object] = {}  # copies of the former, as `restore` expects them
        self._is_data: dict[str, bool] = {}
        self._unobserved = 0  # how many more snapshots may skip the observation
        OBSERVERS[id(agent)] = self

    def close(self) -> None:
        """Stop observing."""
        if OBSERVERS.get(id(self.agent)) is self:
            del OBSERVERS[id(self.agent)]

    # -- the agent's accesses --------------------------------------------------------------------------------------

    def read(self, name: str) -> Any:
        """Return an attribute of the agent."""
        accessor = ACCESSOR.get()
        if type(accessor) is Redirected and self._redirects(accessor, name):
            assert accessor.target is not None
            return accessor.target.read(name)
        value = _get(self.agent, name)
        if name in self._watched and type(value) not in IMMUTABLE:
            self._accessed(name)
        return value

    def write(self, name: str, value: object) -> None:
        """Set an attribute of the agent."""
        accessor = ACCESSOR.get()
        if type(accessor) is Redirected and self._redirects(accessor, name):
            assert accessor.target is not None
            accessor.target.write(name, value)
            return
        if name in self._watched:
            self._accessed(name)
        if self._set_by_hooks is not None:
            self._set_by_hooks.add(name)
        object.__setattr__(self.agent, name, value)

    def _redirects(self, accessor: Redirected, name: str) -> bool:
        """Methods and properties run as usual. Only the data that they use is redirected."""
        if accessor.attributes is not self or accessor.target is None:
            return False
        if (is_data := self._is_data.get(name)) is None:
            is_data = self._is_data[name] = self._holds_data(name)
        return is_data

    def _holds_data(self, name: str) -> bool:
        if name.startswith("__"):
            return name == "__dict__"
        member: object = next((vars(base)[name] for base in type(self.agent).__mro__ if name in vars(base)), None)
        return not hasattr(member, "__get__") or isinstance(member, MemberDescriptorType)

    def run(self, target: Redirection, function: Callable[[], Any]) -> Any:
        """Call a function whose accesses go to `target`."""
        accessor = Redirected(self, target)
        try:
            with VariableBlock(ACCESSOR, accessor):
                return function()
        finally:
            accessor.target = None  # The function may have started a task.

    # -- the agent's own state -------------------------------------------------------------------------------------

    def quick_snapshot(self) -> bytes:
        """Like `snapshot`, but observe only some of the calls, because an observation costs more than a small state."""
        if not self._unobserved or self._set_by_hooks is not None:
            return self.snapshot()
        self._unobserved -= 1
        observer = OBSERVERS.pop(id(self.agent), None)
        try:
            return self.serialize()
        finally:
            if observer is not None:
                OBSERVERS[id(self.agent)] = observer

    def snapshot(self) -> bytes:
        """Return the current state."""
        self._unobserved = UNOBSERVED_SNAPSHOTS
        known = len(self._in_snapshot)
        state = self.run(_Recording(self, self._in_snapshot, set()), self.serialize)
        if len(self._in_snapshot) > known:
            self._update_names()
        return state

    def serialize(self) -> bytes:
        """Call `snapshot` under the current redirection."""
        return serialize_snapshot(self.agent.snapshot(), type(self.agent))

    def restore_first(self, state: bytes | None) -> None:
        """Give the new instance its stored state, if there is one. The lifespans have started."""
        self._set_by_lifespans = self._set_by_hooks or set()
        self._set_by_hooks = self._set_by_start
        with suppress(Exception):  # It may need an attribute that only `restore` or a start hook sets.
            self.snapshot()
        if state is not None:
            self.run(_Recording(self, self._read_by_restore, self._set_by_restore), lambda: self.agent.restore(state))
            self._update_names()

    def hooks_ended(self) -> None:
        """Note that the start hooks have run."""
        self._set_by_hooks = None
        self._update_names()

    def keep_prepared(self, name: str) -> None:
        """Copy what a lifespan has set, before `restore` or a handler changes it. A connection cannot be copied."""
        if self._set_by_hooks is not None and name in self._set_by_lifespans and name not in self._prepared:
            with suppress(Exception):
                value = _get(self.agent, name)
                pickle.dumps(value)  # This fails for locks and connections without leaving half-built copies of them.
                self._prepared[name] = deepcopy(value)

    def _update_names(self) -> None:
        """What a start hook has set is a setting or a resource, unless both methods treat it as a part of the state."""
        self._watched = self._in_snapshot | self._read_by_restore | self._set_by_restore
        self._watched.discard("__dict__")
        in_both = self._in_snapshot & self._read_by_restore
        self.names = (self._watched - self._set_by_start) | self._set_by_restore | (in_both & self._watched)

    # -- other states ----------------------------------------------------------------------------------------------

    def build(self, state: bytes, before_sharing: Callable[[], None] = lambda: None) -> StateCopy:
        """Return the attributes for a snapshot. Raises the errors of `restore` and of the constructor."""
        copy = StateCopy(self, before_sharing)
        self.run(copy, lambda: self.agent.restore(state))
        self._set_by_restore |= copy.assigned()
        self._read_by_restore |= copy.values.keys()
        self._update_names()
        return copy

    def replace(self, copy: StateCopy, kept: Collection[str]) -> None:
        """Give the agent the state of a copy, except for the `kept` attributes."""
        values: dict[str, object] = {}
        for name in self.names.difference(kept):
            with suppress(AttributeError):
                values[name] = copy.read(name)
        for name, value in values.items():
            object.__setattr__(self.agent, name, value)
        if copy.instance is not None:  # Its constructor may have passed on bound methods.
            object.__setattr__(copy.instance, "__dict__", _get(self.agent, "__dict__"))

    def initial_value(self, name: str, instance: Callable[[], object]) -> object:
        """Return what `restore` finds in an attribute at a start. It is the live object if there can be no other."""
        if name in self._prepared:
            return deepcopy(self._prepared[name])
        if name not in self._set_by_lifespans:
            with suppress(AttributeError):
                value = _get(instance(), name)
                if type(value).__module__.partition(".")[0] not in _SYNCHRONIZING:
                    return value
        return _get(self.agent, name)


class _Recording:
    """Lets the accesses reach the agent, and notes their names."""

    def __init__(self, attributes: StateAttributes, read: set[str], written: set[str]) -> None:
        self._attributes = attributes
        self._read = read
        self._written = written

    def read(self, name: str) -> Any:
        if name not in self._read:
            self._read.add(name)
            self._attributes.keep_prepared(name)
        return _get(self._attributes.agent, name)

    def write(self, name: str, value: object) -> None:
        self._written.add(name)
        object.__setattr__(self._attributes.agent, name, value)


class StateCopy:
    """The attributes of one state, apart from the agent's own.

    Args:
        before_sharing: Called before the copy first uses a mutable object that the agent has too.

    Attributes:
        instance: The new instance that has supplied initial values, if any were needed.
        is_shared: Whether the copy has used such an object, which `restore` may therefore have changed in place.
    """

    def __init__(self, attributes: StateAttributes, before_sharing: Callable[[], None]) -> None:
        self._attributes = attributes
        self._before_sharing = before_sharing
        self.values: dict[str, Any] = {}
        self._written: set[str] = set()
        self._dictionary: tuple[dict[str, Any], dict[str, Any]] | None = None  # `vars(agent)`, and its first content
        self.instance: object | None = None
        self.is_shared = False

    def read(self, name: str) -> Any:
        if name == "__dict__":
            return self._vars()
        if name not in self.values:
            with VariableBlock(ACCESSOR, None):
                value = self._attributes.initial_value(name, self._new_instance)
                if not self.is_shared and type(value) not in IMMUTABLE and value is self._live(name):
                    self.is_shared = True
                    self._before_sharing()
            self.values[name] = value
        return self.values[name]

    def write(self, name: str, value: object) -> None:
        self._written.add(name)
        self.values[name] = value

    def assigned(self) -> set[str]:
        """Return the attributes that `restore` has set, even through ``vars(self)``."""
        if self._dictionary is not None:
            now, before = self._dictionary
            for name, value in now.items():
                if not name.startswith("__") and (name not in before or before[name] is not value):
                    self.write(name, value)
            self._dictionary = None
        return self._written

    def _vars(self) -> dict[str, Any]:
        if self._dictionary is None:
            content = {**_get(self._attributes.agent, "__dict__"), **self.values}
            self._dictionary = content, dict(content)
        return self._dictionary[0]

    def _live(self, name: str) -> object:
        with suppress(AttributeError):
            return _get(self._attributes.agent, name)
        return None

    def _new_instance(self) -> object:
        if self.instance is None:
            self.instance = new_instance(self._attributes.agent)
        return self.instance
