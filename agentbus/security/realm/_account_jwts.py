"""Derive the signed JWTs of a realm's accounts from the realm's state.

A realm has three accounts: one for its users, one for its streams, and the system account. The functions here get the
secret keys from an `OfflineKeys` callback, and write no files.
"""

from __future__ import annotations

from collections.abc import Callable

from .._nkeys import KeyPair, Kind
from . import _server_config as server_files
from ._jwt import (
    CUT,
    REVOKED_AT,
    AccountLimits,
    account_claims,
    encode,
    operator_claims,
    system_user_claims,
)
from ._permissions import exports_of, imports_of, permissions
from ._site_permissions import domain_mappings, with_sites
from ._site_write_route import route_in_streams_account, route_in_users_account
from ._state_file import RealmState

MOVE_S = 86400
"""Validity in seconds of the user that migrates a realm's data into a cluster."""
SYSTEM_S = 300
"""Validity in seconds of the system account's user, with which the operator's commands reach the servers."""
FOR_EVER_S = (1 << 32) - 1
"""The time up to which everything issued to a revoked key is void: the year 2106."""
OfflineKeys = Callable[[str, Kind], KeyPair]
"""Loads a key of the folder ``offline/`` by its name and kind."""


def users_account_jwt(state: RealmState, offline: OfflineKeys, now_s: int) -> str:
    """Sign the users' account, with the roles' signing keys, their permissions and the revocations."""
    public = state.public
    allowed = with_sites(state.layout) if state.uplinks else permissions(state.layout)
    scopes = [(key, role, allowed[role]) for role, keys in public.roles.items() for key in keys]
    nothing_stored = AccountLimits(disk_bytes=0, memory_bytes=0, leaves=_leaves(state))
    streams = offline("streams", Kind.ACCOUNT).public
    imports = imports_of(public.realm, streams, sites=bool(state.uplinks))
    revoked = {**state.revoked, **_former_sites(state)}
    former = [(former.key, former.role, former.until_s) for former in public.former]
    claims = account_claims(public.account, public.realm, nothing_stored, scopes, revoked, former, imports=imports)
    if state.uplinks:
        claims["nats"]["mappings"] = domain_mappings(sorted(state.sites), public.realm if state.servers > 1 else "")
        route_in_users_account(claims, public.realm, streams)
    if public.cut:
        claims[CUT] = [[each.key, each.role, each.until_s] for each in public.cut]
    if state.revoked_at:
        claims[REVOKED_AT] = dict(state.revoked_at)
    return encode(claims, offline("operator", Kind.OPERATOR), now_s)


def streams_account_jwt(state: RealmState, offline: OfflineKeys, now_s: int, *, servers: int, connections: int) -> str:
    """Sign the streams' account. See `RealmFolder.accounts` for `servers` and `connections`."""
    realm = state.public.realm
    room = state.disk_bytes * (servers or state.servers)  # Each replica of a stream counts.
    if state.uplinks and (servers or state.servers) > 1:
        # A cluster counts leaf connections against this limit too. The users of sites cannot connect as clients.
        connections = -1
    limits = AccountLimits(connections=connections, disk_bytes=room, memory_bytes=256 << 20, leaves=_leaves(state))
    key = offline("streams", Kind.ACCOUNT).public
    claims = account_claims(
        key,
        f"{realm}-streams",
        limits,
        revoked=_former_sites(state),
        exports=exports_of(realm, sites=bool(state.uplinks)),
    )
    if state.uplinks:
        route_in_streams_account(claims, realm, state.public.account, sorted(state.sites))
    return encode(claims, offline("operator", Kind.OPERATOR), now_s)


def system_account_jwt(state: RealmState, offline: OfflineKeys, now_s: int) -> str:
    """Sign the system account."""
    limits = AccountLimits(disk_bytes=0, memory_bytes=0, leaves=_leaves(state))
    claims = account_claims(state.public.system_account, "SYS", limits, revoked=_former_sites(state))
    return encode(claims, offline("operator", Kind.OPERATOR), now_s)


def _leaves(state: RealmState) -> int:
    return -1 if state.uplinks else 0


def _former_sites(state: RealmState) -> dict[str, int]:
    return dict.fromkeys(state.former_sites, FOR_EVER_S)


def accounts_config(
    state: RealmState, offline: OfflineKeys, now_s: int, *, users_jwt: str, streams_jwt: str, full: bool
) -> str:
    """Return the text of ``accounts.conf``, which also holds the JWTs of the operator and the system account."""
    public = state.public
    operator = offline("operator", Kind.OPERATOR)
    own = operator_claims(public.operator, f"{public.realm}-operator", public.system_account)
    jwts = {
        public.account: users_jwt,
        public.system_account: system_account_jwt(state, offline, now_s),
        offline("streams", Kind.ACCOUNT).public: streams_jwt,
    }
    return server_files.accounts(
        encode(own, operator, state.made_s), public.system_account, jwts, full=full or bool(state.uplinks)
    )


def temporary_user(account: KeyPair, now_s: int, valid_s: int) -> tuple[KeyPair, str]:
    """Create an unrestricted user of an account, and return the user's key pair and JWT."""
    pair = KeyPair.create()
    return pair, encode(system_user_claims(pair.public, "operator", now_s + valid_s), account, now_s)
