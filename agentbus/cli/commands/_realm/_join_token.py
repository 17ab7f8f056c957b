"""``agentbus realm join-token``: print a join token, and optionally invalidate all earlier tokens."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path
from time import time
from typing import TYPE_CHECKING

from agentbus._subjects import check_name

from ..._common_options import add_heal_names, agent_names
from ..._error_output import UsageError
from ..._output import line, note, record
from ._server_sync import copy_machine_files, shared

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder


def configure(parser: ArgumentParser) -> None:
    parser.description = (
        "Print a token with which any number of nodes can join, or replace all such tokens. 'agentbus run' reads the "
        "token from AGENTBUS_JOIN, unless --identity is given, and removes the variable before it imports your code. "
        "It waits up to a minute for an enroller. If none answers or the token was replaced, the node uses its stored "
        "identity, provided that this identity covers its agents and expired less than seven days ago. A second "
        "process on the same machine gets the name NAME-2. If the name belongs to another key, the node adds a suffix "
        "and logs a warning; the name becomes free when that key's identity expires. No token admits another key under "
        "the name of a revoked node. Stored data belongs to agents and not to nodes, but an agent with "
        "named_after_node needs a persistent AGENTBUS_HOME to keep its name. A limited token admits such an agent only "
        "if it lists the node's name, although a node can always send under its own name. A node that has been "
        "disconnected for about 40 s leaves the voter set until it reconnects, except at a site. A token replaces only "
        "the join key, so vouchers and quotas still apply. It is valid for ten years, or until you rotate the role "
        "joiner or enroller twice, or once with --cut. If --replace cannot reach the servers, the exit status is 1, "
        "and the old tokens work until you run 'agentbus realm push'."
    )
    parser.add_argument("folder", type=Path, metavar="DIR", help="the realm's folder")
    parser.add_argument(
        "--agent",
        action="append",
        default=[],
        metavar="NAME",
        help="limit the token to this agent; repeatable (default: any agent)",
    )
    add_heal_names(parser)
    parser.add_argument(
        "--replace",
        action="store_true",
        help="invalidate the join key and all earlier join tokens; nodes that have already joined are not affected",
    )


def execute(arguments: Namespace) -> int:
    from agentbus.security.realm._operator_folder import RealmFolder, replace_join_key

    if arguments.heal and not arguments.agent:
        raise UsageError("--heal requires --agent. A token without --agent already allows all agents")
    names = [check_name(name, "agent") for name in agent_names(arguments)]
    realm, delivered = RealmFolder(arguments.folder), True
    if arguments.replace:
        replace_join_key(realm.folder)
        delivered = shared(realm, "The earlier tokens still work")
        copy_machine_files(realm, "The enrollers accept --join-key only after they have the new key.")
        if not realm.state.machines:
            note(f"If the enroller runs from a copy of {realm.enroller}, copy the new join.key there.")
    token = new_token(realm, names)
    if arguments.json:
        record({"join_token": token, "agents": names})
    else:
        line(token)
    return 0 if delivered else 1


def new_token(realm: RealmFolder, names: Sequence[str] = ()) -> str:
    """Return the text of a new join token."""
    from agentbus.security._credentials import Credentials
    from agentbus.security._nkeys import KeyPair
    from agentbus.security.realm._identity_issuer import JOINER_S, Wanted, issue
    from agentbus.security.realm._join_token import JoinToken
    from agentbus.security.realm._operator_folder import join_key

    pair = KeyPair.create()
    wanted = Wanted(key=pair.key, node="joiner", role="joiner")
    issued = issue(wanted, realm.signing("joiner"), realm.public, int(time()), JOINER_S)
    joiner = Credentials(pair=pair, jwt=issued.jwt, enrolment=issued.enrolment, realm=realm.public)
    return JoinToken.create(joiner, join_key(realm.enroller), names).encode()
