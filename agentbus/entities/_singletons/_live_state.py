"""Rolls a checkpointed agent's object back after a failed handler.

Code outside the handlers may change the state too, especially a `@lifespan` task. A rollback must not erase such a
change, but a snapshot is opaque. This module therefore detects when other code uses the state:

* Between handlers, the next transaction starts from a new snapshot.
* While a handler runs, snapshots before and after that code show whether it has changed the state. If the handler had
  changed nothing by then, the later snapshot becomes the target of a rollback.
* Otherwise both changes are mixed. A rollback can separate them if they are in different attributes that cannot share
  an object. In all other cases, the agent logs an error and restarts from its last commit, as after a crash.
* Code that holds a reference to an object of the state can change it without using `self`. While such references exist,
  snapshots before and after each `await` of the handler detect these changes. A rollback treats them as inseparable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import get_ident

from ..._concurrency._watched_call import WatchedCall
from ..._support._variable_block import VariableBlock
from ...errors import error_text
from ...storage.checkpoints._checkpointed_agent import CheckpointedAgent
from ._object_graph import IMMUTABLE
from ._replacement import Failure, NeedsNewInstance, Replacement
from ._state_attributes import StateAttributes
from ._state_copy import ACCESSOR

SMALL_BYTES = 4096
"""Up to this size, a snapshot costs less than the rest of a transaction."""


@dataclass(slots=True, eq=False)
class HandlerCall:
    """The value of `ACCESSOR` in a handler, and in the tasks that it starts."""

    live: LiveState
    transaction: object
    is_rolled_back: bool = False


class LiveState:
    """The state in one instance of an agent.

    Args:
        on_damage: Called with the cause and the remedy if the agent no longer has a valid state.

    Attributes:
        saved: The last snapshot without changes from an unfinished transaction. A rollback returns to it.
        transaction: The transaction that may be changing the state.
        is_stale: Whether other code has used the state since `saved`, while no transaction was running.
        is_damaged: Whether `on_damage` was called. Nothing may be saved afterwards.
    """

    def __init__(self, agent: CheckpointedAgent, on_damage: Callable[[str, str], None]) -> None:
        self.attributes = StateAttributes(agent, self._accessed)
        self._on_damage = on_damage
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self.saved = b""
        self.transaction: object | None = None
        self._call: HandlerCall | None = None
        self._needs_rollback = False  # whether a method has been called since the last rollback
        self._message: object = None
        self.replacement: Replacement | None = None
        self._while_waiting: bytes | None = None  # the known state, while the handler waits and the state has aliases
        self._has_unnoticed_change = False
        self.is_stale = True
        self.is_damaged = False
        self._savepoint: bytes | None = None  # the state after an earlier call within the transaction
        self._own: set[str] = set()  # the attributes that transactions have used since `saved`
        self._outside: set[str] = set()  # those that other code has used since `_before_outside`
        self._before_outside: bytes | None = None
        self._mixed: set[str] = set()  # those that other code has used in a change that is not in `saved`

    @property
    def is_small(self) -> bool:
        return len(self.saved) <= SMALL_BYTES

    def snapshot(self) -> bytes:
        """Return the current state. Raises the errors of the agent's `snapshot`."""
        return self.attributes.snapshot()

    def start(self) -> None:
        """Note that the start hooks have ended."""
        self.attributes.hooks_ended()
        self.accept(self.snapshot())
        self.replacement = Replacement(self.attributes, self.saved)

    def accept(self, state: bytes, *, is_current: bool = True) -> None:
        """Make a snapshot the target of later rollbacks. Unless it `is_current`, other code may have run since."""
        self.saved = state
        self.is_stale = not is_current and bool(self._outside or self._mixed)
        self._savepoint = None
        self._has_unnoticed_change = False
        self._own.clear()
        self._outside.clear()
        self._mixed.clear()

    def end(self) -> None:
        """Note that the transaction has ended. Its changes are accepted, rolled back, or wait for a later snapshot."""
        self.is_stale = self.is_stale or bool(self._outside or self._mixed)
        self.transaction = None
        self._call = self._message = None
        self._savepoint = None

    async def run_handler[T](self, message: object, handler: Awaitable[T]) -> T:
        """Await a handler of the transaction, and watch the state while it waits."""
        self._message = message
        self._call = self._call or HandlerCall(self, self.transaction)
        with VariableBlock(ACCESSOR, self._call):
            return await WatchedCall(handler, self._begin_wait, self._end_wait)

    def _begin_wait(self) -> None:
        self._while_waiting = self._try_snapshot() if self.attributes.has_aliases() else None

    def _end_wait(self) -> None:
        if self._while_waiting is not None:
            self._compare(True)
            self._has_unnoticed_change |= self._try_snapshot() != self._while_waiting
            self._while_waiting = None

    def begin_attempt(self, *, is_first: bool) -> None:
        """Record a method call. Each call after the first sets a savepoint, to which `roll_back` can return."""
        self._needs_rollback = True
        if not is_first:
            self._compare()
            self._savepoint = self.snapshot()

    def includes_other_changes(self) -> bool:
        """Return whether `saved` has all changes of the code outside the handlers, although a handler is waiting."""
        self._compare(True)
        is_known = self._while_waiting is None or self._while_waiting == self._try_snapshot()
        return is_known and not (self._mixed or self._has_unnoticed_change)

    def damage(self, cause: str, remedy: str) -> None:
        """Mark this instance as invalid, and call `on_damage` the first time."""
        if not self.is_damaged:
            self.is_damaged = True
            self._on_damage(cause, remedy)

    # -- other code ------------------------------------------------------------------------------------------------

    def _accessed(self, name: str) -> None:
        call = ACCESSOR.get()
        if type(call) is HandlerCall and call.is_rolled_back and call.live is self and not self.is_damaged:
            raise RuntimeError(
                f"this task cannot use self.{name}, because the handler that started it was rolled back. "
                "Use asyncio.TaskGroup in a handler, and @lifespan for a task that must outlive the handler."
            )
        if self.transaction is None:
            self.is_stale = True
        elif call is not None and call is self._call:
            if self._outside and get_ident() == self._thread:
                self._compare()
            self._own.add(name)
        elif get_ident() != self._thread:
            self._mixed.add(name)
        else:
            if not self._outside:
                self._before_outside = self._try_snapshot()
                self._loop.call_soon(self._compare, True)
            self._outside.add(name)

    def _try_snapshot(self) -> bytes | None:
        """Return a snapshot, or None if it fails. The state of an unfinished handler may not be serializable."""
        with suppress(Exception):
            return self.snapshot()
        return None

    def _compare(self, is_handler_waiting: bool = False) -> None:
        """Check whether other code has changed the state. A handler that has resumed may have changed it too."""
        if not self._outside or self.transaction is None:
            return
        names = self._outside
        self._outside = set()
        state = self._try_snapshot()
        if state is not None and state == self._before_outside:
            return
        if self._while_waiting is not None and self._while_waiting == self._before_outside:
            self._while_waiting = state
        is_separate = self._before_outside == self.saved and (is_handler_waiting or not self._own)
        if state is not None and is_separate and self._savepoint is None:
            self.saved = state
        else:
            self._mixed |= names

    # -- rolling back ----------------------------------------------------------------------------------------------

    def roll_back(self, *, to_savepoint: bool = False) -> None:
        """Undo the changes of the transactions since `saved`, or since the savepoint."""
        self._compare()
        is_partial = to_savepoint and self._savepoint is not None
        target = self._savepoint if is_partial and self._savepoint is not None else self.saved
        failed_call = self._abandon_call()
        current = self._try_snapshot()
        # Even an equal snapshot can hide a change to something that `restore` derives.
        if (current != target or self._needs_rollback) and not self.is_damaged:
            try:
                target = self._restore(target, current, failed_call)
            except NeedsNewInstance as need:
                self.damage(*need.args)
            except Exception as error:
                cause = f"a rollback has failed with {type(error).__name__}: {error_text(error)}"
                self.damage(cause, "make sure that restore accepts every result of snapshot")
        self._needs_rollback = False
        if not is_partial:
            self.accept(target)

    def _abandon_call(self) -> HandlerCall | None:
        """Block the failed handler's tasks from using the state. Middleware may call the handler again."""
        failed = self._call
        if failed is not None:
            failed.is_rolled_back = True
            self._call = HandlerCall(self, failed.transaction)
            if ACCESSOR.get() is failed:
                ACCESSOR.set(self._call)
        return failed

    def _restore(self, target: bytes, current: bytes | None, failed_call: HandlerCall | None) -> bytes:
        """Return the new snapshot. Raises `NeedsNewInstance`, and the errors of `restore`."""
        assert self.replacement is not None
        unrestored = self._unrestored(current)
        if derived := self._own & self.attributes.derived_by_hooks():
            raise NeedsNewInstance(
                f"a failed handler has used {', '.join(sorted(derived))}, which a start hook may have derived from the "
                "state",
                "derive such values in restore, or use a start hook that does not read the state",
            )
        kept = self._kept_attributes()
        if kept is None or self._has_unnoticed_change:
            raise NeedsNewInstance(
                f"a handler has failed after another task had changed {', '.join(sorted(self._mixed)) or 'the state'}. "
                "Both changes are lost, because a rollback cannot separate them",
                "send a request from the background task to its own agent, and change the state in the handler",
            )
        failure = Failure(current != target, unrestored, self._message, partial(_has_tasks, failed_call))
        copy = self.replacement.replace(target, kept, failure)
        state = self.snapshot()
        if state != target and not kept and self.attributes.include(self._own):
            copy = self.replacement.replace(target, kept, failure)
            state = self.snapshot()
        if copy.is_shared and not kept and len(state) != len(target):
            raise NeedsNewInstance(
                "a rollback has not produced the earlier state, because restore adds to an object that is not reset",
                "replace the content of that object in restore, instead of adding to it",
            )
        return state

    def _unrestored(self, current: bytes | None) -> Collection[str]:
        """See `Replacement.find_unrestored`. Raises `NeedsNewInstance`."""
        assert self.replacement is not None
        try:
            return self.replacement.find_unrestored(self.snapshot() if current is None else current)
        except Exception as error:
            raise NeedsNewInstance(
                "a failed handler has left a state that cannot be saved and restored, so the rollback cannot determine "
                f"which attributes to reset ({type(error).__name__}: {error_text(error)})",
                "fix the handler that has failed",
            ) from error

    def _kept_attributes(self) -> Collection[str] | None:
        """Return the attributes to keep because only other code has changed them, or None if changes are mixed."""
        if not self._mixed:
            return ()
        if self._mixed.isdisjoint(self._own):
            if self._are_immutable(self._mixed):
                return self._mixed
            if self._own and self._are_immutable(self._own):
                return self.attributes.names - self._own
        return None

    def _are_immutable(self, names: Collection[str]) -> bool:
        agent = self.attributes.agent
        return all(type(object.__getattribute__(agent, name)) in IMMUTABLE for name in names)


def _has_tasks(call: HandlerCall | None) -> bool:
    """Return whether a task that the handler has started is still running."""
    return call is not None and any(task.get_context().get(ACCESSOR) is call for task in asyncio.all_tasks())
