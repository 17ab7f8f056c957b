"""Copies the streams of a running realm into a backup file.

**Order.** The snapshots of different streams are not simultaneous. A stream that records that work is done is therefore
copied before the streams that hold the effects of that work. After a restore, work may be repeated, but is not skipped.
The log plays both roles. The positions of its consumers are saved before the buckets, and its events after them. One
late snapshot is used instead of an early snapshot and a tail, because replayed events would lose their storage times
and ids, and because the time for copying a large log would add to the work that is repeated.

**Overwritten keys.** A snapshot ends at the sequence number that the stream had at its start. If a key is overwritten
before the server has read its old value, the snapshot contains neither value. The backup therefore also saves the
messages that were stored meanwhile, until it has the stream's exact contents at one moment.

**Entities.** An entity commits to its bucket and to the log, which are copied at different moments. The two copies fit
together if the bucket has not changed during the backup. Otherwise the backup reports what a restore can repeat. The
same applies to a checkpointed agent and its records.

**Outboxes.** Other streams copy an outbox. They would treat a restored outbox as new, and copy all its events again.
The backup therefore saves only an outbox's settings, and waits until the log has copied the outbox's events.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from datetime import datetime
from typing import Any, BinaryIO

from ..._support._storage_defaults import ENTITY_PREFIX, ONE_KEY_PREFIX
from ...errors import ConfigurationError, NotConnected, StorageFailed, Unauthorized
from ...messaging._durable._realm_streams import realm_streams
from ...messaging._sites._site_placement import outbox_name
from ...messaging._sites._site_streams import content_outbox_name
from ...transports._restore_check import RESTORING, partial_restore
from ...transports.nats._replica_probes import delivery_position
from ...transports.nats._snapshots import READY_S, TRY_S, Json, call, list_streams, private_inbox, request, snapshot
from ...transports.nats._stream_configuration import nanoseconds
from ...transports.nats._transport import NatsTransport
from ._consumer_positions import durable_consumers
from ._damage_check import DamageCheck, Finding
from ._file import BackupOrigin, BackupWriter, DamagedData, SavedMessage

LOG_CONSUMERS = "the consumers of the log"
ORDER = (
    "agentbus_{realm}_seen",  # A claim that an event was handled must not be newer than the event.
    LOG_CONSUMERS,
    "agentbus_{realm}_shard_.+_out",  # Results refer to inputs and to the tokens of leases.
    "KV_{realm}_checkpoints",  # Checkpoints and the journals of turns record which handlers and steps have run.
    "KV_{realm}_" + ENTITY_PREFIX + ".+",  # An entity's handler may write to an application's bucket.
    "KV_{realm}_(?!escrow-).+",
    "KV_{realm}_escrow-.+",  # An application's bucket may record that a payment was made.
    "agentbus_{realm}_dead",  # A retried letter is deleted after its event has returned to the log.
    "agentbus_{realm}_log",  # It has every event that a saved state records as published.
    "agentbus_{realm}_(?!register$).+",  # Inputs, payloads, history and voter sets.
    "agentbus_{realm}_register",  # It has every member of the voter sets, and the most used tokens.
)
ATTEMPTS, PATIENCE_S, PAUSE_S = 5, 180.0, 0.5
"""A failed copy is repeated at least this often and for this long."""
CATCH_UP_S = 20.0
"""Seconds for which the backup looks for a moment at which it has the exact contents of a stream."""
type Progress = Callable[[str, int], AbstractContextManager[Callable[[int], None]]]
"""Takes a stream's name and size, and yields a function that receives the size of each transferred part."""


def is_outbox(realm: str, name: str) -> bool:
    return name in (outbox_name(realm), content_outbox_name(realm))


