"""How ``agentbus run`` uses a join token from ``AGENTBUS_JOIN``.

The command removes the variable from its environment before it imports the application, so the application's
subprocesses do not inherit the token. A parent process imports no agents, and does not know their names. The parent
therefore enrolls the node, and passes the token to its child processes, which add the agents' names.
"""

from __future__ import annotations

import os
from argparse import Namespace
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path

from agentbus._concurrency._interrupts import run_async
from agentbus._support._subjects import check_name
from agentbus.errors import Closed
from agentbus.observability._loggers import get_logger
from agentbus.runtime._environment_credentials import JOIN, further_senders, join_override, join_setting
from agentbus.runtime._run_entry_point import until_stopped

from ._error_output import UsageError


@contextmanager
def joining(arguments: Namespace) -> Generator[None]:
    """Set ``arguments.join_token``, which is None without a token. With a token, also reserve an identity file."""
    text, arguments.join_token = join_setting(), None
    os.environ.pop(JOIN, None)
    if text and arguments.identity is not None and not arguments.parent:
        get_logger("agentbus").warning(f"{JOIN} is ignored, because the node has an identity file")
        text = ""
    if not text:
        yield
        return
    from agentbus.security._environment_identity import default_node_name, other_server, resolve_join_token
    from agentbus.security._token_enrolment import claimed_file

    token = arguments.join_token = resolve_join_token(text)
    with join_override(token.encode()):  # for the nodes that the application creates itself
        if arguments.parent:
            yield
            return
        if not arguments.url and other_server(token.joiner.realm):
            get_logger("agentbus").warning("AGENTBUS_URL is ignored, and the node uses the token's servers. Pass --url")
        if "--realm" in arguments.link and arguments.realm != token.joiner.realm.realm:
            raise UsageError(f"the join token is for the realm {token.joiner.realm.realm!r}. Leave out --realm")
        agent = (arguments.name or [arguments.agents[0].partition("=")[0].rpartition(":")[2]])[0]
        name = arguments.node_name or default_node_name(agent, token.joiner.realm)
        with claimed_file(token, check_name(name, "node")) as path:
            arguments.identity_file = str(path)
            yield


def enroll(arguments: Namespace, agents: Mapping[str, object] | None = None) -> None:
    """If there is a token, enroll the node for these agents, and put its identity into `arguments`.

    A parent process passes None, which keeps the agents of the stored identity. Raises `Closed` after a stop signal.
    """
    if arguments.join_token is None:
        return
    from agentbus._healing_services import SERVICE_NAMES
    from agentbus.security._node_credential_rotation import Identity
    from agentbus.security._token_enrolment import covers, enroll_by_token, stored_identity

    path = Path(arguments.identity_file)
    held = stored_identity(path)
    if agents is None:
        wanted = ["" if name == held.enrolled.node else name for name in held.enrolled.names] if held else ()
    else:
        wanted = [*agents, *further_senders(agents.values())]
    names = sorted({*wanted, *(SERVICE_NAMES if arguments.heal else ())} - {"(monitor)"})
    if not (arguments.parent and held and covers(held, names) and len(names) == len(held.enrolled.names)):
        work = enroll_by_token(arguments.join_token, path, names, arguments.url)
        if run_async(until_stopped(work, "joining")):
            raise Closed("the command was stopped before the node had joined the realm")
    identity = arguments.identity = Identity.load(path)
    arguments.realm = identity.realm
    if not arguments.parent:
        arguments.node_name = identity.node


def child_environment(arguments: Namespace) -> dict[str, str] | None:
    """Return the environment for a child that runs ``agentbus run``, or None if it inherits the environment."""
    return None if arguments.join_token is None else {**os.environ, JOIN: arguments.join_token.encode()}
