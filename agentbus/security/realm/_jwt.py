"""Build, sign and verify the JWTs of NATS operators, accounts and users. This module does no I/O.

`decode` returns only claims that their named issuer has signed. The encoding is deterministic, and ``jti`` is the hash
of the other claims.

Reference: nats-architecture-and-design ADR-14, and github.com/nats-io/jwt v2. The tests check the JWTs against
nats-server itself.
"""

from __future__ import annotations

import json
from base64 import b32encode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import new as new_hash
from typing import Any, cast

from ...errors import ConfigurationError, Unauthorized
from .._credentials import FormerIssuer, former_of
from .._nkeys import KeyPair, Kind, key_of, verified
from ._permissions import Permissions

_HEADER = {"typ": "JWT", "alg": "ed25519-nkey"}
_VERSION = 2
_LONGEST = 1 << 20
"""The maximum number of characters in a JWT that is decoded."""


FORMER = "agentbus_former"
"""A custom claim of accounts, which lists replaced signing keys."""
CUT = "agentbus_cut"
"""A custom claim of accounts, which lists leaked signing keys."""
REVOKED_AT = "agentbus_revoked_at"
"""A custom claim of accounts, which holds `RealmState.revoked_at`."""


def encode(claims: Mapping[str, Any], issuer: KeyPair, now_s: int) -> str:
    """Sign claims as a JWT, and set ``iss``, ``iat`` and ``jti``."""
    payload: dict[str, Any] = {"jti": "", "iat": now_s, "iss": issuer.public, **claims}
    payload["jti"] = b32encode(new_hash("sha512_256", _dumped(payload)).digest()).decode().rstrip("=")
    body = f"{_text(_dumped(_HEADER))}.{_text(_dumped(payload))}"
    return f"{body}.{_text(issuer.sign(body.encode()))}"


def decode(jwt: str) -> dict[str, Any]:
    """Verify a JWT's signature and return its claims. The caller decides whom to trust. Raises `Unauthorized`."""
    if len(jwt) > _LONGEST:
        raise Unauthorized(f"the JWT has {len(jwt)} characters, but at most {_LONGEST} are allowed")
    try:
        head, body, signature = jwt.split(".")
        header, claims = json.loads(_bytes(head)), json.loads(_bytes(body))
        if not isinstance(claims, dict) or header != _HEADER:
            raise ValueError("neither header nor claims of a NATS JWT")
        payload = cast("dict[str, Any]", claims)
        issuer = str(payload["iss"])
        key = key_of(issuer, {"O": Kind.OPERATOR, "A": Kind.ACCOUNT}[issuer[:1]])
        sound = verified(key, f"{head}.{body}".encode(), _bytes(signature))
        if not isinstance(payload["iat"], int) or not isinstance(payload["nats"], dict):
            raise ValueError("claims without a time")
    except ValueError, KeyError, TypeError, RecursionError, ConfigurationError:
        raise Unauthorized("not a NATS JWT, or an incomplete one") from None
    if not sound:
        raise Unauthorized(f"the JWT names {issuer} as its issuer, but that key has not signed it")
    return payload


def operator_claims(operator: str, name: str, system_account: str) -> dict[str, Any]:
    """An operator's claims, which it signs itself."""
    nats = {"type": "operator", "version": _VERSION, "system_account": system_account}
    return {"name": name, "sub": operator, "nats": nats}


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountLimits:
    """The limits of an account; -1 for no limit.

    Attributes:
        connections: The number of simultaneous connections.
        disk_bytes, memory_bytes: The space for streams, including all replicas. If both are 0, JetStream is disabled.
        streams, consumers: The numbers of streams and consumers.
        payload: The size of a message in bytes.
        leaves: The number of leaf connections.
    """

    connections: int = -1
    disk_bytes: int = -1
    memory_bytes: int = -1
    streams: int = -1
    consumers: int = -1
    payload: int = -1
    leaves: int = 0


