"""Warn of the identities that a rotation locks out."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from time import time
from typing import TYPE_CHECKING

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._queries import CommandConnection
from agentbus._text._strings import abbreviated_list
from agentbus.errors import ConnectionFailed, Unauthorized

from ..._output import note
from ._key_survey import survey
from ._members import members_of
from ._server_sync import CONNECT_S

if TYPE_CHECKING:
    from agentbus.security.electorate._model import Member
    from agentbus.security.realm._operator_folder import RealmFolder

SURVEY_S = 2.0
LISTED_EXPIRED = 10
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
        since = "" if cut else " from before the previous rotation of this role"
        note(f"warning: this rotation invalidates all join tokens and copies of joiner.id{since}. Replace them.")
    if nodes := _names([each for each in members if each.issuer in removed or (cut and not each.issuer)]):
        note(f"warning: this rotation locks out the identities of {nodes}. {_REMEDY}")
    if nodes := _names([each for each in members if not each.issuer and not cut]):
        note(
            f"warning: this rotation locks out the identities of {nodes}, unless they were issued after the "
            f"previous rotation. The stored register lacks their signing key. {_REMEDY}"
        )


def _names(members: list[Member]) -> str:
    """List the node names. Only a few nodes with expired identities are shown, as each deployment can add more."""
    now_s = time()
    valid = {each.node for each in members if each.last_expiry_s > now_s}
    newest_first = sorted(members, key=lambda each: -each.last_expiry_s)
    expired = dict.fromkeys(each.node for each in newest_first if each.node not in valid)
    return abbreviated_list([*sorted(valid), *expired], len(valid) + LISTED_EXPIRED)


def warn_of_running_nodes(realm: RealmFolder, role: str) -> None:
    """Name the running nodes whose read-only identity files have a key that the rotation removes."""
    if previous := realm.public.roles[role][1:]:
        with suppress(ConnectionFailed, Unauthorized):  # A failed survey must not prevent the rotation.
            run_async(_survey_and_warn(realm, previous))


async def _survey_and_warn(realm: RealmFolder, previous: Sequence[str]) -> None:
    from agentbus.security.realm._identity_issuer import OPERATOR_NODE
    from agentbus.security.realm._server_push_and_drift import connect_as

    async with connect_as(realm, "operator", int(time()), CONNECT_S) as transport:
        link = CommandConnection(transport, f"{OPERATOR_NODE}.survey", realm.public.realm)
        statuses = await survey(link, realm.public.realm, SURVEY_S)
    if nodes := sorted({each.node for each in statuses if each.file_issuer in previous}):
        note(
            f"warning: this rotation locks out the read-only identity files of {', '.join(nodes)}. Enroll these nodes "
            "again, and replace the files before the nodes restart."
        )
