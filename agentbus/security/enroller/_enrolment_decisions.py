"""Decide on enrolment and renewal requests. This module reads no clock and does no I/O.

An identity is issued only to a requester that has just proven that it holds the key, and never to a revoked key. A
node's name belongs to one key until the enrolment expires. A token admits one key. A declined request changes nothing,
except that it can use up a puzzle.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from ..._support._peer_roles import SERVICES
from ...errors import Conflict, Refused, Unauthorized
from .._credentials import RealmFile
from .._enrolment_codec import decode_enrolment
from .._enrolment_model import Enrolment, Token
from .._enrolment_signatures import SKEW_S, Issuers, verified_enrolment
from .._nkeys import SIGNATURE_BYTES, KeyPair, Kind, key_of, public_nkey, verified
from ..admission import (
    Admission,
    Admitted,
    AllOf,
    Application,
    Challenge,
    Decision,
    Declined,
    Probation,
    Puzzle,
    Quorum,
    Quota,
    RealmKey,
    quotas,
    release_puzzle,
    vouching,
)
from ..electorate._model import VOTERS, Member
from ..electorate._voter_register import Register
from ..realm._admission_config import JOIN_KEY, PUZZLE, QUORUM, AdmissionConfig
from ..realm._identity_issuer import (
    OPERATOR_NODE,
    REENTERING,
    REENTRY_S,
    VALID_S,
    IssuedCredentials,
    Wanted,
    issue_with_reentry,
    wanted_for,
)
from ..realm._join_token import (
    NEW_TOKEN,
    JoinGrant,
    check_token_proof,
    granting_key,
    is_token_proof,
    token_id,
    verified_grant,
)
from ..realm._name_conflicts import agents_of, check_joined_nodes, check_names, names_of, with_reserved
from ._codec import decode_application, signed_part
from ._model import NEWCOMER, RENEWAL, RESERVATION, Request

RESERVED = ("enroller", "joiner")
"""The names that the realm's own identities use."""
TOKEN = b"agentbus token v1\0"
MAX_REMEMBERED = 100_000


@dataclass(frozen=True, slots=True, kw_only=True)
class EnrolmentTerms:
    """Limits on what newcomers may request over the network. Enrolment by hand or by token is not limited.

    Attributes:
        roles: The allowed roles. Never include `operator` or `enroller`.
        any_agent: Whether they may host agents of any name (``*``), and so receive everything that is sent by name.
        reserved: Names that newcomers and their agents may not have.
        jobs: Sharding jobs that a newcomer may work on.
    """

    roles: tuple[str, ...] = ("agent", "observer")
    any_agent: bool = False
    reserved: frozenset[str] = frozenset(RESERVED)
    jobs: frozenset[str] = frozenset()

    def check(self, wanted: Wanted) -> None:
        """Raise `Refused` if the request exceeds these terms."""
        if wanted.role not in self.roles:
            raise Refused(
                f"no node is admitted over the bus as {wanted.role!r}. Ask the realm's operator to enroll this node."
            )
        if "*" in wanted.names and not self.any_agent:
            raise Refused(
                "no node is admitted over the bus for agents of any name. "
                "List the agents, or ask the operator to enroll this node by hand."
            )
        if taken := (self.reserved & {wanted.node, *wanted.names}) | ({OPERATOR_NODE} & {wanted.node}):
            raise Refused(f"the name {min(taken)!r} is reserved. Choose another name.")
        if beyond := {*wanted.jobs} - self.jobs:
            raise Refused(
                f"no node is admitted over the bus for job {min(beyond)!r}. "
                "Ask the operator to enroll this node by hand."
            )


