"""Computes the priority and the tenant of a durable turn."""

from __future__ import annotations

from hashlib import blake2b

from google.protobuf.message import Message

from .._support._line import Rank
from ..agents._behavior_specs import RpcSpec
from ..agents._handler_context import Context
from ..errors import Refused
from ..messaging._encoding._inbound_message import Inbound
from ._codec import TurnAsked

PRIORITIES = range(-(1 << 31), 1 << 31)
LONGEST_TENANT = 128
"""A longer tenant is replaced by its start and a digest, because every message of the turn carries it."""


def turn_rank(agent: str, spec: RpcSpec, inbound: Inbound, asked: TurnAsked, request: Message) -> Rank:
    """Return the rank that the method computes from the request, or else the rank that the request has inherited.

    A method that computes only one value inherits neither, because a sender could then overtake other senders.

    Raises:
        Refused: A function has failed, or has returned a wrong value.
    """
    if spec.priority is not None or spec.tenant is not None:
        return Rank(_priority(spec, request), _tenant(spec, request))
    inherited = inbound.rank(0, agent)
    sender = inherited.sender or asked.sender  # The agent itself stores the event of a request.
    return inherited._replace(sender="" if sender == agent else sender)


def assign_rank(ctx: Context, spec: RpcSpec, asked: TurnAsked, request: Message) -> Refused | None:
    """Let the work of a turn inherit the turn's rank. Return the error that ends the turn, if any."""
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    assert inbound is not None
    try:
        inbound.replace_rank(turn_rank(ctx.me, spec, inbound, asked, request))
    except Refused as error:
        return error
    return None


def _priority(spec: RpcSpec, request: Message) -> int:
    value = _computed(spec, "priority", request)
    if value is None:
        return 0
    if not isinstance(value, int):
        raise Refused(f"the priority of {spec.name} is a {type(value).__name__}. Make priority= return an integer.")
    return max(PRIORITIES[0], min(int(value), PRIORITIES[-1]))


def _tenant(spec: RpcSpec, request: Message) -> str:
    value = _computed(spec, "tenant", request)
    if value is None:
        return ""
    if not isinstance(value, (str, int)):
        raise Refused(
            f"the tenant of {spec.name} is a {type(value).__name__}. Make tenant= return a string or an integer."
        )
    encoded = str(value).encode("utf-8", "backslashreplace")
    tenant = encoded.decode()
    if len(tenant) <= LONGEST_TENANT:
        return tenant
    digest = blake2b(encoded, digest_size=8).hexdigest()
    return tenant[: LONGEST_TENANT - len(digest)] + digest


def _computed(spec: RpcSpec, option: str, request: Message) -> object:
    function = getattr(spec, option)
    try:
        return None if function is None else function(request)
    except Exception as error:
        raise Refused(
            f"{option}= of {spec.name} has raised {type(error).__name__} for this request. "
            "Correct the request or the function."
        ) from error
