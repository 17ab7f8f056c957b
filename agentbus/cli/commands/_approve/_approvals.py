"""List the calls that wait for approval, and sign decisions about them.

The signed digest is computed from the request that was shown to the user. The node's own description of the request is
not trusted.
"""

from __future__ import annotations

import hashlib
import time
from argparse import Namespace
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError, Message

from agentbus._subjects import Subjects
from agentbus.errors import ConfigurationError, DeadlineExceeded, NoResponders, Refused, SchemaMismatch, revive
from agentbus.messaging._serialization import full_name
from agentbus.security import KeyPair
from agentbus.security.approvals import (
    AnswerReply,
    AnswerRequest,
    WaitingCall,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)

from ... import _output as output
from ..._common_options import again
from ..._connection import CommandConnection, linked
from ..._error_output import UsageError
from ..._types._message_decoding import DecodedMessage, fields_of
from ..._types._registry import KnownTypes, load_types

COLUMNS = ("ID", "APPROVAL", "CALL", "NODE", "ASKED BY", "LEFT", "REQUEST")
ANSWER_COLUMNS = ("ID", "ANSWER", "APPROVAL", "CALL", "NODE", "ASKED BY", "REQUEST")
NUMBERS = ("LEFT",)


class _ListedCall(NamedTuple):
    """A waiting call, and the reply of the node that reported it."""

    desk: WaitingReply
    call: WaitingCall


async def show(arguments: Namespace) -> None:
    """List the waiting calls, or show one call.

    Raises `NoResponders` if no node hosts `Approvals`, and `Refused` if the call does not exist.
    """
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_own()  # Tool arguments use a built-in type.
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        desks = await _ask(link, arguments, arguments.id)
        if arguments.id:
            _one(desks, arguments)  # Raises if the call does not exist.
    waiting = sorted(
        (_ListedCall(desk, call) for desk in desks for call in desk.calls), key=lambda each: each.call.remaining_ms
    )
    if arguments.json:
        for each in waiting:
            output.record(_as_json(each, known))
    else:
        rows = [
            [*_row(each), f"{each.call.remaining_ms / 1000:.0f} s", _text(each.call, known, arguments)]
            for each in waiting
        ]
        output.table(COLUMNS, rows, NUMBERS)
    for desk in desks:
        if desk.more:
            output.note(f"{desk.more} more wait at node {desk.node}; they are too many to show at once")


async def answer(arguments: Namespace) -> None:
    """Approve or reject one call. Raises `Refused` or `Unauthorized` if the decision is not accepted."""
    pair, enrolment = _person(arguments)
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_own()  # Tool arguments use a built-in type.
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        each = _one(await _ask(link, arguments, arguments.id), arguments)
        signed = signed_answer(
            answer_to(
                each.desk,
                each.call,
                approved=arguments.what == "yes",
                reason=arguments.reason,
                at_us=int(time.time() * 1e6),
                payload_sha256=hashlib.sha256(each.call.payload).digest(),
            ),
            pair,
        )
        request = AnswerRequest(signed=signed, key=pair.key, enrolment=enrolment)
        subject = Subjects(arguments.realm).all(full_name(AnswerRequest))
        bodies = await link.collect(subject, request.SerializeToString(), timeout_s=arguments.timeout)
    replies = [reply for body in bodies if (reply := _parsed(AnswerReply, body)) is not None and reply.here]
    theirs = sorted((reply for reply in replies if reply.node == each.desk.node), key=lambda reply: bool(reply.error))
    if len(theirs) > 1:
        output.note(f"node {each.desk.node!r} runs {len(theirs)} times: the call waited at one of them")
    reply = theirs[0] if theirs else None
    if reply is None:
        raise DeadlineExceeded(
            f"node {each.desk.node!r} has not answered. Run {again(arguments, 'approve', 'ls')} to see "
            "whether the call still waits"
        )
    if reply.error:
        raise revive(reply.error, reply.text, "")
    if arguments.json:
        output.record({**_as_json(each, known), "answer": arguments.what, "by": pair.public})
    else:
        id, *rest = _row(each)  # noqa: A001 - as everywhere here
        output.table(ANSWER_COLUMNS, [[id, arguments.what, *rest, _text(each.call, known, arguments)]])


