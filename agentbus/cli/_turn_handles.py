"""The subcommands of ``agentbus turn`` that use a turn's handle: submit, signal, state and result."""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import Any

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message

from agentbus._inspection._timelines import DESCRIBE_S
from agentbus._inspection._turns import TurnFinder
from agentbus._support._subjects import check_name
from agentbus._text._strings import abbreviated_list
from agentbus._turns._addresses import TurnAddress
from agentbus._turns._failed_turns import describe_error
from agentbus._turns._handle import named_handle
from agentbus._turns._submitting import submit_request
from agentbus._turns._summaries import TurnSummary, read_receipt
from agentbus.agents._agent_description import BehaviorDescription
from agentbus.agents._behavior_specs import is_cron_request
from agentbus.errors import DeadlineExceeded, NoResponders, Refused
from agentbus.messaging._encoding._idempotency import chosen_request_id
from agentbus.messaging._encoding._serialization import full_name
from agentbus.runtime._node import Node
from agentbus.storage.turns import TurnHandle, TurnNotFound

from . import _output as output
from ._broker_connection import a_node
from ._common_options import Subcommand, add_link, blocking, seconds
from ._error_output import UsageError, printable
from ._input_reading import read_json_input
from ._types._message_decoding import fields_of
from ._types._message_type_registry import KnownTypes

ID_HELP = "a turn's id, or the id= of its request"
JSON_HELP = "the message in protobuf's JSON format, or '-' for standard input (default: {})"


def add_selection(parser: ArgumentParser) -> None:
    """Add the options of a subcommand that searches for turns."""
    parser.add_argument("--agent", metavar="AGENT", help="select only the turns of this agent")
    add_link(parser)


def selected_agent(arguments: Namespace) -> str:
    """Return the name from `add_selection`, or ``*``."""
    return "*" if arguments.agent is None else check_name(arguments.agent, "agent")


async def find_one(finder: TurnFinder, name: str) -> TurnSummary:
    """Return the only turn that has an id. Raises `TurnNotFound` and `UsageError`."""
    if not name:
        raise UsageError("an id is empty. Run `agentbus turn ls` to list the turns.")
    found = await finder.find(name)
    if not found:
        raise TurnNotFound(f"no stored turn or request has the id {name!r}. Run `agentbus turn ls` to list the turns.")
    if len(found) > 1:
        turns = abbreviated_list([f"{each.id} of {each.agent}" for each in found])
        raise UsageError(f"the id {name!r} matches several turns: {turns}. Pass a turn's own id, or --agent.")
    return found[0]


def _configure_submit(parser: ArgumentParser) -> None:
    parser.add_argument("agent", metavar="AGENT", help="the agent's name")
    parser.add_argument("method", metavar="METHOD", help="the name of its durable method")
    parser.add_argument("text", metavar="JSON", nargs="?", default="{}", help=JSON_HELP)
    parser.add_argument("--id", metavar="ID", help="the turn's id; repeating it does not start a second turn")
    add_link(parser)


def _configure_state(parser: ArgumentParser) -> None:
    parser.add_argument("turn", metavar="ID", help=ID_HELP)
    add_selection(parser)


def _configure_signal(parser: ArgumentParser) -> None:
    _configure_state(parser)
    parser.add_argument("type", metavar="TYPE", help="the full or short name of a type in the method's signals=")
    parser.add_argument("text", metavar="JSON", nargs="?", default="{}", help=JSON_HELP)
    parser.add_argument("--id", metavar="ID", help="the signal's id; a repeated signal is received only once")


def _configure_result(parser: ArgumentParser) -> None:
    _configure_state(parser)
    parser.add_argument("--timeout", type=seconds, metavar="TIME", help="how long to wait (default: no limit)")


class _Method:
    """The types of a durable method, as its running agent describes them. Create it with `describe`."""

    def __init__(self, behavior: BehaviorDescription, known: KnownTypes) -> None:
        self.behavior = behavior
        self.known = known

    @classmethod
    async def describe(cls, node: Node, agent: str, method: str) -> _Method:
        try:
            description = await node.describe(agent, timeout_s=DESCRIBE_S)
        except NoResponders:
            raise NoResponders(f"agent {agent!r} is not running, so its types are unknown. Start it first.") from None
        durable = {each.name: each for each in description.behaviors if each.durable}
        scheduled = {each.name: each for each in description.inner if is_cron_request(full_name(each.request))}
        if (behavior := (durable | scheduled).get(method)) is None:
            names = ", ".join(durable) or "none"
            raise UsageError(f"agent {agent!r} has no durable method {method!r}. Its durable methods are: {names}.")
        known = KnownTypes()
        known.add_set(description.files.SerializeToString(), f"the description of {agent}")
        return cls(behavior, known)

    def signal_type(self, name: str) -> str:
        types = [full_name(each) for each in self.behavior.signals]
        found = [name] if name in types else [each for each in types if each.rpartition(".")[2] == name]
        if len(found) != 1:
            names = ", ".join(types) or "none"
            raise UsageError(f"{name!r} is not a signal of {self.behavior.name}. Its signals are: {names}.")
        return found[0]


