"""Publishes durable events to a singleton through a series of faults, and checks that each event is counted once."""

from __future__ import annotations

import asyncio
import itertools
import random
import signal
from collections.abc import Set
from contextlib import suppress
from pathlib import Path

from .agents import Books
from .figure import Figure
from .fleet import Fleet, RunFailed, fleet
from .tills import Publisher, books_when, start_tills, stored_fares


async def _kill(tills: Fleet, holder: Books) -> None:
    tills.members[holder.node].kill()
    await tills.reap(holder.node)
    await books_when(tills.caller, lambda books: books.token > holder.token)
    await start_tills(tills)


async def _upgrade(tills: Fleet, holder: Books) -> None:
    """Replace both processes, the holder first. Each new process starts before an old process stops."""
    for name in (holder.node, *(tills.members.keys() - {holder.node})):
        await start_tills(tills, 3)
        tills.members[name].terminate()
        await tills.reap(name)


async def _restart_broker(tills: Fleet, holder: Books) -> None:
    tills.server.kill(0)
    await asyncio.sleep(random.uniform(0.5, 2.0))
    await tills.server.restart(0)


async def _freeze(tills: Fleet, holder: Books) -> None:
    tills.members[holder.node].send_signal(signal.SIGSTOP)
    await books_when(tills.caller, lambda books: books.token > holder.token)
    tills.members[holder.node].send_signal(signal.SIGCONT)


FAULTS = ((_kill, 6.0), (_restart_broker, 7.0), (_upgrade, 7.0), (_freeze, 19.0))
"""Each fault, and the seconds over which its share of the events is spread, so that events arrive until its end."""


def audit(counts: bytes, acknowledged: Set[int], unknown: Set[int], stored: int) -> list[Figure]:
    """Compare a till's counts with the attributes of its `Publisher`, and with the number of stored fares.

    An attempt with an unknown outcome may or may not be counted, but the total must match the stream.
    """
    counted = {number for number, count in enumerate(counts) if count}
    return [
        Figure("events that the broker acknowledged", len(acknowledged)),
        Figure("further attempts with an unknown outcome", len(unknown)),
        Figure("events that the till counted", sum(counts), at_least=stored, at_most=stored),
        Figure("acknowledged events that were lost", len(acknowledged - counted), at_most=0),
        Figure("events that were counted more than once", sum(count > 1 for count in counts), at_most=0),
        Figure("counted events that were never published", len(counted.difference(acknowledged, unknown)), at_most=0),
    ]


async def exact(folder: Path, *, identities: bool, events: int, faults: int) -> list[Figure]:
    """Cause the faults in turn. A new process reports the final counts, so they come from the stored state."""
    async with fleet(folder, identities=identities) as tills:
        await start_tills(tills)
        publisher = Publisher(tills.caller)
        for index, (fault, span_s) in zip(range(faults), itertools.cycle(FAULTS)):
            share = (events - 1 - len(publisher.acknowledged)) // (faults - index)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(publisher.publish(share, span_s))
                await asyncio.sleep(random.uniform(0.5, 2.0))
                await fault(tills, await books_when(tills.caller))
        await publisher.publish(1)  # No earlier attempt can be stored after this fare.
        stored = await stored_fares(tills.caller)
        with suppress(RunFailed):  # The audit reports the missing events.
            await books_when(tills.caller, lambda books: sum(books.counts) >= stored)
        await _upgrade(tills, await books_when(tills.caller))
        counts = (await books_when(tills.caller)).counts
    return [Figure("faults", faults), *audit(counts, publisher.acknowledged, publisher.unknown, stored)]
