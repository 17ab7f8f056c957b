"""Requests to the active clerk of a log, and `propose`. Nothing that a clerk replies is trusted without a check."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, Collection
from math import inf
from typing import TypeVar

from google.protobuf.message import Message

from .._validation import check_duration, number
from ..agents._request_and_gather import Speaker
from ..errors import (
    ConfigurationError,
    DeadlineExceeded,
    NoResponders,
    NotConnected,
    PayloadTooLarge,
    Refused,
    Unauthorized,
)
from ..messaging._serialization import serialize
from ..security._nkeys import KeyPair
from ..transports._stream_specs import STORAGE_S
from ._ballots import MAX_PAYLOAD, Ballot, check_key_pair, id_of
from ._charter import Charter, check_charter, check_successor, type_name_of
from ._codec import (
    ACCEPTED,
    NOT_ACCEPTED,
    UNKNOWN,
    ClerkReply,
    ClerkRequest,
    DecisionProof,
    ProposalWithVotes,
    SignedVote,
)
from ._decisions import Decision, verified_decision

T = TypeVar("T", bound=Message | Charter)

TIMEOUT_S = 3.0
"""Seconds that the clerks have for one request."""
TAKEOVER_S = STORAGE_S
"""Seconds within which a second clerk takes over, or the clerk's store works again after an election."""
RETRY_S = 0.25
MAX_DEADLINE_S = 366 * 86_400.0


class ClerkClient:
    """Sends each request to all clerks, and takes the first reply, which comes from the log's active clerk.

    All methods raise `NoResponders` if no clerk is active, and `Refused` or `Unauthorized` if the clerk refuses.

    Args:
        speaker: The node or context that sends the requests.
        charter: Any charter of the log.
        patience_s: Seconds for which a request is repeated while no clerk is active.
    """

    def __init__(self, speaker: Speaker, charter: Charter, patience_s: float = 0.0) -> None:
        self._speaker = speaker
        self._charter = charter
        self._patience_s = patience_s

    async def ask(self, request: ClerkRequest) -> ClerkReply:
        """Send a request, and return the reply."""
        request.log = self._charter.log.public
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._patience_s
        while (reply := await self._attempt(request)).unavailable:
            if loop.time() >= until_s:
                raise NoResponders(
                    f"no clerk of {self._charter.name!r} is active ({reply.unavailable}). Check that a node of this "
                    "realm hosts its Clerk."
                )
            await asyncio.sleep(RETRY_S)
        if reply.refused or reply.unauthorized:
            raise (Refused if reply.refused else Unauthorized)(reply.reason)
        return reply

    async def _attempt(self, request: ClerkRequest) -> ClerkReply:
        try:
            replies = await self._speaker.gather(request, ClerkReply, timeout_s=TIMEOUT_S, at_most=1)
        except (NoResponders, NotConnected) as error:
            return ClerkReply(unavailable=str(error))
        if replies:
            return replies[0].message
        return ClerkReply(unavailable="; ".join(map(str, replies.failures.values())) or "no clerk has replied")

    async def records(self, first: int) -> AsyncGenerator[DecisionProof]:
        """Yield the cosigned records from number `first`, which are not verified yet."""
        while True:
            reply = await self.ask(ClerkRequest(read=first))
            for proof in reply.records:
                yield proof
            first += len(reply.records)
            if not (reply.more and reply.records):
                return

    async def open_proposals(self, known: Collection[str] = ()) -> tuple[set[str], dict[str, ProposalWithVotes]]:
        """Return the ids of all open proposals, and the unverified proposals that are not `known`."""
        found: dict[str, ProposalWithVotes] = {}
        while True:
            reply = await self.ask(ClerkRequest(list_open=ClerkRequest.ListOpen(known=[*known, *found])))
            before = len(found)
            found |= {id_of(each.proposal): each for each in reply.proposals}
            if not reply.more or len(found) == before:
                return set(reply.open), found

    async def proposal(self, proposal_id: str) -> Ballot:
        """Return the open proposal with this id."""
        for each in (await self.ask(ClerkRequest(show=proposal_id))).proposals:
            if (ballot := Ballot(each.proposal)).id == proposal_id:
                return ballot
        raise Unauthorized(f"the clerk sent a proposal other than {proposal_id}. Do not trust this clerk.")

    async def cast(self, ballot: Ballot, vote: SignedVote) -> None:
        """Return when the clerk has stored the vote."""
        await self.ask(ClerkRequest(cast=ClerkRequest.Cast(id=ballot.id, vote=vote)))


