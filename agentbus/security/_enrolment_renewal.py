"""The client side of enrolment: ask an enroller for an enrolment, and renew it before it expires.

An enrolment is accepted only if it is for this key and node, and if the realm's operator has authorized its issuer. A
failed renewal is logged and retried.

At a site, an enrolment is longer by the time for which the site must work without its uplink. The renewal schedule
leaves that reserve out, so the whole reserve remains whenever the uplink breaks.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from time import monotonic
from typing import Annotated, Protocol

from .._concurrency._backoff import backoff_s
from .._concurrency._retry import retry
from .._concurrency._tasks import cancel_and_wait, spawn
from .._support._validation import Above, AtLeast, Below, check_settings
from ..agents._request_and_gather import Speaker
from ..errors import AgentBusError, ConfigurationError, NoResponders, Refused, Unauthorized
from ..observability._grace_period import GRACE_S, GracePeriod
from ..observability._loggers import get_logger, traced
from ..runtime._node_tasks import fail_node
from ._credentials import Credentials, former_of
from ._enrolment_signatures import verified_enrolment
from ._expiry_warnings import DAY_S, ENROLL_AGAIN, NOTICE_S, date_of
from ._nkeys import KeyPair
from .admission import Challenge, Voucher, join_proof, solve
from .enroller._codec import (
    EnrolmentGrant,
    EnrolmentRequest,
    application_of,
    check_grant,
    decode_grant,
    decode_puzzle,
    encode_proofs,
    encode_request,
    encode_wish,
)
from .enroller._enrolment_decisions import TOKEN
from .enroller._model import NEWCOMER, NONCE_BYTES, RENEWAL, Proofs, Wish
from .realm._identity_issuer import Wanted, wanted_for
from .realm._join_token import JoinToken
from .realm._jwt import CUT, decode, former_issuers, revocation_times, signing_keys

MAX_BITS = 24
"""The hardest proof of work that a newcomer solves. It takes about 20 s."""
MAX_PUZZLES = 3
START_S = 3.0
"""Seconds to wait for an enroller, which may have been started a moment ago."""
COME_BACK_S = 60.0
"""The longest pause, in seconds, between two attempts after the enrolment has expired."""
LONGEST_PAUSE_S = 3600.0
"""The longest pause, in seconds, between two attempts before the enrolment has expired."""
ROTATION_S = (2.0, 4.0)
"""The range of the random delay, in seconds, before a renewal under a new signing key. The delay lets the other nodes
and the sites' servers receive that key first."""
LOOK_S = 2.0
"""Seconds between two checks whether another program has replaced the credentials."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NewcomerEvidence:
    """The secrets and signatures with which a newcomer proves that it may join.

    Attributes:
        join_key: The realm's join key, or empty.
        vouchers: Members' signatures for the application. The first signer is the sponsor.
        token: The key pair of a one-time token.
        join_token: A join token, which replaces the join key.
        max_bits: The hardest proof of work that the newcomer solves.
    """

    join_key: str = field(default="", repr=False)
    vouchers: tuple[Voucher, ...] = ()
    token: KeyPair | None = None
    join_token: JoinToken | None = None
    max_bits: int = MAX_BITS

    def proofs(self, application: bytes, solution: bytes = b"") -> Proofs:
        by_key = join_proof(self.join_key, application) if self.join_key else b""
        return Proofs(
            join=self.join_token.proof(application) if self.join_token else by_key,
            vouchers=self.vouchers,
            solution=solution,
            token=(self.token.key, self.token.sign(TOKEN + application)) if self.token else None,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewalConfig:
    """Settings for renewing an enrolment.

    Attributes:
        at: The fraction of the validity period after which to renew.
        jitter: The largest random fraction of that period by which to renew earlier, which spreads a fleet's renewals.
        retry_s: The pause after a failure, which doubles up to a tenth of the validity period, but at most an hour.
        timeout_s: The timeout of one attempt.
        valid_s: The requested validity. With 0, the enroller decides.

    Raises:
        ConfigurationError: A value is out of range.
    """

    at: Annotated[float, Above(0), Below(1)] = 2 / 3
    jitter: Annotated[float, Above(0), Below(1)] = 0.1
    retry_s: Annotated[float, Above(0)] = 1.0
    timeout_s: Annotated[float, Above(0)] = 5.0
    valid_s: Annotated[int, AtLeast(0)] = 0

    def __post_init__(self) -> None:
        check_settings(self)
        if self.jitter >= self.at:
            raise ConfigurationError(f"RenewalConfig: jitter={self.jitter} is too large. Use less than at={self.at}.")


class CredentialsHolder(Protocol):
    """The owner of the credentials, such as an `Identity`."""

    credentials: Credentials

    @property
    def site(self) -> str:
        """The site at which the node is connected, or an empty string at the hub or without sites."""
        ...

    def found(self) -> Credentials | None:
        """Return newer credentials that another program has stored, or None."""
        ...

    async def take(self, credentials: Credentials, *, timeout_s: float = 5.0) -> None:
        """Replace the credentials."""
        ...

    async def come_back(self) -> Credentials:
        """Get a new enrolment after the old one has expired."""
        ...


async def join(
    speaker: Speaker,
    joiner: Credentials,
    pair: KeyPair,
    wanted: Wanted,
    showing: NewcomerEvidence | str,
    now_s: float,
    *,
    valid_s: int = 0,
    on_puzzle: Callable[[Challenge], None] = lambda puzzle: None,
    site: str = "",
) -> Credentials:
    """Enroll a key through a node that is connected as the realm's joiner, with a proof of work if one is demanded.

    Args:
        speaker, joiner: The connected node, and its credentials.
        pair, wanted: The key to enroll, and the node, role and agents to ask for.
        showing: The newcomer's evidence. A string is used as the join key.
        now_s: Seconds since 1970.
        valid_s: The validity to ask for, in seconds. With 0, the enroller decides.
        on_puzzle: Called with each puzzle before it is solved.
        site: The site at which the node will run.

    Raises:
        Refused: The enroller does not admit the newcomer, or the puzzle is too hard.
        Unauthorized: The reply is not from this realm's enroller.
        NoResponders, DeadlineExceeded: No enroller answers.
    """
    if isinstance(showing, str):
        showing = NewcomerEvidence(join_key=showing)
    realm, solution, began_s = joiner.realm.realm, b"", monotonic()
    for _ in range(MAX_PUZZLES):
        at_s = now_s + monotonic() - began_s
        wish = _wish(wanted, realm, at_s, valid_s, site)
        proofs = showing.proofs(application_of(encode_wish(wish)), solution)
        request = encode_request(wish, pair, NEWCOMER, encode_proofs(proofs))
        grant = await _asked(speaker, request)
        puzzle = decode_puzzle(grant)
        if puzzle is None:
            return _granted(grant, request.wish, pair, joiner, wanted, at_s)
        if puzzle.bits > showing.max_bits:
            raise Refused(
                f"the enroller demands a puzzle of {puzzle.bits} bits, but this node solves at most {showing.max_bits}"
            )
        on_puzzle(puzzle)
        solution = await asyncio.to_thread(solve, puzzle.nonce, pair.key, realm, puzzle.bits)
    raise Refused(
        f"{MAX_PUZZLES - 1} puzzles were solved, and the enroller demands another. This machine may be too slow."
    )


async def _asked(speaker: Speaker, request: EnrolmentRequest) -> EnrolmentGrant:
    """Send the request, and retry for a moment in case the enroller is still starting."""
    return await retry(lambda: speaker.request(request, EnrolmentGrant), NoResponders, delay_s=0.2, timeout_s=START_S)


async def renewed(
    speaker: Speaker, held: Credentials, now_s: float, *, fresh: KeyPair | None = None, valid_s: int = 0,
    timeout_s: float = 5.0, site: str = "",
) -> Credentials:  # fmt: skip
    """Renew an enrolment, for the key `fresh` if it is given. Raises the same errors as `join`."""
    enrolled = held.enrolled
    pair = fresh or held.pair
    wanted = wanted_for(pair.key, enrolled)
    wish = _wish(wanted, enrolled.realm, now_s, valid_s, site)
    request = encode_request(wish, pair, RENEWAL, held.enrolment, held.pair if fresh is not None else None)
    grant = await speaker.request(request, EnrolmentGrant, timeout_s=timeout_s)
    return _granted(grant, request.wish, pair, held, wanted, now_s)


def _wish(wanted: Wanted, realm: str, now_s: float, valid_s: int, site: str) -> Wish:
    return Wish(
        wanted=wanted, realm=realm, asked_s=int(now_s), valid_s=valid_s, nonce=os.urandom(NONCE_BYTES), site=site
    )


def _granted(
    message: EnrolmentGrant, wish: bytes, pair: KeyPair, held: Credentials, wanted: Wanted, now_s: float
) -> Credentials:
    """Check that a grant has a valid issuer and matches the request, and return its credentials.

    Raises `Unauthorized` otherwise.
    """
    # Step 1: find out who may issue enrolments. Only the account that the operator has signed counts, not the
    # enroller's own claim. An older account could name issuers that have since been replaced.
    issued, realm, account_jwt = decode_grant(message)
    known = held.realm
    if (realm.realm, realm.operator, realm.account) != (known.realm, known.operator, known.account):
        raise Unauthorized("the enroller answers for another realm, or another operator")
    account = decode(account_jwt)
    if (account["iss"], account["sub"]) != (known.operator, known.account):
        raise Unauthorized("the enroller's answer holds an account that this realm's operator has not signed")
    if account["iat"] < known.issued_s:
        raise Unauthorized(
            f"the enroller's account is {known.issued_s - account['iat']} s older than the known account. "
            "Give the enroller the operator's newest account.jwt."
        )
    issuing = signing_keys(account)
    if any(issuing.get(key) != role for role, keys in realm.roles.items() for key in keys):
        raise Unauthorized("the enroller's answer names issuers that the realm's operator has not authorized")
    # Step 2: check that one of these issuers signed the enrolment, and that it is the requested enrolment.
    claims = decode(issued.jwt)
    enrolled = verified_enrolment(issued.enrolment, realm.issuers, realm.realm, now_s)
    same = (enrolled.key, enrolled.node, enrolled.role) == (wanted.key, wanted.node, wanted.role)
    if not same or claims["sub"] != pair.public or claims["iss"] not in realm.roles[wanted.role]:
        raise Unauthorized("the enroller has issued an enrolment that differs from the requested one")
    # Step 3: check that the grant answers this request, and is not a replay of an earlier grant.
    check_grant(message, wish, enrolled.issuer)
    # Use the values that the operator has signed.
    realm = replace(
        realm,
        issued_s=account["iat"],
        former=former_issuers(account),
        cut=former_of(account.get(CUT, ())),
    )
    return Credentials(
        pair=pair,
        jwt=issued.jwt,
        enrolment=issued.enrolment,
        realm=realm,
        epoch_set=message.epoch_set,
        reentry=issued.reentry,
        revoked=revocation_times(account),
    )


class Renewal:
    """A background task that renews a node's credentials before they expire.

    Args:
        holder: The owner of the credentials.
        config: When to renew.
        clock: Returns seconds since 1970.
        rotated: Returns whether an enroller has a newer signing key for the credentials.
    """

    def __init__(
        self,
        holder: CredentialsHolder,
        config: RenewalConfig,
        clock: Callable[[], float],
        rotated: Callable[[], bool] = bool,
    ) -> None:
        self._rotated = rotated
        self._holder = holder
        self._config = config
        self._clock = clock
        self._rng = random.Random()
        self._task: asyncio.Task[None] | None = None
        self._log = get_logger("agentbus.identity")

    @property
    def running(self) -> bool:
        """Whether the task has been started and not stopped."""
        return self._task is not None

    def begin(self, speaker: Speaker) -> None:
        if self._task is None:
            name = f"{self._holder.credentials.enrolled.node}: renewal"
            self._task = spawn(self._run(speaker), name, on_failure=partial(fail_node, speaker))

    async def end(self) -> None:
        task, self._task = self._task, None
        await cancel_and_wait(task, repeat_s=0.05)

    def due_s(self) -> float:
        """Return the time of the next renewal, in seconds since 1970."""
        share = self._config.at - self._rng.uniform(0.0, self._config.jitter)
        period_s = max(0, self._period_s())
        # A long-lived identity must find out in time that it will not be renewed.
        latest_s = period_s - NOTICE_S if period_s >= 2 * NOTICE_S else period_s
        return self._holder.credentials.enrolled.issued_s + min(period_s * share, latest_s)

    def _period_s(self) -> int:
        """Return the validity without the site's reserve. It is not positive if the reserve is still missing."""
        held = self._holder.credentials
        return held.enrolled.expires_s - held.enrolled.issued_s - held.realm.sites.get(self._holder.site, 0)

    async def _run(self, speaker: Speaker) -> None:
        # The site may have been added after the enrolment. A renewal brings its reserve.
        site = self._holder.site
        due_s = 0.0 if site and site not in self._holder.credentials.realm.sites else self.due_s()
        attempts = 0  # A renewal may reach an enroller that still has the previous key.
        while True:
            left_s = due_s - self._clock()
            attempts = attempts if self._rotated() else 0
            if left_s <= 0:
                await self._renew(speaker)
                due_s = self.due_s()
            elif await self._look():
                due_s = self.due_s()
            elif self._rotated() and left_s > (delay_s := min(attempts, COME_BACK_S)) + ROTATION_S[1]:
                due_s = self._clock() + delay_s + self._rng.uniform(*ROTATION_S)
                attempts += 1
            else:
                await asyncio.sleep(min(left_s, LOOK_S))

    async def _look(self) -> bool:
        """Adopt credentials that another program has stored. Returns whether there were any."""
        found = self._holder.found()
        if found is None:
            return False
        try:
            await self._holder.take(found, timeout_s=self._config.timeout_s)
        except AgentBusError as error:
            self._log.warning(
                "the credentials in its file were not accepted", why=str(error), error=type(error).__name__
            )
        return True

    async def _renew(self, speaker: Speaker) -> None:
        """Retry until the renewal succeeds.

        The pauses grow to a tenth of the validity period or `LONGEST_PAUSE_S`, and are at most `COME_BACK_S` after the
        enrolment has expired. For an identity that is valid for more than a day, only the first failure is logged, and
        then one failure a day during the last `NOTICE_S`.
        """
        config = self._config
        period_s = self._period_s()
        longest = max(config.retry_s, min(period_s / 10, LONGEST_PAUSE_S) if period_s > 0 else COME_BACK_S)
        warn_at_s = 0.0
        outage = GracePeriod()
        for step in count():
            held = self._holder.credentials
            left_s = held.enrolled.expires_s - self._clock()
            log = self._log.bind(node=held.enrolled.node, realm=held.realm.realm, left_s=round(left_s, 1))
            try:
                if await self._look():
                    return
                # A node with an expired enrolment cannot connect, so it must use its re-entry credentials.
                if left_s > 0:
                    fresh = await renewed(
                        speaker,
                        held,
                        self._clock(),
                        valid_s=config.valid_s,
                        timeout_s=config.timeout_s,
                        site=self._holder.site,
                    )
                else:
                    longest = min(longest, COME_BACK_S)
                    fresh = await self._holder.come_back()
                report = partial(log.info, "identity renewed", until_s=fresh.enrolled.expires_s)
                try:
                    await self._holder.take(fresh, timeout_s=config.timeout_s)
                except asyncio.CancelledError:  # The node stops while it reconnects, but the credentials are stored.
                    report()
                    raise
                report()
                return
            except AgentBusError as error:
                expires_s = held.enrolled.expires_s
                if period_s > DAY_S:
                    log = log.bind(expires=date_of(expires_s), remedy=ENROLL_AGAIN)
                if error.retryable and left_s > 2 * GRACE_S and outage.tolerates():
                    log.info("identity not renewed", why=str(error), error=type(error).__name__)
                elif period_s <= DAY_S or left_s <= 0 or self._clock() >= warn_at_s:
                    log.warning("identity not renewed", why=str(error), error=type(error).__name__)
                    warn_at_s = max(self._clock() + DAY_S, expires_s - NOTICE_S)
            except Exception as error:
                log.error("unexpected error during renewal", error=type(error).__name__, **traced(error))
            rest_s = backoff_s(step, config.retry_s, longest, random=self._rng.random, jitter=(0.5, 1.0))
            if left_s > 0:  # Do not sleep far past the expiry, because re-entry is possible for only a few days.
                rest_s = min(rest_s, left_s + config.retry_s)
            await asyncio.sleep(rest_s)
