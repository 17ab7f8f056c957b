"""Issues an identity to an admitted key. Pure: the time is an argument.

Invariants: nothing is valid for longer than `LONGEST_S`, or signed by another key than the role's; the JWT for the
broker and the enrolment for other nodes name the same key, node, role and end. The credentials by which a node asks for
a new enrolment after the old one has ended do not use the node's name, which may belong to another key by then.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from ..._subjects import check_name
from ...errors import ConfigurationError
from .._credentials import RealmFile, Reentry
from .._enrolment_signatures import signed_enrolment
from .._keys import KeyPair, Kind, public_nkey
from .._model import Enrolment
from ._jwt import encode, user_claims

VALID_S = 3600
"""The default validity in seconds."""
LONGEST_S = 400 * 86400
"""The longest validity in seconds."""
REENTRY_S = 7 * 86400
"""Seconds after the end of its enrolment in which a node can still renew it."""
REENTERING = ("agent", "observer")
"""The roles that can do so. Other roles are enrolled again by hand."""
MAX_NODE = 64
"""Characters of a node's name, so that a voter set of 4,096 nodes fits into one message."""
MAX_NAMES = 64
MAX_JOBS = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """The wanted enrolment.

    Attributes:
        key: the node's public key, 32 bytes.
        node: its name.
        role: its role.
        names: the agents that it may host, or ``*`` alone for any. Patterns such as ``courier-*`` are not possible,
            because the broker does not know them.
        jobs: the sharding jobs that it may work on.

    Raises:
        SubjectError, ConfigurationError: a name is not valid, or is a pattern.
    """

    key: bytes
    node: str
    role: str
    names: tuple[str, ...] = ()
    jobs: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_name(self.node, "node")
        check_name(self.role, "role")
        if len(self.node) > MAX_NODE:
            raise ConfigurationError(
                f"node {self.node[:16]!r}... is longer than {MAX_NODE} characters: use a shorter name"
            )
        if len(self.names) > MAX_NAMES:
            raise ConfigurationError(f"{len(self.names)} names for one node: at most {MAX_NAMES}, or '*' alone")
        for name in self.names:
            if name != "*":
                check_name(name, "agent")
        if "*" in self.names and len(self.names) > 1:
            raise ConfigurationError("'*' is any agent: give it alone")
        if len(self.jobs) > MAX_JOBS:
            raise ConfigurationError(f"{len(self.jobs)} jobs for one node: at most {MAX_JOBS}")
        for job in self.jobs:
            check_name(job, "job")


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuedCredentials:
    """The issued JWT and enrolment, and the credentials to renew them after their end."""

    jwt: str = field(repr=False)
    enrolment: bytes = field(repr=False)
    reentry: Reentry | None = None


def issue(wanted: Wanted, issuer: KeyPair, realm: RealmFile, now_s: int, valid_s: int = VALID_S) -> IssuedCredentials:
    """Issues. Raises `ConfigurationError`: the issuer is not the role's present one, or a validity out of range."""
    if realm.roles.get(wanted.role, ("",))[0] != issuer.public:
        raise ConfigurationError(f"{issuer.public} is not the key that issues role {wanted.role!r} in {realm.realm!r}")
    if not 0 < valid_s <= LONGEST_S:
        raise ConfigurationError(f"a validity of {valid_s} s: above 0, and {LONGEST_S} at most")
    end = now_s + valid_s
    tags = (*(f"agent:{name}" for name in wanted.names), *(f"job:{job}" for job in wanted.jobs))
    user = public_nkey(wanted.key, Kind.USER)
    enrolment = Enrolment(
        key=wanted.key,
        realm=realm.realm,
        node=wanted.node,
        names=wanted.names,
        jobs=wanted.jobs,
        role=wanted.role,
        issued_s=now_s,
        expires_s=end,
        issuer=issuer.key,
    )
    return IssuedCredentials(
        jwt=encode(user_claims(user, wanted.node, realm.account, end, tags), issuer, now_s),
        enrolment=signed_enrolment(enrolment, issuer),
    )


def issue_with_reentry(
    wanted: Wanted, signing: Callable[[str], KeyPair], realm: RealmFile, now_s: int, valid_s: int
) -> IssuedCredentials:
    """As `issue`, with credentials by which the same key can renew its enrolment for `REENTRY_S` more seconds.

    Args:
        signing: a role's present signing key. Raises `ConfigurationError`.
    """
    issued = issue(wanted, signing(wanted.role), realm, now_s, valid_s)
    if wanted.role not in REENTERING:
        return issued
    asking = Wanted(key=wanted.key, node="joiner", role="joiner")  # the common name of all that ask for an enrolment
    later = issue(asking, signing(asking.role), realm, now_s, min(valid_s + REENTRY_S, LONGEST_S))
    return replace(issued, reentry=Reentry(jwt=later.jwt, enrolment=later.enrolment))
