"""Rolls a checkpointed agent's object back after a failed handler.

Code outside the handlers may change the state too, above all a `@lifespan` task. A rollback must not erase such a
change, although a snapshot is opaque. This module therefore notices when other code uses the state:

* Between handlers, the next transaction starts from a new snapshot.
* While a handler runs, snapshots before and after that code show whether it has changed the state. If the handler had
  changed nothing by then, the later snapshot becomes the target of a rollback.
* Otherwise both changes are mixed. A rollback separates them if they are in different attributes, and cannot share an
  object. If it cannot, the agent restarts from its last commit, as after a crash, and logs an error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from threading import get_ident

from ...errors import error_text
from ...storage.checkpoints._checkpointed_agent import CheckpointedAgent
from ._state_attributes import ACCESSOR, IMMUTABLE, StateAttributes

SMALL_BYTES = 4096
"""Up to this size, a snapshot costs less than the rest of a transaction."""


class LiveState:
    """The state in one instance of an agent.

    Args:
        on_damage: Called with the cause and the remedy if the object no longer has a valid state.

    Attributes:
        saved: The last snapshot that has no part of an unfinished transaction. A rollback returns to it.
        transaction: The transaction that may be changing the state.
        is_stale: Whether other code has used the state since `saved`, at a time without a transaction.
        is_damaged: Whether `on_damage` was called. Nothing may be saved afterwards.
    """

    def __init__(self, agent: CheckpointedAgent, on_damage: Callable[[str, str], None]) -> None:
        self.attributes = StateAttributes(agent, self._accessed)
        self._on_damage = on_damage
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self.saved = b""
        self.transaction: object | None = None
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

    def accept(self, state: bytes, *, is_current: bool = True) -> None:
        """Make a snapshot the target of later rollbacks. Unless it `is_current`, other code may have run since."""
        self.saved = state
        self.is_stale = not is_current and bool(self._outside or self._mixed)
        self._savepoint = None
        self._own.clear()
        self._outside.clear()
        self._mixed.clear()

    def end(self) -> None:
        """Note that the transaction has ended. Its changes are accepted, rolled back, or wait for a later snapshot."""
        self.is_stale = self.is_stale or bool(self._outside or self._mixed)
        self.transaction = None
        self._savepoint = None

    def set_savepoint(self) -> None:
        """Let `roll_back` return to the present state, within the transaction."""
        self._compare()
        self._savepoint = self.snapshot()

    def damage(self, cause: str, remedy: str) -> None:
        """Give up this instance."""
        if not self.is_damaged:
            self.is_damaged = True
            self._on_damage(cause, remedy)

    # -- other code ------------------------------------------------------------------------------------------------

    def _accessed(self, name: str) -> None:
        if self.transaction is None:
            self.is_stale = True
        elif ACCESSOR.get() is self.transaction:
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
        """A handler that is halfway through may have left a state that cannot be serialized."""
        with suppress(Exception):
            return self.snapshot()
        return None

    def _compare(self, is_handler_waiting: bool = False) -> None:
        """Find out what other code has done. A handler that has continued since may have changed an object too."""
        if not self._outside or self.transaction is None:
            return
        names = self._outside
        self._outside = set()
        state = self._try_snapshot()
        if state is not None and state == self._before_outside:
            return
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
        current = self._try_snapshot()
        if current != target and not self.is_damaged:
            try:
                target = self._restore(target, current)
            except Exception as error:
                cause = f"a rollback has failed with {type(error).__name__}: {error_text(error)}"
                self.damage(cause, "make sure that restore accepts every result of snapshot")
        if not is_partial:
            self.accept(target)

    def _restore(self, target: bytes, current: bytes | None) -> bytes:
        if current is not None:  # An attribute that `restore` derives may be unused in the earlier, smaller state.
            with suppress(Exception):
                self.attributes.build(current)
        kept = self._kept_attributes()
        if kept is None:
            self.damage(
                f"a handler has failed after code outside the handlers had changed {', '.join(sorted(self._mixed))}. "
                "Both changes are lost, because a rollback cannot separate them",
                "let the background task send a request to its agent, and change the state in the handler",
            )
            return target
        copy = self.attributes.build(target)
        self.attributes.replace(copy, kept)
        state = self.snapshot()
        if copy.is_shared and not kept and len(state) != len(target):
            self.damage(
                "a rollback has not produced the earlier state, because restore adds to an object that is not reset",
                "let restore replace the content of that object",
            )
        return state

    def _kept_attributes(self) -> Collection[str] | None:
        """Return the attributes that have the changes of other code and none of the handler's, or else None."""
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
