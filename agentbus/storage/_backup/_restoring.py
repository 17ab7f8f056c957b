"""Restore a backup file on empty servers, in steps that can be interrupted at any point.

1. `plan` checks the file against the servers, and changes nothing.
2. `fill` restores each stream under a *staging subject* instead of its own subjects, so nothing else is stored in it.
   The stream's metadata names the backup. When all streams are complete, they get their own subjects. Empty
   placeholders stand in for the streams that nodes check, so that no node starts (see `_restore_check`).
3. `finish` records the offset for new buckets (see `_revisions`), removes the backup's name from the metadata, and
   deletes the remaining placeholders.

A repeated restore deletes only streams that name the same backup and still have nothing but their staging subject. It
keeps the streams that already have their own subjects, because nodes may have written to those.
"""

from __future__ import annotations

import asyncio
import re
import time
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import batched
from math import ceil
from typing import NamedTuple

from ..._support._storage_defaults import REPLICAS, STORAGE_S
from ...errors import ConfigurationError, StorageFailed
from ...messaging._durable._durable_streams import seen_spec
from ...messaging._durable._realm_streams import realm_streams
from ...messaging._durable._restore_marks import with_mark
from ...messaging._sites._site_placement import outbox_name
from ...messaging._sites._site_streams import first_outbox_sequence
from ...transports._format_version import refuse_newer_format
from ...transports._restore_check import RESTORING, sentinels
from ...transports._stream_specs import TTL, own_headers
from ...transports.nats._domain_access import jetstream_of
from ...transports.nats._jetstream import STREAM_MISSING, ApiError
from ...transports.nats._paging import list_entries
from ...transports.nats._protocol_parser import encode_headers, parse_headers
from ...transports.nats._snapshots import Json, call, list_streams, request, until_replicated
from ...transports.nats._stream_configuration import nanoseconds, without_rollups
from ...transports.nats._transport import NatsTransport
from .._revisions import Revisions, records_offsets
from ._consumer_positions import restore_consumers
from ._file import BackupReader, SavedMessage, SavedStream, StreamEnd
from ._restored_limits import age_limits, enlarge, initial_size
from ._saving import Progress, is_outbox
from ._uploading import time_of_a_write, until_flushed, upload

STALLED_S = 6.0
"""Seconds after which a server has given up a restore whose client has gone."""
CLEAN_UP_S = 0.1
"""Seconds in which a server removes its empty folders after a deletion. Creating a stream at that moment can fail."""
GAP = "agentbus-gap"
"""The subject of the messages that use up the sequence numbers of overwritten values."""
AT_ONCE, AT_ONCE_BYTES = 256, 1 << 20
DELETES_AT_ONCE = 16
_NO_MESSAGE = 10037
_ROLLUP = "Nats-Rollup"
_DURATION = re.compile(r"(\d{1,18}(?:\.\d+)?)(h|ms|m|s|$)")
_UNITS_S = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001, "": 1.0}
_LONGEST_TTL_S = 1 << 32


class Plan(NamedTuple):
    """The streams to restore, and the names of the streams that an interrupted restore has left incomplete.

    `aborted` has the streams that a cluster lists as offline, because their upload was interrupted.
    """

    streams: list[SavedStream]
    incomplete: list[str]
    aborted: list[str]


async def plan(transport: NatsTransport, backup: BackupReader) -> Plan:
    """Decide what to restore. Raises `ConfigurationError` if the backup does not fit the servers."""
    origin, names = backup.origin, {stream.name for stream in backup.streams}
    if _release(transport.server_version) < _release(origin.server_version):
        raise ConfigurationError(
            f"nats-server {transport.server_version} cannot restore a backup of nats-server {origin.server_version}. "
            "Upgrade the servers first."
        )
    for stream in backup.streams:
        refuse_newer_format(stream.config, "the backup")
    if transport.domain != origin.domain:
        raise ConfigurationError(
            f"the backup is from the JetStream domain {origin.domain!r}, but the servers use {transport.domain!r}. "
            "Start the servers with the configuration of the same hub or site."
        )
    streams, aborted = await _existing_streams(transport, backup)
    found = [*realm_streams(origin.realm, streams), *(each for each in streams if each["config"]["name"] in names)]
    configs: dict[str, Json] = {each["config"]["name"]: each["config"] for each in found}
    marked = {name for name, config in configs.items() if config.get("metadata", {}).get(RESTORING) == backup.id}
    staged = {name for name in marked if _staging(backup, name) + ">" in configs[name].get("subjects", ())}
    # A node that opens a staged stream adds subjects or sources to it.
    opened = {name for name in staged if len(configs[name]["subjects"]) > 1 or configs[name].get("sources")}
    remaining = [stream for stream in backup.streams if stream.name in staged or stream.name not in configs]
    if (foreign := configs.keys() - marked | opened) and (remaining or not marked):
        raise ConfigurationError(
            f"the servers already hold streams of realm {origin.realm!r}, such as {min(foreign)}. Stop all nodes and "
            "enrollers, and start the servers with empty data folders (`agentbus server FILE --no-enroller`)."
        )
    return Plan(remaining, sorted(staged), aborted)