def _person(arguments: Namespace) -> tuple[KeyPair, bytes]:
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
    subject = Subjects(arguments.realm).all(full_name(WaitingRequest))
    request = WaitingRequest(id=id).SerializeToString()
    bodies = await link.collect(subject, request, timeout_s=arguments.timeout)
    desks = [desk for body in bodies if (desk := _parsed(WaitingReply, body)) is not None and desk.node]
    if not desks:
        text = f"no node of realm {arguments.realm!r} handles approvals. Check that a node hosts Approvals"
        raise NoResponders(text)
    return sorted(desks, key=lambda desk: desk.node)


def _one(desks: list[WaitingReply], arguments: Namespace) -> _ListedCall:
    """Return the call with the given ID. Raises `Refused` if it is missing, ambiguous or incomplete."""
    id: str = arguments.id  # noqa: A001 - as everywhere here
    found = [_ListedCall(desk, call) for desk in desks for call in desk.calls if call.id == id]
    if not found:
        shows = again(arguments, "approve", "ls")
        raise Refused(
            f"no call {id!r} waits. It was already decided, or it has expired. Run {shows} to list the waiting calls"
        )
    if len(found) > 1:
        nodes = ", ".join(each.desk.node for each in found)
        raise Refused(f"several nodes claim call {id!r} ({nodes}). At least one claim is false, so nothing was signed")
    if len(found[0].call.payload) != found[0].call.payload_size:
        raise Refused(f"the request of call {id!r} arrived incomplete, so nothing was signed")
    return found[0]


def _parsed(kind: type[Any], body: bytes) -> Any:
    """Parse a message, or return None. Other programs may publish on the same subject."""
    try:
        return kind.FromString(body)
    except DecodeError:
        return None


def _row(each: _ListedCall) -> list[str]:
    call = each.call
    asked_by = call.sender or "(foreign)"
    if call.origin not in ("", call.sender):
        asked_by += f" for {call.origin}"
    return [call.id, call.approval, f"{call.agent}.{call.behavior}", each.desk.node, asked_by]


def _as_json(each: _ListedCall, known: KnownTypes) -> dict[str, Any]:
    call = each.call
    return {
        "id": call.id,
        "approval": call.approval,
        "agent": call.agent,
        "behavior": call.behavior,
        "node": each.desk.node,
        "sender": call.sender,
        "message_id": call.message_id,
        "origin": call.origin,
        "causes": list(call.causes),
        "agreed": list(call.agreed),
        "remaining_s": call.remaining_ms / 1000,
        "type": call.type,
        "request": _seen(call, known).as_json() if call.payload or not call.payload_size else None,
    }


def _text(call: WaitingCall, known: KnownTypes, arguments: Namespace) -> str:
    if call.payload_size and not call.payload:
        shows = again(arguments, "approve", "ls", call.id)
        return f"({call.type}, {call.payload_size} bytes: {shows} shows it)"
    return _seen(call, known).as_text()


def _seen(call: WaitingCall, known: KnownTypes) -> DecodedMessage:
    """Decode the request as JSON if all its fields are known, and otherwise list its fields by number."""
    kind = known.get(call.type)
    if kind is None:
        note = f"type {call.type} is not known here"
    elif not _whole(kind, call.payload):
        note = f"it has fields that the local version of {call.type} lacks"
    else:
        try:
            return DecodedMessage(
                subject="", type=call.type, message=known.read(call.type, call.payload), body=call.payload
            )
        except SchemaMismatch as error:
            note = str(error)
    return DecodedMessage(subject="", type=call.type, note=note, fields=fields_of(call.payload), body=call.payload)


def _whole(kind: type[Message], payload: bytes) -> bool:
    """Return whether the type covers every field. If not, an agent with a newer type sees more than the user does."""
    try:
        message = kind.FromString(payload)
    except DecodeError:
        return True  # The caller reports that the payload is unreadable.
    size = message.ByteSize()
    message.DiscardUnknownFields()
    return message.ByteSize() == size