class JoinCredential:
    """Admits newcomers that have a current join token or the current join key.

    Args:
        join_key: Returns the join key that this enroller holds.
        granter: Returns the public key that the operator has derived from the current join key.
    """

    def __init__(self, join_key: Callable[[], str], granter: Callable[[], bytes]) -> None:
        self._by_key = RealmKey(join_key)
        self._join_key = join_key
        self._granter = granter

    def decide(self, application: Application, now: float) -> Decision:
        """See `Admission.decide`. Raises `Refused` for a token that does not allow the application."""
        if is_token_proof(application.join):
            names = decode_application(application.body)[0].names
            check_token_proof(application.join, application.body, names, self._granter())
            return Admitted()
        if application.join and granting_key(self._join_key()).key != self._granter():
            return Declined(
                "the join key has been replaced, and this enroller does not have the new key. Use a join token, or "
                "run agentbus realm push and copy the machine files again."
            )
        return self._by_key.decide(application, now)


def machine_node(number: int) -> str:
    """Return the node name of the enroller that runs beside a realm's server."""
    return f"enroller-{number}"


def policy_of(
    demands: AdmissionConfig, join_key: Callable[[], str], secret: bytes, granter: Callable[[], bytes] | None = None
) -> Admission:
    """Build the policy from a realm's settings. The quota comes last, because it counts what it admits.

    Args:
        demands: The settings.
        join_key: Returns the realm's join key, if it is demanded.
        secret: Authenticates the puzzles of the realm's enrollers.
        granter: See `JoinCredential`. Without it, join tokens are not accepted.
    """
    policies: list[Admission] = []
    if JOIN_KEY in demands.admit:
        policies.append(RealmKey(join_key) if granter is None else JoinCredential(join_key, granter))
    if k := demands.number(QUORUM):
        policies.append(Quorum(k))
    if bits := demands.number(PUZZLE):
        policies.append(Puzzle(bits, secret))
    if demands.probation_s:
        policies.append(Probation(demands.probation_s))
    if demands.quota:
        quota = demands.demanded_quota()
        policies.append(Quota(quota.per_sponsor, quota.period_s, beyond=quota.beyond))
    return AllOf(*policies)


class RenewalPolicy:
    """Allows a renewal for the same node and role, with no additional names, jobs or gateway mark.

    A renewal is possible until `REENTRY_S` seconds after the expiry, because no enroller may have been running. A node
    may change its key if the former key also signs the request.

    Args:
        issuers: Returns the realm's current issuers.
        realm: The realm's name.
        revoked: Returns whether an enrolment is revoked, given its public key and time of issue (seconds since 1970).
    """

    def __init__(self, issuers: Callable[[], Issuers], realm: str, revoked: Callable[[bytes, int], bool]) -> None:
        self._issuers = issuers
        self._realm = realm
        self._revoked = revoked

    def check(self, request: Request, now_s: float) -> Enrolment:
        """Return the current enrolment if it may be renewed. Otherwise raise `Refused` or `Unauthorized`."""
        # Nothing in `enrolment` is proven yet. It only chooses the time for which the signature is checked below.
        enrolment = decode_enrolment(request.proof[SIGNATURE_BYTES:])
        if late := now_s >= enrolment.expires_s:
            if enrolment.role not in REENTERING:
                raise Refused(
                    f"the enrolment of {enrolment.role} {enrolment.node!r} has ended. Enroll it again by hand."
                )
            if now_s >= enrolment.expires_s + REENTRY_S:
                raise Refused(f"the enrolment of node {enrolment.node!r} ended too long ago. Enroll it as a new node.")
        at_s = enrolment.expires_s - 1 if late else now_s
        held = verified_enrolment(request.proof, self._issuers(), self._realm, at_s)
        wanted = request.wish.wanted
        if (held.node, held.role) != (wanted.node, wanted.role):
            raise Refused(
                f"node {held.node!r} is enrolled as {held.role!r}, and a renewal cannot change its name or role"
            )
        if "*" not in held.names and not set(wanted.names) <= set(held.names):
            raise Refused(f"node {held.node!r} asks for names that it was not enrolled for. Enroll it by hand.")
        if not {*wanted.jobs} <= {*held.jobs}:
            raise Refused(f"node {held.node!r} asks for jobs that it was not enrolled for. Enroll it by hand.")
        if wanted.gateway and not held.gateway:
            raise Refused(f"node {held.node!r} was not enrolled as a gateway. Enroll it by hand with --gateway.")
        if self._revoked(held.key, held.issued_s):
            raise Refused(f"node {held.node!r} has been revoked")
        if held.key != wanted.key and not verified(
            held.key, signed_part(request.body, request.proof), request.former_signature
        ):
            raise Unauthorized(f"node {held.node!r} changes its key, so the former key must also sign the request")
        return held


