"""Saves the changes of buckets after their snapshots, up to one moment. `_cut` chooses that moment.

A consumer's acknowledgements cannot be watched, so its position is read shortly before that moment. A few finished
events are then delivered again after a restore, and need their records of calls. The backup therefore leaves out the
messages that remove such records. If it has missed a record, which may have been removed, it reads the positions again.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import ExitStack, suppress
from datetime import datetime
from functools import partial
from math import inf
from typing import NamedTuple

from ...errors import StorageFailed, Unauthorized
from ...transports.nats._replica_probes import delivery_position, server_of
from ...transports.nats._snapshots import TRY_S, Receive, call, private_inbox, request
from ...transports.nats._stream_configuration import nanoseconds
from ...transports.nats._transport import NatsTransport
from ._cut import ServerClock, StreamCut, advance
from ._file import BackupWriter, SavedMessage

CATCH_UP_S = 20.0
"""Seconds for which the backup looks for a moment at which it has the exact contents of the streams."""


class SavedChanges(NamedTuple):
    """The last saved sequence number of each stream, and whether the streams are saved as they were at one moment."""

    positions: dict[str, int]
    is_exact: bool


class _Poll(NamedTuple):
    end: int
    leader: str
    server_s: float
    sent_s: float
    received_s: float


async def save_changes(
    transport: NatsTransport,
    saved: Mapping[str, int],
    writer: BackupWriter,
    *,
    unsaved: Collection[str] = (),
    records: str = "",
    save_positions: Callable[[], Awaitable[None]] | None = None,
) -> SavedChanges:
    """Save the messages after the sequence number in `saved` of each stream. Raises `StorageFailed`, `NotConnected`.

    Args:
        unsaved: The streams that only need a position at the common moment, because their snapshots will follow.
        records: The stream with the records of calls.
        save_positions: Saves the positions of the consumers.
    """

    def include(name: str, change: SavedMessage) -> None:
        if name not in unsaved and (name != records or change.body):
            writer.change(name, change)

    now = asyncio.get_running_loop().time
    if save_positions is not None:
        await save_positions()
    polls = await _poll_all(transport, saved)
    clocks = {poll.leader: ServerClock(poll.leader) for poll in polls.values()}
    cuts = {name: StreamCut(saved[name], clocks[polls[name].leader], partial(include, name)) for name in saved}
    deadline_s = inf
    with ExitStack() as inboxes:
        readers = [
            _ChangeReader(transport, name, cut, *inboxes.enter_context(private_inbox(transport)), name not in unsaved)
            for name, cut in cuts.items()
        ]
        while True:
            for name, poll in polls.items():
                if poll.leader != cuts[name].clock.server:
                    raise StorageFailed(f"the leader of stream {name!r} has changed")
                if len(cuts) > 1:
                    cuts[name].clock.observe(poll.server_s, poll.sent_s, poll.received_s)
                cuts[name].polled(poll.end, poll.server_s)
            for reader in readers:
                await reader.read_to_end()
            is_exact = advance([*cuts.values()])
            if is_exact or now() >= deadline_s:
                break
            deadline_s = min(deadline_s, now() + CATCH_UP_S)  # The first round reads the backlog, and has no limit.
            if save_positions is not None and records in cuts and cuts[records].awaits_poll:
                await save_positions()
                for cut in cuts.values():
                    cut.restart()
            polls = await _poll_all(transport, saved)
    for reader in readers:
        await reader.close()
    return SavedChanges({name: cut.position for name, cut in cuts.items()}, is_exact)


async def _poll_all(transport: NatsTransport, streams: Mapping[str, int]) -> dict[str, _Poll]:
    polls: dict[str, _Poll] = {}
    outcomes = await asyncio.gather(*(_poll(transport, name) for name in streams), return_exceptions=True)
    for name, outcome in zip(streams, outcomes, strict=True):
        if isinstance(outcome, BaseException):
            raise outcome
        polls[name] = outcome
    return polls


async def _poll(transport: NatsTransport, name: str) -> _Poll:
    now = asyncio.get_running_loop().time
    sent_s = now()
    info = await call(transport, f"STREAM.INFO.{name}")
    if transport.clustered and not server_of(info):
        raise StorageFailed(f"stream {name!r} has no leader")
    server_s = datetime.fromisoformat(info["ts"]).timestamp()
    return _Poll(info["state"]["last_seq"], server_of(info), server_s, sent_s, now())


class _ChangeReader:
    """Passes the messages of a stream to its cut. It creates its consumer only if the stream has changed."""

    def __init__(
        self, transport: NatsTransport, stream: str, cut: StreamCut, inbox: str, receive: Receive, with_bodies: bool
    ) -> None:
        self._transport = transport
        self._stream = stream
        self._cut = cut
        self._inbox = inbox
        self._receive = receive
        self._with_bodies = with_bodies
        self._consumer = ""
        self._deliveries = 0

    async def read_to_end(self) -> None:
        cut = self._cut
        while cut.last_read < cut.end:
            if not self._consumer:
                await self._create_consumer()
            subject, body, reply, headers = await self._receive()
            if subject != self._inbox:
                sequence, number, time_s = delivery_position(reply)
                self._deliveries += 1
                if number != self._deliveries:
                    raise StorageFailed(f"a change of stream {self._stream!r} was lost")
                cut.read(SavedMessage(sequence, time_s, subject, dict(headers), body))
            elif answer := reply or headers.get("Nats-Consumer-Stalled"):  # a request of the flow control
                self._transport.send(answer, b"")
            elif headers.get("Nats-Last-Consumer") != str(self._deliveries):  # a heartbeat
                raise StorageFailed(f"the changes of stream {self._stream!r} were interrupted")
            elif int(headers["Nats-Last-Stream"]) >= cut.end:
                cut.rest_was_removed()

    async def _create_consumer(self) -> None:
        self._consumer = secrets.token_hex(8)
        config = {
            "name": self._consumer,
            "deliver_subject": self._inbox,
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": self._cut.last_read + 1,
            "ack_policy": "none",
            "headers_only": not self._with_bodies,
            "flow_control": True,
            "idle_heartbeat": nanoseconds(0.5),
            "inactive_threshold": nanoseconds(10),
            "mem_storage": True,
            "num_replicas": 1,
        }
        subject = f"$JS.API.CONSUMER.CREATE.{self._stream}.{self._consumer}"
        try:
            # The cluster may choose a server that has just died. Only a consumer with a new name is placed again.
            await request(self._transport, subject, {"stream_name": self._stream, "config": config}, timeout_s=TRY_S)
        except Unauthorized:  # The register has no consumers. It changes rarely, so the next snapshot will be exact.
            raise StorageFailed(f"stream {self._stream!r} changed during its snapshot") from None

    async def close(self) -> None:
        if self._consumer:
            subject = f"$JS.API.CONSUMER.DELETE.{self._stream}.{self._consumer}"
            with suppress(StorageFailed, Unauthorized):  # The server also deletes an unused consumer by itself.
                await request(self._transport, subject, b"", timeout_s=1.0)
