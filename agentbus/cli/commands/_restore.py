"""Restore a file that 'agentbus backup' has written, on new, empty servers.

Stop all nodes first, and follow the steps in docs/guides/backup.md. Everything that was stored after the backup is
lost, including payments and charges to budgets.

The command refuses a damaged file, another realm's backup, and servers that already hold the realm's streams. If the
restore is interrupted, run the command again. The backup of an earlier agentbus is migrated to this version.

A repeated restore deletes only the incomplete streams that it created. With identities, sites cannot copy events until
the restore has ended or you have run 'agentbus realm push'. One-time tokens that the backup records as used stay used.

A restored hub copies its sites' events again from the end of the backup. The outbox of a hub or a site is restored
empty, so a disconnected site or hub misses the events that it had not yet copied.

If the log's oldest event has used half of the age limit, the command adds the backup's age to that limit. When the
nodes have caught up, and not before, you can lower the limit with StreamLimits(max_age_s=..., shrink=True). If the
servers cannot reserve the size limit of the log, an outbox or the content of large events, the command lowers that
limit, but keeps all messages. It reports both changes.

The command sends 128 KiB per round trip, and ends when every replica is complete. Until then, backups are refused. With
'sync_interval: always', a nats-server 2.14 cluster flushes each copied message, so restores and new replicas are slow.
A single server with that setting or under overload is slow too, because it must receive small blocks.

Revocations come from the realm's folder, and not from the backup.
"""

from __future__ import annotations

import asyncio
import os
from argparse import ArgumentParser, Namespace
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from time import time
from typing import TYPE_CHECKING

from agentbus._support._file_operations import WINDOWS, lock
from agentbus.errors import ConfigurationError
from agentbus.runtime._migration import migrate
from agentbus.storage._backup._file import BackupReader, open_backup
from agentbus.storage._backup._restoring import fill, finish, plan
from agentbus.transports.nats._replica_comparison import UNDECLARED_REMEDY

from .._broker_connection import linked, note_default_broker
from .._common_options import tell
from .._output import note
from ._backup import nats_transport, run_until_terminated, show_progress

if TYPE_CHECKING:
    from ._realm._folder_migration import MigratingFolder


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("file", type=Path, metavar="FILE", help="the backup file")
    parser.add_argument(
        "--url",
        help="the servers' address. If it contains a password, set AGENTBUS_URL instead "
        "(default: the servers of --realm-dir, otherwise $AGENTBUS_URL, otherwise embedded://)",
    )
    parser.add_argument("--realm-dir", type=Path, metavar="DIR", help="the folder of a realm with identities")
    parser.add_argument("--realm", help="refuse the file unless it is a backup of this realm")
    parser.add_argument(
        "--check",
        action="store_true",
        help="only check that the file is complete and that --realm-dir has its keys, without contacting a server",
    )
    parser.add_argument(
        "--replicas",
        type=int,
        choices=range(1, 6),
        metavar="N",
        help="the number of replicas of each stream (default: 1 on a single server; in a cluster, 3 or the replica "
        "counts of the cluster that was backed up)",
    )


def execute(arguments: Namespace) -> int:
    note(f"checking {arguments.file}")
    with open_backup(arguments.file) as backup, _only_restore(arguments.realm_dir or arguments.file):
        return run_until_terminated(_restore(arguments, backup))


@contextmanager
def _only_restore(path: Path) -> Generator[None]:
    """Lock a realm's folder or a backup file, because a second restore would delete the streams of the first."""
    locked = path / "realm.json" if WINDOWS and path.is_dir() else path  # Windows cannot lock a folder.
    with ExitStack() as stack:
        with suppress(OSError):  # Not every disk has such locks. A wrong folder is reported later.
            stack.callback(os.close, descriptor := os.open(locked, os.O_RDONLY))
            if not lock(descriptor):
                raise ConfigurationError(f"another restore is using {path}. Wait for it to finish, or stop it.")
        yield