async def _existing_streams(transport: NatsTransport, backup: BackupReader) -> tuple[list[Json], list[str]]:
    """Return the servers' streams, and the names of aborted uploads. Waits for all other offline streams.

    An offline stream has no readable metadata. It counts as an aborted upload only if it is in the backup, and if
    the realm's other streams show that a restore of this backup was still uploading.
    """
    streams, offline = await list_entries(partial(call, transport, "STREAM.LIST"), "streams")
    configs = [each["config"] for each in realm_streams(backup.origin.realm, streams)]
    was_uploading = bool(configs) and all(
        each.get("metadata", {}).get(RESTORING) == backup.id
        and each.get("subjects") == [_staging(backup, each["name"]) + ">"]
        for each in configs
    )
    if offline and was_uploading and {*offline} <= {stream.name for stream in backup.streams}:
        return streams, offline
    return await list_streams(transport), []


async def fill(transport: NatsTransport, backup: BackupReader, replicas: int | None, progress: Progress) -> list[str]:
    """Restore the streams, and return warnings for the operator. Raises `StorageFailed`, and the errors of `plan`.

    Args:
        replicas: The number of replicas of each stream. By default, a single server has one, a cluster keeps the
            numbers of a cluster's backup, and a cluster gives three replicas to the streams of a single server.
    """
    todo = await plan(transport, backup)
    if todo.incomplete:
        await asyncio.sleep(STALLED_S)  # When the server gives up the old restore, it would delete the new stream.
        todo = await plan(transport, backup)
    for name in todo.aborted:
        await _delete(transport, name)
    placeholders, write_s = await _create_placeholders(transport, backup, todo)
    if replicas is None and not (transport.clustered and backup.origin.clustered):
        replicas = 3 if transport.clustered else 1
    warnings = [f"Warning recorded during the backup: {text}" for text in backup.warnings]
    ages = age_limits(backup, time.time(), warnings.append)
    configs: list[Json] = []
    for stream in todo.streams:
        with progress(stream.name, stream.state["bytes"]) as advance:
            if stream.name in (*todo.incomplete, *placeholders):
                await _delete(transport, stream.name)
                await asyncio.sleep(CLEAN_UP_S)
            limits = {
                "max_age": ages.get(stream.name, stream.config["max_age"]),
                "max_bytes": initial_size(backup, stream),
            }
            adapted = replace(stream, config=stream.config | limits)
            configs.append(await _stage(transport, backup, adapted, replicas, advance, write_s))
    for first in range(0, len(configs), 16):  # Wait only now, because the servers replicate in the background.
        await asyncio.gather(*(_complete(transport, backup, config["name"]) for config in configs[first : first + 16]))
    for stream, config in zip(todo.streams, configs, strict=True):
        if config["max_bytes"] < stream.config["max_bytes"]:
            config["max_bytes"] = await enlarge(transport, stream, warnings.append)
    for config in _sentinels_last(backup, configs):
        await call(transport, f"STREAM.UPDATE.{config['name']}", config)
    return warnings


async def finish(transport: NatsTransport, backup: BackupReader) -> None:
    """Mark the restore as complete, so that it is refused if it is run again."""
    await _record_realm_offset(transport, backup)
    for config in _sentinels_last(backup, [stream["config"] for stream in await list_streams(transport)]):
        if config.get("metadata", {}).pop(RESTORING, None) == backup.id:
            if config.get("subjects") == [_staging(backup, config["name"]) + ">"]:
                await _delete(transport, config["name"])
            else:
                await call(transport, f"STREAM.UPDATE.{config['name']}", config)


