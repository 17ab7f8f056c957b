"""Reads the request that a context handles, for code that receives only the context."""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import Message

from .._lowlevel import Handling, full_name, parse_json
from .._lowlevel.storage import TurnContext
from ..agents._handler_context import Context
from ._wire_messages import Ask, CallTool

M = TypeVar("M", bound=Message)


def handled(ctx: Context, kind: type[M]) -> M | None:
    """Return the context's request as it arrived, or None if it has another type."""
    handling = Handling(ctx)
    inbound, index = handling.inbound, handling.index
    if isinstance(ctx, TurnContext):
        types = {spec.name: full_name(spec.type) for spec in handling.host.behaviors.rpc}
        return kind.FromString(ctx.request_bytes) if types.get(ctx.behavior) == full_name(kind) else None
    if inbound is None or inbound.frame.type != full_name(kind):
        return None
    payload = inbound.frame.payloads[index]
    return kind.FromString(parse_json(kind, payload).SerializeToString() if inbound.foreign == "json" else payload)


def request_id(ctx: Context) -> str:
    """Return an id that no other request has, and that stays the same when another process continues the turn."""
    return ctx.event_id if isinstance(ctx, TurnContext) else ctx.message_id


def user_of(ctx: Context) -> Ask.User:
    """Return the person for whom a handler or a tool runs, with the fields `issuer` and `subject`.

    A gateway sets the user of an `Ask` or a tool call after it has verified an OAuth token. The user is passed on to
    the tools of other agents. Both fields are empty if there is no user. Any program on the bus can claim a user, so
    check `ctx.sender` too if you do not trust all of these programs.

    The function also works in a tool that a client calls over MCP. A client with an API key has no user.
    """
    request = handled(ctx, Ask) or handled(ctx, CallTool) or Ask()
    return Ask.User(issuer=request.user.issuer, subject=request.user.subject)