async def save(
    transport: NatsTransport, realm: str, account: str, file: BinaryIO, progress: Progress, warn: Callable[[str], None]
) -> list[str]:
    """Write a backup, and return the names of its streams. `account` is that of `BackupOrigin`.

    Raises:
        ConfigurationError: The realm has no streams, or its restore is incomplete.
        DamagedData: The file is finished, but may lack messages.
        StorageFailed, NotConnected, Unauthorized.
    """
    origin = BackupOrigin(realm, account, transport.domain, transport.server_version, transport.clustered)
    writer, saved = BackupWriter(file, origin), list[str]()
    log = f"agentbus_{realm}_log"
    check = DamageCheck(transport, realm)
    findings: set[Finding] = set()
    for name in await _streams(transport, realm):  # Check first, so that the snapshots follow each other closely.
        if not is_outbox(realm, name):
            await check.of_leader(name)
    revisions = await _entity_revisions(transport, realm)
    for pattern in ORDER:
        streams = await _streams(transport, realm)  # A handler may have created a stream for its effects.
        if pattern == LOG_CONSUMERS:
            writer.consumers(log, await durable_consumers(transport, log, warn) if log in streams else [])
        for name in (name for name in streams if _rank(realm, name) == pattern):
            config, state = streams[name]["config"], streams[name]["state"]
            with progress(name, state["bytes"]) as advance:
                if is_outbox(realm, name):
                    writer.stream(config, state)
                else:
                    if name != log and state["consumer_count"] and not _overwrites(config):
                        writer.consumers(name, await durable_consumers(transport, name, warn))
                    findings.update(await _save_with_retries(transport, config, writer, check, advance, warn))
            saved.append(name)
    if not saved:
        raise ConfigurationError(f"realm {realm!r} has no stored data at {transport.url}. Check --realm and --url.")
    for entity, _ in sorted(await _entity_revisions(transport, realm) - revisions):
        warn(
            f"Warning: the agent {entity} was running. After a restore, an event that it published during this backup "
            "can be newer than its state, and can be published again. For an exact backup, stop the nodes first."
        )
    for finding in sorted(findings):
        writer.warning(finding.text)
        warn(f"Warning: {finding.text}")
    writer.finish(max(datetime.fromisoformat(each["ts"]).timestamp() for each in await list_streams(transport)))
    if any(finding.incomplete for finding in findings):
        remedy = "Stop or repair a damaged server" if transport.clustered else "Check the server's disk"
        raise DamagedData(
            f"the backup may be incomplete, because a store is damaged or could not be checked. {remedy}, and take "
            "another backup."
        )
    return saved


async def _streams(transport: NatsTransport, realm: str) -> dict[str, Mapping[str, Any]]:
    streams = realm_streams(realm, await list_streams(transport))
    if any(RESTORING in stream["config"].get("metadata", ()) for stream in streams):
        raise partial_restore(realm)
    return {stream["config"]["name"]: stream for stream in streams}


def _overwrites(config: Json) -> bool:
    return config["max_msgs_per_subject"] > 0 and not config.get("sources")


async def _entity_revisions(transport: NatsTransport, realm: str) -> set[tuple[str, int]]:
    """Return the name of each entity and checkpointed agent, with the sequence number of its last commit."""
    found: set[tuple[str, int]] = set()
    for each in await list_streams(transport):
        stream = each["config"]["name"]
        if stream.startswith(prefix := f"KV_{realm}_{ENTITY_PREFIX}"):
            found.add((stream.removeprefix(prefix), each["state"]["last_seq"]))
        elif stream.startswith(f"KV_{realm}_"):
            records = f"$KV.{stream.removeprefix('KV_')}.{ONE_KEY_PREFIX.format(agent='*')}partition.*"
            with suppress(Unauthorized):  # No agent can use a bucket that the realm has removed.
                for subject in await transport.subjects(stream, records):
                    if record := await transport.last(stream, subject):
                        found.add((subject.split(".")[2], record.sequence))
    return found


def _rank(realm: str, name: str) -> str:
    return next(pattern for pattern in ORDER if re.fullmatch(pattern.format(realm=realm), name))


async def _save_with_retries(
    transport: NatsTransport,
    config: Json,
    writer: BackupWriter,
    check: DamageCheck,
    advance: Callable[[int], None],
    warn: Callable[[str], None],
) -> list[Finding]:
    """Save a stream, and return what is wrong with the replica from which it was saved."""
    name, overwrites = config["name"], _overwrites(config)
    consumers = not overwrites and not transport.clustered  # See `_consumer_positions`.
    deadline = asyncio.get_running_loop().time() + PATIENCE_S
    attempt = 0
    while True:
        attempt += 1
        try:
            with writer.all_or_nothing():
                findings = await check.of_leader(name)
                if config.get("sources"):
                    await _until_outbox_copied(transport, name)
                async with snapshot(transport, name, consumers=consumers) as (current, state, chunks):
                    writer.stream(current, state)
                    async for chunk in chunks:
                        writer.chunk(chunk)
                        advance(len(chunk))
                if overwrites and not await _save_changes(transport, name, state["last_seq"], writer):
                    warn(f"keys of {name} were overwritten continuously, so their values are from different moments")
                return findings + await check.of_leader(name)  # The leader may have changed.
        except (StorageFailed, NotConnected) as error:
            if attempt >= ATTEMPTS and asyncio.get_running_loop().time() >= deadline:
                raise
            warn(f"copying {name} again: {error}")
            await asyncio.sleep(PAUSE_S * min(attempt - 1, ATTEMPTS))
            await call(transport, f"STREAM.INFO.{name}")  # This waits for a connection and for a leader.