async def _record_realm_offset(transport: NatsTransport, backup: BackupReader) -> None:
    """Record the offset for new buckets in the stream of seen events, which is created if the backup lacks it."""
    seen = seen_spec(backup.origin.realm, REPLICAS)
    if all(stream.name != seen.name for stream in backup.streams):
        placeholder = await transport.stream_layout(seen.name, timeout_s=STORAGE_S)
        if placeholder is not None and RESTORING in placeholder.metadata:
            await _delete(transport, seen.name)  # The other sentinel still keeps nodes away.
            await asyncio.sleep(CLEAN_UP_S)
        await transport.ensure_stream(seen)

    def with_offset(config: Json) -> Json:
        metadata = config.get("metadata", {})
        earlier = Revisions.from_metadata(seen.name, metadata)
        return config | {"metadata": metadata | earlier.metadata_for_new_buckets(max(time.time(), backup.ended_s))}

    await jetstream_of(transport).change(seen.name, with_offset, STORAGE_S)


async def _create_placeholders(transport: NatsTransport, backup: BackupReader, todo: Plan) -> tuple[list[str], float]:
    """Replace the missing and incomplete sentinels. Returns their names, and the time of a write to one of them."""
    if not todo.streams:
        return [], 0.0
    existing = {stream["config"]["name"] for stream in await list_streams(transport)}
    names = [name for name in sentinels(backup.origin.realm) if name not in existing or name in todo.incomplete]
    for name in sorted(names, key=existing.__contains__):  # Never delete the only sentinel.
        if name in existing:
            await _delete(transport, name)
        settings = {
            "subjects": [_staging(backup, name) + ">"],
            "max_bytes": 1 << 16,
            "metadata": {RESTORING: backup.id},
        }
        await call(transport, f"STREAM.CREATE.{name}", {"name": name, **settings})
    return names, await time_of_a_write(transport, _staging(backup, names[0]) + "probe") if names else 0.0


async def _delete(transport: NatsTransport, name: str) -> None:
    try:
        await call(transport, f"STREAM.DELETE.{name}")
    except ApiError as error:
        if error.number != STREAM_MISSING:  # The reply to an earlier attempt may have been lost.
            raise


async def _complete(transport: NatsTransport, backup: BackupReader, name: str) -> None:
    """Wait until every replica has stored a stream, and then set the positions of its consumers."""
    await until_replicated(transport, name)
    await until_flushed(transport, name)
    if name in backup.consumers:
        await restore_consumers(transport, name, backup.consumers[name])


def _sentinels_last(backup: BackupReader, configs: list[Json]) -> list[Json]:
    return sorted(configs, key=lambda config: config["name"] in sentinels(backup.origin.realm))


def _release(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:2]]


def _staging(backup: BackupReader, name: str) -> str:
    return f"{backup.origin.realm}.restoring.{name}."


async def _stage(
    transport: NatsTransport,
    backup: BackupReader,
    stream: SavedStream,
    replicas: int | None,
    advance: Callable[[int], None],
    write_s: float,
) -> Json:
    """Restore one stream under its staging subject, and return its final configuration."""

    def chunks() -> Iterator[bytes]:
        for chunk in backup.chunks(stream):
            yield chunk
            advance(len(chunk))

    realm, prefix = backup.origin.realm, _staging(backup, stream.name)
    metadata = {**stream.config.get("metadata", {}), RESTORING: backup.id}
    config: Json = {**stream.config, "num_replicas": replicas or stream.config["num_replicas"], "metadata": metadata}
    config["allow_msg_schedules"] = False  # A stream with schedules cannot refuse new messages when it is full.
    if backup.origin.account:  # The realm has identities.
        config = without_rollups(config)
    staging: Json = {
        "subjects": [prefix + ">"],
        "subject_transform": {"src": prefix + ">", "dest": ">"},
        "sources": None,
    }
    if is_outbox(realm, stream.name):
        config["first_seq"] = first_outbox_sequence()
        await call(transport, f"STREAM.CREATE.{stream.name}", config | staging)
        return config
    # The changes are replayed on one replica. Other replicas would apply the subject transform themselves, and could do
    # so too late, for example when they repeat their last writes after a crash.
    of_files = _release(backup.origin.server_version) < [2, 15]
    cut = backup.ends.get(stream.name)
    if cut and cut.sequence < stream.state["last_seq"] and of_files and not config.get("sources"):
        # The server would remember the ids of the deleted messages, and drop their repetitions. Version 2.15 loads no
        # ids from a snapshot.
        staging["duplicate_window"] = nanoseconds(0.1)
    reconnects = transport.statistics().reconnects
    try:
        state = await upload(transport, config | staging, stream.state, chunks, of_files=of_files, write_s=write_s)
    except StorageFailed as error:
        lost = not transport.connected or transport.statistics().reconnects != reconnects
        remedy = "The connection was lost, so check the network" if lost else "Read the servers' logs"
        error.args = (f"{str(error).rstrip('.')}. The restore is incomplete. {remedy}, and repeat the restore.",)
        raise
    end = state["last_seq"]
    if cut and cut.sequence < end:
        await _truncate(transport, stream.name, cut, end, outbox_name(realm))
    if last_change := max((change.sequence for change in backup.changes(stream)), default=0):
        await call(transport, f"STREAM.INFO.{stream.name}")  # This waits for the stream's leader.
        await _replay(transport, prefix, config, _without_gaps(backup.changes(stream), end))
        await call(transport, f"STREAM.PURGE.{stream.name}", {"filter": GAP})
    if config["num_replicas"] > 1:
        await call(transport, f"STREAM.UPDATE.{stream.name}", config | staging)
    if stream.name in (f"agentbus_{realm}_log", f"agentbus_{realm}_history"):
        config["metadata"] = with_mark(metadata, end, backup.ended_s)
    elif stream.name.startswith(buckets := f"KV_{realm}_") and records_offsets(stream.name.removeprefix(buckets)):
        revisions = Revisions.from_metadata(stream.name, metadata)
        now_s = max(time.time(), backup.ended_s)
        config["metadata"] = metadata | revisions.metadata_after_restore(max(end, last_change), now_s)
    return config


