"""Keep a realm's folder and its servers in sync. Read the servers' state before a change, and push it afterwards."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from time import time
from typing import TYPE_CHECKING

from agentbus._concurrency._interrupts import run_async
from agentbus.errors import ConnectionFailed, NotConnected
from agentbus.observability._log_setup import configure as configure_logs

from ..._operator_connection import folder_command
from ..._output import note

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

    from ._folder_migration import MigratingFolder

CONNECT_S = 1.0
"""Seconds for which a refused connection is retried in a command that also works before the servers have started."""


def push_realm(
    realm: MigratingFolder, *, register: Path | None = None, force: bool = False, share: bool = True
) -> list[str]:
    """Do the work of ``realm push``, and return the names of the updated servers.

    `register` and `force` are as in `prepare`. `share` is whether to send the operator's records to the enrollers.
    """
    from agentbus.security.realm._data_migration import check_before_push, migrate_data

    from ._folder_migration import finish, prepare

    configure_logs("error")
    run_async(check_before_push(realm, int(time())))
    run_async(prepare(realm, int(time()), register=register, force=force))
    there = take_over(realm, int(time()))
    now_s = int(time())
    updated = pushed(realm, realm.sign_anew(now_s), now_s, there=there, saved=False, share=False)
    run_async(finish(realm, now_s))
    if share:
        shared(realm, "The enrollers have not received the change", timeout_s=5.0)
    if run_async(migrate_data(realm)):
        note("The realm's data was migrated to this version of agentbus. You can now start the nodes.")
    return updated


def take_over(realm: RealmFolder, now_s: int) -> bool:
    """Merge the servers' state into the folder. Return whether a server was reachable."""

    from agentbus.security.realm import _server_push_and_drift as pushing

    configure_logs("error")
    try:
        run_async(pushing.take_over(realm, now_s))
    except NotConnected:
        if realm.url:  # The operator expects a server there, and a broken tunnel must not look like a success.
            raise
        return False  # The later push reports the cause.
    return True


def pushed(
    realm: RealmFolder,
    jwt: str,
    now_s: int,
    *,
    there: bool = True,
    saved: bool = True,
    share: bool = True,
    optional: str = "",
) -> list[str]:
    """Push the account to the servers, and return their names. Report unreachable servers on standard error.

    Args:
        there: whether a server was reachable just before. If not, only a short attempt is made.
        saved: whether the change takes effect at the next server start, so that an unreachable server is not an error.
            ``realm push`` passes False, which also pushes the account of the streams.
        share: whether to send the operator's records to the enrollers too.
        optional: the name of a server that need not be running.
    """

    from agentbus.security.realm._server_push_and_drift import missing_servers, push

    configure_logs("error")
    command = folder_command(realm, "realm", "push")
    try:
        updated_servers = run_async(push(realm, jwt, now_s, timeout_s=5.0 if there else 1.0, streams=not saved))
    except NotConnected as error:
        if not saved:
            raise
        note(f"no server was updated: {error}")
        note(f"The change is saved in the folder and its machine files. When the servers are back, run: {command}")
        return []
    if missed := missing_servers(realm, [*updated_servers, optional]):
        note(
            f"These servers did not answer in time: {', '.join(missed)}. They may be busy, stopped or unreachable, and "
            "will receive the change from the other servers. To check this later, run: "
            f"{folder_command(realm, 'doctor')}"
        )
    if share:
        shared(realm, "The enrollers have not received the change", timeout_s=5.0)
    return updated_servers


def shared(realm: RealmFolder, consequence: str, *, timeout_s: float = CONNECT_S) -> bool:
    """Send the operator's records to the enrollers. If that fails, report the consequence, and return False."""
    from agentbus.security.realm._operator_records import share

    configure_logs("error")
    try:
        if not run_async(share(realm, int(time()), timeout_s=timeout_s)):
            note(
                f"warning: the join key was replaced in another copy of {realm.folder}, so this copy's join tokens do "
                "not work. Use that copy, or run agentbus realm join-token with --replace and --agent."
            )
    except ConnectionFailed as error:
        command = folder_command(realm, "realm", "push")
        why = "no server could be reached" if isinstance(error, NotConnected) else str(error)
        note(f"{consequence}, because {why}. Copy the machine files again, or run this later: {command}")
        return False
    return True


def copy_machine_files(realm: RealmFolder, reason: str = "") -> None:
    """Remind the operator to distribute the machine files. `reason` is a sentence."""
    files = ", ".join(realm.state.machines)
    note(f"{reason} Copy these files from {realm.folder} to their machines, one at a time: {files}".lstrip())


def addresses_changed(realm: RealmFolder, old_urls: Collection[str] | None = None) -> None:
    """Explain what to do about the old server addresses in join tokens and identities."""
    command = folder_command(realm, "realm", "join-token") + " --agent NAME"
    if old_urls is not None and {*old_urls}.isdisjoint(realm.state.server_urls.values()):
        note(
            "warning: all servers have new addresses. Existing join tokens, identities and copies of joiner.id list "
            "only the old addresses, and stop working when no server is reachable there."
        )
        note(f"Print a new join token, put it into your secret store, and restart the nodes with it: {command}")
    else:
        note(
            "Nodes receive the new addresses when they renew their identities. A join token works only while one of "
            f"its addresses is in use, so replace your stored tokens: {command}"
        )
    note("Repeat agentbus identity enroll for identities that are not renewed, and restart dashboards.")


def sites_waiting(realm: RealmFolder, revoked: list[str], now_s: int, *, pushed: bool) -> list[str]:
    """Return the sites that have not received a revocation yet, and name them on standard error."""

    from agentbus.security.realm._site_push import sites_without

    sites = run_async(sites_without(realm, revoked, now_s)) if pushed else sorted(realm.state.sites)
    if sites:
        note(
            f"These sites have not received the revocation yet: {', '.join(sites)}. The node keeps working at such a "
            "site until the site reaches an updated hub."
        )
    return sites
