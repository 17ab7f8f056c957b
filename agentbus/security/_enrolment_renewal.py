"""Asks an enroller for an enrolment, and renews it before it ends.

Invariants: an accepted enrolment is for this key and node, by an issuer that the realm's operator names; a failed
renewal is logged and tried again.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import count
from time import monotonic
from typing import Protocol

from .._backoff import backoff_s
from ..agents._requests import Speaker
from ..errors import AgentBusError, ConfigurationError, NoResponders, Refused, Unauthorized
from ..observability._loggers import get_logger, traced
from ._credentials import Credentials
from ._enrolment_signatures import verified_enrolment
from ._keys import KeyPair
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
from .enroller._decisions import TOKEN
from .enroller._model import NEWCOMER, NONCE_BYTES, RENEWAL, Proofs, Wish
from .realm._identity_issuer import Wanted
from .realm._jwt import decode, former_issuers, signing_keys

MAX_BITS = 24
"""The hardest puzzle that is solved: it takes some 20 s."""
MAX_PUZZLES = 3
START_S = 3.0
"""Seconds to wait for an enroller, which may have been started a moment ago."""
COME_BACK_S = 60.0
"""The longest pause, in seconds, between two attempts after the enrolment has ended."""
LOOK_S = 2.0
"""Seconds between two checks whether another program has replaced the credentials."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NewcomerEvidence:
    """A newcomer's proofs.

    Attributes:
        join_key: the realm's; empty for none.
        vouchers: members' signatures for its application; the first is the sponsor's.
        token: the key that a one-time token is.
        max_bits: the hardest puzzle that it solves.
    """

    join_key: str = field(default="", repr=False)
    vouchers: tuple[Voucher, ...] = ()
    token: KeyPair | None = None
    max_bits: int = MAX_BITS

    def proofs(self, application: bytes, solution: bytes = b"") -> Proofs:
        """The proofs for an application."""
        return Proofs(
            join=join_proof(self.join_key, application) if self.join_key else b"",
            vouchers=self.vouchers,
            solution=solution,
            token=(self.token.key, self.token.sign(TOKEN + application)) if self.token else None,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewalConfig:
    """When to renew an enrolment.

    Attributes:
        at: the part of the validity after which to renew.
        jitter: renew earlier by up to this part of the validity, at random, so that a fleet does not renew at once.
        retry_s: seconds between two attempts at first; doubled each time, up to a tenth of the validity.
        timeout_s: seconds of an attempt.
        valid_s: seconds of validity to ask for; 0: what the enroller gives.

    Raises:
        ConfigurationError: out of range.
    """

    at: float = 2 / 3
    jitter: float = 0.1
    retry_s: float = 1.0
    timeout_s: float = 5.0
    valid_s: int = 0

    def __post_init__(self) -> None:
        if not 0 < self.jitter < self.at < 1 or self.retry_s <= 0 or self.timeout_s <= 0 or self.valid_s < 0:
            raise ConfigurationError("a renewal comes at a part of the validity between 0 and 1, its jitter below it")


class CredentialsHolder(Protocol):
    """The owner of the credentials, such as an `Identity`."""

    credentials: Credentials

    def found(self) -> Credentials | None:
        """Newer credentials that another program has stored; None if there are none."""
        ...

    async def take(self, credentials: Credentials, *, timeout_s: float = 5.0) -> None:
        """Replaces the credentials."""
        ...

    async def come_back(self) -> Credentials:
        """Gets a new enrolment after the old one has ended."""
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
) -> Credentials:
    """Asks to enroll a key, through a node that is connected as the realm's joiner. Solves a puzzle if the enroller
    demands it.

    Args:
        speaker, joiner: the connected node, and its credentials.
        pair, wanted: the key to enroll, and the node, role and agents to ask for.
        showing: the newcomer's proofs; a text is the join key.
        now_s: seconds since 1970.
        valid_s: seconds to be valid; 0: what the enroller gives.
        on_puzzle: called with each puzzle before it is solved.

    Raises:
        Refused: the enroller does not admit it; the text says why. Or the puzzle is too hard.
        Unauthorized: the answer is not by this realm's enroller.
        NoResponders, DeadlineExceeded: no enroller answers.
    """
    if isinstance(showing, str):
        showing = NewcomerEvidence(join_key=showing)
    realm, solution, began_s = joiner.realm.realm, b"", monotonic()
    for _ in range(MAX_PUZZLES):
        at_s = now_s + monotonic() - began_s
        wish = _wish(wanted, realm, at_s, valid_s)
        proofs = showing.proofs(application_of(encode_wish(wish)), solution)
        request = encode_request(wish, pair, NEWCOMER, encode_proofs(proofs))
        grant = await _asked(speaker, request)
        puzzle = decode_puzzle(grant)
        if puzzle is None:
            return _granted(grant, request.wish, pair, joiner, wanted, at_s)
        if puzzle.bits > showing.max_bits:
            raise Refused(f"a puzzle of {puzzle.bits} bits: no more than {showing.max_bits} are solved here")
        on_puzzle(puzzle)
        solution = await asyncio.to_thread(solve, puzzle.nonce, pair.key, realm, puzzle.bits)
    raise Refused(f"{MAX_PUZZLES - 1} puzzles were solved, and the enroller wants another: too slow?")