def _message_text(arguments: Namespace) -> str:
    if arguments.id == "":
        raise UsageError("--id is empty. Pass a string such as order-7, or leave out --id.")
    return read_json_input() if arguments.text == "-" else arguments.text


async def _submit(arguments: Namespace) -> None:
    agent, text = check_name(arguments.agent, "agent"), _message_text(arguments)
    async with a_node(arguments) as node:
        method = await _Method.describe(node, agent, arguments.method)
        request = method.known.parsed(full_name(method.behavior.request), text)
        address = await submit_request(node, agent, arguments.method, request, arguments.id)
    confirm(arguments, address.id, "submitted")


async def _signal(arguments: Namespace) -> None:
    text = _message_text(arguments)
    async with _addressed(arguments) as (node, address):
        method = await _Method.describe(node, address.agent, address.method)
        message = method.known.parsed(method.signal_type(arguments.type), text)
        await _handle(node, address, method).signal(message, id=arguments.id)
    confirm(arguments, address.id, "signalled")


async def _state(arguments: Namespace) -> None:
    async with _addressed(arguments) as (node, address):
        method = await _running_method(node, address)
        state = await _handle(node, address, method).state()
    shown: dict[str, Any] = {"id": address.id, "status": state.status}
    shown["parts"] = [_as_json(each, method) for each in state.parts]
    if state.error is not None:
        shown["error"] = describe_error(state.error)
    _print(arguments, shown)


async def _result(arguments: Namespace) -> None:
    async with _addressed(arguments) as (node, address):
        method = await _running_method(node, address)
        if method is not None and method.behavior.parts and not method.behavior.joins:
            raise UsageError(f"{address.method} streams its reply. Read the chunks with `agentbus turn state`.")
        timeout = asyncio.timeout(arguments.timeout)
        try:
            async with timeout:
                reply = await _handle(node, address, method).result()
        except TimeoutError:
            if not timeout.expired():  # It is the turn's own error.
                raise
            raise DeadlineExceeded(
                f"{address} has not ended within {arguments.timeout:g} s, and continues. Run the command again later."
            ) from None
    _print(arguments, _as_json(reply, method))


@asynccontextmanager
async def _addressed(arguments: Namespace) -> AsyncGenerator[tuple[Node, TurnAddress]]:
    """Yield a node, and the address of the selected turn, which may belong to a gateway's user."""
    agent, name = selected_agent(arguments), arguments.turn
    async with a_node(arguments) as node:
        finder = await TurnFinder.open(node, agent)
        turn = await find_one(finder, name)
        if turn.address is not None:
            yield node, turn.address
            return
        receipt = await read_receipt(finder.bucket, turn.agent, turn.id)
        chosen = name if receipt.request_id == chosen_request_id(name) else receipt.id
        if not chosen:
            raise Refused(
                f"turn {turn.id!r} has no stored id=, which `turn {arguments.act}` needs. Pass the id= of its request, "
                "or read the turn with `agentbus show`."
            )
        yield node, TurnAddress(turn.agent, receipt.behavior or turn.method, chosen, receipt.owner)


async def _running_method(node: Node, address: TurnAddress) -> _Method | None:
    with suppress(NoResponders, UsageError):  # The method may have been removed.
        return await _Method.describe(node, address.agent, address.method)
    return None


def _handle(node: Node, address: TurnAddress, method: _Method | None) -> TurnHandle[Any]:
    names = address.agent, address.method, address.id
    if method is None:
        return named_handle(node, *names, Empty, owner=address.owner)
    behavior = method.behavior
    request_type = full_name(behavior.request)
    return named_handle(
        node, *names, behavior.reply, owner=address.owner, request_type=request_type, is_streamed=behavior.parts
    )


def _as_json(reply: Message, method: _Method | None) -> object:
    """The fields are numbered if the agent cannot supply the type."""
    payload = reply.SerializeToString()
    return {"fields": fields_of(payload)} if method is None else method.known.read(full_name(reply), payload)


def _print(arguments: Namespace, value: Any) -> None:
    if arguments.json:
        output.record(value)
    else:
        output.line(output.compact(value))


def confirm(arguments: Namespace, turn: str, outcome: str) -> None:
    """Print what a subcommand has done with a turn."""
    if arguments.json:
        output.record({"id": turn, "outcome": outcome})
    else:
        output.line(printable(f"{turn} {outcome}"))


HANDLE_SUBCOMMANDS = {
    "submit": Subcommand("start a turn, and print its id", _configure_submit, blocking(_submit)),
    "signal": Subcommand("send a signal to a turn", _configure_signal, blocking(_signal)),
    "state": Subcommand("print a turn's status and its chunks so far", _configure_state, blocking(_state)),
    "result": Subcommand("wait for a turn's reply, and print it", _configure_result, blocking(_result)),
}
