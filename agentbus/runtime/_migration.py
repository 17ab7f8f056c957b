"""Brings the data that an earlier version of agentbus has stored on a broker to the current format version.

There is one migration for all earlier formats. It first checks that no node of another version runs, then changes the
data, and records the new version last. Each step can be repeated, so the migration needs no lock: it may be interrupted
at any point, and several nodes may run it at once. To change a stored form, add such a step to `_migrate_data`. If a
small reader for the old form costs less than a step, keep the reader instead.

The format version of a realm is the lowest version of its `versioned_streams`. A realm without any of them is new. The
hub and each site have their own streams, and migrate separately.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from .._support._storage_defaults import STORAGE_S
from .._version import __version__
from ..errors import ConfigurationError, NotConnected, Unauthorized
from ..messaging._durable._durable_streams import content_spec, dead_spec, log_spec, marker_prefix, seen_spec
from ..messaging._durable._realm_event_history import history_spec
from ..messaging._sites._site_placement import locate, outbox_name
from ..messaging._sites._site_streams import content_outbox_name
from ..observability._loggers import get_logger
from ..transports._format_version import (
    FORMAT_VERSION,
    format_of,
    refuse_newer_format,
    with_current_format,
    with_migration_time,
)
from ..transports._interface import Denial, Headers, has_role
from ..transports._stream_specs import StreamLimits
from ..transports.nats._domain_access import jetstream_of
from ..transports.nats._stream_configuration import age_limit_s, nanoseconds, trimmed
from ..transports.nats._transport import NatsTransport

PING = "$SRV.PING"
PING_S = 2.0
"""Seconds for which the replies of running nodes are collected. A realm waits for them only once."""
MAX_NAMES = 10
"""The number of nodes that an error lists."""

StreamConfig = dict[str, Any]


def versioned_streams(transport: NatsTransport, realm: str) -> tuple[str, ...]:
    """Return the streams that show the format version of a realm.

    A realm with identities always has its log, and its members may not read the history. Other realms create each
    stream on its first use, so their agents may have used only the history or the bucket ``checkpoints``.
    """
    log = log_spec(realm, StreamLimits()).name
    return (log,) if has_role(transport) else (history_spec(realm).name, f"KV_{realm}_checkpoints", log)


async def read_configs(transport: NatsTransport, streams: Iterable[str], timeout_s: float) -> dict[str, StreamConfig]:
    """Return the configuration of each of the streams that exists and may be read. Raises `StorageFailed`."""
    names = list(dict.fromkeys(streams))
    reads = (jetstream_of(transport).configuration(name, timeout_s) for name in names)
    configs: dict[str, StreamConfig] = {}
    for name, answer in zip(names, await asyncio.gather(*reads, return_exceptions=True), strict=True):
        if isinstance(answer, BaseException):
            raise answer
        if answer is not None:
            configs[name] = answer
    return configs


def outdated_among(transport: NatsTransport, realm: str, configs: dict[str, StreamConfig]) -> list[str]:
    """Return the versioned streams with an older format. Raises `ConfigurationError` if a stream has a newer one."""
    for config in configs.values():
        refuse_newer_format(config, f"realm {realm!r}")
    names = [name for name in versioned_streams(transport, realm) if name in configs]
    return [name for name in names if format_of(configs[name]) < FORMAT_VERSION]


async def outdated_streams(transport: NatsTransport, realm: str, timeout_s: float = STORAGE_S) -> list[str]:
    """Read the versioned streams, and apply `outdated_among`. The list is empty if the realm needs no migration."""
    configs = await read_configs(transport, versioned_streams(transport, realm), timeout_s)
    return outdated_among(transport, realm, configs)


async def migrate(transport: NatsTransport, realm: str, node: str) -> bool:
    """Migrate the realm's data in the JetStream domain of `transport`, and return whether that was necessary.

    Args:
        node: The name under which the connection may receive replies.

    Raises:
        ConfigurationError: A node of another version runs, the data has a newer format, the log has message schedules,
            or a permission is missing.
        StorageFailed, NotConnected: The migration was interrupted, and can be repeated.
    """
    outdated = await outdated_streams(transport, realm)
    if not outdated:
        return False
    try:
        await refuse_other_versions(transport, realm, node)
        await _migrate_data(transport, realm)
        for stream in outdated:
            await jetstream_of(transport).change(stream, with_current_format, STORAGE_S)
    except Unauthorized as error:
        raise ConfigurationError(
            f"realm {realm!r} must be migrated to format version {FORMAT_VERSION}, but a permission is missing "
            f"({error}). Start the first node as a NATS user that may publish to {PING} and $JS.API.STREAM.UPDATE.*."
        ) from error
    get_logger("agentbus", realm=realm).info("realm migrated", format_version=FORMAT_VERSION)
    return True


async def refuse_other_versions(transport: NatsTransport, realm: str, node: str) -> None:
    """Raise `ConfigurationError` if a node of another version of agentbus hosts an agent in the realm.

    Raises:
        Unauthorized: The connection may not ask the nodes.
        NotConnected: The connection was interrupted, so replies may be missing.
    """
    versions = await _versions_of_nodes(transport, realm, node)
    others = sorted(f"{name} ({version or '0.1.0'})" for name, version in versions if version != __version__)
    if others:
        more = f" and {len(others) - MAX_NAMES} more" if len(others) > MAX_NAMES else ""
        raise ConfigurationError(
            f"realm {realm!r} cannot be migrated to agentbus {__version__}, because these nodes run another version: "
            f"{', '.join(others[:MAX_NAMES])}{more}. Stop them, and then try again. To upgrade an enroller, restart "
            "its `agentbus server` with this version."
        )


async def _versions_of_nodes(transport: NatsTransport, realm: str, node: str) -> set[tuple[str, str]]:
    """Return the name and the version of each node that answers. The version is empty if the node reports none."""
    versions: set[tuple[str, str]] = set()
    is_denied = False

    def receive(_subject: str, body: bytes, _reply: str, headers: Headers | None) -> None:
        nonlocal is_denied
        is_denied |= isinstance(headers, Denial)
        with suppress(ValueError, KeyError, TypeError):  # The services of other frameworks answer too.
            metadata = json.loads(body)["metadata"]
            if (metadata["framework"], metadata["realm"]) == ("agentbus", realm):
                versions.add((str(metadata["node"]), str(metadata.get("framework_version", ""))))

    inbox = f"{realm}.in.{node}.versions"
    reconnects = transport.statistics().reconnects
    subscription = transport.subscribe(inbox, receive)
    try:
        transport.expect_denial(PING, inbox)
        transport.send(PING, b"", inbox)
        await transport.flush(timeout_s=STORAGE_S)
        await asyncio.sleep(PING_S)
        await transport.flush(timeout_s=STORAGE_S)
    finally:
        subscription.unsubscribe()
    if is_denied:
        raise Unauthorized(f"this connection may not publish to {PING}")
    if transport.statistics().reconnects != reconnects:
        raise NotConnected(f"the connection was lost during the migration of realm {realm!r}. Try again.")
    return versions


async def _migrate_data(transport: NatsTransport, realm: str) -> None:
    log = log_spec(realm, StreamLimits()).name
    log_config = (await read_configs(transport, [log], STORAGE_S)).get(log, {})
    if log_config.get("allow_msg_schedules"):
        raise ConfigurationError(
            f"realm {realm!r} cannot be migrated, because the stream {log} has the setting allow_msg_schedules, with "
            "which the broker drops unfinished events from a full log. The setting cannot be switched off. To remove "
            "it, stop all nodes, run `agentbus backup`, and run `agentbus restore` on empty servers."
        )
    if log_config and format_of(log_config) < FORMAT_VERSION:
        now_s = (await transport.stream_state(log, timeout_s=STORAGE_S)).time_s
        await jetstream_of(transport).change(log, partial(with_migration_time, now_s), STORAGE_S)
    dead = dead_spec(realm, StreamLimits()).name
    keeping_letters = partial(_keeping_dead_letters, nanoseconds(age_limit_s(log_config)))
    await jetstream_of(transport).change(dead, keeping_letters, STORAGE_S)
    await jetstream_of(transport).change(seen_spec(realm, 1).name, _holding_records_of_calls, STORAGE_S)
    # Up to format 7, the broker dropped events at the limits, whether or not they were finished.
    content = content_spec(realm, StreamLimits()).name
    place = await locate(transport, realm)
    outboxes = (outbox_name(realm), content_outbox_name(realm)) if place else ()
    for stream in (content, log, *outboxes):
        await jetstream_of(transport).change(stream, trimmed, STORAGE_S)
    await jetstream_of(transport).change(outbox_name(realm) if place else log, _allowing_batches, STORAGE_S)
    if not has_role(transport):  # With identities, the enroller changes the history.
        await jetstream_of(transport).change(history_spec(realm).name, _allowing_batches, STORAGE_S)
    # A checkpointed agent with an identity may not change streams, and may start before an enroller has done so.
    if has_role(transport) and (place is None or place.at_hub):
        holding_markers = partial(_holding_markers, f"{marker_prefix(realm, place)}.>")
        await jetstream_of(transport).change(outbox_name(realm) if place else log, holding_markers, STORAGE_S)


def _allowing_batches(config: StreamConfig) -> StreamConfig:
    """Return the configuration of a stream in which concurrent writes can share a sync."""
    return {**config, "allow_atomic": True}


def _holding_markers(subject: str, config: StreamConfig) -> StreamConfig:
    """Return the configuration of a stream that stores markers in atomic batches with their events."""
    return {**config, "subjects": list(dict.fromkeys([*config["subjects"], subject]))}


def _holding_records_of_calls(config: StreamConfig) -> StreamConfig:
    """Return the configuration of a stream of seen events with atomic batches, times to live and no age limit."""
    return {**config, "allow_atomic": True, "allow_msg_ttl": True, "max_age": 0}


def _keeping_dead_letters(log_age_ns: int, config: StreamConfig) -> StreamConfig:
    """Return the configuration of a dead-letter stream that drops no letter.

    Format 1 gave this stream the age limit of the log, and the formats up to 5 dropped the oldest letters when it was
    full. Any other age limit is an administrator's choice, and stays.
    """
    is_inherited = config["max_age"] in (log_age_ns, nanoseconds(StreamLimits().max_age_s))
    return {**config, "discard": "new", "max_age": 0 if is_inherited else config["max_age"]}
