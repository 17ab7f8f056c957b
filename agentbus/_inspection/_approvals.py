"""List the calls that wait for approval, and send signed decisions about them. This needs the extra ``security``.

The signed digest is computed from the request that was shown to the user. The node's own description of the request is
not trusted.
"""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Iterable
from typing import NamedTuple

from google.protobuf.message import DecodeError, Message

from .._support._subjects import Subjects
from ..errors import DeadlineExceeded, Refused, revive
from ..messaging._encoding._serialization import full_name
from ..security import KeyPair
from ..security.approvals import (
    AnswerReply,
    AnswerRequest,
    WaitingCall,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)
from ..users import UserClaim, read_claim, with_user
from ._queries import CommandConnection


class ListedCall(NamedTuple):
    """A waiting call, and the reply of the node that reported it."""

    desk: WaitingReply
    call: WaitingCall

    @property
    def name(self) -> str:
        return f"{self.call.agent}.{self.call.behavior}"

    @property
    def user(self) -> UserClaim:
        return read_claim(self.call.user)

    @property
    def asked_by(self) -> str:
        """The caller, the agent that it works for, and the end user."""
        sender, origin = self.call.sender, self.call.origin
        # The caller chooses the origin, which must not be able to imitate a user.
        shown = re.sub(r"[^A-Za-z0-9_.-]", "?", origin)
        return with_user((sender or "(foreign)") + ("" if origin in ("", sender) else f" for {shown}"), self.user)

    @property
    def complete(self) -> bool:
        """Whether the whole request is here. A list leaves out large requests."""
        return len(self.call.payload) == self.call.payload_size

    @property
    def sha256(self) -> bytes:
        return hashlib.sha256(self.call.payload).digest()


async def ask_desks(link: CommandConnection, realm: str, call_id: str, timeout_s: float) -> list[WaitingReply]:
    """Ask each node that hosts `Approvals` for one call, or for its oldest calls if `call_id` is empty."""
    return await _ask(link, realm, WaitingRequest(id=call_id), timeout_s)


async def add_further_pages(link: CommandConnection, realm: str, desks: list[WaitingReply], timeout_s: float) -> None:
    """Complete the lists of `ask_desks`. `more` remains set for a node that sends no further page."""
    unfinished = {desk.node: desk for desk in desks if desk.cursor}
    while unfinished:
        request = WaitingRequest(after={node: desk.cursor for node, desk in unfinished.items()})
        asked = unfinished
        unfinished = {}
        for page in await _ask(link, realm, request, timeout_s):
            if (desk := asked.pop(page.node, None)) is not None:
                desk.calls.extend(page.calls)
                desk.more = page.more
                if page.cursor > desk.cursor:
                    desk.cursor = page.cursor
                    unfinished[desk.node] = desk


async def _ask(link: CommandConnection, realm: str, request: WaitingRequest, timeout_s: float) -> list[WaitingReply]:
    subject = Subjects(realm).all(full_name(WaitingRequest))
    bodies = await link.collect(subject, request.SerializeToString(), timeout_s=timeout_s)
    desks = [desk for body in bodies if (desk := _parsed(WaitingReply, body)) is not None and desk.node]
    return sorted(desks, key=lambda desk: desk.node)


def by_urgency(desks: Iterable[WaitingReply]) -> list[ListedCall]:
    calls = (ListedCall(desk, call) for desk in desks for call in desk.calls)
    return sorted(calls, key=lambda each: each.call.remaining_ms)


def only_call(desks: Iterable[WaitingReply], call_id: str, listing: str) -> ListedCall:
    """Return the call with this ID. Raises `Refused` if it is missing, ambiguous or incomplete.

    `listing` shows the user how to list the calls, as in ``Run agentbus approve ls``.
    """
    found = [each for each in by_urgency(desks) if each.call.id == call_id]
    if not found:
        raise Refused(
            f"no call {call_id!r} waits. It was already decided, or it has expired. {listing} to list the waiting calls"
        )
    if len(found) > 1:
        nodes = ", ".join(sorted(each.desk.node for each in found))
        raise Refused(
            f"several nodes claim call {call_id!r} ({nodes}). At least one claim is false, so nothing was signed"
        )
    if not found[0].complete:
        raise Refused(f"the request of call {call_id!r} arrived incomplete, so nothing was signed")
    return found[0]


async def send_decision(
    link: CommandConnection,
    realm: str,
    each: ListedCall,
    signer: tuple[KeyPair, bytes],
    *,
    approved: bool,
    reason: str,
    timeout_s: float,
    listing: str,
) -> int:
    """Sign a decision with a key and its enrolment, and send it to the call's node.

    Returns:
        How many nodes with that name replied.

    Raises:
        Refused, Unauthorized: The decision was not accepted.
        DeadlineExceeded: The node did not reply.
    """
    pair, enrolment = signer
    at_us = int(time.time() * 1e6)
    answer = answer_to(each.desk, each.call, approved=approved, reason=reason, at_us=at_us, payload_sha256=each.sha256)
    request = AnswerRequest(signed=signed_answer(answer, pair), key=pair.key, enrolment=enrolment)
    subject = Subjects(realm).all(full_name(AnswerRequest))
    bodies = await link.collect(subject, request.SerializeToString(), timeout_s=timeout_s)
    replies = [reply for body in bodies if (reply := _parsed(AnswerReply, body)) is not None and reply.here]
    theirs = sorted((reply for reply in replies if reply.node == each.desk.node), key=lambda reply: bool(reply.error))
    if not theirs:
        raise DeadlineExceeded(
            f"node {each.desk.node!r} has not answered. {listing} to see whether the call still waits"
        )
    if theirs[0].error:
        raise revive(theirs[0].error, theirs[0].text, "")
    return len(theirs)


def _parsed[M: Message](kind: type[M], body: bytes) -> M | None:
    """Parse a message, or return None. Other programs may publish on the same subject."""
    try:
        return kind.FromString(body)
    except DecodeError:
        return None
