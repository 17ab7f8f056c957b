"""The `Enroller` agent, which issues identities, publishes voter sets and creates the realm's streams.

Identities are valid for an hour by default. Only the roles enroller and operator may create streams. The enroller holds
signing keys of roles and the join key, but no key of the operator or of an account. It signs voter sets with the
signing key of its own role, which the account's JWT lists.

The register of members is a stream that several enrollers share (`_shared_register`).
"""

from __future__ import annotations

import asyncio
import hmac
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from hashlib import sha256
from itertools import zip_longest
from pathlib import Path
from typing import Any, ClassVar

from ..._concurrency._retry import OutageLog
from ..._support._storage_defaults import HUB
from ..._support._subjects import Subjects
from ...agents._agent import Agent
from ...agents._decorators import every, on_start, on_stop, rpc
from ...agents._handler_context import Context, host_of
from ...agents._supervision import Supervision
from ...errors import AgentBusError, Busy, Refused
from ...messaging._durable._durable_stream_monitor import LOOK_S
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._room_reports import DeadLetterWatch
from ...messaging._durable._skipped_copies import CHECK_S as SKIPPED_S
from ...messaging._durable._skipped_copies import SkippedCopies
from ...messaging._encoding._serialization import RenewUser, SignedUserStatement
from ...messaging._sites._site_placement import Placement
from ...observability._grace_period import GRACE_S, GracePeriod
from ...transports._interface import StreamLimits
from .._nkeys import KeyPair
from ..admission import Admission, AllOf, Challenge, longest_quota_s, quotas
from ..electorate._model import Member
from ..electorate._voter_register import Register
from ..realm._admission_config import read_demands
from ..realm._identity_issuer import REENTRY_S, VALID_S, IssuedCredentials
from ..realm._join_token import is_token_proof
from ..realm._operator_folder import join_key, signing_key
from ..realm._registry_file import RegistryFile
from ..realm._server_config import MAX_SERVERS
from ..realm._state_file import read_state
from ._codec import EnrolmentGrant, EnrolmentRequest, decode_request, encode_grant, encode_puzzle
from ._enrolment_decisions import RESERVED, EnrolmentDecider, EnrolmentTerms, RenewalPolicy, machine_node, policy_of
from ._key_source import KeySource
from ._key_updates import KeyRelay
from ._log_trimming import TRIM_S, RealmTrimming, reach_site
from ._model import PROBE, RENEWAL, RESERVATION, ROLE, Request
from ._replay_record_room import GROWTH_CHECK_S, make_room_for_records
from ._shared_register import SharedRegister, unrevoked
from ._site_provisioning import SiteProvisioner
from ._stream_provisioning import StreamProvisioner, is_hub
from ._stream_specs import BUCKET_BYTES
from ._user_renewal import renewal_for

TICK_S = 0.25
"""Seconds between two checks for changed files and ended enrolments."""
REPAIR_S = 2.0
"""Seconds between two checks whether the newest voter set is still stored."""
ROOM_S = 60.0
"""Seconds between two attempts to create the optional streams for which the servers had no room."""
SITES_S = 5.0
"""Seconds between two checks whether the sites have their streams."""
START_S = 3.0
"""Seconds for which an enroller waits for the streams before it starts to renew identities."""


