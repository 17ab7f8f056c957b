"""``agentbus realm join-token``: create, list, revoke or replace join tokens."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path
from time import time
from typing import TYPE_CHECKING

from agentbus._support._subjects import check_name

from ..._common_options import add_address, add_heal_names, agent_names, whole_seconds
from ..._error_output import UsageError
from ..._operator_connection import open_realm
from ..._output import line, record
from ._issued_tokens import list_tokens, revoke_token
from ._members import iso_time
from ._server_sync import copy_machine_files, shared

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

MAX_LABEL = 200


def configure(parser: ArgumentParser) -> None:
    parser.description = (
        "Print a token with which any number of nodes can join, or list or revoke tokens. 'agentbus run' reads the "
        "token from AGENTBUS_JOIN, unless --identity is given, and removes the variable before it imports your code. "
        "It waits up to a minute for an enroller. If none answers or the token is invalid, the node uses its stored "
        "identity, provided that this identity covers its agents and expired less than seven days ago. A second "
        "process on the same machine gets the name NAME-2. If the name belongs to another key, the node adds a suffix "
        "and logs a warning; the name becomes free when that key's identity expires. No token admits another key under "
        "the name of a revoked node. Stored data belongs to agents and not to nodes, but an agent with "
        "named_after_node needs a persistent AGENTBUS_HOME to keep its name. A limited token admits such an agent only "
        "if it lists the node's name, although a node can always send under its own name. A limited token cannot take "
        "the name of an expired node that can still renew, unless the token lists that name or has admitted that node. "
        "A node that has been disconnected for about 40 s leaves the voter set until it reconnects, except at a site. "
        "A token replaces only the join key, so vouchers and quotas still apply. It ends early if you rotate the role "
        "joiner or enroller twice, or once with --cut. If --replace cannot reach the servers, the exit status is 1, "
        "and the old tokens work until you run 'agentbus realm push'. --list shows the tokens that were created in "
        "this folder, and any other token with which the enrollers have recorded an admission."
    )
    parser.add_argument("folder", type=Path, metavar="DIR", help="the realm's folder")
    add_address(parser)
    add_token_agents(parser)
    parser.add_argument(
        "--gateway", action="store_true", help="trust the token's nodes to set the end user of a message (ctx.user)"
    )
    parser.add_argument(
        "--label", default="", metavar="TEXT", help=f"a description for --list, of up to {MAX_LABEL} characters"
    )
    parser.add_argument(
        "--valid",
        type=whole_seconds,
        metavar="TIME",
        help="how long the token admits nodes; these nodes keep renewing afterwards (default: ten years)",
    )
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--list", action="store_true", help="list the tokens and their nodes, without secrets")
    action.add_argument(
        "--revoke",
        metavar="ID|FILE",
        help="revoke one token, given its id or a file that holds it; this needs the subfolder offline/",
    )
    action.add_argument(
        "--replace",
        action="store_true",
        help="invalidate the join key and all earlier join tokens; nodes that have already joined are not affected",
    )
    parser.add_argument(
        "--with-nodes", action="store_true", help="with --revoke: also revoke the nodes that last joined with the token"
    )


def add_token_agents(parser: ArgumentParser) -> None:
    """Add ``--agent`` and ``--heal``, which `token_agents` reads."""
    parser.add_argument(
        "--agent",
        action="append",
        default=[],
        metavar="NAME",
        help="an agent that the join token's nodes may host, or '*' for any agent; repeatable, and required for a "
        "new token",
    )
    add_heal_names(parser)


def token_agents(arguments: Namespace) -> list[str]:
    """Return the agents to which a new token is limited. The list is empty if the token allows any agent."""
    if not arguments.agent:
        raise UsageError(
            "a join token must list the agents that its nodes may host. Pass --agent NAME for each agent, or "
            "--agent '*' to let anybody with the token act as any agent"
        )
    names = [name if name == "*" else check_name(name, "agent") for name in agent_names(arguments)]
    return [] if "*" in names else names


def execute(arguments: Namespace) -> int:
    if arguments.with_nodes and arguments.revoke is None:
        raise UsageError("--with-nodes requires --revoke ID")
    if not arguments.list and arguments.revoke is None:
        return _create(arguments)
    if arguments.agent or arguments.heal or arguments.gateway or arguments.label or arguments.valid is not None:
        raise UsageError("--agent, --heal, --gateway, --label and --valid describe a new token. Leave them out")
    return (list_tokens if arguments.list else revoke_token)(open_realm(arguments.folder, arguments.url), arguments)


def _create(arguments: Namespace) -> int:
    from agentbus.security.realm._identity_issuer import JOINER_S
    from agentbus.security.realm._join_token import JoinToken
    from agentbus.security.realm._operator_folder import replace_join_key

    if len(arguments.label) > MAX_LABEL:
        raise UsageError(f"the label is too long. Use at most {MAX_LABEL} characters")
    if arguments.valid is not None and not 0 < arguments.valid <= JOINER_S:
        raise UsageError(f"--valid is out of range. Use 1s to {JOINER_S // 86400}d")
    names = token_agents(arguments)
    realm, delivered = open_realm(arguments.folder, arguments.url), True
    if arguments.replace:
        replace_join_key(realm.folder)
        delivered = shared(realm, "The earlier tokens still work")
        copy_machine_files(realm, "The enrollers accept --join-key only after they have the new key.")
    token = new_token(realm, names, label=arguments.label, valid_s=arguments.valid or 0, gateway=arguments.gateway)
    if arguments.json:
        parsed = JoinToken.decode(token)
        expires = iso_time(parsed.joiner.enrolled.expires_s)
        record({"join_token": token, "agents": names, "id": parsed.id, "label": arguments.label, "expires": expires})
    else:
        line(token)
    return 0 if delivered else 1


def new_token(
    realm: RealmFolder, names: Sequence[str], *, label: str = "", valid_s: int = 0, gateway: bool = False
) -> str:
    """Create a join token, add it to the folder's list, and return its text."""
    from agentbus.security._credentials import Credentials
    from agentbus.security._nkeys import KeyPair
    from agentbus.security.realm._identity_issuer import JOINER_S, Wanted, issue
    from agentbus.security.realm._join_token import JoinToken, granting_key
    from agentbus.security.realm._join_token_file import JoinTokenRecord, add_token_record
    from agentbus.security.realm._operator_folder import join_key

    pair, now_s, secret = KeyPair.create(), int(time()), join_key(realm.enroller)
    expires_s = now_s + valid_s if valid_s else 0
    wanted = Wanted(key=pair.key, node="joiner", role="joiner")
    issued = issue(wanted, realm.signing("joiner"), realm.public, now_s, valid_s or JOINER_S)
    joiner = Credentials(pair=pair, jwt=issued.jwt, enrolment=issued.enrolment, realm=realm.public)
    granter = granting_key(secret).public
    entry = JoinTokenRecord(
        key=pair.public,
        granter=granter,
        label=label,
        agents=[*names] or ["*"],
        gateway=gateway,
        expires_s=joiner.enrolled.expires_s,
    )
    add_token_record(realm, entry)
    return JoinToken.create(joiner, secret, names, expires_s=expires_s, gateway=gateway).encode()
