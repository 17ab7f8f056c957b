"""Show the handlers and timers that an agent is running, their ages, and the line at which each one waits.

Each copy of the agent lists up to 100 handlers, starting with the stuck and the oldest ones. A stack names files, lines
and functions, and contains no variable values. With identities, only operators receive stacks.

A node whose event loop is blocked cannot answer. Its log has the stack of the blocking code.
"""

from __future__ import annotations

import time
from argparse import ArgumentParser, Namespace
from dataclasses import asdict
from textwrap import indent

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._discovery import HandlerListing, read_handlers
from agentbus._inspection._reported_problems import own_frame
from agentbus._support._subjects import check_name
from agentbus.errors import NoResponders
from agentbus.runtime._discovery_protocol import HANDLERS

from .._broker_connection import linked
from .._common_options import add_link, seconds
from .._output import line, note, record
from ._ps import duration

TIMEOUT_S = 2.0


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("agent", metavar="AGENT", help="the agent's name")
    parser.add_argument("--stacks", action="store_true", help="show whole stacks, also of handlers that are not stuck")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for the agent to reply (default: {TIMEOUT_S:g} s)",
    )
    add_link(parser)


def execute(arguments: Namespace) -> int:
    copies = run_async(_ask(arguments))
    if not copies:
        raise NoResponders(
            f"no agent {arguments.agent!r} answered in realm {arguments.realm!r} within {arguments.timeout:g} s. "
            "Check its name with agentbus ps. If its event loop is blocked, its log has the stack."
        )
    for copy in copies:
        _show(copy, arguments)
    if any(copy.listed and not copy.stacks for copy in copies):
        note("Stacks are not shown. They need an operator's identity, and a clock that agrees with the node's clock.")
    return 0


async def _ask(arguments: Namespace) -> list[HandlerListing]:
    subject, identity = f"$SRV.STATS.{check_name(arguments.agent, 'agent')}", arguments.identity
    async with linked(arguments.url, arguments.realm, identity) as link:
        query = HANDLERS
        if identity is not None:
            signer = {"source": identity.node, "epoch": time.time_ns(), "durable": False}
            query += identity.guard.seal(HANDLERS, subject=subject, reply=link.next_inbox, **signer)
        return read_handlers(
            await link.collect(subject, query, timeout_s=arguments.timeout, required=True), arguments.realm
        )


def _show(copy: HandlerListing, arguments: Namespace) -> None:
    place = f"{arguments.agent} on node {copy.node}"
    if not arguments.json:
        line(f"{place}: {copy.running or 'no'} running handler{'s' * (copy.running != 1)}")
    for each in copy.listed:
        stack = each.stack.splitlines()
        if arguments.json:
            fields = asdict(each) | {"limit_s": each.limit_s or None, "stack": stack}
            record({"agent": arguments.agent, "node": copy.node, **fields})
            continue
        line(f"  {each.behavior} ({each.kind}) for {duration(each.age_s)}{', stuck' * each.stuck}")
        if stack:
            shown = stack if arguments.stacks or each.stuck else [own_frame(stack)]
            line(indent("\n".join(shown), "    "))
    if copy.running > len(copy.listed):
        note(f"{place} has {copy.running - len(copy.listed):,} more, which are not shown.")
