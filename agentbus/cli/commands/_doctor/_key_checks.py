"""Find the nodes that are behind after a rotation or a revocation."""

from __future__ import annotations

from collections.abc import Iterator
from time import time
from typing import TYPE_CHECKING

from agentbus._inspection._problem_tracking import Problem, setup_problem
from agentbus._inspection._queries import CommandConnection
from agentbus._text._strings import abbreviated_list

from ..._output import note
from .._realm._key_survey import survey
from .._realm._members import known_members

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

_UNINFORMED = (
    "These nodes are behind, because they lack the realm's newest signing keys or revocations",
    "Run agentbus realm push DIR, and check that the nodes can reach an enroller.",
)
_READ_ONLY = (
    "These nodes are behind, because their read-only identity files have a previous signing key",
    "Enroll them again, and replace the files. After the next rotation, they cannot start from those files alone.",
)
_UNRENEWED = (
    "These nodes are behind, because their identities have a previous signing key, which the next rotation removes",
    (
        "Give the enrollers the new key by copying the machine files. Running nodes then renew within seconds. Start, "
        "re-enroll or revoke the other nodes."
    ),
)


async def key_findings(link: CommandConnection, realm: RealmFolder, timeout_s: float) -> list[Problem]:
    """Compare the running nodes and the register with the realm's folder."""
    from agentbus.security._realm_keys import SELF_ISSUED

    public, revoked = realm.public, realm.state.revoked.keys() - {"*"}
    trusted = {key for keys in public.roles.values() for key in keys}
    if not revoked and not public.cut and len(trusted) == len(public.roles):
        return []  # The keys have never changed.
    statuses, known = await survey(link, public.realm, timeout_s), await known_members(realm)
    members = known.register.members
    current = {each.key for each in members if each.until_s > time()}
    behind = [
        each for each in known.admitted if each.role not in SELF_ISSUED and each.issuer in public.keys_of(each.role)[1:]
    ]
    unrenewed = {each.node for each in behind if each.key in current}
    absent = {each.key for each in known.complete.members} - current
    if stopped := sorted({each.node for each in behind if each.key in absent}):  # Most of these never return.
        note(
            f"These stopped nodes have a previous signing key: {abbreviated_list(stopped)}. Unless they start before "
            "the next rotation, they will need a join token or a new enrolment."
        )
    newest = {keys[0] for keys in public.roles.values()}
    uninformed = {each.node for each in statuses if {*each.trusted} != trusted or each.revocations < len(revoked)}
    return [
        *_listed(_UNINFORMED, uninformed),
        *_listed(_READ_ONLY, {each.node for each in statuses if each.file_issuer and each.file_issuer not in newest}),
        *_listed(_UNRENEWED, unrenewed | {each.node for each in statuses if each.outdated}),
    ]


async def running_key_findings(link: CommandConnection, realm: str, timeout_s: float) -> list[Problem]:
    """Without the realm's folder, compare the running nodes with the most up-to-date node."""
    if not (statuses := await survey(link, realm, timeout_s)):
        return []
    best = max(statuses, key=lambda each: (each.issued_s, each.revocations))
    uninformed = {e.node for e in statuses if {*e.trusted} != {*best.trusted} or e.revocations < best.revocations}
    return [*_listed(_UNINFORMED, uninformed), *_listed(_UNRENEWED, {each.node for each in statuses if each.outdated})]


def _listed(texts: tuple[str, str], nodes: set[str]) -> Iterator[Problem]:
    problem, remedy = texts
    if nodes:
        yield setup_problem("node", f"{problem}: {', '.join(sorted(nodes))}.", remedy)
