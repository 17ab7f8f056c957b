"""Find the gateways that sign users in, but whose enrolment does not let them state a user."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from agentbus._inspection._discovery import Service
from agentbus._inspection._problem_tracking import Problem, setup_problem
from agentbus._support._subjects import node_of

REMEDY = (
    "Enroll the node again with all of its agents and clients, and restart it: agentbus identity enroll FILE "
    "--key FILE --realm-dir DIR --node NODE --agent NAME --gateway. Add the other options from its first enrolment, "
    "such as --job, --heal and --valid. A node that joins with a token needs a token from agentbus realm join-token "
    "DIR --gateway. Repeat the old token's --agent options, because the new token otherwise admits any agent."
)


def gateway_findings(services: Iterable[Service], realm: str) -> Iterator[Problem]:
    for node in sorted({node_of(each.node) for each in services if each.realm == realm and each.unmarked_gateway}):
        problem = f"Node {node} has clients with users, but is not enrolled as a gateway, so ctx.user stays empty."
        yield setup_problem("node", problem, REMEDY)