async def _until_outbox_copied(transport: NatsTransport, name: str) -> None:
    deadline = asyncio.get_running_loop().time() + READY_S
    while True:
        sources: list[Json] = (await call(transport, f"STREAM.INFO.{name}")).get("sources") or []
        if not any(each.get("lag") or each["active"] < 0 for each in sources if not each.get("external")):
            return
        if asyncio.get_running_loop().time() >= deadline:
            raise StorageFailed(f"stream {name!r} does not keep up with its outbox")
        await asyncio.sleep(0.05)


async def _last_sequence(transport: NatsTransport, name: str) -> int:
    return (await call(transport, f"STREAM.INFO.{name}"))["state"]["last_seq"]


async def _save_changes(transport: NatsTransport, name: str, last: int, writer: BackupWriter) -> bool:
    """Save the messages after the sequence number `last`, and return whether the result is exact.

    Each round asks for the stream's end, and reads up to it. A message that an earlier round has missed was overwritten
    before that end. The result is therefore exact after a round that misses nothing and does not end inside a batch.
    """
    end = await _last_sequence(transport, name)
    if end <= last:
        return True
    time, consumer, deliveries = asyncio.get_running_loop().time, secrets.token_hex(8), 0
    with private_inbox(transport) as (inbox, receive):
        await _create_consumer(transport, name, consumer, inbox, last + 1)
        deadline, exact = 0.0, False
        while not exact and end > last and not 0 < deadline < time():
            exact, in_batch = True, False
            while last < end:
                subject, body, reply, headers = await receive()
                if subject == inbox:  # A heartbeat, or a request of the flow control.
                    if answer := reply or headers.get("Nats-Consumer-Stalled"):
                        transport.send(answer, b"")
                    elif headers.get("Nats-Last-Consumer") != str(deliveries):
                        raise StorageFailed(f"the changes of stream {name!r} were interrupted")
                    elif int(headers["Nats-Last-Stream"]) >= end:  # The remaining messages were removed.
                        last, exact = end, False
                    continue
                sequence, number, time_s = delivery_position(reply)
                if number != (deliveries := deliveries + 1):
                    raise StorageFailed(f"a change of stream {name!r} was lost")
                writer.change(SavedMessage(sequence, time_s, subject, dict(headers), body))
                exact, last = exact and sequence == last + 1, sequence
                in_batch = "Nats-Batch-Id" in headers and "Nats-Batch-Commit" not in headers
            exact, deadline = exact and not in_batch, deadline or time() + CATCH_UP_S
            end = await _last_sequence(transport, name)
    with suppress(StorageFailed, Unauthorized):  # The server also deletes an unused consumer by itself.
        await request(transport, f"$JS.API.CONSUMER.DELETE.{name}.{consumer}", b"", timeout_s=1.0)
    return exact or end <= last


async def _create_consumer(transport: NatsTransport, name: str, consumer: str, inbox: str, start: int) -> None:
    config = {
        "name": consumer,
        "deliver_subject": inbox,
        "deliver_policy": "by_start_sequence",
        "opt_start_seq": start,
        "ack_policy": "none",
        "flow_control": True,
        "idle_heartbeat": nanoseconds(0.5),
        "inactive_threshold": nanoseconds(10),
        "mem_storage": True,
        "num_replicas": 1,
    }
    try:
        # The cluster may choose a server that has just died. Only a consumer with a new name is placed again.
        wanted = {"stream_name": name, "config": config}
        await request(transport, f"$JS.API.CONSUMER.CREATE.{name}.{consumer}", wanted, timeout_s=TRY_S)
    except Unauthorized:  # The register has no consumers. It changes rarely, so the next snapshot will be exact.
        raise StorageFailed(f"stream {name!r} changed during its snapshot") from None
