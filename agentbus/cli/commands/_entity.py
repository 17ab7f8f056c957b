"""Inspect the entities of a realm, delete or unblock one of their keys, or remove a recorded type.

See docs/guides/operating-entities.md. 'show' prints the last committed state as JSON, and needs no --import.

A checkpointed agent or a singleton entity has one key, so omit KEY. 'rm' does not apply to a checkpointed agent.

'rm', 'skip' and 'rm-type' send requests to a running copy. A later event creates a deleted key again.
'skip' applies to an event or reminder that has failed, or whose handler has run for 5 s. It cancels that handler.
'rm-type' refuses while a copy handles the type. If events of the type are waiting, it needs --keep or --discard.
It refuses --keep if another method still receives the same events. It also refuses --keep if the removed method had a
key function, and some keys are further ahead in the log than others.

'ls' shows each recorded type as TYPE or TYPE:TOPIC, and a second method for the same events as TYPE#2. The entries
state:N and keys:N cannot be removed. They keep your earlier releases from holding partitions after a change of
state_version or key=.

With identities, use an operator's identity. With sites, connect to the entity's home site. Put '--' before a key that
starts with a dash.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any

from agentbus._inspection._broker_observer import TIMEOUT_S
from agentbus._inspection._cluster_state import list_streams
from agentbus._inspection._entities import Entities
from agentbus._inspection._entity_home import find_home
from agentbus._inspection._operations import ask_entity, open_keys, skip_work
from agentbus._readers._homes import Home, HomeSearch
from agentbus._support._subjects import check_name
from agentbus._text._terminal_escaping import listed_name
from agentbus.entities._codec import (
    AgentSnapshot,
    DeleteEntityKey,
    EntityKeyDeleted,
    EntityTypes,
    RemoveEntityType,
    reminder_message,
)
from agentbus.entities._entry_reader import EntryReader
from agentbus.entities._model import (
    ABSENT,
    DAMAGED,
    ONE_KEY,
    TYPES_KEY,
    KeyEntry,
    Reminder,
    checked_key,
    key_of,
    partition_of,
)
from agentbus.entities._releases._conversion import damaged
from agentbus.errors import Refused, SchemaMismatch, Unauthorized
from agentbus.messaging._encoding._serialization import full_name
from agentbus.runtime._node import Node
from agentbus.storage import Bucket
from agentbus.storage._declarations import decode_history
from agentbus.transports._current_reads import read_current
from agentbus.transports._interface import StoredMessage
from agentbus.transports.nats._api_calls import allow_for_election

from .._broker_connection import a_node, linked
from .._common_options import Subcommand, add_link, add_subcommands, blocking, seconds
from .._error_output import UsageError
from .._output import compact, line, record, table
from .._types._message_decoding import fields_of
from .._types._message_type_registry import KnownTypes

COLUMNS = ("NAME", "HOLDERS", "UNHELD", "TYPES")


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, SUBCOMMANDS)


def execute(arguments: Namespace) -> int:
    return SUBCOMMANDS[arguments.act].execute(arguments)


def _add_entity(parser: ArgumentParser) -> None:
    parser.add_argument("entity", metavar="ENTITY", help="the agent name of the entity or the checkpointed agent")
    add_link(parser)


def _add_listing(parser: ArgumentParser) -> None:
    _add_entity(parser)
    text = "list only the keys whose event or reminder was waiting, running or failing within the last 10 s"
    parser.add_argument("--unfinished", action="store_true", help=text)


def _add_key(parser: ArgumentParser) -> None:
    _add_entity(parser)
    parser.add_argument("key", metavar="KEY", nargs="?", help="the key, unless the agent has only one")


def _add_deletion(parser: ArgumentParser) -> None:
    _add_key(parser)
    text = f"how long to wait for the key's earlier events and for the reply (default: {TIMEOUT_S:g} s)"
    parser.add_argument("--timeout", type=seconds, default=TIMEOUT_S, metavar="TIME", help=text)


def _add_type(parser: ArgumentParser) -> None:
    _add_entity(parser)
    parser.add_argument("type", metavar="TYPE", help="a recorded type, as shown by 'ls'")
    events = parser.add_mutually_exclusive_group()
    text = "turn the type's waiting and later events into dead letters, until a release handles them again"
    events.add_argument("--keep", action="store_true", help=text)
    events.add_argument("--discard", action="store_true", help="skip the type's events, even those that are waiting")


@asynccontextmanager
async def _opened(arguments: Namespace) -> AsyncGenerator[tuple[Node, Home]]:
    """Yield a node, and the place of the agent's records."""
    entity = check_name(arguments.entity, "entity")
    async with a_node(arguments) as node:
        yield node, await find_home(node, entity)


