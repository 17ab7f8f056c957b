"""Runs the migration of `runtime/_migration` for a realm with identities, with the rights of its operator."""

from __future__ import annotations

from contextlib import suppress

from ...errors import NotConnected, Unauthorized
from ...runtime._migration import migrate, outdated_streams, refuse_other_versions
from ._operator_folder import RealmFolder
from ._restore_access import operator_connection
from ._server_push_and_drift import OPERATOR_NODE, connect_as

CONNECT_S = 2.0


async def check_before_push(realm: RealmFolder, now_s: int) -> None:
    """Raise `ConfigurationError` if a push would change the permissions under nodes or data of another version."""
    name = realm.public.realm
    # The push repairs the operator's own access, or reports what is wrong with it. `migrate_data` then checks again.
    with suppress(Unauthorized, NotConnected):
        async with connect_as(realm, "operator", now_s, CONNECT_S) as transport:
            if await outdated_streams(transport, name):
                await refuse_other_versions(transport, name, OPERATOR_NODE)


async def migrate_data(realm: RealmFolder) -> bool:
    """Migrate the hub's data after a push, and return whether that was necessary. The enrollers migrate the sites."""
    with suppress(NotConnected):  # A server closes the connections whose permissions the push has changed.
        return await _migrate(realm)
    return await _migrate(realm)


async def _migrate(realm: RealmFolder) -> bool:
    async with operator_connection(realm) as transport:
        return await migrate(transport, realm.public.realm, OPERATOR_NODE)
