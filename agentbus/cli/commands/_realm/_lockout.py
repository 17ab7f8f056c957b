"""Warn of the identities that a rotation locks out."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..._output import note
from ._members import members_of

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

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
