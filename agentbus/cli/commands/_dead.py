"""List, retry and delete dead letters. A dead letter is a durable event that its handler failed to process.

'ls' lists the dead letters, oldest first, with the reason for each failure.

'retry' delivers each event again, but only to the durable subscription in which it failed. Fix the handler first. If
the event's key has been cut or revoked, or the event has reached the log over 30 days after it was signed, the letter
is kept unless you pass --accept. Durable events that the handler
has already published are skipped. If the receipt for one of the handler's messages may have expired, the letter is kept
unless you pass --force. That message can then take effect twice. Receipts last for a day by default. --force is also
needed if an earlier version of agentbus has stored the letter, and its handler has sent requests without an id.

agentbus stops work whose retry differs from an earlier attempt, or that may have undone its own calls. The letter's
reason shows the calls. Such work stops again unless its code has changed, or you decide how it continues. With
--recorded, the recorded calls replace the calls that differ. With --as-new, the calls that differ take effect in
addition to the recorded ones, and undone work starts again with a new idempotency key. Both options also apply to the
handler's requests and jobs if their work has stopped.

'drop' deletes dead letters permanently.

--durable NAME selects the letters of one durable name. The command fails if that name has no letters. If a letter's
DURABLE column is empty, the letter does not record where it failed, so 'retry --all' skips it. Retry such a letter by
its number, and pass --durable with the durable name of a handler that subscribes to its event.

With identities, you need the operator role.

'show' prints a dead letter's traceback and message. It shows fields by number if they do not fit the current type, or
if neither a running agent nor --import supplies the type.
"""

from __future__ import annotations

from argparse import Action, ArgumentParser, Namespace
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.unknown_fields import UnknownFieldSet

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._dead_letters import all_letters
from agentbus.declared._type_description_replies import DescribeTypes, TypeDescriptions
from agentbus.errors import AgentBusError, ConfigurationError, Refused
from agentbus.messaging._durable._dead_letters import DeadLetter, check_durable_name, durable_of
from agentbus.messaging._encoding._inbound_message import is_json
from agentbus.runtime._node import Node

from .. import _output as output
from .._broker_connection import a_node
from .._common_options import add_link, add_types, count
from .._error_output import UsageError, printable
from .._types._endpoint_lookup import link_of
from .._types._message_decoding import DecodedMessage, fields_of, open_body, type_in
from .._types._message_type_registry import KnownTypes, load_types
from .._types._remote_type_resolver import ANSWER_S, described_by, search_type

COLUMNS = ("N", "TIME", "DURABLE", "TYPE", "BEHAVIOR", "ATTEMPTS", "REASON")


