"""Send a request to an agent and print the reply. Both are written in protobuf's JSON format.

TYPE is the full or short name of the request type, the behavior's name, or the endpoint of another framework's service.
With --any, leave out AGENT.

JSON defaults to {}, and '-' reads up to 256 MiB from standard input. Timestamps need a time zone. Misspelt fields are
reported before sending. The types come from the agent, or from --import, --descriptors or --proto.

With --pay, the amount paid is printed on standard error. 'agentbus hire ls' shows the prices.

A streaming reply is printed as it arrives. If it fails, the command prints the error and exits with status 1. Exiting
early cancels the handler, or a call that is waiting for approval. Durable turns and services of other frameworks keep
running.

The sender is agentbus-call, or the identity's node name. With --identity, the request, the reply and the type
definitions must be signed, so with --any you must supply the types yourself.
"""

from __future__ import annotations

import asyncio
import json
from argparse import ArgumentParser, Namespace
from collections.abc import AsyncGenerator, AsyncIterable
from contextlib import aclosing
from functools import partial

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._discovery import ServiceEndpoint
from agentbus._inspection._queries import CommandConnection
from agentbus._text._terminal_escaping import WINDOWS_JSON_HINT, json_text
from agentbus.errors import DeadlineExceeded, SchemaMismatch, Unauthorized
from agentbus.messaging._encoding._inbound_message import JSON_CONTENT, PART, PARTS, foreign_error, header
from agentbus.transports._interface import Headers

from .. import _output as output
from .._cancellable_request import CHECK_FIRST, NAME, RequesterNode, asker, parts_of
from .._common_options import add_link, add_types, count, read_json, seconds
from .._error_output import UsageError
from .._input_reading import read_json_input
from .._types._endpoint_lookup import endpoint_of, link_of
from .._types._message_decoding import as_text
from .._types._message_type_registry import KnownTypes, load_types

TIMEOUT_S = 5.0


def configure(parser: ArgumentParser) -> None:
    parser.usage = "agentbus call [OPTIONS] AGENT TYPE [JSON]\n       agentbus call [OPTIONS] --any TYPE [JSON]"
    parser.add_argument(
        "words", nargs="+", metavar="AGENT TYPE [JSON]", help="the agent's name, the request type, and the request"
    )
    parser.add_argument("--any", action="store_true", help="send the request to any agent that handles the type")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for the reply, or for each chunk of a streaming reply (default: {TIMEOUT_S:g} s)",
    )
    parser.add_argument(
        "--id",
        dest="request_id",
        metavar="ID",
        help="idempotency key; an entity or a durable turn answers a repeated request with the first reply",
    )
    paying = parser.add_argument_group("paying")
    paying.add_argument(
        "--pay",
        type=count,
        metavar="LIMIT",
        help="pay up to LIMIT for the call, in ticks (the escrow ledger's unit of money)",
    )
    paying.add_argument(
        "--buyer", metavar="NAME", help=f"your name as the buyer, if you connect without an identity (default: {NAME})"
    )
    paying.add_argument("--account", metavar="NAME", help="the escrow account to pay from (default: the buyer's name)")
    paying.add_argument(
        "--ledger", metavar="NAME", help="the name of the escrow ledger that holds the account (default: escrow)"
    )
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:

    agent, kind, text = _words(arguments)
    if arguments.pay is None and (arguments.buyer or arguments.account or arguments.ledger):
        raise UsageError("--buyer, --account and --ledger apply only to a paid call. Add --pay LIMIT")
    if arguments.pay is not None and arguments.any:
        raise UsageError("--pay cannot be combined with --any. Name an agent that 'agentbus hire ls' shows")
    if arguments.request_id == "":
        raise UsageError("--id is empty. Pass a string that identifies the request, such as payment-7")
    if arguments.request_id and arguments.pay is not None:
        raise UsageError("--id cannot be combined with --pay, because each call is paid. Leave out --id")
    if arguments.buyer and arguments.identity is not None:
        raise UsageError("with an identity, the buyer is the identity's node. Leave out --buyer")
    run_async(ask(arguments, agent, kind, read_json_input() if text == "-" else text))
    return 0


def _words(arguments: Namespace) -> tuple[str, str, str]:
    words: list[str] = list(arguments.words)
    wanted = 1 if arguments.any else 2
    if not wanted <= len(words) <= wanted + 1:
        form = "--any TYPE [JSON]" if arguments.any else "AGENT TYPE [JSON]"
        raise UsageError(
            f"wrong number of arguments. Write agentbus call {form}, with the JSON between single quotes"
            + WINDOWS_JSON_HINT
        )
    agent = "" if arguments.any else words.pop(0)
    return agent, words[0], words[1] if len(words) == 2 else "{}"


async def ask(arguments: Namespace, agent: str, kind: str, text: str) -> None:
    """Send the JSON request, and print the reply or each chunk as it arrives.

    An agentbus agent receives a frame, and cancels its work when the command ends. With an identity, the frame is
    signed, and the reply must be signed by the addressed agent. Other services receive plain JSON.

    Raises the agent's error, or the error that prevented the request.
    """
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    way = _hired if arguments.pay is not None else _unsigned if arguments.identity is None else _signed
    async with (
        asker(arguments, arguments.buyer or NAME) as node,
        aclosing(way(node, arguments, known, agent, kind, text)) as answer,
    ):
        async for value in answer:
            # Print in a thread, so that a paused reader of the output does not stall the connection.
            await asyncio.to_thread(_print, value, arguments.json)


