"""List and revoke join tokens. A token is revoked like a node, by adding its key to the realm's revoked keys."""

from __future__ import annotations

import os
from argparse import Namespace
from time import time
from typing import TYPE_CHECKING

from agentbus.errors import ConfigurationError

from ..._common_options import tell
from ..._output import note, record
from ._members import KnownMembers, iso_time, members_of, print_rows
from ._server_sync import copy_machine_files, pushed, shared, sites_waiting, take_over

if TYPE_CHECKING:
    from agentbus.security.realm._join_token_file import JoinTokenRecord
    from agentbus.security.realm._operator_folder import RealmFolder

MAX_ROUNDS = 5
"""How often the nodes of a token are looked up and revoked, because a node may change its key meanwhile."""


def list_tokens(realm: RealmFolder, arguments: Namespace) -> int:
    from agentbus.security.realm._join_token import granting_key
    from agentbus.security.realm._operator_folder import join_key

    known, granter = members_of(realm), granting_key(join_key(realm.enroller)).public

    def state(token: JoinTokenRecord) -> str:
        if token.key in realm.state.revoked:
            return "revoked"
        if token.granter != granter:
            return "replaced" if token.granter else "unknown"
        return "expired" if 0 < token.expires_s <= time() else "valid"

    rows = [
        {
            "id": token_id,
            "state": state(token),
            "expires": iso_time(token.expires_s) if token.expires_s else "",
            "agents": token.agents,
            "gateway": token.gateway,
            "nodes": sorted({*_nodes_of(token, known).values()}),
            "label": token.label,
        }
        for token_id, token in _tokens(realm, known).items()
    ]
    if arguments.json:
        for row in rows:
            record(row)
    elif rows:
        print_rows(rows)
    else:
        note("No join token is on record. A token from another folder is listed after it has admitted a node.")
    return 0


def revoke_token(realm: RealmFolder, arguments: Namespace) -> int:
    from agentbus.security.realm._join_token_file import add_token_record

    token_id, token = _find(realm, arguments.revoke.strip())
    reachable = take_over(realm, int(time()))
    add_token_record(realm, token)
    # The token comes first, so that it admits no node after its nodes have been looked up.
    servers, done = _revoke_keys(realm, [token.key], reachable=reachable)
    nodes = dict[str, str]()
    for _ in range(MAX_ROUNDS):
        if not arguments.with_nodes:
            break
        known = members_of(realm, connect=reachable)
        if not (found := _nodes_of(token, known)):
            done = done and not known.gap
            _warn_of_unknown_tokens(known)
            break
        servers, done = _revoke_keys(realm, [*found], reachable=reachable)
        nodes |= found
    else:
        done = False
    result = {"revoked": token_id, "nodes": sorted({*nodes.values()}), "told": servers}
    if nodes and realm.state.sites:
        result["sites_waiting"] = sites_waiting(realm, [*nodes], int(time()), pushed=bool(servers))
    tell(arguments, result)
    copy_machine_files(
        realm, "A server that loses its disk knows only the revocations in its file until it has rejoined."
    )
    if not done:
        note("The revocation is incomplete. Run this command again while the servers are running.")
    return 0 if done else 1


def _revoke_keys(realm: RealmFolder, keys: list[str], *, reachable: bool) -> tuple[list[str], bool]:
    """Return the updated servers, and whether both the servers and the enrollers have received the revocation."""
    now_s = int(time())
    servers = pushed(realm, realm.revoke(keys[0], now_s, *keys[1:]), now_s, there=reachable, share=False)
    return servers, bool(servers) and shared(realm, "The enrollers have not received the revocation", timeout_s=5.0)


def _warn_of_unknown_tokens(known: KnownMembers) -> None:
    if nodes := sorted({each.node for each in known.admitted if each.token is None and not each.by_hand_s}):
        note(f"warning: these nodes were not revoked, because their token is unknown: {', '.join(nodes)}")


def _tokens(realm: RealmFolder, known: KnownMembers) -> dict[str, JoinTokenRecord]:
    """Return the folder's tokens by id, followed by the other tokens that have admitted a node."""
    from agentbus.security._nkeys import Kind, key_of, public_nkey
    from agentbus.security.realm._join_token import token_id
    from agentbus.security.realm._join_token_file import JoinTokenRecord, read_token_records

    tokens = {token_id(key_of(each.key, Kind.USER)): each for each in read_token_records(realm)}
    for member in (*known.complete.members, *known.complete.former):
        if member.token:
            tokens.setdefault(token_id(member.token), JoinTokenRecord(key=public_nkey(member.token)))
    return tokens


def _nodes_of(token: JoinTokenRecord, known: KnownMembers) -> dict[str, str]:
    """Return the node name of each usable key that a token has admitted."""
    from agentbus.security._nkeys import Kind, key_of, public_nkey

    key = key_of(token.key, Kind.USER)
    return {public_nkey(each.key): each.node for each in known.admitted if each.token == key}


def _find(realm: RealmFolder, given: str) -> tuple[str, JoinTokenRecord]:
    """Look up a token by its id, its text or its file. The errors do not show `given`, which may be a secret."""
    from agentbus.security._credentials import read_secret
    from agentbus.security.realm._join_token import PREFIX, JoinToken
    from agentbus.security.realm._join_token_file import JoinTokenRecord

    if given.startswith(PREFIX) or os.path.isfile(given):
        token = JoinToken.decode(given if given.startswith(PREFIX) else read_secret(given, "give the token's id"))
        if token.joiner.realm.account != realm.public.account:
            raise ConfigurationError(f"the join token is not for the realm in {realm.folder}. Pass its realm's folder.")
        return token.id, JoinTokenRecord(key=token.joiner.pair.public)
    if (found := _tokens(realm, members_of(realm)).get(given.lower())) is None:
        raise ConfigurationError("no join token has this id. Use an id that --list shows, or a file with the token.")
    return given.lower(), found