class _OneName(Action):
    """Stores a name. An empty name, as from an unset shell variable, would select the letters of every handler."""

    def __call__(
        self, parser: ArgumentParser, namespace: Namespace, values: object, option_string: str | None = None
    ) -> None:
        if not values:
            parser.error(f"{option_string} is empty. Pass a durable name")
        if getattr(namespace, self.dest):
            parser.error(f"{option_string} was given twice. Run the command once for each durable name")
        setattr(namespace, self.dest, values)


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("what", choices=["ls", "show", "retry", "drop"], help="the subcommand")
    parser.add_argument(
        "numbers", nargs="*", type=count, metavar="N", help="the numbers of the dead letters, as shown by ls"
    )
    parser.add_argument("--all", action="store_true", help="with retry or drop: select all current dead letters")
    parser.add_argument(
        "--durable",
        action=_OneName,
        default="",
        metavar="NAME",
        help="select only the letters of this durable name",
    )
    parser.add_argument(
        "--accept",
        action="store_true",
        help="with retry: deliver events whose key has been cut or revoked, or that were stored too late. They could "
        "be forged or replayed, so inspect them first",
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="with retry: deliver events even if the receipts of their handlers' messages may have expired. Those "
        "messages can take effect twice",
    )
    decision = parser.add_mutually_exclusive_group()
    decision.add_argument(
        "--recorded", action="store_true", help="with retry: continue stopped work with its recorded calls"
    )
    decision.add_argument(
        "--as-new", action="store_true", help="with retry: treat the differing or undone calls of stopped work as new"
    )
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:

    what, numbers = arguments.what, arguments.numbers
    if what == "ls" and numbers:
        raise UsageError(f"ls takes no numbers: agentbus dead show {numbers[0]}")
    if what == "show" and len(numbers) != 1:
        raise UsageError(
            "show needs the number of one dead letter: agentbus dead show N. agentbus dead ls lists the numbers"
        )
    if what in ("retry", "drop") and bool(numbers) == arguments.all:
        raise UsageError(
            f"{what} needs the dead letters to act on: agentbus dead {what} N..., or agentbus dead {what} --all"
        )
    if arguments.all and what not in ("retry", "drop"):
        raise UsageError("--all goes with retry and drop")
    if arguments.accept and what != "retry":
        raise UsageError("--accept goes with retry: agentbus dead retry N --accept")
    for option in ("force", "recorded", "as-new"):
        if getattr(arguments, option.replace("-", "_")) and what != "retry":
            raise UsageError(f"--{option} applies only to retry. Run `agentbus dead retry N --{option}`.")
    run_async({"ls": ls, "show": show, "retry": retry, "drop": drop}[what](arguments))
    return 0


async def ls(arguments: Namespace) -> None:
    """Print one line for each dead letter."""
    async with a_node(arguments) as node:
        rows: list[list[str]] = []
        async for letter in _letters_of(node, arguments.durable):
            if arguments.json:
                output.record(_as_json(letter))
                continue
            durable = durable_of(letter)
            at = f"{datetime.fromtimestamp(letter.time_s, UTC).astimezone():%Y-%m-%d %H:%M:%S}"
            kind = type_in(letter.subject)
            rows.append(
                [str(letter.number), at, durable, kind, letter.behavior, str(letter.attempts), printable(letter.reason)]
            )
    if not arguments.json:
        output.table(COLUMNS, rows, ("N", "ATTEMPTS"))


async def show(arguments: Namespace) -> None:
    """Print one dead letter and its message."""
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_well_known()
    async with a_node(arguments) as node:
        letter = await node.dead_letters.show(arguments.numbers[0])
        check_durable_name(letter, arguments.durable)
        kind = type_in(letter.subject)
        if kind and known.get(kind) is None:
            await _learn_type(node, arguments, kind, known)
    known.add_own()
    verify = None
    if arguments.identity is not None:
        from .._signature_verification import CapturedFrameVerifier

        verify = partial(CapturedFrameVerifier(arguments.identity).look, at_s=letter.time_s)
    messages = [
        _described(each, known) for each in open_body(letter.subject, letter.body, "", letter.headers, known, verify)
    ]
    fields = {**_as_json(letter), "messages": messages}
    if arguments.json:
        output.record({**fields, "traceback": letter.traceback})
        return
    for name, value in fields.items():
        if name != "messages" and value not in ("", {}):
            output.line(f"{name:<9} {printable(str(value))}")
    for line in letter.traceback.splitlines():
        output.line(printable(line))
    for message in messages:
        output.line(output.compact(message.get("message", message)))
        if "unknown_fields" in message:
            output.line(f"fields that do not fit the type: {output.compact(message['unknown_fields'])}")
    if known.get(kind) is None and any("note" in message for message in messages):
        output.note(f"No running agent knows the type {kind}. To see field names, give --import MODULE.")


async def _learn_type(node: Node, arguments: Namespace, kind: str, known: KnownTypes) -> None:
    """Add the type to `known` if a running agent can describe it. The letter is shown in any case."""
    link = link_of(node, arguments)

    async def ask(agent: str) -> FileDescriptorSet:
        if arguments.identity is None:
            return await described_by(link, arguments.realm, agent, [kind])
        return (await node.request(DescribeTypes(types=[kind]), TypeDescriptions, to=agent, timeout_s=ANSWER_S)).files

    with suppress(AgentBusError):
        if found := await search_type(link, arguments.realm, kind, ask):
            known.add_set(found, f"the description of {kind}")


