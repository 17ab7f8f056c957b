"""Check the members' names."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from agentbus._inspection._problem_tracking import Problem, setup_problem
from agentbus._text._terminal_escaping import shell_command

from .._realm._members import known_members

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

_RECORD_NOW = (
    "An enroller records them at each node's next renewal. To record them now, restart a node that has a join "
    "token, or run agentbus identity rotate FILE. Revoke the nodes that you do not know or no longer need."
)


async def member_findings(realm: RealmFolder) -> AsyncIterator[Problem]:
    """Find nodes that can act as another node's agent, and gaps in the stored register."""
    from agentbus.security.realm._name_conflicts import conflicts

    known = await known_members(realm)
    for node, hosts in conflicts(known.admitted):
        revoke = shell_command("agentbus", "identity", "revoke", node, "--realm-dir", realm.folder)
        yield setup_problem(
            "node",
            f"Node {node} has the name of an agent of {', '.join(hosts)}, so it can send as that agent.",
            f"Enroll the node under another name and with a new key. Then run: {revoke}",
        )
    current = {each.key for each in known.admitted if each.role == "agent"} & {e.key for e in known.complete.members}
    registered = (*known.register.members, *known.register.former)
    if nodes := sorted({each.node for each in registered if each.names is None and each.key in current}):
        yield setup_problem(
            "node",
            f"The register lacks the agents of {', '.join(nodes)}, so a new node could take an agent's name.",
            _RECORD_NOW,
        )
    names = {each.node for each in registered}
    if nodes := sorted({each.node for each in known.admitted if each.role == "agent" and each.node not in names}):
        yield setup_problem(
            "node",
            f"The register lacks the nodes {', '.join(nodes)}, so a new node could take their names.",
            _RECORD_NOW,
        )
