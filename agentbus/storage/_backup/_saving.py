"""Copies the streams of a running realm into a backup file.

**Order.** The snapshots of different streams are not simultaneous. A stream that records that work is done is therefore
copied before the streams that hold the effects of that work. After a restore, work may be repeated, but is not skipped.
The log plays both roles. The positions of its consumers are saved before the buckets, and its events after them. One
late snapshot is used instead of an early snapshot and a tail, because replayed events would lose their storage times
and ids, and because the time for copying a large log would add to the work that is repeated.

**Overwritten keys.** A snapshot ends at the sequence number that the stream had at its start. If a key is overwritten
before the server has read its old value, the snapshot contains neither value. The backup therefore also saves the
messages that were stored meanwhile, until it has the stream's exact contents at one moment.

**States.** Entities, checkpointed agents and turns record that their requests to each other are done, so no order suits
their buckets. The backup follows the changes of all those buckets together, up to one moment (see `_cut`).

**Entities.** An entity commits to its bucket and to the log, which are copied at different moments. The two copies fit
together if the bucket has not changed during the backup. Otherwise the backup reports what a restore can repeat. The
same applies to a checkpointed agent and its records.

**Outboxes.** Other streams copy an outbox. They would treat a restored outbox as new, and copy all its events again.
The backup therefore saves only an outbox's settings, and waits until the log has copied the outbox's events.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AbstractContextManager, suppress
from datetime import datetime
from functools import partial
from typing import Any, BinaryIO, NamedTuple

from ..._support._storage_defaults import ENTITY_PREFIX, ONE_KEY_PREFIX
from ...errors import ConfigurationError, NotConnected, StorageFailed, Unauthorized
from ...messaging._durable._realm_streams import realm_streams
from ...messaging._sites._site_placement import outbox_name
from ...messaging._sites._site_streams import content_outbox_name
from ...transports._restore_check import RESTORING, partial_restore
from ...transports.nats._snapshots import READY_S, Json, call, list_streams, snapshot
from ...transports.nats._transport import NatsTransport
from ._changes import save_changes
from ._consumer_positions import durable_consumers
from ._damage_check import DamageCheck, Finding
from ._file import BackupOrigin, BackupWriter, DamagedData
from ._trimming_pause import removed_messages, trimming_paused

LOG_CONSUMERS = "the consumers of the log"
STATES = "KV_{realm}_(checkpoints|" + ENTITY_PREFIX + ".+)"
"""The buckets with the states of agents. An application's bucket with a checkpointed agent is saved with them."""
ORDER = (
    "agentbus_{realm}_seen",  # A claim that an event was handled must not be newer than the event.
    LOG_CONSUMERS,
    "agentbus_{realm}_shard_.+_out",  # Results refer to inputs and to the tokens of leases.
    STATES,  # They record which handlers and steps have run, and those may write to an application's bucket.
    "KV_{realm}_(?!escrow-).+",
    "KV_{realm}_escrow-.+",  # An application's bucket may record that a payment was made.
    "agentbus_{realm}_dead",  # A retried letter is deleted after its event has returned to the log.
    "agentbus_{realm}_log",  # It has every event that a saved state records as published.
    "agentbus_{realm}_(?!register$).+",  # Inputs, payloads, history and voter sets.
    "agentbus_{realm}_register",  # It has every member of the voter sets, and the most used tokens.
)
ATTEMPTS, PATIENCE_S, PAUSE_S = 5, 180.0, 0.5
"""A failed copy is repeated at least this often and for this long."""
NO_COMMON_MOMENT = (
    "the backup may lack the effects of requests between agents, because their buckets changed too fast to be saved at "
    "one moment. Take another backup on a computer near the servers, or when the load is lower."
)
NEW_AGENT = (
    "the backup may lack the effects of the requests of the agent {}, because that agent began to use its bucket after "
    "the states of the other agents were saved. Take another backup."
)
TRIMMED = (
    "the backup may lack events, because the log ran out of room and removed finished events while it was being saved. "
    "Take another backup on a computer near the servers or when the load is lower, or enlarge the log."
)
type Progress = Callable[[str, int], AbstractContextManager[Callable[[int], None]]]
"""Takes a stream's name and size, and yields a function that receives the size of each transferred part."""


class _Commit(NamedTuple):
    agent: str
    stream: str
    sequence: int


