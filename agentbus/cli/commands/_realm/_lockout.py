"""Warn of the identities that a rotation locks out."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from time import time
from typing import TYPE_CHECKING

from agentbus._inspection._queries import CommandConnection
from agentbus.errors import ConnectionFailed, Unauthorized

from ..._output import note
from ._key_survey import silent_nodes
from ._members import members_of
from ._server_sync import CONNECT_S

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

SURVEY_S = 2.0
_REMEDY = "Restart the nodes that have a join token, and enroll the other nodes again."


def warn_of_lockout(realm: RealmFolder, role: str, *, cut: bool, connect: bool) -> None:
    """Name the nodes whose issuer the rotation removes. Call this before the rotation, while they are connected."""
    removed = realm.public.keys_of(role)[0 if cut else 1 :]
    if not removed:
        return
    known = members_of(realm, connect=connect)
    keys = {each.node: each.key for each in known.complete.members}
    members = [each for each in known.admitted if each.role == role and keys.get(each.node, each.key) == each.key]
    if role in ("enroller", "joiner"):  # The rotation issues enroller.id and joiner.id again.
        members = [each for each in members if each.node != role]
    if nodes := sorted({each.node for each in members if each.issuer in removed or (cut and not each.issuer)}):
        note(f"warning: this rotation locks out the identities of {', '.join(nodes)}. {_REMEDY}")
    if nodes := sorted({each.node for each in members if not each.issuer and not cut}):
        note(
            f"warning: this rotation locks out the identities of {', '.join(nodes)}, unless they were issued after the "
            f"previous rotation. An earlier release has not recorded their signing key. {_REMEDY}"
        )


def warn_of_older_nodes(realm: RealmFolder, *, cut: bool) -> None:
    """Name the running nodes that cannot receive the new key, and so will refuse the nodes that renew."""
    if nodes := sorted(asyncio.run(_older_nodes(realm))):
        when = "before you copy the machine files" if realm.state.machines and not cut else "now"
        note(
            "warning: these nodes do not report their keys, so they probably run an older release: "
            f"{', '.join(nodes)}. Until such a node renews its identity, it refuses every node that has the new key"
            f"{', and accepts the cut key' if cut else ''}. Upgrade these nodes {when}."
        )


async def _older_nodes(realm: RealmFolder) -> set[str]:
    from agentbus.security.realm._identity_issuer import OPERATOR_NODE
    from agentbus.security.realm._server_push_and_drift import connect_as

    with suppress(ConnectionFailed, Unauthorized):  # A failed survey must not prevent the rotation.
        async with connect_as(realm, "operator", int(time()), CONNECT_S) as transport:
            link = CommandConnection(transport, f"{OPERATOR_NODE}.survey", realm.public.realm)
            return await silent_nodes(link, realm, SURVEY_S)
    return set()
