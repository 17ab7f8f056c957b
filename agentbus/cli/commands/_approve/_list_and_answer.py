"""Print the calls that wait for approval, and the decisions about them."""

from __future__ import annotations

from argparse import Namespace
from pathlib import Path
from typing import Any

from agentbus._inspection._approvals import (
    ListedCall,
    add_further_pages,
    ask_desks,
    by_urgency,
    only_call,
    send_decision,
)
from agentbus._inspection._queries import CommandConnection
from agentbus.errors import ConfigurationError, NoResponders
from agentbus.security import KeyPair
from agentbus.security.approvals import (
    WaitingCall,
    WaitingReply,
)
from agentbus.users import claim_json

from ... import _output as output
from ..._broker_connection import linked
from ..._common_options import again
from ..._error_output import UsageError
from ..._types._message_type_registry import KnownTypes, load_types
from ..._types._signed_content import signed_content

COLUMNS = ("ID", "APPROVAL", "CALL", "NODE", "ASKED BY", "LEFT", "REQUEST")
ANSWER_COLUMNS = ("ID", "ANSWER", "APPROVAL", "CALL", "NODE", "ASKED BY", "REQUEST")
NUMBERS = ("LEFT",)


async def show(arguments: Namespace) -> None:
    """List the waiting calls, or show one call.

    Raises `NoResponders` if no node hosts `Approvals`, and `Refused` if the call does not exist.
    """
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_own()  # Tool arguments use a built-in type.
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        desks = await _ask(link, arguments, arguments.id)
        if arguments.id:
            only_call(desks, arguments.id, _listing(arguments))  # Raises if the call does not exist.
        await add_further_pages(link, arguments.realm, desks, arguments.timeout)
    waiting = by_urgency(desks)
    if arguments.json:
        for each in waiting:
            output.record(_as_json(each, known))
    else:
        rows = [[*_row(each), _time_left(each.call), _text(each.call, known, arguments)] for each in waiting]
        output.table(COLUMNS, rows, NUMBERS)
    for desk in desks:
        if desk.more:
            output.note(f"{desk.more} more wait at node {desk.node}; they are too many to show at once")


async def answer(arguments: Namespace) -> None:
    """Approve or reject one call. Raises `Refused` or `Unauthorized` if the decision is not accepted."""
    pair, enrolment = load_signer(arguments)
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_own()  # Tool arguments use a built-in type.
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        each = only_call(await _ask(link, arguments, arguments.id), arguments.id, _listing(arguments))
        replies = await send_decision(
            link,
            arguments.realm,
            each,
            (pair, enrolment),
            approved=arguments.what == "yes",
            reason=arguments.reason,
            timeout_s=arguments.timeout,
            listing=_listing(arguments),
        )
    if replies > 1:
        output.note(f"node {each.desk.node!r} runs {replies} times: the call waited at one of them")
    if arguments.json:
        output.record({**_as_json(each, known), "answer": arguments.what, "by": pair.public})
    else:
        id, *rest = _row(each)  # noqa: A001 - as everywhere here
        output.table(ANSWER_COLUMNS, [[id, arguments.what, *rest, _text(each.call, known, arguments)]])


def load_signer(arguments: Namespace) -> tuple[KeyPair, bytes]:
    """Return the approver's key and its enrolment, which may be empty. Raises `ConfigurationError`."""
    pair = KeyPair.load(arguments.key) if arguments.key else KeyPair.from_environment()
    if pair is None and arguments.identity is not None:
        held = arguments.identity.credentials
        return held.pair, held.enrolment
    if pair is None:
        raise UsageError(
            "no signing key was given. Use --key FILE, or set AGENTBUS_SEED. agentbus identity new creates a key"
        )
    if not arguments.enrolment:
        return pair, b""
    try:
        return pair, Path(arguments.enrolment).read_bytes()
    except OSError as error:
        raise ConfigurationError(f"no enrolment in {arguments.enrolment}: {error.strerror}") from None


async def _ask(link: CommandConnection, arguments: Namespace, id: str) -> list[WaitingReply]:  # noqa: A002
    desks = await ask_desks(link, arguments.realm, id, arguments.timeout)
    if not desks:
        text = f"no node of realm {arguments.realm!r} handles approvals. Check that a node hosts Approvals"
        raise NoResponders(text)
    return desks


def _listing(arguments: Namespace) -> str:
    return f"Run {again(arguments, 'approve', 'ls')}"


def _time_left(call: WaitingCall) -> str:
    left_s = call.remaining_ms / 1000
    days = left_s / 86_400
    return f"{days:.1f} days" if days > 1 else f"{left_s:.0f} s"


def _row(each: ListedCall) -> list[str]:
    name = f"{each.name} (may have run)" if each.call.may_have_run else each.name
    return [each.call.id, each.call.approval, name, each.desk.node, each.asked_by]


def _as_json(each: ListedCall, known: KnownTypes) -> dict[str, Any]:
    call = each.call
    return {
        "id": call.id,
        "approval": call.approval,
        "agent": call.agent,
        "behavior": call.behavior,
        "node": each.desk.node,
        "sender": call.sender,
        "user": claim_json(each.user),
        "message_id": call.message_id,
        "origin": call.origin,
        "causes": list(call.causes),
        "agreed": list(call.agreed),
        "may_have_run": call.may_have_run,
        "remaining_s": call.remaining_ms / 1000,
        "type": call.type,
        "request": signed_content(call.type, call.payload, known).value if each.complete else None,
    }


def _text(call: WaitingCall, known: KnownTypes, arguments: Namespace) -> str:
    if call.payload_size and not call.payload:
        shows = again(arguments, "approve", "ls", call.id)
        return f"({call.type}, {call.payload_size} bytes: {shows} shows it)"
    return request_text(call, known)


def request_text(call: WaitingCall, known: KnownTypes) -> str:
    """Format the whole request of a call on one line."""
    return signed_content(call.type, call.payload, known).text