def is_outbox(realm: str, name: str) -> bool:
    return name in (outbox_name(realm), content_outbox_name(realm))


async def save(
    transport: NatsTransport, realm: str, account: str, file: BinaryIO, progress: Progress, warn: Callable[[str], None]
) -> list[str]:
    """Write a backup, and return the names of its streams. `account` is that of `BackupOrigin`.

    Raises:
        ConfigurationError: The realm has no streams, or its restore is incomplete.
        DamagedData: The file is finished, but may lack messages or the effects of requests.
        StorageFailed, NotConnected, Unauthorized.
    """
    origin = BackupOrigin(realm, account, transport.domain, transport.server_version, transport.clustered)
    async with trimming_paused(transport, realm):
        return await _Backup(transport, realm, BackupWriter(file, origin), progress, warn).run()


class _Backup:
    def __init__(
        self,
        transport: NatsTransport,
        realm: str,
        writer: BackupWriter,
        progress: Progress,
        warn: Callable[[str], None],
    ) -> None:
        self._transport = transport
        self._realm = realm
        self._writer = writer
        self._progress = progress
        self._warn = warn
        self._check = DamageCheck(transport, realm)
        self._findings: set[Finding] = set()
        self._saved: list[str] = []
        self._states: dict[str, int] = {}  # the last saved sequence number of each bucket with states
        self._has_common_moment = True

    async def run(self) -> list[str]:
        transport, realm, log = self._transport, self._realm, f"agentbus_{self._realm}_log"
        for name in await _streams(transport, realm):  # Check first, so that the snapshots follow each other closely.
            if not is_outbox(realm, name):
                await self._check.of_leader(name)
        commits = await _last_commits(transport, realm)
        removed = await removed_messages(transport, realm)
        for pattern in ORDER:
            if pattern == STATES:
                await self._save_states()
                continue
            streams = await _streams(transport, realm)  # A handler may have created a stream for its effects.
            if pattern == LOG_CONSUMERS:
                consumers = await durable_consumers(transport, log, self._warn) if log in streams else []
                self._writer.consumers(log, consumers)
            for name, stream in streams.items():
                if _rank(realm, name) == pattern and name not in self._states:
                    await self._save_stream(stream)
        if not self._saved:
            raise ConfigurationError(f"realm {realm!r} has no stored data at {transport.url}. Check --realm and --url.")
        was_trimmed = await removed_messages(transport, realm) > removed
        await self._finish(await _last_commits(transport, realm) - commits, was_trimmed=was_trimmed)
        return self._saved

    async def _save_states(self) -> None:
        """Save all buckets with the states of agents, as they were at one moment."""
        transport, realm = self._transport, self._realm
        while True:  # A saved state may depend on an agent whose bucket is new.
            used = {commit.stream for commit in await _last_commits(transport, realm)}
            streams = await _streams(transport, realm)
            wanted = [name for name in streams if _rank(realm, name) == STATES or name in used]
            if not (unsaved := [name for name in wanted if name not in self._states]):
                return
            for name in unsaved:
                self._states[name] = await self._save_stream(streams[name], with_changes=False)
            copy = partial(save_changes, transport, self._states, self._writer)
            changes = await _repeat(transport, self._states, copy, self._writer, self._warn)
            self._states = changes.positions
            self._has_common_moment = changes.is_exact
            self._writer.states_saved(await _server_time(transport))

    async def _save_stream(self, stream: Mapping[str, Any], *, with_changes: bool = True) -> int:
        """Save a stream, and return the last sequence number of its snapshot."""
        transport, writer = self._transport, self._writer
        config, state, name = stream["config"], stream["state"], stream["config"]["name"]
        self._saved.append(name)
        with self._progress(name, state["bytes"]) as advance:
            if is_outbox(self._realm, name):
                writer.stream(config, state)
                return 0
            if name != f"agentbus_{self._realm}_log" and state["consumer_count"] and not _overwrites(config):
                writer.consumers(name, await durable_consumers(transport, name, self._warn))
            end, findings = await _save_with_retries(
                transport, config, writer, self._check, advance, self._warn, with_changes
            )
        self._findings.update(findings)
        return end

    async def _finish(self, new_commits: set[_Commit], *, was_trimmed: bool) -> None:
        """Report the findings, and end the file. Raises `DamagedData`."""
        for agent in sorted({commit.agent for commit in new_commits}):
            self._warn(
                f"Warning: the agent {agent} was running. After a restore, an event that it published during this "
                "backup can be newer than its state, and can be published again. For an exact backup, stop the nodes "
                "first."
            )
        doubts = [] if self._has_common_moment else [NO_COMMON_MOMENT]
        if was_trimmed:
            doubts.append(TRIMMED)
        saved_later = {*self._saved} - self._states.keys()
        doubts += sorted({NEW_AGENT.format(each.agent) for each in new_commits if each.stream in saved_later})
        for text in (*(finding.text for finding in sorted(self._findings)), *doubts):
            self._writer.warning(text)
            self._warn(f"Warning: {text}")
        self._writer.finish(await _server_time(self._transport))
        if any(finding.incomplete for finding in self._findings):
            remedy = "Stop or repair a damaged server" if self._transport.clustered else "Check the server's disk"
            raise DamagedData(
                f"the backup may be incomplete, because a store is damaged or could not be checked. {remedy}, and take "
                "another backup."
            )
        if doubts:
            raise DamagedData(doubts[0])