async def _asked(speaker: Speaker, request: EnrolmentRequest) -> EnrolmentGrant:
    """The enroller's answer. Waits a moment for an enroller that may just be starting."""
    until_s = monotonic() + START_S
    while True:
        try:
            return await speaker.request(request, EnrolmentGrant)
        except NoResponders:
            if monotonic() >= until_s:
                raise
        await asyncio.sleep(0.2)


async def renewed(
    speaker: Speaker, held: Credentials, now_s: float, *, fresh: KeyPair | None = None, valid_s: int = 0,
    timeout_s: float = 5.0,
) -> Credentials:  # fmt: skip
    """Renews an enrolment, for the `fresh` key if there is one. Raises as `join`."""
    enrolled = held.enrolled
    pair = fresh or held.pair
    wanted = Wanted(key=pair.key, node=enrolled.node, role=enrolled.role, names=enrolled.names, jobs=enrolled.jobs)
    wish = _wish(wanted, enrolled.realm, now_s, valid_s)
    request = encode_request(wish, pair, RENEWAL, held.enrolment, held.pair if fresh is not None else None)
    grant = await speaker.request(request, EnrolmentGrant, timeout_s=timeout_s)
    return _granted(grant, request.wish, pair, held, wanted, now_s)


def _wish(wanted: Wanted, realm: str, now_s: float, valid_s: int) -> Wish:
    return Wish(wanted=wanted, realm=realm, asked_s=int(now_s), valid_s=valid_s, nonce=os.urandom(NONCE_BYTES))


def _granted(
    message: EnrolmentGrant, wish: bytes, pair: KeyPair, held: Credentials, wanted: Wanted, now_s: float
) -> Credentials:
    """The issued credentials, if they are what was asked for, by a valid issuer. Raises `Unauthorized`."""
    # Step 1: who may issue enrolments? The enroller's word does not count for that, only the account, which the
    # operator has signed. An older account could name issuers that were replaced since.
    issued, realm, account_jwt = decode_grant(message)
    known = held.realm
    if (realm.realm, realm.operator, realm.account) != (known.realm, known.operator, known.account):
        raise Unauthorized("the enroller answers for another realm, or another operator")
    account = decode(account_jwt)
    if (account["iss"], account["sub"]) != (known.operator, known.account):
        raise Unauthorized("the enroller's answer holds an account that this realm's operator has not signed")
    if account["iat"] < known.issued_s:
        raise Unauthorized(
            f"what the enroller shows of its realm is {known.issued_s - account['iat']} s older than what is known: is "
            "its account.jwt that of the operator's last act?"
        )
    issuing = signing_keys(account)
    if any(issuing.get(key) != role for role, keys in realm.roles.items() for key in keys):
        raise Unauthorized("the enroller's answer names issuers that the realm's operator does not")
    # Step 2: is the enrolment by one of them, and the one that was asked for?
    claims = decode(issued.jwt)
    enrolled = verified_enrolment(issued.enrolment, realm.issuers, realm.realm, now_s)
    same = (enrolled.key, enrolled.node, enrolled.role) == (wanted.key, wanted.node, wanted.role)
    if not same or claims["sub"] != pair.public or claims["iss"] not in realm.roles[wanted.role]:
        raise Unauthorized("the enroller has issued another enrolment than the requested one")
    # Step 3: is the answer for this very request, and not a copy of an earlier one?
    check_grant(message, wish, enrolled.issuer)
    realm = replace(realm, issued_s=account["iat"], former=former_issuers(account))  # by the operator's word
    return Credentials(
        pair=pair,
        jwt=issued.jwt,
        enrolment=issued.enrolment,
        realm=realm,
        epoch_set=message.epoch_set,
        reentry=issued.reentry,
    )


