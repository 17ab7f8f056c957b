"""The operator's access to the shared register: store the folder's signed records, and read the members."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

from ...errors import Conflict, StorageFailed
from ._operator_folder import RealmFolder
from ._record_files import read_cache, read_records
from ._register_records import assembled
from ._register_replica import RegisterReplica
from ._register_stream import RegisterStream
from ._registry_file import RegistryFile
from ._server_push_and_drift import connect_as

SHARE_S = 60.0


def local_replica(realm: RealmFolder) -> RegisterReplica:
    """Return the operator's own records. Raises `ConfigurationError`."""
    return RegisterReplica(realm.public.operator, read_records(realm.enroller))


async def share(realm: RealmFolder, now_s: int, *, timeout_s: float = 5.0) -> bool:
    """Store the operator's records, so that all enrollers receive them.

    Returns:
        False if the join key has been replaced in another copy of the folder. The enrollers keep that newer key.

    Raises:
        NotConnected, Unauthorized: No server accepted the connection within `timeout_s`.
        StorageFailed: The register has no quorum, or no enroller has created it yet.
    """
    replica = local_replica(realm)
    stream, own = RegisterStream(replica, "operator.>"), replica.granter.key
    async with connect_as(realm, "operator", now_s, timeout_s) as transport:
        with suppress(TimeoutError):
            async with asyncio.timeout(SHARE_S):
                while True:
                    await stream.read(transport)
                    with suppress(Conflict):
                        await stream.write_missing(transport, time.time())
                        return replica.granter.key == own
    raise StorageFailed(f"the register could not be updated within {SHARE_S:g} s")


async def undelivered(realm: RealmFolder, now_s: int, *, timeout_s: float = 5.0) -> list[str]:
    """Return the keys of the operator's records that the register lacks. Raises as `share` does."""
    replica = await read_replica(realm, now_s, timeout_s=timeout_s)
    replica.expire(now_s)
    return replica.unstored()


async def read_register(realm: RealmFolder, now_s: int, *, timeout_s: float = 5.0) -> RegistryFile:
    """Read all members from the servers. Raises as `share` does."""
    return register_of(await read_replica(realm, now_s, timeout_s=timeout_s))


async def read_replica(realm: RealmFolder, now_s: int, *, timeout_s: float = 5.0) -> RegisterReplica:
    """Read all records from the servers. Raises as `share` does."""
    replica = local_replica(realm)
    async with connect_as(realm, "operator", now_s, timeout_s) as transport:
        await RegisterStream(replica).read(transport)
    return replica


def cached_replica(realm: RealmFolder) -> RegisterReplica:
    """Return the records that the folder knows. These are all records only if an enroller runs in the folder."""
    replica = local_replica(realm)
    replica.merge(read_cache(realm.enroller))
    return replica


def register_of(replica: RegisterReplica) -> RegistryFile:
    """Return the register. An absent node is a former member, because it has no vote but can be revoked."""
    records = replica.nodes().values()
    register = assembled(record for record in records if not record.absent)
    absent = assembled(record for record in records if record.absent)
    register.former += absent.members + absent.former
    return register
