"""``agentbus realm change --add-server`` and ``--remove-server``."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from contextlib import suppress
from time import time
from typing import TYPE_CHECKING

from agentbus._concurrency._interrupts import run_async
from agentbus.errors import NotConnected

from ..._common_options import seconds, tell
from ..._output import note
from ._server_sync import addresses_changed, pushed, take_over

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

LOCK = "resize.lock"


def configure(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--add-server",
        action="append",
        default=[],
        metavar="HOST[:PORT]",
        help="add a server to a running cluster (at most nine in total). All servers must be online, with current "
        "machine files and complete replicas. Existing replicas stay on their servers",
    )
    parser.add_argument(
        "--remove-server",
        action="append",
        default=[],
        metavar="SERVER",
        help="retire one server, by host or name, after moving its replicas. The server may be down, but all others "
        "must be healthy. docs/guides/changing-servers.md lists the other conditions",
    )
    parser.add_argument(
        "--replicas",
        type=int,
        choices=(3, 4),
        metavar="N",
        help="with --remove-server: first reduce streams with more than N replicas to N (3 or 4)",
    )
    parser.add_argument(
        "--wait",
        type=seconds,
        default=3600.0,
        metavar="TIME",
        help="with --remove-server: how long to wait for the replicas to move (default: 1h)",
    )


def resize(arguments: Namespace, realm: RealmFolder) -> None:
    from agentbus.security.realm._cluster_resizing import ClusterResizer
    from agentbus.security.realm._registry_file import locked
    from agentbus.security.realm._site_folders import rewrite_site_configs

    with locked(realm.folder / LOCK, f"the list of servers in {realm.folder}", 1.0):
        resizer = ClusterResizer(realm, note, arguments.wait)
        take_over(realm, int(time()))
        if arguments.add_server:
            number = run_async(resizer.add(arguments.add_server[0], arguments.listen))
        else:
            number = run_async(resizer.remove(arguments.remove_server[0], arguments.replicas))
        name, now_s = realm.state.server_name(number), int(time())
        rewrite_site_configs(realm, now_s)
        jwt = realm.sign_anew(now_s)
        with suppress(NotConnected):  # `pushed` reports the cause and the remedy.
            run_async(_push_storage_limit(realm, jwt, now_s))
        updated = pushed(realm, jwt, now_s, optional=name)
    change = "added" if arguments.add_server else "removed"
    tell(arguments, {change: name, "urls": [*realm.state.server_urls.values()], "told": updated})
    _print_next_steps(realm, number)


async def _push_storage_limit(realm: RealmFolder, jwt: str, now_s: int) -> None:
    """Update the streams' account, whose storage limit depends on the number of servers."""
    from agentbus.security.realm._consumer_pause import consumers_paused
    from agentbus.security.realm._server_push_and_drift import push

    async with consumers_paused(realm):
        await push(realm, jwt, now_s, streams=True)


def _print_next_steps(realm: RealmFolder, number: int) -> None:
    state = realm.state
    files = state.machine_files
    others = ", ".join(file for each, file in files.items() if each != number)
    copy = f"Copy these files from {realm.folder} to their running machines: {others}"
    if number in files:
        note(f"1. {copy}")
        note(f"2. Then copy {files[number]} to the new machine, and start it: agentbus server {files[number]}")
    else:
        note(f"1. Stop agentbus server for {state.server_name(number)}, and delete its machine file and data folder.")
        note(f"2. {copy}")
    if state.sites:
        note(f"3. Copy server.conf from each folder in {realm.folder / 'sites'} to its site, and restart its server.")
    addresses_changed(realm)
    if state.servers % 2 == 0:
        note(f"{state.servers} servers survive no more failures than {state.servers - 1}. Prefer an odd number.")
