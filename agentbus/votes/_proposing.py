"""Submit a proposal and wait for its outcome, or ask for the outcome of a chosen id.

A submission that gets no reply may still have arrived. It is therefore repeated until a clerk acknowledges it, and its
outcome is reported as unknown if no clerk does. Within one call, the repetitions are the same signed proposal. Across
calls, the chosen id connects them, and the clerk answers each repetition with the first proposal under that id.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from math import inf
from typing import Literal

from google.protobuf.message import DecodeError, Message

from .._lowlevel import Speaker, bus_of, serialize
from .._support._validation import check_duration, number
from ..errors import (
    ConfigurationError,
    DeadlineExceeded,
    NoResponders,
    PayloadTooLarge,
    SchemaMismatch,
    Unauthorized,
)
from ..security._nkeys import KeyPair
from ._ballots import MAX_PAYLOAD, Ballot, check_key_pair, chosen_id, nonce_for
from ._charter import Charter, charter_from, check_charter, check_successor, type_name_of
from ._client import RETRY_S, TAKEOVER_S, ClerkClient
from ._codec import ACCEPTED, NOT_ACCEPTED, OPEN, UNKNOWN, ClerkReply, ClerkRequest, ProposalWithVotes, SignedProposal
from ._decisions import Decision, DecisionSequence, value_of, verified_decision
from ._refusals import refused

MAX_DEADLINE_S = 366 * 86_400.0
AWAITED: ContextVar[list[str]] = ContextVar("awaited proposals")
"""The proposals that the current `enacts` method is waiting for. The voter must go on voting meanwhile."""
VERIFIED_LOG: ContextVar[DecisionSequence | None] = ContextVar("verified log", default=None)
"""The records that the voter of the current `enacts` method has read, which may be more than it has enacted."""
LOG_IS_READ: ContextVar[Callable[[], Awaitable[object]]] = ContextVar("log is read")
"""Waits until that voter has finished its current reading of the log."""


@dataclass(frozen=True, slots=True)
class ProposalOutcome[T: Message | Charter]:
    """What the clerk knows about a chosen id.

    Attributes:
        state: ``"accepted"`` and ``"not accepted"`` are final. ``"open"`` means that the proposal waits for votes or
            for the witnesses. ``"unknown"`` means that the clerk has not received the proposal. It may still be on its
            way, so repeat it only under the same id.
        decision: The decision if the state is final, and otherwise None.
    """

    state: Literal["unknown", "open", "accepted", "not accepted"]
    decision: Decision[T] | None = None


async def propose[T: Message | Charter](
    node: Speaker,
    charter: Charter,
    value: T,
    *,
    key: KeyPair,
    deadline_s: float = 3600.0,
    id: str | None = None,  # noqa: A002
) -> Decision[T]:
    """Propose a message or a new charter, and wait until the members have decided.

    Cancelling the call does not withdraw the proposal, and the call keeps waiting during a clerk's restart or failover.
    See docs/guides/voting.md#proposals-and-retries.

    In an `@enacts` method, a later decision may already have replaced `Voter.charter`. A message is then proposed under
    the newest charter. A proposed `Charter` is returned as not accepted, because it would undo the later change.
    In such a method, a proposal is also returned as not accepted if its key does not belong to a member.

    `Refused` is not retried, and has one of these values in `reason`. Only the first two are `retryable`, because a new
    call gets a new deadline.

    * `too many`: The member has 1,000 open proposals. Repeat the call when some of them have ended.
    * `expired`: The deadline passed before the clerk processed the proposal. Raise `deadline_s`, and compare the
      clocks.
    * `id used`: The member has used the `id` for other content. Choose a new id.
    * `earlier key`: The member has used the `id` with an earlier key. Pass that key to `outcome_of`. Inside an
      `@enacts` method, the call returns the decision instead.
    * `too large`, `bad charter`: The proposal does not fit into the clerk's store, or the proposed charter is invalid.
      `bad charter` also means that `Charter.needed_for` lists the proposal's type without its correct package.
    * `clerk full`: Free space in the clerk's store.
    * `clerk lacks charter`: The `id` was decided under a charter that the clerk does not know. Start the clerk with the
      first charter.

    Args:
        charter: The charter that is in force, such as `Voter.charter`.
        value: A message of at most 256 KiB, or a new `Charter` with the same name, log and witnesses. Put larger data
            into the content store, and propose its address.
        key: The proposer's key pair.
        deadline_s: The time for voting, at most 366 days. Repeating an `id` does not move the deadline.
        id: The member's own idempotency key, of up to 256 printable characters. A repeated call returns the same
            decision, also after a restart or a change of the charter. Without an id, each call makes a new proposal. A
            proposal that expired, or whose charter was replaced, also uses up its id. A removed member still gets the
            decisions for its old ids.

    Returns:
        The decision, already verified if it was accepted.

    Raises:
        Unauthorized: The key does not belong to a member, the charter is not in force, or the clerk's proof is invalid.
        NoResponders: This call has not reached any clerk within 30 s, or within `deadline_s` if that is shorter.
        DeadlineExceeded: The outcome is unknown, and the proposal may still take effect. Either no clerk has
            acknowledged the proposal within that time, or there is still no decision 30 s after the deadline. Repeat
            the call with the same `id`, or use `outcome_of`.
        Refused: See the reasons above.
        ConfigurationError, PayloadTooLarge: An argument is invalid.
    """
    check_duration("deadline_s", deadline_s := number("deadline_s", deadline_s))
    if not 0 < deadline_s <= MAX_DEADLINE_S:
        raise ConfigurationError(f"deadline_s={deadline_s!r}: use a number of seconds above 0, and at most 366 days")
    payload = _payload(check_charter(charter), value)
    if (log := VERIFIED_LOG.get()) and charter.hash in log.charters:
        await LOG_IS_READ.get()()
        obstacle = _obstacle(charter, log.charter, value, check_key_pair(key))
        if not obstacle:
            charter = log.charter
        elif id is None or (await outcome_of(node, charter, type(value), key=key, id=id)).state == "unknown":
            # After an error, the method would be called again forever.
            name = charter.member_of(key.key) or ""
            return Decision(
                accepted=False, number=-1, value=value, id="", proposer=name, reason=obstacle, chosen_id=id or ""
            )
    deadline_us = bus_of(node).clock_us() + int(deadline_s * 1e6)
    nonce = random.randbytes(16) if id is None else nonce_for(id)  # It is not a secret, and a simulation seeds it.
    ballot = Ballot.create(charter, type_name_of(type(value)), payload, deadline_us, nonce, check_key_pair(key))
    if id is None:  # A former member still gets the decisions on its ids.
        ballot.check(charter)
    awaited = AWAITED.get([])
    awaited.append(ballot.id)
    try:
        return await _submit_and_wait(node, charter, ballot, value, deadline_s)
    finally:
        awaited.remove(ballot.id)


async def outcome_of[T: Message | Charter](
    node: Speaker,
    charter: Charter,
    kind: type[T],
    *,
    key: KeyPair,
    id: str,  # noqa: A002
) -> ProposalOutcome[T]:
    """Ask the clerk what became of a proposal that was made with ``propose(..., id=id)``.

    This function submits nothing, and does not wait for votes. An accepted decision is verified.

    Args:
        charter: Any charter of the log.
        kind: The class of the proposed message, or `Charter`.
        key: The proposer's key pair.
        id: The id that was passed to `propose`.

    Raises:
        NoResponders: No clerk has answered within 30 s.
        Refused: The id was used for another type or with an earlier key, or the clerk does not support ids.
        Unauthorized: The clerk's proof is invalid.
    """
    asked = SignedProposal(
        charter_hash=check_charter(charter).hash,
        nonce=nonce_for(id),
        type=type_name_of(kind),
        proposer=check_key_pair(key).key,
    )
    reply = await ClerkClient(node, charter, TAKEOVER_S).ask(ClerkRequest(find_first=asked))
    if reply.state == UNKNOWN:
        return ProposalOutcome("unknown")
    decision = _decision(reply, *_first_in(reply, asked, charter), kind)
    return ProposalOutcome("open" if decision is None else "accepted" if decision else "not accepted", decision)


def _obstacle(given: Charter, newest: Charter, value: Message | Charter, key: KeyPair) -> str:
    """Return why an `enacts` method cannot make a new proposal under the newest charter, or an empty string."""
    if newest.member_of(key.key) is None:
        return "the proposer is not a member"
    return "the charter was replaced" if isinstance(value, Charter) and given.hash != newest.hash else ""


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


async def _submit_and_wait[T: Message | Charter](
    node: Speaker, charter: Charter, ballot: Ballot, value: T, deadline_s: float
) -> Decision[T]:
    loop, proposal = asyncio.get_running_loop(), ballot.proposal
    until_s = ends_s = loop.time() + deadline_s + TAKEOVER_S
    submit = ClerkRequest(propose_once=proposal) if chosen_id(proposal) else ClerkRequest(propose=proposal)
    clerk = ClerkClient(node, charter, min(deadline_s, TAKEOVER_S))
    try:
        reply = await clerk.ask(submit)
    except NoResponders as error:
        if clerk.may_have_arrived:
            raise _unknown(ballot, f"It was sent, but {error}") from None
        raise
    clerk, asked_s, first, its_charter = ClerkClient(node, charter), -inf, ballot, charter
    request = submit
    while True:
        if request.HasField("propose_once") and reply.state != UNKNOWN:
            first, its_charter = _first_in(reply, proposal, charter)
            _check_same_content(first.proposal, proposal, type(value))
            until_s = ends_s + max(0, first.proposal.deadline_us - proposal.deadline_us) / 1e6
        if (decision := _decision(reply, first, its_charter, type(value))) is not None:
            return decision
        if loop.time() >= until_s:
            raise _unknown(first, _cause(reply, charter))
        await asyncio.sleep(max(0.0, asked_s + RETRY_S - loop.time()))
        asked_s = loop.time()
        with suppress(NoResponders):
            following = submit if reply.state == UNKNOWN else ClerkRequest(outcome=first.id)
            request, reply = following, await clerk.ask(following)


def _cause(reply: ClerkReply, charter: Charter) -> str:
    if reply.state == ACCEPTED:
        return f"It has enough votes, but needs the cosignatures of {charter.quorum} witnesses. Check the witnesses."
    report = "it is open" if reply.state == OPEN else reply.reason or "it has not arrived"
    return f"The last report was that {report}. Check that the clerk and the witnesses of {charter.name!r} are running."


def _unknown(ballot: Ballot, cause: str) -> DeadlineExceeded:
    chosen = chosen_id(ballot.proposal)
    remedy = f"Repeat the call with id={chosen!r}." if chosen else "Without id=, a repeated call may be enacted twice."
    return DeadlineExceeded(f"the outcome of proposal {ballot.id} is unknown. {cause} {remedy}")


def _first_in(reply: ClerkReply, asked: SignedProposal, charter: Charter) -> tuple[Ballot, Charter]:
    """Return the first proposal under a chosen id, and the charter under which it was made.

    The clerk cannot invent that charter, because the member has signed its hash. It could invent a charter together
    with an earlier key, so such a charter must be known from the log.
    """
    try:
        stored = ProposalWithVotes.FromString(reply.records[0].attachment) if reply.records else reply.proposals[0]
        its_charter = charter_from(reply.charter) if reply.charter else charter
        check_successor(charter, its_charter)
    except DecodeError, IndexError, ConfigurationError:
        raise Unauthorized("the clerk's reply does not contain a valid proposal. Do not trust this clerk.") from None
    first, chosen = Ballot(stored.proposal), chosen_id(asked)
    name = first.check(its_charter)
    if first.proposal.nonce != asked.nonce:
        raise Unauthorized(f"the clerk sent a proposal other than {chosen!r}. Do not trust this clerk.")
    verified = log.charters if (log := VERIFIED_LOG.get()) else {}
    same_member = its_charter.hash in verified and any(
        each.member_of(asked.proposer) == name for each in verified.values()
    )
    if first.proposal.proposer != asked.proposer and not same_member:
        raise refused(
            "earlier key", f"the member has used the id {chosen!r} with an earlier key. Pass that key to outcome_of()."
        )
    if first.proposal.type != asked.type:
        raise refused(
            "id used", f"the id {chosen!r} was used for a {first.proposal.type}. Use a new id for other content."
        )
    return first, its_charter


def _check_same_content(first: SignedProposal, repeated: SignedProposal, kind: type[Message | Charter]) -> None:
    with suppress(SchemaMismatch):  # Equal messages can have different bytes, because a map has no fixed order.
        if first.payload == repeated.payload or value_of(kind, first.payload) == value_of(kind, repeated.payload):
            return
    raise refused("id used", f"the id {chosen_id(first)!r} was used for a proposal with other content. Use a new id.")


def _decision[T: Message | Charter](
    reply: ClerkReply, ballot: Ballot, charter: Charter, kind: type[T]
) -> Decision[T] | None:
    """Return the decision in a reply, or None if the proposal has no final outcome yet."""
    if reply.state == NOT_ACCEPTED:
        return Decision(
            accepted=False,
            number=-1,
            value=value_of(kind, ballot.proposal.payload),
            id=ballot.id,
            proposer=ballot.check(charter),
            reason=reply.reason,
            chosen_id=chosen_id(ballot.proposal),
        )
    if not reply.records:
        return None
    decision = verified_decision(reply.records[0].SerializeToString(), charter, kind)
    if decision.id != ballot.id:
        raise Unauthorized(f"the clerk sent the decision on a proposal other than {ballot.id}")
    return decision