def _given_key(arguments: Namespace) -> str | None:
    try:
        return None if arguments.key is None else checked_key(arguments.key)
    except UnicodeError:
        raise UsageError("the key is not valid UTF-8. `agentbus entity keys` lists the keys.") from None
    except SchemaMismatch as error:
        raise UsageError(str(error)) from None


@asynccontextmanager
async def _opened_key(arguments: Namespace) -> AsyncGenerator[tuple[Node, Home, str]]:
    """Like `_opened`, and also yield the key that the command applies to."""
    key = _given_key(arguments)
    async with _opened(arguments) as (node, home):
        if home.has_one_key and key not in (None, ONE_KEY):
            raise UsageError(f"the agent {home.name!r} has only one key. Omit KEY.")
        if not home.has_one_key and key is None:
            raise UsageError(f"the entity {home.name!r} needs a KEY. `agentbus entity keys` lists the keys.")
        yield node, home, key or ONE_KEY


def _no_such_key(home: Home, key: str) -> Refused:
    if home.has_one_key:
        return Refused(f"the agent {home.name!r} has no stored state.")
    return Refused(f"the entity {home.name!r} has no key {key!r}. `agentbus entity keys` lists the keys.")


async def _list(arguments: Namespace) -> None:
    async with linked(arguments.url, arguments.realm, arguments.identity, stored_data=True) as link:
        allow_for_election(link)
        try:
            streams = [each["config"]["name"] for each in await list_streams(link, arguments.realm, TIMEOUT_S)]
        except Unauthorized:
            raise Unauthorized("this identity may not list the entities. Use an operator's identity.") from None
        agents = await HomeSearch(link.transport, arguments.realm).read(streams)
        entities = await Entities(link, TIMEOUT_S).read(agents.homes)
    rows: list[tuple[str, ...]] = []
    for each in entities:
        if arguments.json:
            record({"name": each.name, "holders": each.holders, "unheld": each.unheld, "types": each.types})
        holders = ",".join(f"{node}={count}" for node, count in each.holders.items())
        rows.append((each.name, holders, str(each.unheld), ",".join(each.types)))
    if not arguments.json:
        table(COLUMNS, rows, ("UNHELD",))


async def _read(node: Node, home: Home, names: Sequence[str]) -> Sequence[StoredMessage | None]:
    return (await read_current(node.transport, home.stream, [home.subject(each) for each in names])).messages


async def _value(node: Node, home: Home, name: str) -> bytes:
    (stored,) = await _read(node, home, [name])
    return stored.body if stored else b""


async def _unfinished(node: Node, home: Home, partition: int) -> dict[str, dict[str, int]]:
    """Return the unfinished work of each key of a partition. The sequence number of a reminder is 0."""
    return {
        each.key: {"sequence": each.attempted if each.attempts else each.first, "attempts": each.attempts}
        for each in await open_keys(node, home, [partition])
    }


async def _keys(arguments: Namespace) -> None:
    async with _opened(arguments) as (node, home):  # The states of only one partition are in memory at a time.
        bucket = await Bucket.open(node.transport, home.bucket, realm=home.realm, site=node.site)
        keys: list[str] = []
        for partition in home.partitions:
            if arguments.unfinished:
                keys += await _unfinished(node, home, partition)
            else:
                keys += map(key_of, await bucket.keys(home.key(f"key.{partition}.*")))
    for key in sorted(keys):
        if arguments.json:
            record({"key": key})
        else:
            line(listed_name(key))


async def _show(arguments: Namespace) -> None:
    async with _opened_key(arguments) as (node, home, key):
        entry = await EntryReader(partial(_read, node, home)).read(key)
        types = EntityTypes.FromString(await _value(node, home, TYPES_KEY))
        unfinished = (await _unfinished(node, home, partition_of(key))).get(key)
    if entry is ABSENT and unfinished is None:
        raise _no_such_key(home, key)
    if entry is DAMAGED:
        raise damaged(key)
    shown = {"key": key, **(_snapshot(entry) if _is_checkpointed(types) else _state(types, entry))}
    if unfinished is not None:
        shown["unfinished"] = unfinished
    if arguments.json:
        record(shown)
    else:
        line(compact(shown))


def _is_checkpointed(types: EntityTypes) -> bool:
    return types.state == full_name(AgentSnapshot)


def _snapshot(entry: KeyEntry) -> dict[str, Any]:
    """Describe the result of ``snapshot``, whose format only the agent knows."""
    shown: dict[str, Any] = {"checkpoint_version": entry.version, "bytes": len(entry.state)}
    with suppress(UnicodeError):
        if (text := entry.state.decode()) and "".join(text.split()).isprintable() and text[0].isprintable():
            return shown | {"text": text}
    return shown | {"fields": fields_of(entry.state)}


