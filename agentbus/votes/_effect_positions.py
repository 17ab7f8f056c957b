"""Run the effect of each decision once, although a starting voter reads the whole log again.

For each type of decision, the broker stores a *position*, before which all effects are done. A voter runs an effect
under a lease, so that its copies take turns, and then advances the position. An effect that is interrupted in between
runs again, with the same idempotency key. Voters are copies if they have the same agent name and the same key.

A position is the size and the root hash of the log. The hash shows whether the position belongs to this log.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from functools import partial
from hashlib import sha256

from .._concurrency._backoff import backoff_s
from .._concurrency._retry import retry
from .._lowlevel import CallKey
from .._lowlevel.storage import LeaderElection, get_confirmed, open_election_bucket
from ..agents._handler_context import Context
from ..errors import AgentBusError, ConfigurationError, LedgerInvalid, error_text
from ._decisions import DecisionSequence, LogForked


class EffectPositions:
    """The stored positions of one voter in one log.

    Args:
        key: The voter's public key.
        types: The full names of the types that have an effect.
    """

    def __init__(self, ctx: Context, sequence: DecisionSequence, key: str, types: Collection[str]) -> None:
        self._ctx = ctx
        self._sequence = sequence
        self._types = types
        self._public_key = key
        self._log = str(sequence.charter.log)
        self._non_member = f"{ctx.me}.effects.{_digest(self._log)}.non-member"
        self._prefix = f"{ctx.me}.effects.{_digest(f'{self._log} {key}')}"
        self._done: dict[str, int] = {}  # The position of each type, as last read or written.

    async def open(self, existing: Collection[str], begin: int | None) -> None:
        """Read the positions, and store the missing ones. The sequence must have the whole log.

        Args:
            existing: The types of the decisions in the log.
            begin: The number of the first decision whose effect is not done, if the program knows it.

        Raises:
            ConfigurationError: It is unknown which effects are done, or whether the voter is a copy of another.
            LogForked, LedgerInvalid: A position does not belong to this log.
        """
        for kind in self._types:
            if (size := await self._read(kind)) is None:
                size = self._first_position(kind, existing, begin)
                await self._check_non_member()
                await self._advance(kind, size)
            self._done[kind] = size

    async def _check_non_member(self) -> None:
        """Allow one non-member for each agent name. A second key could belong to a copy that creates its own key."""
        if self._public_key in self._sequence.charter.members.values():
            return

        def claim(stored: bytes | None) -> bytes:
            if stored not in (None, self._public_key.encode()):
                raise ConfigurationError(
                    f"the key of {self._ctx.me!r} is not in the charter, and another such key has run effects under "
                    "this name. Give all copies the same key, or give separate voters different agent names"
                )
            return self._public_key.encode()

        await (await open_election_bucket(self._ctx)).modify(self._non_member, claim)

    def _first_position(self, kind: str, existing: Collection[str], begin: int | None) -> int:
        size = self._sequence.size
        if begin is None and kind in existing:
            raise ConfigurationError(
                f"the log has decisions of the type {kind}, but {self._ctx.me!r} has no record of which effects are "
                f"done. Pass effects_from={size} to the voter if all are done, or effects_from=0 to run them all"
            )
        if begin is not None and begin > size:
            raise ConfigurationError(f"effects_from={begin} is beyond the end of the log. Pass at most {size}")
        return begin or 0

    def is_done(self, kind: str, number: int) -> bool:
        """Return whether an effect is known to be done. Otherwise, `run_once` asks the broker."""
        return number < self._done[kind]

    def call(self, decision_id: str) -> CallKey:
        """Return the identity that all attempts at an effect share."""
        return CallKey.of(_digest(f"{self._prefix} {decision_id}"), durable=True, repeatable=True)

    async def run_once(self, kind: str, number: int, effect: Callable[[], Awaitable[object]]) -> None:
        """Run an effect unless it is done. It waits while the broker is unavailable."""
        ctx = self._ctx
        bucket = await self._insist(partial(open_election_bucket, ctx))
        election = LeaderElection(ctx, bucket, f"{self._prefix}.lease", f"{ctx.node}/{ctx.me}")
        try:
            await election.held()
            if number >= await self._insist(partial(self._stored_size, kind)):
                await effect()
                await self._insist(partial(self._advance, kind, number + 1))
            self._done[kind] = number + 1
        finally:
            await election.end()

    async def _insist[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        def failed(error: AgentBusError) -> None:
            self._ctx.log.error("the voter cannot use its position, so later decisions wait", error=error_text(error))

        return await retry(attempt, AgentBusError, partial(backoff_s, first_s=0.5, max_s=30.0), on_retry=failed)

    def _key(self, kind: str) -> str:
        return f"{self._prefix}.{_digest(kind)}"

    async def _stored(self, kind: str) -> bytes | None:
        entry = await get_confirmed(await open_election_bucket(self._ctx), self._key(kind))
        return None if entry is None else entry.value

    async def _stored_size(self, kind: str) -> int:
        return _size(await self._stored(kind))

    async def _read(self, kind: str) -> int | None:
        """Return a type's position, after checking it against the log."""
        if (stored := await self._stored(kind)) is None:
            return None
        if (size := _size(stored)) > self._sequence.size:
            raise LedgerInvalid(f"the clerk shows {self._sequence.size} of {size} records. Restore the complete log.")
        if stored != self._position(size):
            raise LogForked(size)
        return size

    async def _advance(self, kind: str, size: int) -> None:
        def later(stored: bytes | None) -> bytes:
            return stored if stored is not None and _size(stored) > size else self._position(size)

        await (await open_election_bucket(self._ctx)).modify(self._key(kind), later)

    def _position(self, size: int) -> bytes:
        return f"{size}:{self._sequence.roots[size].hex()}".encode()


def _size(position: bytes | None) -> int:
    return 0 if position is None else int(position.partition(b":")[0])


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:32]
