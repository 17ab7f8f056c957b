"""The signing keys that a node trusts, and the keys that it refuses. This module does no I/O.

The operator's statement about the keys is the account's JWT, which the servers receive too. It holds no secret, and
every release signs one, so neither an enroller nor the broker has to be trusted to relay it.

The newest statement decides which signing keys are valid. Revocations and cuts only accumulate, because a command in a
restored copy of the realm's folder signs outdated keys with a new date.

A node does not adopt a JWT whose ``iat`` is earlier than the ``iat`` of its current JWT. The claim ``agentbus_former``
lists the replaced signing keys, each with its role and an end time in seconds since 1970. If such a key has signed a
durable frame's enrolment, the frame is accepted if it was issued before that time. ``agentbus_cut`` lists leaked
signing keys in the same format, and ``agentbus_revoked_at`` maps each revoked user to the time from which its durable
frames are refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import astuple, dataclass, replace
from typing import Any, Self

from ..errors import Unauthorized
from ._credentials import Credentials, FormerIssuer, RealmFile, former_of
from ._enrolment_signatures import Distrust, FormerIssuers, Issuers
from ._nkeys import Kind, key_of, public_nkey
from .realm._jwt import CUT, decode, former_issuers, revocation_times, signing_keys

SELF_ISSUED = ("enroller", "joiner")
"""The roles that keep their previous signing key after a rotation, because existing join tokens know only that key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CurrentKeys:
    """Everything that a node knows about its realm's keys. All keys are public NKEYs.

    Attributes:
        account, issued_s, roles, former, cut: As in `RealmFile`.
        revoked: As in `Credentials`.
        available: The signing keys that an enroller reports having. This list is unsigned, and affects only the timing
            of a renewal.
    """

    account: str
    issued_s: int
    roles: Mapping[str, Sequence[str]]
    former: frozenset[FormerIssuer]
    cut: frozenset[FormerIssuer]
    revoked: Mapping[str, int]
    available: frozenset[str] = frozenset()

    @classmethod
    def of_credentials(cls, credentials: Credentials) -> Self:
        realm = credentials.realm
        return cls(
            account=realm.account,
            issued_s=realm.issued_s,
            roles={role: tuple(keys) for role, keys in realm.roles.items()},
            former=frozenset(realm.former),
            cut=frozenset(realm.cut),
            revoked=credentials.revoked,
        )

    @classmethod
    def of_statement(cls, jwt: str, realm: RealmFile) -> Self:
        """Read an account's JWT. Raises `Unauthorized` unless the realm's operator has signed it for this realm."""
        claims = decode(jwt)
        if (claims["iss"], claims.get("sub")) != (realm.operator, realm.account):
            raise Unauthorized("the list of keys was not signed by this realm's operator")
        scopes = signing_keys(claims)
        return cls(
            account=realm.account,
            issued_s=claims["iat"],
            roles={role: tuple(key for key in scopes if scopes[key] == role) for role in scopes.values()},
            former=frozenset(former_issuers(claims)),
            cut=frozenset(former_of(claims.get(CUT, ()))),
            revoked=revocation_times(claims),
        )

    def merged(self, other: CurrentKeys) -> CurrentKeys:
        """Combine two versions. If they have the same date, the signing keys of this version take precedence."""
        if other.account != self.account:
            return self
        newest = other if other.issued_s > self.issued_s else self
        cut = self.cut | other.cut
        leaked = {each.key for each in cut}
        roles = {role: tuple(key for key in keys if key not in leaked) for role, keys in newest.roles.items()}
        earliest = {user: min(at_s, self.revoked.get(user, at_s)) for user, at_s in other.revoked.items()}
        return replace(
            newest,
            roles=roles,
            former=frozenset(each for each in newest.former if each.key not in leaked),
            cut=cut,
            revoked={**self.revoked, **earliest},
            available=(self.available | other.available) & {keys[0] for keys in roles.values() if keys},
        )

    @property
    def issuers(self) -> Issuers:
        return {key_of(key, Kind.ACCOUNT): role for role, keys in self.roles.items() for key in keys}

    @property
    def former_issuers(self) -> FormerIssuers:
        return {key_of(each.key, Kind.ACCOUNT): (each.role, each.until_s) for each in self.former}

    @property
    def distrust(self) -> Distrust:
        return Distrust(
            revoked={key_of(user, Kind.USER): at_s for user, at_s in self.revoked.items()},
            cut={key_of(each.key, Kind.ACCOUNT): each.role for each in self.cut},
            as_of_s=self.issued_s,
        )

    def can_update(self, credentials: Credentials) -> bool:
        """Return whether a renewal would replace an outdated issuer of the credentials, or of their `Reentry`."""
        if credentials.enrolled.role in SELF_ISSUED:
            return False
        return any(
            current in self.available and current != public_nkey(held.enrolled.issuer, Kind.ACCOUNT)
            for held in filter(None, (credentials, credentials.asking))
            for current in self.roles.get(held.enrolled.role, ())[:1]
        )

    def as_json(self) -> dict[str, Any]:
        return {
            "account": self.account,
            "issued_s": self.issued_s,
            "roles": dict(self.roles),
            "former": sorted(map(astuple, self.former)),
            "cut": sorted(map(astuple, self.cut)),
            "revoked": dict(self.revoked),
            "available": sorted(self.available),
        }

    @classmethod
    def of_json(cls, data: Mapping[str, Any]) -> Self:
        """Reverse `as_json`. Raises `KeyError`, `TypeError`, `ValueError` or `AttributeError`."""
        return cls(
            account=str(data["account"]),
            issued_s=int(data["issued_s"]),
            roles={role: tuple(keys) for role, keys in data["roles"].items()},
            former=frozenset(former_of(data["former"])),
            cut=frozenset(former_of(data["cut"])),
            revoked={user: int(at_s) for user, at_s in data["revoked"].items()},
            available=frozenset(data["available"]),
        )
