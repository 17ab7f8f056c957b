"""Reads the request that a context handles, for code that receives only the context."""

from __future__ import annotations

from google.protobuf.message import Message

from .._lowlevel import Handling, full_name, parse_json
from .._lowlevel.storage import TurnContext
from ..agents._handler_context import Context
from ..users import NO_USER, UserClaim, claim_of
from ._wire_messages import Ask, CallTool


def handled[M: Message](ctx: Context, kind: type[M]) -> M | None:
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
    """Return an id that no other request or retry has, and that stays the same after a takeover."""
    return ctx.event_id + ctx.retry_suffix if isinstance(ctx, TurnContext) else ctx.message_id


def retry_suffix(ctx: Context) -> str:
    """See `TurnContext.retry_suffix`. Like a reopened turn, a retry must not reuse what the failure has left behind."""
    return ctx.retry_suffix if isinstance(ctx, TurnContext) else ""


def user_of(ctx: Context) -> Ask.User:
    """Return the person for whom a handler or a tool runs, with the fields `issuer` and `subject`.

    The result is `Context.user` as an `Ask.User`, so its fields are empty without a user. See docs/guides/users.md.
    """
    return Ask.User(issuer=ctx.user.issuer, subject=ctx.user.subject)


def user_claim(ctx: Context) -> UserClaim:
    """Return `Context.user`, or else the request's field ``user``, which is marked as unverified."""
    return claim_of(ctx.user) or claim_of(NO_USER, handled(ctx, Ask) or handled(ctx, CallTool))