@dataclass(frozen=True, slots=True, kw_only=True)
class RealmSnapshot:
    """The current state of a realm, as a decision needs it.

    Attributes:
        public: The realm's public data.
        revoked: Maps each revoked user to the time (seconds since 1970) up to which its enrolments are void. ``*``
            stands for all users.
        account_jwt: The account, as the operator has signed it.
    """

    public: RealmFile
    revoked: Mapping[str, int]
    account_jwt: str = ""

    @property
    def revoked_keys(self) -> set[bytes]:
        """The public keys that have been revoked permanently."""
        return {key_of(user, Kind.USER) for user in self.revoked if user != "*"}

    def void(self, key: bytes, issued_s: int) -> bool:
        """Whether an enrolment that was issued to a key at that time is revoked."""
        at = max(self.revoked.get(public_nkey(key, Kind.USER), -1), self.revoked.get("*", -1))
        return issued_s <= at

    def void_for_good(self, key: bytes) -> bool:
        """Return whether a key has been revoked permanently, so that nothing may be issued to it."""
        return public_nkey(key, Kind.USER) in self.revoked


class EnrolmentDecider:
    """Checks enrolment requests, applies the admission policy, and issues credentials.

    Args:
        admission: The policy for newcomers.
        renewal: The rules for renewal.
        signing: Returns a role's current signing key, or raises `ConfigurationError`.
        terms: What newcomers may ask for.
        valid_s: The longest validity that is granted, in seconds.
        granter: See `JoinCredential`.

    Attributes:
        terms: The current terms, which may be replaced.
    """

    def __init__(
        self,
        admission: Admission,
        renewal: RenewalPolicy,
        signing: Callable[[str], KeyPair],
        *,
        terms: EnrolmentTerms | None = None,
        valid_s: int = VALID_S,
        granter: Callable[[], bytes] | None = None,
    ) -> None:
        self._granter = granter
        self._admission = admission
        self._renewal = renewal
        self._signing = signing
        self.terms = terms or EnrolmentTerms()
        self._valid_s = valid_s
        self._nonces: dict[bytes, float] = {}

    def decide(
        self,
        request: Request,
        standing: RealmSnapshot,
        register: Register,
        tokens: dict[bytes, Token],
        now_s: float,
        holders: Sequence[Member] = (),
    ) -> IssuedCredentials | Challenge:
        """Return the issued credentials, or a puzzle that the newcomer must solve first.

        Args:
            request: The request.
            standing: The realm's current state.
            register: The members; an admitted newcomer is added.
            tokens: The valid tokens; a used one is marked with its user.
            now_s: Seconds since 1970.
            holders: The keys that can connect or renew unless they are revoked.

        Raises:
            Refused, Unauthorized: The request is declined, and nothing has changed.
            Conflict: A newcomer with a join token must choose another node name.
        """
        wish, wanted = request.wish, request.wish.wanted

        # Step 1: check that the request is genuine, is meant for this realm, and is new.
        self._check_request(request, standing, now_s)
        valid_s = min(wish.valid_s or self._valid_s, self._valid_s) + standing.public.sites.get(wish.site, 0)
        until_s = int(now_s) + valid_s
        revoked = standing.revoked_keys
        orphaned = {name for each in holders if each.key in revoked for name in agents_of(each)}
        holders = [each for each in holders if each.key not in revoked]
        known = {each.key: each for each in holders}

        # Step 2: handle a renewal. No policy applies, because the old enrolment proves that the node was admitted.
        if request.admission == RENEWAL:
            held = self._renewal.check(request, now_s)
            register.check_proof(held.key, held.issued_s)
            if held.role == "enroller":  # Nobody could renew the enroller after an outage, so it keeps its long period.
                valid_s = max(valid_s, held.expires_s - held.issued_s)
                until_s = int(now_s) + valid_s
            before = known.get(held.key)
            _check_earlier_token(wanted, held, before)
            # An outdated enrolment may list an agent whose name the node has given up since.
            outdated = before is not None and before.names is not None and held.issued_s < int(before.issued_s)
            check_names(wanted, holders, names_of(before) if outdated else (held.node, *held.names))
            former, late = held.key, held.expires_s <= now_s
            register.renew(wanted.key, wanted.node, wanted.role, now_s, until_s=until_s, former=former, late=late)
            issued = self._issue(request, standing, now_s, valid_s)
            _record(register, wanted, issued, before.token if before else None, known.get(wanted.key), held)
            for quota in quotas(self._admission):
                quota.follow(former, wanted.key)
            return issued
        if request.admission == RESERVATION:
            return self._reserve(request, register, holders, now_s)
        if request.admission != NEWCOMER:
            raise Refused(f"unknown admission {request.admission!r}: use {NEWCOMER} or {RENEWAL}")

        # Step 3: handle a newcomer. Check the register before the policy, because a policy counts its admissions.
        grant = self._join_grant(request, standing, now_s)
        register.expire(now_s)
        taken = register.holder(wanted.node) != register.member(wanted.key)
        if is_token_proof(request.proofs.join) and (taken or (grant and _takes_over_name(wanted, grant, holders))):
            raise Conflict(f"the node name {wanted.node!r} belongs to another key, or this key has another name")
        register.check(wanted.key, wanted.node, now_s)
        if (by_token := self._by_token(request, tokens, now_s)) is None:
            self._check_terms(wanted, grant, orphaned)
        before = known.get(wanted.key)
        check_names(wanted, holders, names_of(before) if before and before.node == wanted.node else ())
        application = self._application(request, register, now_s)
        decision = by_token or self._by_policy(application, wanted, now_s)
        if isinstance(decision, Challenge):
            return decision

        # Step 4: issue, and only then change the register and the token. If issuing fails, nothing has changed.
        issued = self._issue(request, standing, now_s, valid_s)
        if request.proofs.token is not None:
            key = request.proofs.token[0]
            tokens[key] = replace(tokens[key], used_by=wanted.key)
        vote = decision.vote and wanted.role in VOTERS
        register.admit(application, Admitted(vote, decision.vote_after_s), now_s, until_s=until_s)
        _record(register, wanted, issued, grant.key if grant else b"", known.get(wanted.key))
        return issued

    def _reserve(
        self, request: Request, register: Register, holders: Sequence[Member], now_s: float
    ) -> IssuedCredentials:
        """Record the agents of a node that is enrolled for ``*``."""
        wanted = request.wish.wanted
        held = self._renewal.check(request, now_s)
        if held.names != ("*",) or held.key != wanted.key:
            raise Refused("only a key that is enrolled for '*' can reserve names. Enroll the node for its agents.")
        member = register.member(held.key)
        check_joined_nodes(wanted, holders, member.hosted if member else ())
        if member is None or held.issued_s > member.issued_s:
            # The operator has not pushed this enrolment, or a restore has lost it. A renewal would enter it likewise.
            register.check(held.key, held.node, now_s)
            if held.expires_s <= now_s:
                raise Refused(f"the enrolment of node {held.node!r} has ended. Renew it first.")
            member = replace(
                member or Member(key=held.key, node=held.node),
                role=held.role,
                issued_s=held.issued_s,
                until_s=held.expires_s,
                other_until_s=member.last_expiry_s if member else 0.0,
                names=held.names,
                gateway=held.gateway,
                issuer=held.issuer,
            )
        reserved = with_reserved(member, wanted)
        self._once(request.wish.nonce, now_s)
        register.put(reserved)
        return IssuedCredentials(jwt="", enrolment=request.proof)  # The node keeps its credentials.

    def forget(self, request: Request) -> None:
        """Allow a second decision on a request, because the first decision could not be stored."""
        self._nonces.pop(request.wish.nonce, None)
        release_puzzle(self._admission, request.proofs.solution)

    def _check_request(self, request: Request, standing: RealmSnapshot, now_s: float) -> None:
        """The signature comes first, because nothing else in the request can be trusted without it."""
        wish, wanted = request.wish, request.wish.wanted
        if not verified(wanted.key, signed_part(request.body, request.proof), request.signature):
            raise Unauthorized("the requester does not hold the key that it asks for")
        if wish.realm != standing.public.realm:
            raise Refused(f"this is realm {standing.public.realm!r}, not {wish.realm!r}")
        if abs(now_s - wish.asked_s) > SKEW_S:
            raise Refused(f"the request is {now_s - wish.asked_s:.0f} s old by the enroller's clock. Set the clocks.")
        if standing.void_for_good(wanted.key):
            raise Refused(
                f"the key of node {wanted.node!r} has been revoked. Create a new key, and enroll the node again."
            )
        if wish.nonce in self._nonces:
            raise Refused("this request was made before. Send a new request.")

    def _issue(self, request: Request, standing: RealmSnapshot, now_s: float, valid_s: int) -> IssuedCredentials:
        wanted = request.wish.wanted
        # Only admitted requests are remembered, because others could fill the memory.
        self._once(request.wish.nonce, now_s)
        return issue_with_reentry(wanted, self._signing, standing.public, int(now_s), valid_s)

    def _application(self, request: Request, register: Register, now_s: float) -> Application:
        """Build the application for the policies. Voters and operators may vouch, and the first signer is the
        sponsor."""
        wanted, proofs = request.wish.wanted, request.proofs
        members = {
            each.key
            for each in register.members
            if each.until_s > now_s and (each.votes(now_s) or each.role == "operator")
        }
        asked = Application(
            body=request.application,
            key=wanted.key,
            realm=request.wish.realm,
            node=wanted.node,
            role=wanted.role,
            vouchers=proofs.vouchers,
            join=proofs.join,
            solution=proofs.solution,
            members=members,
        )
        signed = vouching(asked, members, now_s)
        return replace(asked, sponsor=next((each.key for each in proofs.vouchers if each.key in signed), b""))

    def _join_grant(self, request: Request, standing: RealmSnapshot, now_s: float) -> JoinGrant | None:
        """Return the terms of the request's join token, if it has one. Refuse a revoked or expired token."""
        if self._granter is None or not is_token_proof(request.proofs.join):
            return None
        grant = verified_grant(request.proofs.join, request.application, self._granter())
        if grant is not None and standing.void_for_good(grant.key):
            raise Refused(f"the join token {token_id(grant.key)} has been revoked. {NEW_TOKEN}")
        if grant is not None and 0 < grant.expires_s <= now_s:
            raise Refused(f"the join token {token_id(grant.key)} has expired. {NEW_TOKEN}")
        return grant

    def _check_terms(self, wanted: Wanted, grant: JoinGrant | None, orphaned: set[str]) -> None:
        """`orphaned` has the agents of revoked nodes, whose money and rights remain."""
        self.terms.check(wanted)
        if grant and grant.names and wanted.node in SERVICES:  # It would keep all nodes with self-healing out.
            raise Refused(f"the name {wanted.node!r} belongs to a service of self-healing. Choose another node name.")
        if grant and grant.names and wanted.node in orphaned - {*grant.names}:
            raise Refused(f"the name {wanted.node!r} belongs to an agent of a revoked node. Choose another node name.")
        if wanted.gateway and not (grant and grant.gateway):
            raise Refused("only the operator can mark a node as a gateway. Ask for a current token that has --gateway.")

    def _by_policy(self, application: Application, wanted: Wanted, now_s: float) -> Admitted | Challenge:
        self._signing(wanted.role)  # Fail on a missing key before a policy counts the newcomer.
        decision = self._admission.decide(application, now_s)
        if isinstance(decision, Declined):
            if decision.puzzle is not None:
                return decision.puzzle
            raise Refused(decision.reason)
        return decision

    @staticmethod
    def _by_token(request: Request, tokens: Mapping[bytes, Token], now_s: float) -> Admitted | None:
        """Admit by a one-time token, without quota or probation. Returns None if the request has no token."""
        if request.proofs.token is None:
            return None
        key, signature = request.proofs.token
        token, wanted = tokens.get(key), request.wish.wanted
        used = token is not None and token.used_by not in (b"", wanted.key)
        if token is None or used or not verified(key, TOKEN + request.application, signature):
            raise Refused(
                "this realm does not know the token, or it has been used. Create one with agentbus realm token"
            )
        if now_s >= token.until_s:
            raise Refused("the token has expired. Create another with agentbus realm token")
        if wanted != wanted_for(wanted.key, token):
            raise Refused(f"the token is for node {token.node!r} as {token.role!r}, for {_names(token.names)}")
        return Admitted()

    def _once(self, nonce: bytes, now_s: float) -> None:
        while self._nonces and next(iter(self._nonces.values())) < now_s:
            del self._nonces[next(iter(self._nonces))]
        if len(self._nonces) >= MAX_REMEMBERED:
            raise Refused(f"{MAX_REMEMBERED} were enrolled within {2 * SKEW_S} s: ask again later")
        self._nonces[nonce] = now_s + 2 * SKEW_S


