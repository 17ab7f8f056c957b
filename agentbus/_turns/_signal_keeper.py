"""Wakes a turn when a signal arrives, and keeps the signal in the log for as long as the turn may need it.

Each method with ``signals=`` has one more durable behavior, whose consumer delivers the signals of all its turns. The
log keeps an event until that consumer has acknowledged it. So the first delivery wakes the turn, and returns the event
to the log. Later deliveries read the journal, until the signal was received or the turn has ended.

The pause between two deliveries equals the signal's age. Most signals are therefore acknowledged after a second, and a
signal that waits for days costs one check an hour. A turn that waits for a signal costs nothing here.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import Any

from ..agents._behavior_collection import add
from ..agents._behavior_specs import SIGNALS_OF, OnSpec
from ..agents._handler_context import Context, bus_of
from ..errors import CheckpointInvalid
from ..messaging._encoding._serialization import full_name
from ..runtime._durable._durable_worker import DurableWorker
from ..storage.turns._model import SILENT_S
from ..transports._interface import Job, StoredMessage, storage_time_s
from ._failed_turns import read_failed
from ._failure_rules import is_deliberate
from ._journal_store import JournalStore
from ._parked_turns import REDELIVERY_S, wake_turn
from ._signal_codec import TurnSignal
from ._signal_mailbox import StoredSignal, has_received, is_receiving, mailbox_start, open_signal, parse_subject
from ._signal_targets import accepted_turn, find_target, is_well_formed

CONCURRENCY = 32
FIRST_CHECK_S = 1.0


def signal_behavior(method: str) -> Callable[..., Any]:
    """Build the behavior for the signals of a durable method. It gets only the events that `SignalKeeper` releases."""

    async def release(_agent: object, _signal: TurnSignal, _ctx: Context) -> None:
        """Return, so that the event is acknowledged."""

    release.__name__ = SIGNALS_OF + method
    spec = OnSpec(
        name=release.__name__,
        type=TurnSignal,
        concurrency=CONCURRENCY,
        mailbox=CONCURRENCY,
        overflow="block",
        topic=f"{{agent}}.{method}.*.*",
        durable=f"signals-{{agent}}-{method}",
        ack_wait_s=SILENT_S,
    )
    add(release, spec)
    return release


class SignalKeeper:
    """The `Parking` of a behavior that `signal_behavior` has built."""

    def __init__(self, worker: DurableWorker) -> None:
        self._ctx = Context(worker.host)
        self._bus = bus_of(self._ctx)
        self._port = worker.host.port
        method = worker.spec.name.removeprefix(SIGNALS_OF)
        self._request_type = next(full_name(spec.type) for spec in worker.host.behaviors.rpc if spec.name == method)

    def counts(self) -> tuple[int, int]:
        """See `Parking.counts`. All unfinished signals wait on purpose."""
        return sys.maxsize, sys.maxsize

    def name_turn(self, message: Any, event_id: str) -> None:
        """See `Parking.name_turn`. A signal starts no turn."""

    async def admit(self, job: Job, message: Any, reset_attempts: Callable[[], Awaitable[None]]) -> bool:
        """See `Parking.admit`."""
        stored = StoredMessage(
            subject=job.subject, body=job.body, headers=job.headers, sequence=job.sequence, time_s=storage_time_s(job)
        )
        mailbox, _ = parse_subject(self._bus, job.subject)
        if not is_well_formed(mailbox):
            return True
        if job.attempt == 1:
            if turn := await accepted_turn(self._bus, mailbox, self._request_type):
                await wake_turn(self._ctx, turn)
        elif (signal := open_signal(self._bus, stored)) is None or not await self._check(signal):
            await reset_attempts()
            return True
        job.retry(min(max(FIRST_CHECK_S, self._ctx.clock() - stored.time_s), REDELIVERY_S))
        return False

    async def _check(self, signal: StoredSignal) -> bool:
        """Return whether a signal is still needed. Also repeat its wake-up, which a crash may have prevented."""
        try:
            target = await find_target(self._port, signal.mailbox, self._request_type)
        except CheckpointInvalid:  # The turn reports the damage, and fails.
            return False
        if target is None:
            return False
        journal = target.journal
        start = mailbox_start(journal)
        if has_received(journal, signal.key) or (start and not start.precedes(signal.sequence, signal.stored_s)):
            return False
        if (end := journal.ended) is not None:
            if end.failure is None:
                return False
            bucket = await self._bus.shared(JournalStore).bucket()
            return not is_deliberate(end, end.failure) or bool(await read_failed(bucket, self._ctx.me, target.turn))
        if is_receiving(journal, signal.type):
            await wake_turn(self._ctx, target.turn)
        return True