class Renewal:
    """Renews credentials for as long as their node runs.

    Args:
        holder: the owner of the credentials.
        config: when to renew.
        clock: seconds since 1970.
    """

    def __init__(self, holder: CredentialsHolder, config: RenewalConfig, clock: Callable[[], float]) -> None:
        self._holder = holder
        self._config = config
        self._clock = clock
        self._rng = random.Random()
        self._task: asyncio.Task[None] | None = None
        self._log = get_logger("agentbus.identity")

    @property
    def running(self) -> bool:
        """Whether it has begun and not ended."""
        return self._task is not None

    def begin(self, speaker: Speaker) -> None:
        """Begins."""
        if self._task is None:
            name = f"{self._holder.credentials.enrolled.node}: renewal"
            self._task = asyncio.get_running_loop().create_task(self._run(speaker), name=name)

    async def end(self) -> None:
        """Ends."""
        task, self._task = self._task, None
        while task is not None and not task.done():
            task.cancel()  # more than once: on Python 3.11 `asyncio.wait_for`, in nats-py, can swallow a cancellation
            await asyncio.wait((task,), timeout=0.05)

    def due_s(self) -> float:
        """The time of the next renewal, seconds since 1970."""
        enrolled = self._holder.credentials.enrolled
        validity = enrolled.expires_s - enrolled.issued_s
        return enrolled.issued_s + validity * (self._config.at - self._rng.uniform(0.0, self._config.jitter))

    async def _run(self, speaker: Speaker) -> None:
        due_s = self.due_s()
        while True:
            left_s = due_s - self._clock()
            if left_s <= 0:
                await self._renew(speaker)
                due_s = self.due_s()
            elif await self._look():
                due_s = self.due_s()
            else:
                await asyncio.sleep(min(left_s, LOOK_S))

    async def _look(self) -> bool:
        """Takes over credentials that another program has stored. Returns whether there were any."""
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
        """Asks until there is an answer, with pauses that grow to a tenth of the validity, or to `COME_BACK_S` after
        its end."""
        config = self._config
        enrolled = self._holder.credentials.enrolled
        longest = max(config.retry_s, (enrolled.expires_s - enrolled.issued_s) / 10)
        for step in count():
            held = self._holder.credentials
            left_s = held.enrolled.expires_s - self._clock()
            log = self._log.bind(node=held.enrolled.node, realm=held.realm.realm, left_s=round(left_s, 1))
            try:
                if await self._look():
                    return
                # After its end an enrolment can't connect any more, so another way leads back.
                if left_s > 0:
                    fresh = await renewed(
                        speaker, held, self._clock(), valid_s=config.valid_s, timeout_s=config.timeout_s
                    )
                else:
                    longest = min(longest, COME_BACK_S)
                    fresh = await self._holder.come_back()
                await self._holder.take(fresh, timeout_s=config.timeout_s)
                log.info("identity renewed", until_s=fresh.enrolled.expires_s)
                return
            except AgentBusError as error:
                log.warning("identity not renewed", why=str(error), error=type(error).__name__)
            except Exception as error:
                log.error("renewing raised", error=type(error).__name__, **traced(error))
            rest_s = backoff_s(step, config.retry_s, longest, random=self._rng.random, jitter=(0.5, 1.0))
            if left_s > 0:  # it may come back for some days only
                rest_s = min(rest_s, left_s + config.retry_s)
            await asyncio.sleep(rest_s)