async def _server_time(transport: NatsTransport) -> float:
    return max(datetime.fromisoformat(each["ts"]).timestamp() for each in await list_streams(transport))


async def _streams(transport: NatsTransport, realm: str) -> dict[str, Mapping[str, Any]]:
    streams = realm_streams(realm, await list_streams(transport))
    if any(RESTORING in stream["config"].get("metadata", ()) for stream in streams):
        raise partial_restore(realm)
    return {stream["config"]["name"]: stream for stream in streams}


def _overwrites(config: Json) -> bool:
    return config["max_msgs_per_subject"] > 0 and not config.get("sources")


async def _last_commits(transport: NatsTransport, realm: str) -> set[_Commit]:
    """Return the last commit of each entity and checkpointed agent."""
    found: set[_Commit] = set()
    for each in await list_streams(transport):
        stream = each["config"]["name"]
        if stream.startswith(prefix := f"KV_{realm}_{ENTITY_PREFIX}"):
            found.add(_Commit(stream.removeprefix(prefix), stream, each["state"]["last_seq"]))
        elif stream.startswith(f"KV_{realm}_"):
            records = f"$KV.{stream.removeprefix('KV_')}.{ONE_KEY_PREFIX.format(agent='*')}partition.*"
            with suppress(Unauthorized):  # No agent can use a bucket that the realm has removed.
                for subject in await transport.subjects(stream, records):
                    if record := await transport.last(stream, subject):
                        found.add(_Commit(subject.split(".")[2], stream, record.sequence))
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
    with_changes: bool,
) -> tuple[int, list[Finding]]:
    """Save a stream. Return its snapshot's last sequence number, and what is wrong with the replica that was saved."""
    name, overwrites = config["name"], _overwrites(config)
    consumers = not overwrites and not transport.clustered  # See `_consumer_positions`.

    async def attempt() -> tuple[int, list[Finding]]:
        findings = await check.of_leader(name)
        if config.get("sources"):
            await _until_outbox_copied(transport, name)
        async with snapshot(transport, name, consumers=consumers) as (current, state, chunks):
            writer.stream(current, state)
            async for chunk in chunks:
                writer.chunk(chunk)
                advance(len(chunk))
        end = state["last_seq"]
        if overwrites and with_changes and not (await save_changes(transport, {name: end}, writer)).is_exact:
            warn(f"keys of {name} were overwritten continuously, so their values are from different moments")
        return end, findings + await check.of_leader(name)  # The leader may have changed.

    return await _repeat(transport, [name], attempt, writer, warn)


async def _repeat[T](
    transport: NatsTransport,
    streams: Collection[str],
    copy: Callable[[], Awaitable[T]],
    writer: BackupWriter,
    warn: Callable[[str], None],
) -> T:
    """Call `copy` until it succeeds, and remove the records of its failed attempts."""
    deadline = asyncio.get_running_loop().time() + PATIENCE_S
    attempt = 0
    while True:
        attempt += 1
        try:
            with writer.all_or_nothing():
                return await copy()
        except (StorageFailed, NotConnected) as error:
            if attempt >= ATTEMPTS and asyncio.get_running_loop().time() >= deadline:
                raise
            warn(f"copying {', '.join(streams)} again: {error}")
            await asyncio.sleep(PAUSE_S * min(attempt - 1, ATTEMPTS))
            for name in streams:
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
