"""Shows a waiting call to a client that has an approver's key, and signs the client's decision."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import DecodeError, Message

from ..agents._handler_context import Context
from ..conversations.tools._codec import ToolApproval
from ..errors import AgentBusError, ConfigurationError, revive
from ..security import Identity, KeyPair
from ..security.approvals import (
    AnswerReply,
    AnswerRequest,
    WaitingCall,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)
from ..users import read_claim
from ._calls import Caller

TIMEOUT_S = 3.0
QUICK_S = 0.3
"""The number of desks is unknown, so a search takes its whole timeout. The first search is therefore short."""


@dataclass(frozen=True, slots=True)
class ApprovalPrompt:
    """A waiting call, the reply of the node where it waits, the text that the person sees, and the number of desks."""

    desk: WaitingReply
    call: WaitingCall
    text: str
    desks: int


async def find_prompt(caller: Caller, question_id: str) -> ApprovalPrompt | None:
    """Return None unless the call waits on behalf of this client, and all that would be signed can be shown."""
    ctx = caller.client.ctx
    client = caller.client.name
    with suppress(AgentBusError, DecodeError):
        for timeout_s in (QUICK_S, TIMEOUT_S):
            # All desks have one name, so `stream_all` would yield only the first reply.
            desks = await ctx.gather(WaitingRequest(id=question_id), WaitingReply, timeout_s=timeout_s)
            for desk, call in ((reply.message, each) for reply in desks for each in reply.message.calls):
                if (call.id, call.origin, call.payload_size) == (question_id, client, len(call.payload)):
                    return ApprovalPrompt(desk, call, await _describe(ctx, call), len(desks))
    return None


async def _describe(ctx: Context, call: WaitingCall) -> str:
    shown = json.dumps(await _arguments(ctx, call), ensure_ascii=False)
    text = f"{call.agent}.{call.behavior} needs the approval {call.approval!r} to run with {shown}"
    if call.may_have_run:
        text = f"This call was interrupted, and may have run. {text}"
    user = read_claim(call.user)
    return f"{text} for the {user}" if user else text


async def _arguments(ctx: Context, call: WaitingCall) -> object:
    if call.type == ToolApproval.DESCRIPTOR.full_name:
        return dict(sorted(ToolApproval.FromString(call.payload).arguments.items()))
    for behavior in (await ctx.describe(call.agent, timeout_s=TIMEOUT_S)).behaviors:
        if behavior.request.DESCRIPTOR.full_name == call.type:
            request: Message = behavior.request.FromString(call.payload)
            request.DiscardUnknownFields()
            if request.ByteSize() == len(call.payload):
                return MessageToDict(request)
    raise DecodeError(call.type)


async def decide(ctx: Context, prompt: ApprovalPrompt, key_file: Path, *, approved: bool) -> None:
    """Sign and send a decision. Raises `Refused` or `Unauthorized` if the decision does not count."""
    pair, enrolment = KeyPair.load(key_file), b""
    with suppress(ConfigurationError):  # A file with only a key has no enrolment.
        enrolment = Identity.load(key_file).credentials.enrolment
    answer = answer_to(
        prompt.desk,
        prompt.call,
        approved=approved,
        reason="decided in an MCP client",
        at_us=int(ctx.clock() * 1e6),
        payload_sha256=sha256(prompt.call.payload).digest(),
    )
    request = AnswerRequest(signed=signed_answer(answer, pair), key=pair.key, enrolment=enrolment)
    # Without a confirmation, the decision may still count. An error would make the client repeat an approved call, so
    # the caller then keeps waiting for the agent's reply.
    replies = await ctx.gather(request, AnswerReply, timeout_s=TIMEOUT_S, at_most=prompt.desks)
    for reply in (each.message for each in replies):
        if reply.here and reply.node == prompt.desk.node and reply.error:
            raise revive(reply.error, reply.text, "")
