"""Keep a realm's folder and its servers in sync. Read the servers' state before a change, and push it afterwards."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from agentbus.errors import NotConnected
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.observability._terminal_escaping import shell_command

from ..._output import note

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder


def take_over(realm: RealmFolder, now_s: int) -> bool:
    """Merge the servers' state into the folder. Return whether a server was reachable."""

    from agentbus.security.realm import _server_push_and_drift as pushing

    configure_logs("error")
    try:
        asyncio.run(pushing.take_over(realm, now_s))
    except NotConnected:  # The later push reports the cause.
        return False
    return True


def pushed(realm: RealmFolder, jwt: str, now_s: int, *, there: bool = True, saved: bool = True) -> list[str]:
    """Push the account to the servers, and return their names. Report unreachable servers on standard error.

    Args:
        there: whether a server was reachable just before. If not, only a short attempt is made.
        saved: whether the change takes effect at the next server start, so that an unreachable server is not an error.
            ``realm push`` passes False, which also pushes the account of the streams.
    """

    from agentbus.security.realm._server_push_and_drift import push, untold

    configure_logs("error")
    command = shell_command("agentbus", "realm", "push", realm.folder)
    try:
        told = asyncio.run(push(realm, jwt, now_s, timeout_s=5.0 if there else 1.0, streams=not saved))
    except NotConnected as error:
        if not saved:
            raise
        note(f"no server was updated: {error}")
        note(
            "The change is saved, and takes effect when the servers next start. For servers with another "
            f"folder, run: {command}"
        )
        return []
    if missed := untold(realm, told):
        note(f"not updated: {', '.join(missed)}. Once they are back, run: {command}")
    return told


def sites_waiting(realm: RealmFolder, revoked: list[str], now_s: int, *, pushed: bool) -> list[str]:
    """Return the sites that have not received a revocation yet, and name them on standard error."""

    from agentbus.security.realm._site_push import sites_without

    sites = asyncio.run(sites_without(realm, revoked, now_s)) if pushed else sorted(realm.state.sites)
    if sites:
        note(
            f"These sites have not received the revocation yet: {', '.join(sites)}. The node keeps working at such a "
            "site until the site reaches an updated hub."
        )
    return sites
