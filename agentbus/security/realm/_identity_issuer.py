"""Issue the JWT and the enrolment for an admitted key. This module reads no clock and does no I/O.

Only a joiner is valid for longer than `LONGEST_S`, and only the role's keys can sign. The JWT (for the broker) and the
enrolment (for other nodes) have the same key, node, role and expiry. Re-entry credentials do not use the node's name,
because it may belong to another key by the time they are used.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from ..._support._subjects import check_name
from ...errors import ConfigurationError
from .._credentials import RealmFile, Reentry
from .._enrolment_model import GATEWAY_MARK, Enrolment, Token, with_mark
from .._enrolment_signatures import signed_enrolment
from .._nkeys import KeyPair, Kind, public_nkey
from ._jwt import encode, user_claims

VALID_S = 3600
"""The default validity in seconds."""
LONGEST_S = 400 * 86400
"""The longest validity in seconds."""
JOINER_S = 3650 * 86400
"""The validity of a joiner in seconds. A joiner can only ask for an enrolment, and its copies cannot be renewed."""
REENTRY_S = 7 * 86400
"""Seconds after the end of its enrolment in which a node can still renew it."""
REENTERING = ("agent", "observer")
"""The roles that can renew an expired enrolment. Other roles must be enrolled again by hand."""
STORE_CHECK_NODE = "store-check-"
"""The prefix of the node names under which machines check their stores."""
OPERATOR_NODE = "operator"
"""The node name with which the operator's commands connect."""
MAX_NODE = 64
"""The maximum length of a node's name, so that a voter set of 4,096 nodes fits into one message."""
MAX_NAMES = 64
MAX_JOBS = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """The key, node name, role, agents and jobs that an enrolment should have.

    A node's name has at most 64 characters. An enrolment lists at most 64 agents, including the three agents of
    self-healing, and at most 16 jobs. The role decides what the broker permits:

    | permission | roles |
    |---|---|
    | publish events | agent, operator, enroller |
    | send requests and bids | agent, operator; enroller and joiner only to enroll |
    | receive events, and send the queries of ``agentbus why`` | agent, observer, operator |
    | receive requests to any agent or to all agents | agent, operator; enroller only enrolment requests |
    | receive messages to a named agent | agent and enroller for their own agents; operator for all agents |
    | receive replies | every role, for its own requests |
    | send replies to any node's inbox | agent, observer, operator, enroller |
    | store durable events and dead letters, consume durable events, and read buckets | agent, operator |
    | read dead letters and the history | operator |
    | write keys in a bucket | agent, as `Layout.buckets` allows |
    | use the streams and leases of a sharded job | agent, if enrolled for the job; operator may only read |
    | write to an escrow ledger | agent, if enrolled for an agent with the ledger's name |
    | use the state of an entity | agent, if enrolled for the entity's name; operator may only read |
    | record which durable events it has received | agent, under its own node's name |
    | read new voter sets | agent, operator, enroller |
    | store voter sets | enroller |
    | read the register of members, and create and change streams | operator, enroller |
    | create consumers to compare replicas, which also allows reading every stream | operator, enroller |
    | list, back up, purge and delete streams | operator |

    Observers and approvers have only the voter set of their last enrolment. See also docs/guides/identities.md#roles.
    The broker's permissions have these limits:

    * A stream's reader can read all its messages, and have them delivered to any subject, although they keep their
      stored subject.
    * Any enrolled node can publish to any inbox. Forged replies are dropped, but cost CPU time.
    * The broker knows who is connected. Give each realm its own NATS account, or service discovery (``$SRV``) reveals
      the other realms' agents and message types.

    Attributes:
        key: The node's public key, 32 bytes.
        names: The permitted agents, or ``*`` alone for any. The broker does not support patterns such as ``courier-*``.
        jobs: The names of the sharded jobs that the node may work on.
        gateway: Whether the node may set a message's end user. Only the operator grants this, by hand or with a token.
            It counts as one of the 16 jobs.

    Raises:
        SubjectError, ConfigurationError: A name is not valid, or is a pattern.
    """

    key: bytes
    node: str
    role: str
    names: tuple[str, ...] = ()
    jobs: tuple[str, ...] = ()
    gateway: bool = False

    def __post_init__(self) -> None:
        check_name(self.node, "node")
        check_name(self.role, "role")
        if len(self.node) > MAX_NODE:
            raise ConfigurationError(
                f"node {self.node[:16]!r}... is longer than {MAX_NODE} characters: use a shorter name"
            )
        if len(self.names) > MAX_NAMES:
            raise ConfigurationError(
                f"{len(self.names)} names are too many for one node. Use at most {MAX_NAMES}, or '*' alone. "
                "Divide entities and ledgers among several nodes, because '*' does not include them."
            )
        for name in self.names:
            if name != "*":
                check_name(name, "agent")
        if "*" in self.names and len(self.names) > 1:
            raise ConfigurationError("'*' stands for any agent, and cannot be combined with other names")
        if len(self.jobs) > (max_jobs := MAX_JOBS - self.gateway):
            raise ConfigurationError(f"{len(self.jobs)} jobs are too many for one node. Use at most {max_jobs}.")
        if GATEWAY_MARK in self.jobs:
            raise ConfigurationError(f"the job name {GATEWAY_MARK!r} is reserved. Choose another name.")
        for job in self.jobs:
            check_name(job, "job")


