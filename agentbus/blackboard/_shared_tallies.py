"""Lets the new boards of a crowded team share one writer id, so that further crashes add no tallies.

Gossip alone cannot reclaim the id of a crashed board, because that board may only be cut off, and keep adding. The
shared id therefore has no owner. Its tallies are in a record on the broker, to which a board adds its withheld
additions by compare-and-set. The board then gossips the record's tallies, which only grow, like those of any writer.

The record numbers its writes, and lists the latest write of each recent board. A board that has missed an
acknowledgement can therefore find out whether its additions are in the record, and never adds them twice.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import blake2b

from google.protobuf.message import DecodeError

from .._lowlevel import site_of
from .._lowlevel.storage import UnconfirmedBucket
from .._support._storage_defaults import default
from ..agents._handler_context import Context
from ..errors import AgentBusError, Conflict, PayloadTooLarge, StorageFull, Unauthorized
from ..storage import Bucket
from ._codec import BoardSharedTallies, BoardTally
from ._crdt import MAX_WHOLE, Tally
from ._writer_ids import SHARED, IdReusingGossip

BUCKET = "checkpoints"
"""Every realm with identities has this bucket, in which an agent may write the keys below its name."""
BUCKET_BYTES = default(256 << 20)
EXPIRY_S = 30 * 86_400
"""Seconds after its last write at which a record is deleted. A later board starts a new record, with a new id."""
WAIT_S = 1.0
"""The most seconds for which a gossip round waits for the storage."""
ROUNDS = 20
"""After this many failed rounds in a row, a board that is connected takes an id of its own."""
WRITERS = 256
"""The number of boards whose latest write a record lists."""


class SharedTallies:
    """Moves the additions of one board to the shared id."""

    def __init__(self, machine: IdReusingGossip, ctx: Context) -> None:
        self._machine = machine
        self._ctx = ctx
        self._bucket: Bucket | None = None
        self._first_write = 0  # The number of the first attempt to write `machine.moving`.
        self._last_write = 0  # The number of this board's latest write that is known to have succeeded.
        self._last_actor = ""  # The id of the record that has that write. A new record restarts the numbers.
        self._failures = 0

    async def move_additions(self) -> None:
        """Move the withheld additions, if the board uses the shared id. After a failure, the next call retries."""
        machine = self._machine
        if not machine.is_sharing:
            return
        try:
            async with asyncio.timeout(WAIT_S):
                if machine.moving:
                    await self._write_until_decided()
                if machine.board.tallies(machine.instance):
                    await self._write_until_decided()
        except (AgentBusError, TimeoutError, DecodeError, OverflowError) as error:
            self._bucket = None  # It may have been lost with its server.
            self._failures += self._ctx.transport.connected
            if self._failures >= ROUNDS and not machine.moving:
                machine.may_share = False
                self._ctx.log.warning("the crowded blackboard cannot use its bucket", bucket=BUCKET, error=repr(error))
        else:
            self._failures = 0

    async def _write_until_decided(self) -> None:
        while True:
            with suppress(Conflict):
                return await self._write()

    async def _write(self) -> None:
        machine, ctx = self._machine, self._ctx
        if self._bucket is None:
            self._bucket = await UnconfirmedBucket.open(
                ctx, BUCKET, max_bytes=BUCKET_BYTES, site=site_of(ctx.transport)
            )
        key = f"{ctx.me}.tallies.{blake2b(machine.shared_name.encode(), digest_size=8).hexdigest()}"
        entry = await self._bucket.get(key)  # If it is stale, the write conflicts.
        record = BoardSharedTallies.FromString(entry.value) if entry else BoardSharedTallies()
        record.actor = record.actor or f"{SHARED}{ctx.rng.getrandbits(64):x}"
        is_repetition = bool(machine.moving)
        if is_repetition and self._has_moving(record):
            self._finish(record)
            return

        additions = machine.moving or machine.board.tallies(machine.instance)
        # The board's own copy is newer than a record that was restored from a backup.
        number = _add(record, machine.board.tallies(record.actor), additions, machine.instance)
        if not is_repetition:
            machine.moving = additions
            self._first_write = number
        try:
            if entry is None:
                await self._bucket.create(key, record.SerializeToString(), ttl_s=EXPIRY_S)
            else:
                await self._bucket.update(key, record.SerializeToString(), entry.revision, ttl_s=EXPIRY_S)
        except PayloadTooLarge, StorageFull, Unauthorized:
            if not is_repetition:  # Nothing was written, so the additions may still go to another id.
                machine.moving = []
            raise
        self._finish(record)

    def _finish(self, record: BoardSharedTallies) -> None:
        self._last_write = record.writes.get(self._machine.instance, 0)
        self._last_actor = record.actor
        self._machine.moved(_tallies(record))

    def _has_moving(self, record: BoardSharedTallies) -> bool:
        """Return whether an earlier attempt has added the moving additions. If that is unknown, they are dropped."""
        if (own := record.writes.get(self._machine.instance)) is not None:
            return own > self._last_write or record.actor != self._last_actor
        is_forgotten = len(record.writes) >= WRITERS and min(record.writes.values()) > self._first_write
        if is_forgotten:
            self._ctx.log.error("this node was disconnected for too long, so one gossip round of additions may be lost")
        return is_forgotten


def _tallies(record: BoardSharedTallies) -> list[Tally]:
    return [Tally(each.counter, record.actor, each.plus, each.minus) for each in record.tallies]


def _add(record: BoardSharedTallies, known: list[Tally], additions: list[Tally], instance: str) -> int:
    """Add to a record, and return the number of this write. Raises `OverflowError` if a tally exceeds 64 bits."""
    totals: dict[str, Tally] = {}
    for tally in (*_tallies(record), *known):
        totals[tally.counter] = tally.merge(totals.get(tally.counter, tally))
    for own in additions:
        total = totals.get(own.counter) or Tally(own.counter, record.actor, 0, 0)
        total = totals[own.counter] = Tally(own.counter, record.actor, total.plus + own.plus, total.minus + own.minus)
        if max(total.plus, total.minus) > MAX_WHOLE:
            raise OverflowError(f"the shared tally of the counter {own.counter!r} would exceed 64 bits")
    del record.tallies[:]
    record.tallies.extend(
        BoardTally(counter=each.counter, plus=each.plus, minus=each.minus) for each in totals.values()
    )
    number = record.writes[instance] = max(record.writes.values(), default=0) + 1
    if len(record.writes) > WRITERS:
        del record.writes[min(record.writes, key=record.writes.__getitem__)]
    return number
