"""A policy's access to its team's board. It is open as long as the policy shares its knowledge."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import isfinite
from types import TracebackType
from typing import Protocol, Self

from ..agents._agent import Agent
from ..errors import NotSharing, PayloadTooLarge
from ._config import MAX_NAME_BYTES
from ._crdt import MAX_WHOLE, Board, Value
from ._machine import Gossip
from ._model import Add, Put


class BoardHost(Protocol):
    """The board's side of a seat."""

    @property
    def machine(self) -> Gossip:
        """The state of the protocol. Raises `NotConnected` before the start."""
        ...

    def write(self, event: Put | Add) -> None:
        """Something that this node writes."""
        ...

    def follow(self, prefix: str, check: Callable[[], None]) -> Watch:
        """Tells of changes from now on."""
        ...


class Seat:
    """The access of one behavior of an agent to the board. Each call checks whether it is open.

    Args:
        host: returns the board; it may be another instance later.
        agent: the agent.
        behavior: the method with the policy.

    Raises:
        AgentNotFound: no method of that name has a policy.
    """

    __slots__ = ("_agent", "_behavior", "_host")

    def __init__(self, host: Callable[[], BoardHost], agent: Agent, behavior: str) -> None:
        agent.policy(behavior)  # raises if there is none; it is read at each call, because a restart replaces it
        self._host = host
        self._agent = agent
        self._behavior = behavior

    def __repr__(self) -> str:
        return f"<Seat of {self._whose}, {'open' if self.open else 'closed'}>"

    @property
    def open(self) -> bool:
        """Whether the policy shares its knowledge now."""
        return self._agent.policy(self._behavior).shares

    # -- notes -----------------------------------------------------------------------------------------------------

    def put(self, key: str, value: Value) -> None:
        """Writes a note; the last one under a key stays.

        Args:
            key: any text, 256 bytes at most.
            value: bytes, text, a whole number of 64 bits, a finite float, or a truth value.

        Raises:
            NotSharing: the seat is closed.
            BoardFull: there is no room.
            PayloadTooLarge: the value is larger than `max_value_bytes`.
            ValueError, TypeError: a key or a value that can't be written.
            NotConnected: the board has not started.
        """
        host = self._here()
        host.write(Put(_name(key, "key"), _value(key, value, host.machine.config.max_value_bytes)))

    def get(self, key: str) -> Value | None:
        """The value of a key, or None. Raises `NotSharing`, `NotConnected`."""
        return self._board().note(key)

    def delete(self, key: str) -> None:
        """Deletes a note, if there is one. Raises `NotSharing`, `NotConnected`."""
        self._here().write(Put(_name(key, "key"), None))

    def items(self, prefix: str = "") -> dict[str, Value]:
        """All notes whose keys begin with `prefix`, by key. Raises `NotSharing`, `NotConnected`."""
        return self._board().notes(prefix)

    def watch(self, prefix: str = "") -> Watch:
        """Follows changes of notes whose keys begin with `prefix`: see `Watch`. Raises `NotSharing`, `NotConnected`."""
        return self._here().follow(prefix, self._check)

    # -- counters --------------------------------------------------------------------------------------------------

    def add(self, counter: str, amount: int = 1) -> None:
        """Adds to a counter; a negative amount takes from it. Whole numbers only: a sum of floats would depend on the
        order.

        Raises:
            NotSharing, BoardFull, NotConnected: as `put`.
            ValueError, TypeError: a name or an amount that can't be counted.
        """
        host = self._here()
        if isinstance(amount, bool) or not isinstance(amount, int):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise TypeError(f"blackboard: the counter {counter!r}: {amount!r} is no whole number")
        host.write(Add(_name(counter, "counter"), amount))

    def count(self, counter: str) -> int:
        """The value of a counter, as far as this node knows. Raises `NotSharing`, `NotConnected`."""
        return self._board().count(counter)

    def counts(self) -> dict[str, int]:
        """All counters, by name. Raises `NotSharing`, `NotConnected`."""
        return self._board().counts()

    # -- inside ----------------------------------------------------------------------------------------------------

    @property
    def _whose(self) -> str:
        return f"{type(self._agent).__name__}.{self._behavior}"

    def _board(self) -> Board:
        return self._here().machine.board

    def _here(self) -> BoardHost:
        self._check()
        return self._host()

    def _check(self) -> None:
        if not self.open:
            word = self._agent.policy(self._behavior).word
            raise NotSharing(
                f"{self._whose} is {word} and does not share its knowledge: it can't use its team's board; write "
                "shares=True in its decorator, or, if shares= is not given, set its weight below 0.5"
            )


def _name(text: str, what: str) -> str:
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise ValueError(f"blackboard: the {what} {text!r} can't be written in UTF-8") from None
    if not 0 < size <= MAX_NAME_BYTES:
        raise ValueError(f"blackboard: the {what} {text[:40]!r} has {size} bytes: 1 to {MAX_NAME_BYTES} are allowed")
    return text


def _value(key: str, value: object, most: int) -> Value:
    match value:
        case bool():
            return value
        case int() if not -MAX_WHOLE <= value <= MAX_WHOLE:
            raise ValueError(f"blackboard: {key!r}: {value} has more than 64 bits: write it as text")
        case float() if not isfinite(value):
            raise ValueError(f"blackboard: {key!r}: {value} is no finite number")
        case int() | float():
            return value
        case str() | bytes():
            size = len(value.encode() if isinstance(value, str) else value)
            if size > most:
                raise PayloadTooLarge(
                    f"blackboard: {key!r}: {size} bytes, of at most {most}: put it into a Bucket of agentbus.storage, "
                    "and its key here"
                )
            return value
        case _:
            raise TypeError(
                f"blackboard: {key!r}: {type(value).__name__}: write bytes, text, a number or a truth value"
            )


class Watch:
    """The changes under a prefix. An async context manager, and an async iterator that ends with its board.

    Each change is ``(key, value)``; the value None means a deletion.

    Args:
        prefix: the beginning of the keys.
        read: returns the value of a key.
        check: raises if the reader may not read (any more).
        leave: called when it ends.
    """

    def __init__(
        self,
        prefix: str,
        read: Callable[[str], Value | None],
        check: Callable[[], None],
        leave: Callable[[Watch], None],
    ) -> None:
        self._prefix = prefix
        self._read = read
        self._check = check
        self._leave = leave
        self._waiting: dict[str, None] = {}
        self._came = asyncio.Event()
        self._over = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[str, Value | None]:
        """The next change; waits for it without a limit. Raises `NotSharing` if the seat is closed then."""
        while not self._waiting:
            if self._over:
                raise StopAsyncIteration
            self._came.clear()
            await self._came.wait()
        self._check()
        key = next(iter(self._waiting))
        del self._waiting[key]
        return key, self._read(key)

    async def next(self, *, timeout_s: float) -> tuple[str, Value | None] | None:
        """The next change, or None if none comes within `timeout_s` seconds, or ever. Raises `NotSharing`."""
        try:
            async with asyncio.timeout(timeout_s):
                return await anext(self, None)
        except TimeoutError:
            return None

    def tell(self, key: str) -> None:
        """A note has changed."""
        if key.startswith(self._prefix):
            self._waiting[key] = None
            self._came.set()

    def close(self) -> None:
        """Ends it. Waiting changes can still be read. A second call does nothing."""
        self._over = True
        self._came.set()
        self._leave(self)
