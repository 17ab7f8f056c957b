"""Encodes and decodes the messages of the contract net protocol.

* Calls for proposals have their own subject, ``{realm}.call.{type}``, so the broker can report that no agent bids.
* The job is sent in the call. Bidders keep it, and the award refers to the call by its number.
* A bid names the bidder's node. The award goes to that node's inbox, because several nodes may host the bidder's name.
* A single rejection on ``{realm}.closed.{type}`` reaches all losing bidders. It is sent when the job is done, because
  until then a bidder may have to replace the winner.
* A refusal is a `Failure`, as for every other request.
"""

from __future__ import annotations

from functools import lru_cache
from math import inf
from typing import NamedTuple

from google.protobuf.message import DecodeError, Message

from .._support._subjects import check_length, check_name
from ..errors import SubjectError
from ..messaging._encoding._serialization import full_name
from ..wire.v1.negotiation_pb2 import (
    Award,
    CallForProposals,
    Cancellation,
    JobConfirmation,
    JobDemand,
    JobInquiry,
    JobQuote,
    JobRecall,
    JobReturned,
    Proposal,
    Referral,
    Rejection,
    WorkerReport,
)
from ._award_rules import Ranked, from_fields
from ._terms import Terms

__all__ = [
    "AWARD",
    "CONFIRMATION",
    "INQUIRY",
    "JOB_RETURNED",
    "RECALL",
    "WORKER_REPORT",
    "JobConfirmation",
    "JobDemand",
    "JobInquiry",
    "JobReturned",
    "JobQuote",
    "JobRecall",
    "WorkerReport",
    "CALL",
    "CANCELLATION",
    "PROPOSAL",
    "REFERRAL",
    "REJECTION",
    "Award",
    "CallForProposals",
    "Cancellation",
    "ClosedCall",
    "DecodedCall",
    "Proposal",
    "Referral",
    "Rejection",
    "award",
    "call",
    "call_of",
    "proposal",
    "rejection",
    "rejection_of",
]

CALL: str = full_name(CallForProposals)
PROPOSAL: str = full_name(Proposal)
AWARD: str = full_name(Award)
REFERRAL: str = full_name(Referral)
REJECTION: str = full_name(Rejection)
CANCELLATION: str = full_name(Cancellation)
CONFIRMATION: str = full_name(JobConfirmation)
INQUIRY: str = full_name(JobInquiry)
RECALL: str = full_name(JobRecall)
JOB_RETURNED: str = full_name(JobReturned)
WORKER_REPORT: str = full_name(WorkerReport)


class DecodedCall(NamedTuple):
    """A decoded call for proposals.

    `result` is the name of the result type, and `broken` is the parse error, if any. `CallForProposals` describes the
    other fields.
    """

    job: bytes
    terms: Terms
    result: str = ""
    broken: str = ""
    waited: bool = False
    repeats: int = 0
    only: tuple[str, ...] = ()
    price: float = 0.0


class ClosedCall(NamedTuple):
    """A decoded rejection: the number of the closed call, and the price of the job."""

    call: int
    price: float | None


def call(job: bytes, terms: Terms, result: str) -> CallForProposals:
    """Encode a call for proposals."""
    value, team, second_price, _ = terms
    message = CallForProposals(job=job, result=result)  # fields that are left out have the default values
    if value is not None:
        message.value = value
    if team:
        message.team = team
    if second_price:
        message.second_price = True
    return message


def call_of(payload: bytes) -> DecodedCall:
    """Decode a call for proposals."""
    try:
        message = CallForProposals.FromString(payload)
        value = message.value if message.HasField("value") else None
        terms = _checked_terms(value, message.team, message.second_price)
    except (DecodeError, SubjectError) as error:
        return DecodedCall(b"", Terms(), broken=str(error))
    repetition = (message.repeats, tuple(message.only), message.price) if message.repeats else (0, (), 0.0)
    return from_fields(DecodedCall, (message.job, terms, message.result, "", message.waited, *repetition))


@lru_cache(maxsize=256)  # a buyer offers most jobs on the same terms
def _checked_terms(value: float | None, team: str, second_price: bool) -> Terms:
    """Return the terms of a call. Raises `SubjectError` if the team's name is invalid."""
    if team:
        check_name(check_length(team, "the team's name"), "the team's name")
    return Terms(value, team, second_price)


def rejection_of(payload: bytes) -> ClosedCall:
    """Decode a rejection. An invalid price becomes None."""
    try:
        message = Rejection.FromString(payload)
    except DecodeError:
        return ClosedCall(-1, None)
    price = message.price
    has_valid_price = 0.0 < price < inf or (price == 0.0 and message.HasField("price"))
    return from_fields(ClosedCall, (message.call, price if has_valid_price else None))


def proposal(bid: float, weight: float, node: str) -> Proposal:
    """Encode a bid."""
    message = Proposal()
    message.bid = bid
    message.weight = weight
    message.node = node
    return message


def award(number: int, ranked: Ranked, agent: str) -> Award:
    """Encode the award for the winner of call `number`."""
    return Award(call=number, price=ranked.price, payment=ranked.payment, agent=agent)


def rejection(number: int, price: float | None) -> Message:
    """Encode the rejection for the losing bidders of call `number`."""
    return Rejection(call=number) if price is None else Rejection(call=number, price=price)