class Enroller(Agent):
    """Enrolls nodes in a realm, and publishes which nodes have a vote.

    All enrollers are active, and you may add or kill enrollers at any time. See docs/guides/identities.md for an
    introduction, and docs/enrollers.md to run an enroller yourself.

    A new node that enrolls over the network cannot get the role ``operator``, ``approver`` or ``enroller``, the agent
    name ``*``, access to a sharded job, or the name of an escrow ledger. Enroll such a node from the realm's folder or
    with a one-time token, or pass different `terms`.

    The enroller refuses a node that has the name of another node's agent, and an agent that has the name of another
    node. A key's names stay reserved until the key is revoked or its enrolment can no longer be renewed. Nodes whose
    names already conflict can still renew their enrolments.

    A node may have the name of its own agent, and you can run numbered copies of that node. ``agentbus doctor`` reports
    existing conflicts. If you revoke a node, its agents' names become free when its identity would have expired, so
    enroll the replacement before then. After a restore, the names of nodes that joined after the backup are unprotected
    until those nodes renew their identities.

    A node that is enrolled for ``*`` reserves each agent's name when it starts that agent, up to 1,024 names. If no
    enroller answers, the name is unprotected until an enroller confirms the reservation. The node refuses to start an
    agent if a node with a join token has already taken the name.

    The enroller publishes a new voter set within about a second of an enrolment, revocation, expiry or end of
    probation. It sends the whole set to all nodes, which becomes slow with thousands of identities.

    A compromised enroller can read every stream, issue identities for the roles whose keys it holds, and redirect
    members to other servers. After a compromise, rotate those keys with ``--cut``. An enroller does not hold the
    operator key, and cannot widen permissions.

    Failures have these effects:

    * While all enrollers are down, no node is admitted. Expired members stay in the last voter set, but their messages
      are refused.
    * While most servers are down, the enrollers only renew current keys. An enroller that is cut off receives no new
      revocations.
    * If the enroller's clock jumps to more than seven days after an enrolment's expiry, the member is deleted. After
      the clock is corrected, the member can renew, but has no vote until you readmit it or restore the register.

    Revoking a node by name covers all of the node's keys, because the command reads the register from the servers. If
    admission requires only proof of work, an attacker can take all 4,096 identities of the realm.

    Args:
        folder: The realm's ``enroller/`` folder, which is read for each request, so revocations apply at once.
        admission: The policies that must all admit a new node. By default, they are read from ``admission.json``. With
            the default settings, or without that file, a new node needs the join key or a join token.
        terms: The roles, names and jobs that new nodes may request.
        valid_s: The longest validity of an enrolment.
        streams: The streams' limits, as in ``--set streams='{"max_bytes": 1073741824}'``. By default, a stream has up
            to three replicas.
        bucket_bytes: The size of a bucket that `Layout.rooms` does not list.
        clock: A function that returns the Unix time in seconds.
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
        streams: StreamLimits | Mapping[str, Any] | None = None,
        bucket_bytes: int = BUCKET_BYTES,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._folder = folder = Path(folder)
        self._clock = clock
        read_state(folder)  # This explains a wrong folder better than a missing key would.
        self._streams = StreamProvisioner(streams, bucket_bytes)
        self._sites = SiteProvisioner()
        # A newcomer may get its puzzle from one enroller, and send the solution to another.
        secret = hmac.digest(signing_key(folder, ROLE).reveal_seed().encode(), b"puzzles", sha256)
        policy = (
            policy_of(read_demands(folder), lambda: join_key(folder), secret, lambda: self._storage.granter())  # noqa: PLW0108
            if admission is None
            else AllOf(*admission)
        )
        self._quotas = [*quotas(policy)]
        self._storage = storage = SharedRegister(folder, clock, longest_quota_s(policy))
        self._follows_terms = terms is None
        renewal = RenewalPolicy(
            lambda: storage.state.public.issuers,
            storage.state.public.realm,
            lambda key, at_s: storage.snapshot().void(key, at_s),
        )
        self._signing_key = cache(storage.signing_key)  # Each decision clears the cache, and reads a key only once.
        self._decider = EnrolmentDecider(
            policy, renewal, self._signing_key, terms=terms, valid_s=valid_s, granter=storage.granter
        )
        self._relay: KeyRelay | None = None
        self._storage_outage = GracePeriod(quiet_s=4 * GRACE_S)
        self._outages: dict[str, OutageLog] = {}
        self._dead_letters: DeadLetterWatch | None = None
        self._trimming: RealmTrimming | None = None
        self._skipped: SkippedCopies | None = None

    @on_start
    async def _start_relay(self, ctx: Context) -> None:
        self._relay = KeyRelay(ctx.transport, ctx.realm, ctx.node, KeySource(self._folder, self._storage))

    @on_stop
    async def _stop_relay(self, ctx: Context) -> None:
        if self._relay is not None:
            self._relay.close()

    @every(TICK_S)
    async def _relay_keys(self, ctx: Context) -> None:
        """Send rotations and revocations to the nodes. Unlike `look`, this never waits for the storage."""
        if self._relay is not None:
            self._relay.refresh()

    @on_start
    async def make_streams(self, ctx: Context) -> None:
        """Create the realm's streams, which ordinary nodes may not do."""
        state = self._storage.state
        with suppress(TimeoutError, AgentBusError):  # Renewals must not wait for storage. `follow_layout` keeps trying.
            async with asyncio.timeout(START_S):
                await self._streams.ensure(ctx, state)
        limits = self._streams.limits(state)
        streams = DurableStreams(ctx.transport, Subjects(ctx.realm), limits)
        self._dead_letters = DeadLetterWatch(ctx.transport, streams, ctx.log)
        bus = host_of(ctx).port.bus
        self._trimming = RealmTrimming(bus, ctx.log, lambda: self._storage.state, drops=limits.drop_unfinished)
        self._skipped = SkippedCopies(ctx.transport, ctx.realm, partial(reach_site, ctx.transport), ctx.log)

    @on_stop
    async def _stop_trimming(self, ctx: Context) -> None:
        if self._trimming is not None:
            self._trimming.close()

    @on_stop
    async def _save_register(self, ctx: Context) -> None:
        self._storage.save_copy()

    @rpc(EnrolmentRequest, EnrolmentGrant, concurrency=64)
    async def enroll(self, request: EnrolmentRequest, ctx: Context) -> EnrolmentGrant:
        """Issue credentials, or raise `Refused` or `Unauthorized`. Both outcomes are logged."""
        # The enroller signs each reply with the key of the role that it grants. The signature covers the node's
        # request, the servers' addresses, their certificate authority and the current signing keys, and a node refuses
        # an older list of keys than it has.
        if request.admission == PROBE:
            return EnrolmentGrant()
        self._storage.snapshot()
        asked = decode_request(request)
        wanted = asked.wish.wanted
        log = ctx.log.bind(asks=wanted.node, role=wanted.role, admission=asked.admission[:32])
        decided = False
        issuer: KeyPair | None = None

        def decide(register: RegistryFile, holders: list[Member]) -> IssuedCredentials | Challenge:
            nonlocal decided, issuer
            if decided:  # The earlier decision was not stored.
                self._decider.forget(asked)
            result = self._decide(asked, register, holders)
            decided = True
            if not isinstance(result, Challenge):  # The key may be rotated while the decision is being stored.
                issuer = self._signing_key(wanted.role)
            return result

        try:
            issued = await self._storage.update(ctx, asked, decide)
        except AgentBusError as error:
            expected = error.retryable and self._storage_outage.tolerates()
            (log.info if expected else log.warning)("not enrolled", why=str(error))
            raise
        self._storage_outage.reset()
        if isinstance(issued, Challenge):
            return encode_puzzle(issued)
        if asked.admission == RESERVATION:
            return EnrolmentGrant()
        assert issuer is not None
        if asked.admission != RENEWAL:  # The operator must not give the new node's name to an agent from now on.
            await self._storage.save_changes()
        realm = self._storage.snapshot()
        if issuer.public not in realm.public.roles[wanted.role]:
            reason = f"the signing key of the role {wanted.role!r} was replaced during the request. Try again."
            log.warning("not enrolled", why=reason)
            raise Busy(reason)
        log.info("enrolled", names=list(wanted.names))
        return encode_grant(issued, realm.public, realm.account_jwt, asked.body, issuer, self._storage.voter_set)

    @every(TICK_S, immediately=True)
    async def look(self, ctx: Context) -> None:
        """Issue and publish a voter set after an enrolment by hand, a revocation, an expiry or the end of a
        probation."""
        # Voter sets are stored in the stream ``agentbus_{realm}_epochs``. The enrollers share their
        # register in ``agentbus_{realm}_register``. Each numbers its first set with the time in milliseconds, so that
        # nodes still accept new sets after a restore.
        await self._attempt(ctx, "the voter set can't be brought up to date", self._storage.refresh(ctx))

    @every(REPAIR_S)
    async def check_members(self, ctx: Context) -> None:
        """Save the copy of the register, and find nodes that have left."""
        await self._storage.repair(ctx)

    @every(REPAIR_S, immediately=True)
    async def follow_layout(self, ctx: Context) -> None:
        """Creates the streams of buckets, jobs and ledgers that the operator has added to the realm."""
        await self._attempt(ctx, "the realm's streams can't be created", self._streams.ensure(ctx, self._storage.state))

    @every(SITES_S, immediately=True)
    async def provision_sites(self, ctx: Context) -> None:
        """Create the streams of each site that has lost them, or that has new buckets."""
        if is_hub(ctx, self._storage.state):
            for site, error in (await self._sites.check(ctx.transport, self._storage.state, ctx.node)).items():
                ctx.log.warning("the streams of a site could not be created or migrated", site=site, error=str(error))

    @rpc(RenewUser, SignedUserStatement, concurrency=64)
    async def _renew_user(self, request: RenewUser, ctx: Context) -> SignedUserStatement:
        is_at_site = request.site in self._storage.state.sites
        place = reach_site(ctx.transport, request.site) if is_at_site else ctx.transport
        return await renewal_for(host_of(ctx).port.bus, place, request.sequence)

    @every(GROWTH_CHECK_S)
    async def grow_replay_records(self, ctx: Context) -> None:
        """Enlarge the streams that hold the replay protection records."""
        state = self._storage.state
        sites = state.sites if is_hub(ctx, state) else ()
        await asyncio.gather(*(make_room_for_records(ctx.transport, state, site) for site in ("", *sites)))

    @every(TRIM_S)
    async def _trim_streams(self, ctx: Context) -> None:
        """Remove the finished events that exceed the limits, here and at the sites."""
        if self._trimming is not None:
            state = self._storage.state
            self._trimming.check_sites(state.sites if is_hub(ctx, state) else ())
            await self._trimming.check_own(lambda: self._streams.grow(ctx, state))

    @every(SKIPPED_S)
    async def _note_silent_sites(self, ctx: Context) -> None:
        await self._for_all_sites(ctx, SkippedCopies.note_silences)

    @every(SKIPPED_S)
    async def _forward_skipped_events(self, ctx: Context) -> None:
        await self._for_all_sites(ctx, SkippedCopies.forward)

    async def _for_all_sites(self, ctx: Context, step: Callable[[SkippedCopies, Placement], Awaitable[object]]) -> None:
        state = self._storage.state
        if self._skipped is not None and state.sites and is_hub(ctx, state):
            with suppress(AgentBusError):  # The next call continues.
                await step(self._skipped, Placement(HUB, sites=tuple(state.sites)))

    @every(LOOK_S, immediately=True)
    async def _watch_dead_letters(self, ctx: Context) -> None:
        if self._dead_letters is not None:
            with suppress(AgentBusError):  # The stream may not exist yet.
                await self._dead_letters.check()

    @every(ROOM_S)
    async def add_optional_streams(self, ctx: Context) -> None:
        """Create the streams for which the servers had no room, because the operator may have added storage."""
        if self._streams.lacks_room:
            await self._streams.ensure_optional(ctx, self._storage.state)

    # -- internal ------------------------------------------------------------------------------------------------------

    async def _attempt(self, ctx: Context, problem: str, work: Awaitable[None]) -> None:
        """Run periodic work, and log only the first of several failures in a row."""
        outage = self._outages.setdefault(problem, OutageLog(ctx.log, problem))
        try:
            await work
            outage.ended()
        except AgentBusError as error:
            outage.failed(error, why=str(error))

    def _decide(self, request: Request, stored: RegistryFile, holders: list[Member]) -> IssuedCredentials | Challenge:
        """Decide on a request, and enter the result into `stored`."""
        realm, state, node = self._storage.snapshot(), self._storage.state, request.wish.wanted.node
        if self._follows_terms:  # The operator may have added a ledger.
            last = max(MAX_SERVERS, len(state.public.urls) + 1)
            own = [machine_node(number) for number in range(1, last + 1)]
            reserved = (*RESERVED, *own, *state.layout.escrows, *state.layout.former_escrows)
            self._decider.terms = EnrolmentTerms(reserved=frozenset(reserved))
        if is_token_proof(request.proofs.join) and any(realm.void_for_good(key) for key in stored.keys_of(node)[:1]):
            raise Refused(
                f"node {node!r} has been revoked, so it cannot join again. Use another node name, or enroll it by hand."
            )
        for quota, counted in zip_longest(self._quotas, stored.quotas[: len(self._quotas)]):
            quota.recall(counted or {})
        self._signing_key.cache_clear()
        key = self._signing_key(ROLE)
        register = Register(realm.public.realm, key, None, unrevoked(stored, realm), remembered_s=REENTRY_S)
        result = self._decider.decide(request, realm, register, stored.tokens, self._clock(), holders)
        if not isinstance(result, Challenge):
            stored.members = register.members
            stored.quotas = [quota.kept() for quota in self._quotas] or stored.quotas
        return result
