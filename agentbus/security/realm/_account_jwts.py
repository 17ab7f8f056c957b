"""Derive the signed JWTs of a realm's accounts from the realm's state.

A realm has three accounts: one for its users, one for its streams, and the system account. The functions here get the
secret keys from an `OfflineKeys` callback, and write no files.
"""

from __future__ import annotations

from collections.abc import Callable

from .._nkeys import KeyPair, Kind
from . import _server_config as server_files
from ._jwt import AccountLimits, account_claims, encode, operator_claims, system_user_claims
from ._permissions import exports_of, imports_of, permissions
from ._state_file import RealmState

MOVE_S = 86400
"""Validity in seconds of the user that migrates a realm's data into a cluster."""
SYSTEM_S = 300
"""Validity in seconds of the system account's user, with which the operator's commands reach the servers."""
OfflineKeys = Callable[[str, Kind], KeyPair]
"""Loads a key of the folder ``offline/`` by its name and kind."""


def users_account_jwt(state: RealmState, offline: OfflineKeys, now_s: int) -> str:
    """Sign the users' account, with the roles' signing keys, their permissions and the revocations."""
    public = state.public
    allowed = permissions(state.layout)
    scopes = [(key, role, allowed[role]) for role, keys in public.roles.items() for key in keys]
    nothing_stored = AccountLimits(disk_bytes=0, memory_bytes=0)
    imports = imports_of(public.realm, offline("streams", Kind.ACCOUNT).public)
    former = [(former.key, former.role, former.until_s) for former in public.former]
    claims = account_claims(
        public.account, public.realm, nothing_stored, scopes, state.revoked, former, imports=imports
    )
    return encode(claims, offline("operator", Kind.OPERATOR), now_s)


def streams_account_jwt(state: RealmState, offline: OfflineKeys, now_s: int, *, servers: int, connections: int) -> str:
    """Sign the streams' account. See `RealmFolder.accounts` for `servers` and `connections`."""
    realm = state.public.realm
    room = state.disk_bytes * (servers or state.servers)  # Each replica of a stream counts.
    limits = AccountLimits(connections=connections, disk_bytes=room, memory_bytes=256 << 20)
    key = offline("streams", Kind.ACCOUNT).public
    claims = account_claims(key, f"{realm}-streams", limits, exports=exports_of(realm))
    return encode(claims, offline("operator", Kind.OPERATOR), now_s)


def accounts_config(
    state: RealmState, offline: OfflineKeys, now_s: int, *, users_jwt: str, streams_jwt: str, full: bool
) -> str:
    """Return the text of ``accounts.conf``, which also holds the JWTs of the operator and the system account."""
    public = state.public
    operator = offline("operator", Kind.OPERATOR)
    system = account_claims(public.system_account, "SYS", AccountLimits(disk_bytes=0, memory_bytes=0))
    own = operator_claims(public.operator, f"{public.realm}-operator", public.system_account)
    jwts = {
        public.account: users_jwt,
        public.system_account: encode(system, operator, now_s),
        offline("streams", Kind.ACCOUNT).public: streams_jwt,
    }
    return server_files.accounts(encode(own, operator, state.made_s), public.system_account, jwts, full=full)


def temporary_user(account: KeyPair, now_s: int, valid_s: int) -> tuple[KeyPair, str]:
    """Create an unrestricted user of an account, and return the user's key pair and JWT."""
    pair = KeyPair.create()
    return pair, encode(system_user_claims(pair.public, "operator", now_s + valid_s), account, now_s)