def _takes_over_name(wanted: Wanted, grant: JoinGrant, holders: Sequence[Member]) -> bool:
    """Return whether a limited token asks for the name of an expired node that it has not admitted.

    Other members may trust that name, for example as the issuer of an escrow ledger.
    """
    if not grant.names or wanted.node in grant.names:
        return False
    holder = next((each for each in holders if each.node == wanted.node), None)
    return holder is not None and holder.key != wanted.key and holder.token != grant.key


def _check_earlier_token(wanted: Wanted, held: Enrolment, member: Member | None) -> None:
    """Refuse to renew rights that only an earlier token has granted, because its revocation would miss the node."""
    if member is None or member.names is None or held.issued_s > member.token_changed_s + SKEW_S:
        return
    if not {*wanted.names} <= {*member.names} or (wanted.gateway and not member.gateway):
        raise Refused(
            f"node {held.node!r} has since joined with another token and fewer rights. Use its current identity file, "
            "or restart the node with its token."
        )


def _record(
    register: Register,
    wanted: Wanted,
    issued: IssuedCredentials,
    token: bytes | None,
    before: Member | None,
    held: Enrolment | None = None,
) -> None:
    """Add the agents and the join token to a new entry. `before` is the key's old entry, and `held` was renewed."""
    member = register.member(wanted.key)
    assert member is not None
    other_until_s = max(before.last_expiry_s if before else 0, held.expires_s if held and held.key == wanted.key else 0)
    changed_s = max(member.token_changed_s, before.token_changed_s if before else 0)
    register.put(
        replace(
            member,
            role=wanted.role,
            names=wanted.names,
            gateway=wanted.gateway,
            token=token,
            token_changed_s=member.issued_s if before and before.token != token else changed_s,
            other_until_s=other_until_s,
            issuer=decode_enrolment(issued.enrolment[SIGNATURE_BYTES:]).issuer,
        )
    )


def _names(names: tuple[str, ...]) -> str:
    return f"agents {', '.join(names)}" if names else "no agents"
