"""Keeps a node away from stored data that it must not use: a partial restore, or data of another format version.

The check runs when a node starts. Live messages must work without storage, so a check that gets no answer is postponed
until the transport opens a stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from .._support._storage_defaults import HUB
from .._version import __version__
from ..errors import ConfigurationError, NotConnected, StorageFailed
from ..messaging._durable._durable_streams import log_spec
from ..messaging._durable._realm_event_history import history_spec
from ..messaging._durable._restore_marks import restore_marks
from ..transports._format_version import migration_time_in
from ..transports._interface import Transport, has_custom_permissions, has_role
from ..transports._restore_check import RESTORING, partial_restore, sentinels
from ..transports._stream_specs import StreamLimits
from ..transports.nats._domain_access import jetstream_of
from ..transports.nats._transport import NatsTransport
from ._migration import migrate, outdated_among, read_configs, versioned_streams

START_S = 1.0
"""Seconds for which a starting node waits for the answer."""


async def check_node_storage(transport: NatsTransport, realm: str, node: str, *, is_enroller: bool) -> None:
    """Check the storage for a starting node, and migrate the realm if that is the node's task.

    With identities, nodes may not change streams, so ``agentbus realm push`` migrates the realm. The enrollers start
    before that command, because they run with the servers. They also migrate each site as soon as its uplink is up.
    Until then, the site's nodes continue with its data, which they can read without a migration.

    Raises:
        ConfigurationError: A restore is incomplete, or the data has a format that this node cannot use or migrate.
    """
    on_outdated: Callable[[], Awaitable[object]] | None = None
    if not has_role(transport):
        on_outdated = partial(migrate, transport, realm, node)
    elif not is_enroller and transport.domain in ("", HUB):
        on_outdated = partial(_require_push, realm)
    check = StorageCheck(transport, realm, on_outdated)
    # The user of an operator's own server may have no permissions for JetStream, and must not cause violations.
    if not has_custom_permissions(transport) or transport.url.startswith("embedded:"):
        await check.try_now(START_S)


async def refuse_unusable_storage(transport: Transport, realm: str, timeout_s: float = START_S) -> None:
    """Check the storage for a command that also works before the migration. Raises `ConfigurationError`."""
    if isinstance(transport, NatsTransport):
        await StorageCheck(transport, realm).try_now(timeout_s)


async def _require_push(realm: str) -> None:
    raise ConfigurationError(
        f"realm {realm!r} has not been migrated to agentbus {__version__}. Stop the nodes of the previous version, and "
        "run `agentbus realm push DIR` with the realm's folder."
    )


class StorageCheck:
    """Makes a transport check the realm's storage before it opens a stream, until the check has passed once.

    Args:
        on_outdated: Called if the realm has an older format. Without it, such a realm passes the check.
    """

    def __init__(
        self, transport: NatsTransport, realm: str, on_outdated: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        self._transport = transport
        self._realm = realm
        self._on_outdated = on_outdated
        self._has_passed = False
        self._migrating = asyncio.Lock()  # Several streams can be opened at once, and one migration serves them all.
        jetstream_of(transport).before_opening = self._before_opening

    async def try_now(self, timeout_s: float) -> None:
        """Run the check, unless the storage does not answer in time. Raises `ConfigurationError`."""
        if not self._transport.uplink_hint:  # Otherwise, this server has no JetStream.
            with suppress(StorageFailed, NotConnected):
                await self._run(timeout_s)

    async def _before_opening(self, stream: str, timeout_s: float) -> None:
        is_history = stream == history_spec(self._realm).name  # Every agent opens it, and no state depends on it.
        if not self._has_passed and not is_history:
            await self._run(timeout_s)

    async def _run(self, timeout_s: float) -> None:
        transport, realm = self._transport, self._realm
        log = log_spec(realm, StreamLimits()).name
        configs = await read_configs(transport, (*sentinels(realm), *versioned_streams(transport, realm)), timeout_s)
        if any(RESTORING in config.get("metadata", {}) for config in configs.values()):
            raise partial_restore(realm)
        if outdated_among(transport, realm, configs) and self._on_outdated is not None:
            async with self._migrating:
                await self._on_outdated()
            configs = await read_configs(transport, [log], timeout_s)
        if log in configs:
            transport.migration_time_s = migration_time_in(configs[log])
            if marks := restore_marks(configs[log].get("metadata", {})):
                transport.restored_end = marks[-1][0]
        self._has_passed = True
