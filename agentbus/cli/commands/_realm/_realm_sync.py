"""The operator's acts and the servers: what they know is taken over first, and they are told of each act."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from agentbus.errors import NotConnected
from agentbus.observability import _log_setup as logs
from agentbus.observability._terminal import shell_command

from ..._output import note

if TYPE_CHECKING:
    from agentbus.security.realm._folder import RealmFolder


def take_over(realm: RealmFolder, now_s: int) -> bool:
    """Takes over what the servers know and this folder does not; returns whether a server is there."""

    from agentbus.security.realm import _server_updates as pushing

    logs.configure("error")
    try:
        asyncio.run(pushing.take_over(realm, now_s))
    except NotConnected:  # who tells the servers afterwards learns why
        return False
    return True


def pushed(realm: RealmFolder, jwt: str, now_s: int, *, there: bool = True, saved: bool = True) -> list[str]:
    """Tells the servers; returns their names. Those that could not be told are named on standard error.

    Args:
        there: whether one was there just now. If not, it is looked for once more, for a moment.
        saved: that none is there is no failure, as the act counts when they start. False: of `realm push`, which also
            tells of the streams' account.
    """

    from agentbus.security.realm._server_updates import push, untold

    logs.configure("error")
    command = shell_command("agentbus", "realm", "push", realm.folder)
    try:
        told = asyncio.run(push(realm, jwt, now_s, timeout_s=5.0 if there else 1.0, streams=not saved))
    except NotConnected as error:
        if not saved:
            raise
        note(f"no server was told: {error}")
        note(f"it is saved, and counts from their next start; elsewhere after {command}")
        return []
    if missed := untold(realm, told):
        note(f"not told: {', '.join(missed)}. Once they are back, run: {command}")
    return told
