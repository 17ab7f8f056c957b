"""List the nodes of a realm with their agents and their state: alive, suspect, failed or left.

Nodes can briefly disagree, so the table shows the view of one node that runs a `Membership` agent.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from datetime import UTC, datetime
from typing import Any

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._queries import CommandConnection
from agentbus._support._subjects import Subjects
from agentbus.errors import DeadlineExceeded, NoResponders
from agentbus.membership._codec import MembersRequest, read_members
from agentbus.membership._model import Word
from agentbus.messaging._encoding._serialization import EPOCH_CHANCE_BITS, full_name

from .._broker_connection import linked
from .._common_options import add_link, seconds
from .._output import LiveTable

TIMEOUT_S = 2.0
WATCH_S = 1.0
"""Seconds between two refreshes."""
COLUMNS = ("NODE", "STATE", "SINCE", "INCARNATION", "AGENTS", "ACCUSED BY")
NUMBERS = ("INCARNATION",)


def configure(parser: ArgumentParser) -> None:
    add_link(parser)
    parser.add_argument("--seen-by", metavar="NODE", help="the node to ask (default: any)")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for a reply (default: {TIMEOUT_S:g} s)",
    )
    parser.add_argument("--watch", action="store_true", help="refresh the table until Ctrl-C")


def execute(arguments: Namespace) -> int:

    run_async(show(arguments))
    return 0


async def show(arguments: Namespace) -> None:
    """Show the membership table once, or repeatedly with ``--watch``."""
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        words = await _ask(link, arguments)
        columns = (*COLUMNS, "SITE") if any(word.site for word in words) else COLUMNS
        with LiveTable(columns, NUMBERS, live=arguments.watch) as screen:
            while True:
                if arguments.json:
                    screen.records(map(_as_json, words))
                else:
                    screen.rows([_row(word)[: len(columns)] for word in words])
                if not arguments.watch:
                    return
                await asyncio.sleep(WATCH_S)
                words = await _ask(link, arguments)


async def _ask(link: CommandConnection, arguments: Namespace) -> tuple[Word, ...]:
    """Return one node's view of the members. Raises `NoResponders` or `DeadlineExceeded`."""
    subjects, name = Subjects(arguments.realm), full_name(MembersRequest)
    if arguments.seen_by is None:
        body, _ = await link.ask(subjects.any(name), b"", None, timeout_s=arguments.timeout)
        return _read(body)[1]
    answers = [_read(body) for body in await link.collect(subjects.all(name), timeout_s=arguments.timeout)]
    for node, words in answers:
        if node == arguments.seen_by:
            return words
    if not answers:
        raise NoResponders(f"no node of realm {arguments.realm!r} runs Membership: add it to the agents of each node")
    known = ", ".join(sorted(node for node, _ in answers))
    raise NoResponders(f"no node {arguments.seen_by!r} has answered. Choose one of {known}")


def _read(body: bytes) -> tuple[str, tuple[Word, ...]]:
    try:
        return read_members(body)
    except ValueError as error:
        raise DeadlineExceeded(f"the answer is {error}: is another program on this subject?") from None


def _began(epoch: int) -> datetime:
    return datetime.fromtimestamp((epoch >> EPOCH_CHANCE_BITS) / 1000, UTC)


def _row(word: Word) -> list[str]:
    return [
        word.node,
        word.state.name.lower(),
        _began(word.epoch).strftime("%Y-%m-%dT%H:%M:%SZ"),
        str(word.incarnation),
        ",".join(agent.name for agent in word.agents),
        ",".join(word.by),
        word.site,
    ]


def _as_json(word: Word) -> dict[str, Any]:
    return {
        "node": word.node,
        "state": word.state.name.lower(),
        "epoch": word.epoch,
        "since": _began(word.epoch).isoformat(),
        "incarnation": word.incarnation,
        "agents": [agent.name for agent in word.agents],
        "accused_by": list(word.by),
        **({"site": word.site} if word.site else {}),
    }