async def _restore(arguments: Namespace, backup: BackupReader) -> None:
    origin = backup.origin
    if arguments.realm not in (None, origin.realm):
        raise ConfigurationError(
            f"{arguments.file} is a backup of realm {origin.realm!r}. Give a backup of realm {arguments.realm!r}."
        )
    if origin.account and not arguments.realm_dir:
        raise ConfigurationError(f"realm {origin.realm!r} has identities. Give its folder with --realm-dir.")
    realm = _matching_folder(arguments, backup) if arguments.realm_dir else None
    if arguments.check:
        warnings = backup.warnings
    elif realm:
        warnings = await _restore_with_identities(arguments, backup, realm)
    else:
        note_default_broker(arguments.url, None, "--url")
        async with linked(arguments.url, origin.realm) as link:
            transport = nats_transport(link.transport)
            warnings = await fill(transport, backup, arguments.replicas, show_progress)
            await migrate(transport, origin.realm, link.name)
            await finish(transport, backup)
    for warning in warnings:
        note(warning)
    taken = datetime.fromtimestamp(backup.ended_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    tell(arguments, {"realm": origin.realm, "streams": len(backup.streams), "backup_time": taken})
    if arguments.check:
        note("The file has passed the check. Nothing was restored.")
    elif realm:
        note("Restart each server without --no-enroller, or start the realm's own enroller. Then start the nodes.")


def _matching_folder(arguments: Namespace, backup: BackupReader) -> MigratingFolder:
    """Open ``--realm-dir``. Raises `ConfigurationError` unless the folder has the keys that the restore needs."""
    from agentbus.security._nkeys import Kind

    from ._realm._folder_migration import open_any_realm

    realm, origin = open_any_realm(arguments.realm_dir, arguments.url), backup.origin
    if not origin.account:
        raise ConfigurationError(f"the backed-up realm {origin.realm!r} has no identities. Restore it with --url.")
    if origin.account != realm.public.account:
        raise ConfigurationError(
            f"{arguments.file} is a backup of a realm {origin.realm!r} whose keys differ from the keys in "
            f"{realm.folder}. Give the folder of the realm that was backed up."
        )
    realm.offline("operator", Kind.OPERATOR)
    realm.offline("streams", Kind.ACCOUNT)
    realm.system_user(int(time()))
    realm.signing("operator")
    return realm


async def _restore_with_identities(arguments: Namespace, backup: BackupReader, realm: MigratingFolder) -> list[str]:
    from agentbus.security.realm._data_migration import migrate_data
    from agentbus.security.realm._operator_records import share
    from agentbus.security.realm._permissions import register_stream
    from agentbus.security.realm._restore_access import operator_connection, streams_connection

    from ._realm._server_sync import push_realm

    origin = backup.origin
    async with operator_connection(realm) as transport:
        await plan(transport, backup)  # Refuse before the streams' account is opened.
    if not realm.is_current:  # The servers are still empty, so the register cannot receive anything yet.
        await asyncio.to_thread(push_realm, realm, share=False)
    async with streams_connection(realm) as transport:
        warnings = await fill(
            transport, backup, arguments.replicas or (2 if realm.state.servers == 2 else None), show_progress
        )
    if any(stream.name == register_stream(origin.realm) for stream in backup.streams):
        await share(realm, int(time()))  # The enrollers read the folder's revocations from the register.
    await migrate_data(realm)
    async with operator_connection(realm) as transport:
        await finish(transport, backup)
    removable = (f"KV_{origin.realm}_", f"agentbus_{origin.realm}_shard_")
    restored = {stream.name for stream in backup.streams if stream.name.startswith(removable)}
    if undeclared := ", ".join(sorted(restored - {*realm.state.layout.streams})):
        warnings.append(f"The realm does not declare these restored streams: {undeclared}. {UNDECLARED_REMEDY}")
    return warnings
