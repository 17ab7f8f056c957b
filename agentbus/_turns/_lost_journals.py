"""Keeps an accepted turn from being mistaken for a turn whose journal was removed after its end.

A turn's event without a journal is skipped, because the log keeps finished events, and delivers them to a new consumer.
An unfinished turn can lack its journal in two ways. In a backup of agentbus 0.5.0, the journals are older than the
events. Also, `JournalSweeper` removes an unclaimed journal once the log has no event that old, although the turn's
event may have become a dead letter.
"""

from __future__ import annotations

from contextlib import suppress

from ..agents._handler_context import Context, bus_of
from ..errors import AgentBusError, Conflict
from ..messaging._bus import Bus
from ..messaging._durable._durable_streams import log_spec
from ..messaging._durable._restore_marks import restore_marks
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed, stream_of
from ..storage.turns._model import withdrawn
from ..transports._domains import DomainTransport
from ..transports._interface import StreamLimits
from ._codec import TurnAsked, TurnRecord
from ._journal_store import ENDED_S, JournalStore
from ._journal_values import number_of
from ._journal_writer import TurnJournal


async def recreate_journal(ctx: Context, asked: TurnAsked, journal: TurnJournal) -> bool:
    """Start a missing journal again if its turn is unfinished, and return whether it is."""
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    assert inbound is not None
    if not getattr(inbound.job, "is_retried_letter", False) and not await _is_from_end_of_backup(ctx):
        return False
    bus = bus_of(ctx)
    receipt = asked.receipt
    if receipt.place:  # It comes first here, because only a missing journal causes another attempt.
        with suppress(Conflict):
            await (await bus.shared(JournalStore).bucket()).create(receipt.place, receipt.SerializeToString())
    await journal.begin(bus.users.scope(inbound, 0).owner, receipt.place)
    return True


async def _is_from_end_of_backup(ctx: Context) -> bool:
    """Return whether the event was restored, and was too young in the backup for its journal to have been removed."""
    delivery = ctx.delivery
    assert delivery is not None
    if not isinstance(transport := ctx.transport, DomainTransport):
        return False
    log = await transport.stream_layout(log_spec(ctx.realm, StreamLimits()).name)
    return any(
        delivery.sequence <= end and abs(delivery.stored_s - backup_s) < ENDED_S
        for end, backup_s in (restore_marks(log.metadata) if log else ())
    )


async def renew_unclaimed(bus: Bus, bucket: Bucket, key: str) -> None:
    """Rewrite an old journal that nobody has claimed, before a repeated request publishes its event.

    Raises:
        StorageFailed: The journal has just been removed.
    """
    last = await stream_of(bucket).newest(f"{key}.*")
    if last is not None and not last.entry.deleted:
        if number_of(last.entry) or bus.clock_us() / 1e6 - last.time_s < ENDED_S:
            return
        with suppress(Conflict):
            await bucket.update(last.entry.key, last.entry.value, last.entry.revision)
    if await get_confirmed(bucket, f"{key}.0") is None:
        raise withdrawn()


async def mark_refused(bucket: Bucket, key: str, *, is_refused: bool) -> None:
    """Try to record whether a turn's event was refused, so that the turn is not listed as queued.

    The journal must stay, because a concurrent repetition of the request may still be accepted.
    """
    with suppress(AgentBusError):
        if (first := await bucket.get(f"{key}.0")) is not None:
            record = TurnRecord.FromString(first.value)
            if record.refused != is_refused:
                record.refused = is_refused
                await bucket.update(first.key, record.SerializeToString(), first.revision)