def account_claims(
    account: str,
    name: str,
    limits: AccountLimits,
    scopes: Sequence[tuple[str, str, Permissions]] = (),
    revoked: Mapping[str, int] | None = None,
    former: Sequence[tuple[str, str, int]] = (),
    exports: Sequence[Mapping[str, str]] = (),
    imports: Sequence[Mapping[str, str]] = (),
) -> dict[str, Any]:
    """An account's claims, which its operator signs.

    Args:
        account: Its public key.
        name: A readable name.
        limits: Its limits.
        scopes: Its signing keys: public key, role, and the role's permissions.
        revoked: Users, each with the time (seconds since 1970) up to which their JWTs are void.
        former: Replaced signing keys: public key, role, and the end of their use (seconds since 1970). Only members use
            these, not the servers.
        exports, imports: See `_permissions.exports_of`.
    """
    return {
        "name": name,
        FORMER: [list(entry) for entry in former],
        "sub": account,
        "nats": {
            "type": "account",
            "version": _VERSION,
            "limits": {
                "subs": -1,
                "data": -1,
                "payload": limits.payload,
                "imports": -1,
                "exports": -1,
                "wildcards": True,
                "conn": limits.connections,
                "leaf": limits.leaves,
                "mem_storage": limits.memory_bytes,
                "disk_storage": limits.disk_bytes,
                "streams": limits.streams,
                "consumer": limits.consumers,
            },
            "signing_keys": [
                {"kind": "user_scope", "key": key, "role": role, "template": _template(permissions)}
                for key, role, permissions in scopes
            ],
            "revocations": dict(revoked or {}),
            **({"exports": [dict(each) for each in exports]} if exports else {}),
            **({"imports": [dict(each) for each in imports]} if imports else {}),
            "default_permissions": {"pub": {}, "sub": {}},
        },
    }


def user_claims(user: str, name: str, account: str, expires_s: int, tags: Sequence[str] = ()) -> dict[str, Any]:
    """Return the claims of a user whose role's signing key sets its permissions. An `expires_s` of 0 means no
    expiry."""
    nats: dict[str, Any] = {"type": "user", "version": _VERSION, "issuer_account": account}
    if tags:
        nats["tags"] = list(tags)
    return {"name": name, "sub": user, "nats": nats, **({"exp": expires_s} if expires_s else {})}


def system_user_claims(user: str, name: str, expires_s: int) -> dict[str, Any]:
    """The claims of a system account's user, signed by that account's own key."""
    nats: dict[str, Any] = {
        "type": "user",
        "version": _VERSION,
        "pub": {},
        "sub": {},
        "subs": -1,
        "data": -1,
        "payload": -1,
    }
    return {"name": name, "sub": user, "nats": nats, "exp": expires_s}


def leaf_user_claims(user: str, name: str, permissions: Permissions) -> dict[str, Any]:
    """The claims of a user that may only connect as a leaf node. The account's own key signs them."""
    nats = {**_template(permissions), "allowed_connection_types": ["LEAFNODE"], "type": "user", "version": _VERSION}
    return {"name": name, "sub": user, "nats": nats}


def revocations(claims: Mapping[str, Any]) -> dict[str, int]:
    """The revoked users in an account's claims, each with the time up to which their JWTs are void."""
    found: Any = claims["nats"].get("revocations") or {}
    return {str(user): int(at) for user, at in found.items()}


def revocation_times(claims: Mapping[str, Any]) -> dict[str, int]:
    """Return `Credentials.revoked` for an account. A stored revocation without a time refuses no durable events."""
    times = claims.get(REVOKED_AT, {})
    return {user: int(times.get(user, until_s)) for user, until_s in revocations(claims).items() if user != "*"}


def signing_keys(claims: Mapping[str, Any]) -> dict[str, str]:
    """The signing keys in an account's claims, as public NKEYs, with the role that each issues."""
    found: Any = claims["nats"].get("signing_keys") or []
    return {str(scope["key"]): str(scope["role"]) for scope in found}


def former_issuers(claims: Mapping[str, Any]) -> tuple[FormerIssuer, ...]:
    """The replaced signing keys in an account's claims. Raises `Unauthorized`."""
    try:
        return former_of(claims.get(FORMER, ()))
    except TypeError, ValueError:
        raise Unauthorized("the account's former signing keys can't be read") from None


def _template(permissions: Permissions) -> dict[str, Any]:
    deaf = {"deny": list(permissions.deaf)} if permissions.deaf else {}
    mute = {"deny": list(permissions.mute)} if permissions.mute else {}
    template: dict[str, Any] = {
        "pub": {"allow": list(permissions.publish), **mute} if permissions.publish else {"deny": [">"]},
        "sub": {"allow": list(permissions.subscribe), **deaf} if permissions.subscribe else {"deny": [">"]},
        "subs": permissions.subscriptions,
        "data": -1,
        "payload": -1,
        "allowed_connection_types": ["STANDARD", "WEBSOCKET"],
    }
    return template


def _dumped(value: Mapping[str, Any]) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _text(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")


def _bytes(text: str) -> bytes:
    return urlsafe_b64decode(text.encode("ascii") + b"=" * (-len(text) % 4))