async def _unsigned(
    node: RequesterNode, arguments: Namespace, known: KnownTypes, agent: str, kind: str, text: str
) -> AsyncGenerator[object]:
    """Yield the reply chunks of an unsigned request. A plain reply is one chunk."""
    check = partial(known.parsed, text=text)  # Raises if the JSON does not match the type.
    endpoint = await endpoint_of(node, arguments, known, agent, kind, check)
    if known.get(endpoint.request) is not None and endpoint.frames and known.reads_all(endpoint.reply):
        try:
            async with aclosing(_framed(node, arguments, known, agent, endpoint, text)) as parts:
                async for part in parts:
                    yield part
            return
        except Unauthorized as error:
            if not error.unframed_reply:
                raise  # Otherwise the node accepts only signed frames, but the behavior may accept plain JSON.
    if arguments.request_id:
        raise UsageError(
            "this request can be sent only as plain JSON, which has no id. Pass --identity, or leave out --id"
        )
    async with aclosing(_plain(link_of(node, arguments), arguments, endpoint, text)) as parts:
        async for part in parts:
            yield part


async def _framed(
    node: RequesterNode, arguments: Namespace, known: KnownTypes, agent: str, endpoint: ServiceEndpoint, text: str
) -> AsyncGenerator[object]:
    """Yield the reply chunks of a framed request whose types are known."""
    request, reply = known.parsed(endpoint.request, text), known.kind(endpoint.reply)
    where = f"on {endpoint.subject!r}"
    async with aclosing(parts_of(node, request, reply, agent, where, arguments.timeout, arguments.request_id)) as parts:
        async for part in parts:
            yield known.read(endpoint.reply, part.SerializeToString())


async def _plain(
    link: CommandConnection, arguments: Namespace, endpoint: ServiceEndpoint, text: str
) -> AsyncGenerator[object]:
    """Yield the reply chunks of a plain JSON request."""
    body, headers = json.dumps(read_json(text)).encode(), {"Content-Type": JSON_CONTENT}
    answers = link.answers(endpoint.subject, body, headers, idle_s=arguments.timeout, remedy=CHECK_FIRST)
    async with aclosing(answers):
        async for part in _in_order(answers):
            shown = as_text(part)
            yield {"bytes": part.hex()} if shown is None else shown


async def _in_order(answers: AsyncIterable[tuple[bytes, Headers]]) -> AsyncGenerator[bytes]:
    """Yield chunks until the reply ends. Raises the agent's error, or `DeadlineExceeded` if a chunk is missing."""
    got = 0
    async for body, headers in answers:
        if error := foreign_error(headers):
            raise error
        number, count = header(headers, PART), header(headers, PARTS)
        if not (number or count):  # The reply is not streamed.
            yield body
            return
        if (number or count) != str(got + bool(number)):
            was = f"part {number}" if number else f"the end of {count} parts"
            raise DeadlineExceeded(
                f"parts are missing: {was} came after part {got}. "
                "Send the request again only if it is safe to run twice"
            )
        if not number:
            return
        got += 1
        yield body


async def _signed(
    node: RequesterNode, arguments: Namespace, known: KnownTypes, agent: str, kind: str, text: str
) -> AsyncGenerator[object]:
    """Yield the reply chunks of a signed request. A plain reply is one chunk."""
    endpoint = await endpoint_of(node, arguments, known, agent, kind, partial(known.parsed, text=text))
    async with aclosing(_framed(node, arguments, known, agent, endpoint, text)) as parts:
        async for part in parts:
            yield part


async def _hired(
    node: RequesterNode, arguments: Namespace, known: KnownTypes, agent: str, kind: str, text: str
) -> AsyncGenerator[object]:
    """Yield the reply chunks of a request on a tab, and report what was paid."""
    from agentbus.hire import EscrowPayments, hire, listings

    endpoint = await endpoint_of(node, arguments, known, agent, kind, partial(known.parsed, text=text))
    try:
        found = await listings(node, to=agent, timeout_s=arguments.timeout)
    except SchemaMismatch:  # The agent sells nothing.
        found = []
    listing = next((each for each in found if each.request == endpoint.request), None)
    if listing is None:
        raise UsageError(f"{agent}.{endpoint.name} has no price. Leave out --pay")
    request, reply = known.parsed(listing.request, text), known.kind(listing.reply)
    payments, tab = EscrowPayments(arguments.account, arguments.ledger or "escrow"), None
    try:
        async with (
            hire(node, listing, limit=arguments.pay, payments=payments) as tab,
            tab.stream(request, reply, idle_s=arguments.timeout) as answer,
        ):
            async for part in answer:
                yield known.read(listing.reply, part.SerializeToString())
    finally:
        if tab is not None:
            output.note(f"paid {tab.paid} ticks to {listing.account}")


def _print(value: object, as_json: bool) -> None:
    indent = 2 if output.on_terminal() and not as_json else None
    output.line(json_text(value, indent=indent, ensure_ascii=as_json))
