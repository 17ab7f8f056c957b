"""How ``agentbus run`` uses a join token from ``AGENTBUS_JOIN``.

The command removes the variable from its environment before it imports the application, so the application's
subprocesses do not inherit the token. A parent process imports no agents, and does not know their names. The parent
therefore enrolls the node, and passes the token to its child processes, which add the agents' names.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from argparse import Namespace
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from pathlib import Path

from agentbus._subjects import check_name
from agentbus.errors import Closed, ConfigurationError
from agentbus.observability._loggers import get_logger
from agentbus.runtime._run_entry_point import until_stopped

from ._error_output import UsageError

JOIN = "AGENTBUS_JOIN"


@contextmanager
def joining(arguments: Namespace) -> Generator[None]:
    """Set ``arguments.join_token``, which is None without a token. With a token, also reserve an identity file."""
    text, arguments.join_token = os.environ.pop(JOIN, "").strip().strip("'\""), None
    if text and arguments.identity is not None and not arguments.parent:
        get_logger("agentbus").warning(f"{JOIN} is ignored, because the node has an identity file")
        text = ""
    if not text:
        yield
        return
    from agentbus.security._credentials import read_secret
    from agentbus.security._token_enrolment import NAME_LENGTH, claimed_file
    from agentbus.security.realm._join_token import PREFIX, JoinToken

    if not text.startswith(PREFIX):
        if not os.path.exists(text):  # The value is not shown, because it may be a part of a token.
            raise ConfigurationError(
                f"{JOIN} is neither a join token, which starts with {PREFIX!r}, nor the path of a file with a token. "
                "Print a token with: agentbus realm join-token DIR"
            )
        text = read_secret(text, "write a join token into it").strip()
    token = arguments.join_token = JoinToken.decode(text)
    if arguments.parent:
        yield
        return
    if "--realm" in arguments.link and arguments.realm != token.joiner.realm.realm:
        raise UsageError(f"the join token is for the realm {token.joiner.realm.realm!r}. Leave out --realm")
    with claimed_file(token, check_name(arguments.node_name or _default_name(arguments)[:NAME_LENGTH], "node")) as path:
        arguments.identity_file = str(path)
        yield


def _default_name(arguments: Namespace) -> str:
    """Combine the host's name and the first agent, so that each program on a machine keeps its own identity."""
    agent = arguments.agents[0].partition("=")[0].rpartition(":")[2]
    words = f"{socket.gethostname().partition('.')[0][:36]}-{(arguments.name or [agent])[0]}"
    return re.sub(r"[^a-z0-9_]+", "-", words.lower()).strip("-") or "node"


def enroll(arguments: Namespace, agents: Iterable[str] | None = None) -> None:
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
        agents = ["" if name == held.enrolled.node else name for name in held.enrolled.names] if held else ()
    names = sorted({*agents, *(SERVICE_NAMES if arguments.heal else ())} - {"(monitor)"})
    if not (arguments.parent and held and covers(held, names) and len(names) == len(held.enrolled.names)):
        work = enroll_by_token(arguments.join_token, path, names, arguments.url)
        if asyncio.run(until_stopped(work, "joining")):
            raise Closed("the command was stopped before the node had joined the realm")
    identity = arguments.identity = Identity.load(path)
    arguments.realm = identity.realm
    if not arguments.parent:
        arguments.node_name = identity.node


def child_environment(arguments: Namespace) -> dict[str, str] | None:
    """Return the environment for a child that runs ``agentbus run``, or None if it inherits the environment."""
    return None if arguments.join_token is None else {**os.environ, JOIN: arguments.join_token.encode()}
