"""The `Enroller` agent, which issues identities, publishes voter sets and creates the realm's streams.

Identities are valid for an hour by default. Only the roles enroller and operator may create streams. The enroller holds
the roles' signing keys and the join key, but no key of the operator or of an account. It signs voter sets with the
signing key of its own role, which the account's JWT lists.

A set is written to the registry file before anybody receives it, so no number is used twice even if the enroller is
killed. The enroller issues no set before it has seen the realm's newest set, or after it has seen a set of another
enroller.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

from ..._subjects import Subjects
from ...agents._agent import Agent
from ...agents._decorators import every, on_start, on_stop, rpc
from ...agents._handler_context import Context
from ...agents._supervision import Supervision
from ...errors import AgentBusError, ConfigurationError, Refused, StorageFailed, Unauthorized
from ...messaging._durable_stream_monitor import StreamMonitor
from ...messaging._durable_streams import DurableStreams, content_spec
from ...messaging._realm_event_history import history_spec
from ...messaging._site_placement import HUB, site_of
from ...transports._interface import StreamLimits
from .._credentials import read_secret
from .._enrolment_signatures import Issuers
from ..admission import Admission, AllOf, Challenge, quotas
from ..electorate import Electorate, EpochSet, verified_epoch_set
from ..electorate._codec import issuer_of
from ..electorate._voter_register import Register
from ..realm._admission_config import read_demands
from ..realm._identity_issuer import REENTRY_S, VALID_S
from ..realm._jwt import decode, revocations
from ..realm._operator_folder import ACCOUNT_JWT, JOIN_KEY, signing_key
from ..realm._registry_file import BOOKS, RegistryFile, open_books, read_books
from ..realm._state_file import REALM, read_state
from ._codec import EnrolmentGrant, EnrolmentRequest, decode_request, encode_grant, encode_puzzle
from ._enrolment_decisions import RESERVED, EnrolmentDecider, EnrolmentTerms, RealmSnapshot, RenewalPolicy, policy_of
from ._site_provisioning import SiteProvisioner, set_up_hub
from ._stream_specs import BUCKET_BYTES, stream_specs
from ._voter_set_publisher import VoterSetPublisher, with_seats

ROLE = "enroller"
TICK_S = 0.25
"""Seconds between two checks for changed files and ended enrolments."""
REPAIR_S = 2.0
"""Seconds between two checks whether the newest voter set is still stored."""
CONTENT_S = 60.0
"""Seconds between two attempts to create the stream for large durable events."""
SITES_S = 5.0
"""Seconds between two checks whether the sites have their streams."""


class Enroller(Agent):
    """Enrolls nodes in a realm, and publishes which nodes have a vote.

    The enroller publishes a *voter set*, which is a signed list of the realm's identities and their right to vote. Host
    one enroller in each realm. If there are two enrollers, only one of them issues voter sets.

    Args:
        folder: The realm's ``enroller/`` folder. It is read for each request, so a revocation takes effect at once.
        admission: Policies (`security.admission`) that must all admit a newcomer. The default comes from
            ``admission.json`` in the folder, which normally demands the join key.
        terms: The roles, names and jobs that new nodes may request. By default, a new node may not request the name of
            an escrow ledger.
        valid_s: The longest validity period that the enroller gives an enrolment, in seconds.
        streams: The limits of the realm's streams. The default has three replicas if there are enough servers.
        bucket_bytes: The size of each bucket and escrow ledger for which `Layout.rooms` sets no size.
        clock: A function that returns the current time in seconds since 1970.
    """

    __agentbus_singleton__ = "each copy would enforce the admission limits separately"
    __agentbus_no_failover__ = "the enrolments are stored in a local folder that a standby cannot read"
    version = "1.0.0"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(
        self,
        folder: Path | str,
        *,
        admission: Sequence[Admission] | None = None,
        terms: EnrolmentTerms | None = None,
        valid_s: int = VALID_S,
        streams: StreamLimits | None = None,
        bucket_bytes: int = BUCKET_BYTES,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._folder = Path(folder)
        self._clock = clock
        self._valid_s = valid_s
        self._state = read_state(self._folder)
        self._given_limits = streams
        self._bucket_bytes = bucket_bytes
        self._made: object = None
        self._sites = SiteProvisioner()
        policy = (
            policy_of(read_demands(self._folder), self._join_key, os.urandom(32))
            if admission is None
            else AllOf(*admission)
        )
        self._quotas = [*quotas(policy)]
        self._recall(read_books(self._folder))
        self._follows_terms = terms is None
        renewal = RenewalPolicy(self._issuers, self._state.public.realm, self._void)
        self._desk = EnrolmentDecider(
            policy, renewal, lambda role: signing_key(self._folder, role), terms=terms, valid_s=valid_s
        )
        self._publisher = VoterSetPublisher(
            self._state.public.realm, lambda signed: self._set(signed) is not None, self._number_of
        )
        self._seen: list[tuple[int, int]] | None = None
        self._due: float | None = None
        self._newest = b""
        self._troubled = False
        self._watch: StreamMonitor | None = None
        self._has_content = False
        self._told = False

    @on_start
    async def make_streams(self, ctx: Context) -> None:
        """Create the realm's streams, and monitor the size of the dead-letter stream, which ordinary nodes may not
        do."""
        await self._ensure_streams(ctx)
        streams = DurableStreams(ctx.transport, Subjects(ctx.realm), self._limits())
        self._watch = StreamMonitor(ctx.transport, streams, ctx.log)
        self._watch.begin()

    @on_stop
    async def stop_looking(self, ctx: Context) -> None:
        """Stops watching the streams."""
        if self._watch is not None:
            self._watch.end()

    @rpc(EnrolmentRequest, EnrolmentGrant)
    async def enroll(self, request: EnrolmentRequest, ctx: Context) -> EnrolmentGrant:
        """Issue credentials, or raise `Refused` or `Unauthorized`. Both outcomes are logged."""
        standing = self._standing()
        asked = decode_request(request)
        wanted = asked.wish.wanted
        log = ctx.log.bind(asks=wanted.node, role=wanted.role, admission=asked.admission[:32])
        now_s = self._clock()
        try:
            with open_books(self._folder) as books:  # The operator also writes this file.
                self._recall(books)
                register = self._register(books, standing)
                issued = self._desk.decide(asked, standing, register, books.tokens, now_s)
                if isinstance(issued, Challenge):
                    return encode_puzzle(issued)
                self._keep(books, register, now_s)
        except AgentBusError as error:
            log.warning("not enrolled", why=str(error))
            raise
        log.info("enrolled", names=list(wanted.names))
        await self._publisher.publish(ctx, self._newest)
        issuer = signing_key(self._folder, wanted.role)
        return encode_grant(
            issued, standing.public, standing.account_jwt, asked.body, issuer, self._publisher.published
        )

    @every(TICK_S, immediately=True)
    async def look(self, ctx: Context) -> None:
        """Issue and publish a voter set after an enrolment by hand, a revocation, an expiry or the end of a
        probation."""
        try:
            if not self._publisher.issues:
                await self._go_on(ctx)
            self._refresh()
        except AgentBusError as error:
            if not self._troubled:
                ctx.log.warning("the voter set can't be brought up to date", why=str(error))
            self._troubled = True
            return
        self._troubled = False
        await self._publisher.publish(ctx, self._newest)

    @every(REPAIR_S)
    async def put_back(self, ctx: Context) -> None:
        """Stores the voter set again if something else has replaced it."""
        await self._publisher.repair(ctx)

    @every(REPAIR_S)
    async def follow_layout(self, ctx: Context) -> None:
        """Creates the streams of buckets, jobs and ledgers that the operator has added to the realm."""
        if self._wanted_streams(ctx) != self._made:
            await self._ensure_streams(ctx)

    @every(SITES_S, immediately=True)
    async def provision_sites(self, ctx: Context) -> None:
        """Create the streams of each site that has lost them, or that has new buckets."""
        if self._is_hub(ctx):
            for site, error in (await self._sites.check(ctx.transport, self._state)).items():
                ctx.log.warning("the streams of a site could not be created", site=site, error=str(error))

    @every(CONTENT_S)
    async def make_content_stream(self, ctx: Context) -> None:
        """Retry creating or updating the stream for large durable events, if that has failed before."""
        if not self._has_content:
            await self._ensure_content(ctx)

    # -- internal ------------------------------------------------------------------------------------------------------

    def _is_hub(self, ctx: Context) -> bool:
        """Return whether the realm is a hub, and its servers have been restarted since it became one."""
        return bool(self._state.uplinks) and site_of(ctx.transport) == HUB

    def _wanted_streams(self, ctx: Context) -> object:
        """Return a value that changes whenever the realm needs other streams."""
        return self._state.layout, self._state.servers, self._is_hub(ctx), sorted(self._state.sites)

    async def _ensure_streams(self, ctx: Context) -> None:
        state, wanted = self._state, self._wanted_streams(ctx)
        if self._is_hub(ctx):
            await set_up_hub(ctx.transport, state, self._limits())
        for spec in stream_specs(state, self._limits(), self._bucket_bytes):
            await ctx.transport.ensure_stream(spec)
        self._made = wanted
        await self._ensure_content(ctx)
        with suppress(Unauthorized, StorageFailed):  # Agents work without a history, and `doctor` reports its absence.
            await ctx.transport.ensure_stream(history_spec(state.public.realm, self._limits().replicas))

    async def _ensure_content(self, ctx: Context) -> None:
        self._has_content = False  # The realm's settings may have changed.
        try:
            await ctx.transport.ensure_stream(content_spec(self._state.public.realm, self._limits()))
            self._has_content = True
        except (Unauthorized, StorageFailed) as error:  # Everything else works without this stream.
            if not self._told:
                remedy = "run agentbus realm push if an older version created the realm, or give its streams more space"
                ctx.log.warning(
                    "durable events above the broker's limit can't be stored", error=str(error), remedy=remedy
                )
            self._told = True

    def _limits(self) -> StreamLimits:
        return self._given_limits or (StreamLimits(replicas=3) if self._state.servers >= 3 else StreamLimits())

    async def _go_on(self, ctx: Context) -> None:
        """Continue from the realm's newest set, which is newer than the registry file if that file is an old copy.

        Raises `StorageFailed` or `NotConnected` if the newest set cannot be read yet.
        """
        found = await self._publisher.find(ctx)
        if found is None:
            return
        with open_books(self._folder) as books:
            newest, mine = self._set(found), own_set(books.signed, self._state.public.realm)
            if newest is not None and found != books.signed and (mine is None or newest.number >= mine.number):
                ctx.log.warning(
                    "the register is older than the realm's voter set; continuing from the voter set",
                    number=newest.number,
                )
                books.members = with_seats(books.members, newest, self._clock(), self._valid_s)
                books.signed = found
        self._publisher.issues = True
        self._seen = None

    def _refresh(self) -> None:
        """Updates the voter set from the register and the revocations, when something has changed or is due."""
        now_s = self._clock()
        due = self._due is not None and now_s >= self._due
        seen = self._stamps()  # Take the stamps before reading, so that a concurrent change is noticed next time.
        if not self._publisher.issues or (not due and seen == self._seen):
            return
        standing = self._standing()
        with open_books(self._folder) as books:
            self._recall(books)
            self._keep(books, self._register(books, standing), now_s)
        self._seen = seen

    def _recall(self, books: RegistryFile) -> None:
        """Read the quota counts from the registry file, because the operator may have changed a sponsor's key."""
        for quota, counted in zip(self._quotas, books.quotas, strict=False):
            quota.recall(counted)

    def _keep(self, books: RegistryFile, register: Register, now_s: float) -> None:
        """Writes the members to the register's file, with the next voter set if this enroller may issue it."""
        if self._publisher.issues:
            books.signed = register.issue(now_s)[1]
        books.members = register.members
        books.quotas = [quota.kept() for quota in self._quotas] or books.quotas
        books.tokens = {key: token for key, token in books.tokens.items() if token.until_s > now_s}
        self._due = register.next_deadline()
        self._newest = books.signed

    def _register(self, books: RegistryFile, standing: RealmSnapshot) -> Register:
        """Build the register from the file's members, leaving out revoked members."""
        realm = self._state.public.realm
        last = own_set(books.signed, realm)
        members = [
            each
            for each in books.members
            if not standing.void_for_good(each.key) and not standing.void(each.key, int(each.issued_s))
        ]
        return Register(
            realm,
            signing_key(self._folder, ROLE),
            (last, books.signed) if last is not None else None,
            members,
            remembered_s=REENTRY_S,
        )

    def _set(self, signed: bytes) -> EpochSet | None:
        """Return the set if an enroller of this realm has signed it, and otherwise None."""
        public = self._state.public
        try:
            return Electorate(public.realm, lambda: public.keys_of(ROLE), signed).epoch if signed else None
        except Unauthorized:
            return None

    def _number_of(self, signed: bytes) -> int:
        found = self._set(signed)
        return 0 if found is None else found.number

    def _stamps(self) -> list[tuple[int, int]]:
        return [_stamp(self._folder / name) for name in (BOOKS, REALM, ACCOUNT_JWT)]

    def _standing(self) -> RealmSnapshot:
        """Read the realm's current state. Raises `Refused` if the operator's signature is not valid."""
        try:
            self._state = read_state(self._folder)
            jwt = read_secret(self._folder / ACCOUNT_JWT, "copy it from the realm's folder").strip()
            claims = decode(jwt)
        except (ConfigurationError, Unauthorized) as error:
            raise Refused(f"the enroller's folder can't be used: {error}") from None
        public, layout = self._state.public, self._state.layout
        if self._follows_terms:  # The operator may have added a ledger.
            self._desk.terms = EnrolmentTerms(reserved=frozenset((*RESERVED, *layout.escrows, *layout.former_escrows)))
        if claims["iss"] != public.operator or claims["sub"] != public.account:
            raise Refused("the enroller's account.jwt was not signed by its realm's operator")
        return RealmSnapshot(public=public, revoked=revocations(claims), account_jwt=jwt)

    def _issuers(self) -> Issuers:
        return self._state.public.issuers

    def _void(self, key: bytes, issued_s: int) -> bool:
        return self._standing().void(key, issued_s)

    def _join_key(self) -> str:
        return read_secret(self._folder / JOIN_KEY, "create one with agentbus realm init").strip()


def own_set(signed: bytes, realm: str) -> EpochSet | None:
    """Return the set in the registry file, or None if there is none yet. Raises `Refused` if the set is damaged.

    Any signing key is accepted, so that the numbering continues after a key has been revoked.
    """
    try:
        return verified_epoch_set(signed, issuer_of(signed), realm) if signed else None
    except Unauthorized as error:
        raise Refused(f"the enroller's register.json is damaged: {error}. Restore it from a backup.") from None


def _stamp(path: Path) -> tuple[int, int]:
    """Return a value that changes whenever the file is replaced."""
    try:
        told = path.stat()
    except OSError:
        return 0, 0
    return told.st_mtime_ns, told.st_ino