def wanted_for(key: bytes, granted: Enrolment | Token) -> Wanted:
    """Return a request for exactly the rights of an enrolment or a one-time token."""
    return Wanted(
        key=key, node=granted.node, role=granted.role, names=granted.names, jobs=granted.jobs, gateway=granted.gateway
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuedCredentials:
    """An issued JWT and enrolment, and the credentials for renewing them after they have expired."""

    jwt: str = field(repr=False)
    enrolment: bytes = field(repr=False)
    reentry: Reentry | None = None


def issue(wanted: Wanted, issuer: KeyPair, realm: RealmFile, now_s: int, valid_s: int = VALID_S) -> IssuedCredentials:
    """Issue credentials. Raises `ConfigurationError` if `issuer` is not a key of the role, or for a bad validity.

    The role's previous key is accepted, because a machine holds only that key until its file is replaced.
    """
    if issuer.public not in realm.roles.get(wanted.role, ()):
        raise ConfigurationError(f"{issuer.public} is not the key that issues role {wanted.role!r} in {realm.realm!r}")
    longest_s = JOINER_S if wanted.role == "joiner" else LONGEST_S
    if not 0 < valid_s <= longest_s:
        raise ConfigurationError(f"a validity of {valid_s} s is out of range. Use more than 0 and at most {longest_s}.")
    end = now_s + valid_s
    jobs = with_mark(wanted.jobs, gateway=wanted.gateway)
    tags = (*(f"agent:{name}" for name in wanted.names), *(f"job:{job}" for job in jobs))
    user = public_nkey(wanted.key, Kind.USER)
    enrolment = Enrolment(
        key=wanted.key,
        realm=realm.realm,
        node=wanted.node,
        names=wanted.names,
        jobs=wanted.jobs,
        gateway=wanted.gateway,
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
    """Like `issue`, but add credentials with which the same key can renew for `REENTRY_S` seconds after the expiry.

    Args:
        signing: Returns a role's current signing key, or raises `ConfigurationError`.
    """
    issued = issue(wanted, signing(wanted.role), realm, now_s, valid_s)
    if wanted.role not in REENTERING:
        return issued
    asking = Wanted(key=wanted.key, node="joiner", role="joiner")  # All requesters share this name.
    later = issue(asking, signing(asking.role), realm, now_s, min(valid_s + REENTRY_S, LONGEST_S))
    return replace(issued, reentry=Reentry(jwt=later.jwt, enrolment=later.enrolment))