async def propose(
    node: Speaker, charter: Charter, value: T, *, key: KeyPair, deadline_s: float = 3600.0
) -> Decision[T]:
    """Propose a message or a new charter, and wait until the members have decided.

    A proposal does not count as a vote, so the proposer must vote separately. Cancelling the call does not withdraw the
    proposal. The call keeps waiting while a clerk restarts or another clerk takes over.

    Args:
        node: A `Node`, or the `Context` of a handler.
        charter: The charter that is in force, such as `Voter.charter`.
        value: A message of at most 256 KiB, or a new `Charter` with the same name, log and witnesses.
        key: The key pair of the member that makes the proposal.
        deadline_s: How long the members have to vote, in seconds. The maximum is 366 days.

    Returns:
        The decision. An accepted decision has already been checked with `verified_decision`.

    Raises:
        Unauthorized: The key does not belong to a member, the charter is not in force, or the clerk's proof is invalid.
        NoResponders: No clerk took the proposal within 30 s, or within `deadline_s` if that is shorter.
        DeadlineExceeded: The outcome is still unknown 30 s after the deadline, because the clerk or too many witnesses
            are unavailable. If the proposal received enough votes in time, it takes effect once the clerk and enough
            witnesses are available again.
        Refused: The member already has 1,000 open proposals, or the clerk's store is full.
        ConfigurationError, PayloadTooLarge: An argument is invalid.
    """
    check_duration("deadline_s", deadline_s := number("deadline_s", deadline_s))
    if not 0 < deadline_s <= MAX_DEADLINE_S:
        raise ConfigurationError(f"deadline_s={deadline_s!r}: use a number of seconds above 0, and at most 366 days")
    payload = _payload(check_charter(charter), value)
    deadline_us = node._port().bus.clock_us() + int(deadline_s * 1e6)  # pyright: ignore[reportPrivateUsage]
    nonce = random.randbytes(16)  # The nonce is not a secret, and a simulation seeds this generator.
    ballot = Ballot.create(charter, type_name_of(type(value)), payload, deadline_us, nonce, check_key_pair(key))
    proposer = ballot.check(charter)
    reply = await _outcome(node, charter, ballot, deadline_s)
    if reply.state == NOT_ACCEPTED:
        return Decision(accepted=False, number=-1, value=value, id=ballot.id, proposer=proposer, reason=reply.reason)
    decision = verified_decision(reply.records[0].SerializeToString(), charter, type(value))
    if decision.id != ballot.id:
        raise Unauthorized(f"the clerk sent the decision on a proposal other than {ballot.id}")
    return decision


def _payload(charter: Charter, value: Message | Charter) -> bytes:
    if isinstance(value, Charter):
        check_successor(charter, value)
    payload = bytes(value) if isinstance(value, Charter) else serialize(value)
    if len(payload) > MAX_PAYLOAD:
        raise PayloadTooLarge(
            f"the proposal has {len(payload)} bytes, but the limit is {MAX_PAYLOAD}. Put the data into the content "
            "store, and propose its id."
        )
    return payload


async def _outcome(node: Speaker, charter: Charter, ballot: Ballot, deadline_s: float) -> ClerkReply:
    """Submit a proposal, and return the reply that has its proof or says that it was not accepted."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + deadline_s + TAKEOVER_S
    submit = ClerkRequest(propose=ballot.proposal)
    reply = await ClerkClient(node, charter, min(deadline_s, TAKEOVER_S)).ask(submit)
    clerk, asked_s = ClerkClient(node, charter), -inf
    while not reply.records and reply.state != NOT_ACCEPTED:
        if loop.time() >= until_s:
            raise DeadlineExceeded(
                f"proposal {ballot.id} has enough votes, but counts only when {charter.quorum} witnesses have "
                "cosigned it. Check the witnesses."
                if reply.state == ACCEPTED
                else f"the outcome of proposal {ballot.id} is unknown. Check that a clerk of {charter.name!r} runs."
            )
        await asyncio.sleep(max(0.0, asked_s + RETRY_S - loop.time()))
        asked_s = loop.time()
        try:
            reply = await clerk.ask(submit if reply.state == UNKNOWN else ClerkRequest(outcome=ballot.id))
        except NoResponders:
            continue
    return reply