def _described(seen: DecodedMessage, known: KnownTypes) -> dict[str, Any]:
    """Return the message for JSON output. Fields that the current type lacks are added by number."""
    described = seen.as_json()
    kind = known.get(seen.type)
    if kind is not None and not seen.note and not is_json(seen.headers):
        numbers = {field.field_number for field in UnknownFieldSet(kind.FromString(seen.body))}
        if unknown := [field for field in fields_of(seen.body) or () if field[0] in numbers]:
            described["unknown_fields"] = unknown
    return described


async def retry(arguments: Namespace) -> None:
    """Deliver the selected dead letters again. A refused letter does not hold back the others."""
    refusals: list[Refused] = []
    async with a_node(arguments) as node:
        for number in await _numbers(node, arguments):
            try:
                await node.dead_letters.retry(
                    number,
                    durable=arguments.durable,
                    accept=arguments.accept,
                    force=arguments.force,
                    recorded=arguments.recorded,
                    as_new=arguments.as_new,
                )
            except Refused as error:
                refusals.append(error)
            else:
                _done(arguments, number, "given back")
    for refusal in refusals[:-1]:
        output.note(printable(str(refusal)))
    if refusals:
        raise refusals[-1]


async def drop(arguments: Namespace) -> None:
    """Delete the selected dead letters."""
    async with a_node(arguments) as node:
        for number in await _numbers(node, arguments):
            await node.dead_letters.drop(number)
            _done(arguments, number, "dropped")


async def _numbers(node: Node, arguments: Namespace) -> list[int]:
    """Return the letters to retry or drop. A wrong durable name is reported before any letter is changed."""
    if arguments.all:
        letters = _letters_of(node, arguments.durable, needs_name=arguments.what == "retry")
        return [letter.number async for letter in letters]
    if arguments.durable:
        for number in arguments.numbers:
            check_durable_name(await node.dead_letters.show(number), arguments.durable)
    return arguments.numbers


async def _letters_of(node: Node, durable: str, *, needs_name: bool = False) -> AsyncIterator[DeadLetter]:
    """Yield the letters of one durable name, or of all names if `durable` is empty.

    Letters without a name are skipped with a note if `durable` or `needs_name` is set.
    """
    names: set[str] = set()
    async for letter in all_letters(node):
        if letter.consumer:
            names.add(durable_of(letter))
            if durable in ("", durable_of(letter)):
                yield letter
        elif durable or needs_name:
            command = node.subjects.command(f"dead retry {letter.number} --durable NAME")
            output.note(
                f"Dead letter {letter.number} was skipped, because it does not record its durable name. "
                f"To retry it, run `{command}`."
            )
        else:
            yield letter
    if durable and durable not in names:
        known = f"Choose one of these names: {', '.join(sorted(names))}." if names else "No letter has a durable name."
        raise ConfigurationError(f"no dead letter belongs to the durable name {durable!r}. {known}")


def _done(arguments: Namespace, number: int, outcome: str) -> None:
    if arguments.json:
        output.record({"number": number, "outcome": outcome})
    else:
        output.line(f"{number} {outcome}")


def _as_json(letter: DeadLetter) -> dict[str, Any]:
    return {
        "number": letter.number,
        "time": datetime.fromtimestamp(letter.time_s, UTC).isoformat(),
        "durable": durable_of(letter),
        "behavior": letter.behavior,
        "attempts": letter.attempts,
        "reason": letter.reason,
        "raised_at": letter.raised_at,
        "subject": letter.subject,
        "sequence": letter.sequence,
        "headers": dict(letter.headers),
    }