def _state(types: EntityTypes, entry: KeyEntry) -> dict[str, Any]:
    known = KnownTypes()
    if types.files:
        known.add_set(types.files, f"the description of {types.state}")
    reminders = [_reminder(known, each) for each in entry.reminders if not each.dead and not each.cancelled]
    shown = {**_decoded(known, "state", types.state, entry.state), "reminders": reminders}
    version = entry.version or types.first_version
    if entry.state and any(version < last.version for last in decode_history(types.history)[-1:]):
        shown.pop("state", None)  # The recorded type describes only converted states.
        shown |= {"fields": fields_of(entry.state), "state_version": version}
    if dead := [each.name for each in entry.reminders if each.dead]:
        shown["dead_reminders"] = dead
    return shown


def _reminder(known: KnownTypes, reminder: Reminder) -> dict[str, Any]:
    due: str | float = reminder.due_s
    with suppress(OverflowError, ValueError, OSError):  # The time is after the year 9999.
        due = datetime.fromtimestamp(reminder.due_s, UTC).isoformat()
    shown: dict[str, Any] = {"name": reminder.name, "due": due}
    if reminder.series is not None:
        _, every_s, cron, timezone = reminder.series.schedule
        shown |= {"cron": cron, "timezone": timezone} if cron else {"every_s": every_s}
    return shown | _decoded(known, "message", *reminder_message(reminder))


def _decoded(known: KnownTypes, label: str, kind: str, payload: bytes) -> dict[str, Any]:
    """Convert a message to JSON. If the recorded type does not fit, the fields are also listed by number."""
    shown: dict[str, Any] = {"type": kind}
    if known.get(kind) is not None:
        with suppress(SchemaMismatch):
            shown[label] = known.read(kind, payload)
    if label not in shown or known.lacks(kind, payload):
        shown["fields"] = fields_of(payload)
    return shown


async def _delete(arguments: Namespace) -> None:
    async with _opened_key(arguments) as (node, home, key):
        if _is_checkpointed(EntityTypes.FromString(await _value(node, home, TYPES_KEY))):
            raise Refused(
                f"{home.name!r} is a checkpointed agent, whose running copy would save its state again. Stop the "
                f"agent, and call Checkpoints.forget({home.name!r})."
            )
        request = DeleteEntityKey(key=key)
        if not (await ask_entity(node, home.name, request, EntityKeyDeleted, arguments.timeout)).existed:
            raise _no_such_key(home, key)
    if arguments.json:
        record({"entity": arguments.entity, "deleted": key})
    else:
        line(f"Deleted {listed_name(key)}.")


async def _skip(arguments: Namespace) -> None:
    async with _opened_key(arguments) as (node, home, key):
        skipped = await skip_work(node, home.name, key)
    if arguments.json:
        record({"entity": arguments.entity, "key": key, "sequence": skipped.sequence, "reminder": skipped.reminder})
    else:
        what = f"Event {skipped.sequence}" if skipped.sequence else f"Reminder {listed_name(skipped.reminder)}"
        owner = listed_name(home.name if home.has_one_key else key)
        line(f"{what} of {owner} is a dead letter. `agentbus dead ls` lists it.")


async def _remove_type(arguments: Namespace) -> None:
    request = RemoveEntityType(type=arguments.type, keep=arguments.keep, discard=arguments.discard)
    async with _opened(arguments) as (node, home):
        left = await ask_entity(node, home.name, request, EntityTypes, TIMEOUT_S)
    if arguments.json:
        record({"entity": arguments.entity, "removed": arguments.type, "types": list(left.types)})
    else:
        line(f"Removed {arguments.type}.{' Its events become dead letters.' * arguments.keep}")


SUBCOMMANDS = {
    "ls": Subcommand(
        summary="list the entities with their holders and types", configure=add_link, execute=blocking(_list)
    ),
    "keys": Subcommand(summary="list the keys of an entity", configure=_add_listing, execute=blocking(_keys)),
    "show": Subcommand(summary="print a key's state and reminders", configure=_add_key, execute=blocking(_show)),
    "rm": Subcommand(summary="delete a key's state and reminders", configure=_add_deletion, execute=blocking(_delete)),
    "skip": Subcommand(
        summary="turn the event or reminder that blocks a key into a dead letter",
        configure=_add_key,
        execute=blocking(_skip),
    ),
    "rm-type": Subcommand(summary="remove a recorded type", configure=_add_type, execute=blocking(_remove_type)),
}