async def _truncate(transport: NatsTransport, name: str, cut: StreamEnd, last: int, outbox: str) -> None:
    """Delete the messages that were stored after the moment of the backup. Their numbers are not reused."""

    async def delete(sequence: int) -> None:
        try:
            stored = await call(transport, f"STREAM.MSG.GET.{name}", {"seq": sequence})
        except ApiError as error:
            if error.number != _NO_MESSAGE:
                raise
            return
        if cut.in_outbox is not None:
            source, _, rest = parse_headers(b64decode(stored["message"]["hdrs"]))["Nats-Stream-Source"].partition(" ")
            if source != outbox or int(rest.partition(" ")[0]) <= cut.in_outbox:
                return
        await call(transport, f"STREAM.MSG.DELETE.{name}", {"seq": sequence, "no_erase": True})

    await call(transport, f"STREAM.INFO.{name}")  # This waits for the stream's leader.
    for sequences in batched(range(cut.sequence + 1, last + 1), DELETES_AT_ONCE, strict=False):
        await asyncio.gather(*map(delete, sequences))


def _without_gaps(changes: Iterator[SavedMessage], last: int) -> Iterator[SavedMessage]:
    """Yield a message for each sequence number after `last`, because revisions and fencing tokens must not change."""
    for change in changes:
        if change.sequence > last:
            yield from (SavedMessage(sequence, 0.0, GAP, {}, b"") for sequence in range(last + 1, change.sequence))
            yield change
            last = change.sequence


async def _replay(transport: NatsTransport, prefix: str, config: Json, changes: Iterator[SavedMessage]) -> None:
    async def store(change: SavedMessage) -> None:
        reply = await request(transport, prefix + change.subject, change.body, headers=_replay_headers(change, config))
        if reply.get("seq") != change.sequence:
            raise StorageFailed(f"{change.subject} was not restored at its revision. Run the restore again.")

    batch, size = list[SavedMessage](), 0
    for change in changes:
        batch.append(change)
        size += len(change.body)
        if len(batch) >= AT_ONCE or size >= AT_ONCE_BYTES:
            await asyncio.gather(*map(store, batch))
            batch, size = [], 0
    await asyncio.gather(*map(store, batch))


def _replay_headers(change: SavedMessage, config: Json) -> dict[str, str]:
    """Remove the instructions to the broker, except for a permitted rollup and the time at which the message expires.

    The broker may have ignored a header of the original write, for example a repeated one. Such a header must neither
    take effect with the rights of the restore, nor make the restore fail.
    """
    headers: dict[str, str] = {}
    for name, value in (own_headers(change.headers) or {}).items():
        with suppress(ConfigurationError):  # Another client may have stored a malformed header.
            encode_headers({name: value})
            headers[name] = value
    if config.get("allow_rollup_hdrs") and change.headers.get(_ROLLUP) in ("sub", "all"):
        headers[_ROLLUP] = change.headers[_ROLLUP]
    ttl = change.headers.get(TTL, "") if config.get("allow_msg_ttl") else ""
    if ttl.lower() == "never":
        headers[TTL] = ttl
    elif ttl_s := sum(float(number) * _UNITS_S[unit] for number, unit in _DURATION.findall(ttl)):
        headers[TTL] = f"{min(max(1, ceil(change.time_s + ttl_s - time.time())), _LONGEST_TTL_S)}s"
    return headers
