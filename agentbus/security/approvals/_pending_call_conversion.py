"""Convert between approval requests and calls, list the pending calls, and build the requester's error."""

from __future__ import annotations

import hashlib

from ...agents._handler_context import Context
from ...approvals import Question
from ...errors import AgentBusError, DeadlineExceeded, Refused
from ..electorate import Electorate
from ._codec import WaitingReply, encode_call
from ._machine import PendingApprovals
from ._model import Call, Decided, Outcome, Subject

SHOWN_BYTES = 2048
"""Larger payloads are omitted from a list, and are shown only when their call is requested by its id."""
LIST_BYTES = 512 * 1024
"""The maximum size of one list."""


def call_for(question: Question, ctx: Context, until_s: float) -> Call:
    """Create the call for a question, with a new id."""
    about = Subject(
        realm=ctx.realm,
        node=ctx.node,
        id=f"{ctx.epoch ^ ctx.rng.getrandbits(64):016x}",  # Ids do not repeat across restarts.
        approval=question.approval,
        agent=question.agent,
        behavior=question.behavior,
        message_id=question.message_id,
        payload_sha256=hashlib.sha256(question.payload).digest(),
        user=question.user,
    )
    return Call(
        about=about,
        sender=question.sender,
        type=question.type,
        payload=question.payload,
        asked_us=int(ctx.clock() * 1e6),
        until_s=until_s,
        origin=question.origin,
        causes=question.causes,
    )


def is_about(call: Call, question: Question) -> bool:
    """Return whether the call that people have seen has the same content and user as the question."""
    about = call.about
    # A stored call without a user is from an earlier release, which had no verified users.
    if question.user.verified if about.user is None else about.user != question.user:
        return False
    seen = (about.approval, about.agent, about.behavior, call.type, call.payload)
    return seen == (question.approval, question.agent, question.behavior, question.type, question.payload)


def waiting(docket: PendingApprovals, id: str, ctx: Context, after: int = 0) -> WaitingReply:  # noqa: A002
    """List one page of calls without large payloads, or return the call with this id and its payload."""
    reply = WaitingReply(realm=ctx.realm, node=ctx.node)
    size = 0
    calls = [(0, call) for call in filter(None, [docket.get(id)])] if id else docket.after(after)
    for position, call in calls:
        whole = bool(id) or len(call.payload) <= SHOWN_BYTES
        encoded_call = encode_call(call, ctx.now(), whole=whole, agreed=docket.agreed(call.about.id))
        size += encoded_call.ByteSize()
        if size > LIST_BYTES:
            reply.more = len(calls) - len(reply.calls)
            reply.cursor = max(0, position - 1)
            break
        reply.calls.append(encoded_call)
    return reply


def error_of(decided: Decided) -> AgentBusError | None:
    """Return the error for the requester, or None if the call was approved."""
    about = decided.call.about
    what = f"{about.agent}.{about.behavior} ({about.approval})"
    if decided.outcome is Outcome.APPROVED:
        return None
    if decided.outcome is Outcome.REFUSED:
        return Refused(f"{what}: {decided.by} says no{f': {decided.reason}' if decided.reason else ''}")
    return DeadlineExceeded(f"{what} was not approved: {decided.reason}")


def facts(call: Call) -> dict[str, str]:
    """Return the log fields of a call."""
    about = call.about
    found = {"id": about.id, "approval": about.approval, "of": f"{about.agent}.{about.behavior}", "sender": call.sender}
    return {**found, "user": str(about.user)} if about.user else found


def enrolled(ctx: Context, node: str) -> bool:
    """Return whether a node has a seat in the realm's voter set. The result is False if there is no voter set."""
    return isinstance(ctx.electorate, Electorate) and ctx.electorate.seat_of(node) is not None
