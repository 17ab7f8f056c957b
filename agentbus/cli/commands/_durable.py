"""List and delete durable names, such as "billing" in @on(Order, durable="billing"). Each name is a position in the
stream of durable events. The broker stores it even while no subscriber runs.

'ls' shows each name with the number of unhandled events, the age of the oldest one, and the agents that subscribe.

'rm' asks for confirmation, and deletes an unused name. The events stay in the stream for other names. A later
subscriber with that name receives all stored events again. If agents still use the name for some types, 'rm' deletes
only the position of a type that has a backlog and no subscriber.

A name that starts with "turns-" holds the unfinished turns of a durable method. Deleting it can lose those turns
halfway, so first let them end, or use 'agentbus turn cancel'. 'rm' also deletes the method's submitted requests.

With identities, you need the operator role.

'rm' cannot delete a position that has a subscriber. Entities and checkpointed agents store their positions with
their state, so they are listed by 'agentbus entity ls' instead.
"""

from __future__ import annotations

import sys
from argparse import ArgumentParser, Namespace
from dataclasses import replace
from time import time

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._broker_observer import TIMEOUT_S, BrokerObserver
from agentbus._inspection._broker_problems import subscribers
from agentbus._inspection._discovery import Census, read_services
from agentbus._inspection._durable_names import DurableStatus
from agentbus._inspection._queries import CommandConnection
from agentbus.errors import Refused, StorageFailed, Unauthorized, meant
from agentbus.messaging._durable._retention import is_turn_queue
from agentbus.transports.nats._api_calls import allow_for_election, call_jetstream
from agentbus.transports.nats._pull_consumer import EXPIRES_S

from .._broker_connection import linked
from .._common_options import add_link, again
from .._error_output import UsageError
from .._output import line, note, record, table
from ._ps import duration

COLUMNS = ("NAME", "WAITING", "OLDEST", "SUBSCRIBERS", "TYPES")
DISCOVERY_S = 1.0


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("what", choices=["ls", "rm"], help="the subcommand")
    parser.add_argument("name", nargs="?", metavar="NAME", help="with rm: the durable name")
    parser.add_argument("--yes", action="store_true", help="with rm: delete without asking")
    add_link(parser)


def execute(arguments: Namespace) -> int:
    if arguments.what == "ls":
        if arguments.name or arguments.yes:
            raise UsageError("ls takes no name and no --yes")
        run_async(_list(arguments))
        return 0
    if not arguments.name:
        raise UsageError("rm needs a name. agentbus durable ls lists the names")
    if not arguments.yes and not _confirmed(run_async(_remove(arguments, dry_run=True))):
        raise Refused(f"{arguments.name} was not deleted. Answer y, or add --yes")
    removed = run_async(_remove(arguments, dry_run=False))
    if arguments.json:
        record({"name": removed.name, "waiting": removed.waiting, "outcome": "deleted"})
    else:
        line(f"Deleted {removed.name}, which had {_backlog(removed)}.")
    return 0


def _confirmed(durable: DurableStatus) -> bool:
    note(f"{durable.name} has {_backlog(durable)}. Delete it? [y/N]")
    return sys.stdin is not None and sys.stdin.readline().strip().lower() in ("y", "yes")


def _backlog(durable: DurableStatus) -> str:
    plural = "s" * (durable.waiting != 1)
    if durable.waiting and is_turn_queue(durable.name):
        return (
            f"{durable.waiting:,} unfinished turn{plural}. Without this name, a turn can be lost halfway, and nothing "
            "undoes its steps"
        )
    return f"{durable.waiting:,} unhandled event{plural}"


async def _read(
    link: CommandConnection, realm: str, *, needs_subscribers: bool = True
) -> list[tuple[DurableStatus, list[str]]]:
    """Return each durable name, and its subscribers as ``AGENT@NODE``."""
    allow_for_election(link)
    broker = BrokerObserver(link, realm, None)
    await broker.read(("Servers", "Durable names"))
    if error := broker.unreadable.get("Durable names"):
        raise (Unauthorized if broker.denied else StorageFailed)(f"the durable names could not be read: {error}")
    replies: list[bytes] = []
    try:
        if broker.durables:
            replies = await link.collect("$SRV.STATS", timeout_s=DISCOVERY_S, census=Census(), required=True)
    except Unauthorized as denial:
        if needs_subscribers:
            raise
        note(f"Warning: the subscribers are not listed. {denial}")
    found = subscribers((each for each in read_services((), replies) if each.realm == realm), broker.site)
    return [(each, [f"{one.name}@{one.node}" for one in found.get(each.name, ())]) for each in broker.durables]


async def _list(arguments: Namespace) -> None:
    async with linked(arguments.url, arguments.realm, arguments.identity, stored_data=True) as link:
        durables = await _read(link, arguments.realm, needs_subscribers=False)
    rows: list[list[str]] = []
    for each, agents in durables:
        age_s = None if each.oldest_s is None else round(max(0.0, time() - each.oldest_s), 3)
        if arguments.json:
            facts = {"name": each.name, "waiting": each.waiting, "oldest_s": age_s, "subscribers": agents}
            record(facts | {"types": each.types, "at_risk": bool(each.at_risk)})
        else:
            shown = ",".join(agents[:3]) + f",+{len(agents) - 3}" * (len(agents) > 3)
            shown = shown or ("unknown" if each.pulling else "none")
            rows.append([each.name, str(each.waiting), duration(age_s), shown, ",".join(each.types)])
    if not durables:
        note(f"The realm {arguments.realm} has no durable names.")
    elif rows:
        table(COLUMNS, rows, ("WAITING", "OLDEST"))


async def _remove(arguments: Namespace, *, dry_run: bool) -> DurableStatus:
    name = arguments.name
    async with linked(arguments.url, arguments.realm, arguments.identity, stored_data=True) as link:
        found = {each.name: (each, agents) for each, agents in await _read(link, arguments.realm)}
        if name not in found:
            listing = again(arguments, "durable", "ls")
            raise UsageError(f"there is no durable name {name!r}{meant(name, found) or '.'} See: {listing}")
        durable, agents = found[name]
        if (agents or durable.pulling) and (abandoned := durable.abandoned_types(time())):
            kind, part = min(abandoned.items())
            durable = replace(part, name=f"{name} for {kind}")
        elif agents or durable.pulling:
            # With identities, a server can keep the last pull request of a stopped subscriber until it expires.
            raise Refused(
                f"{agents[0] if agents else 'a program'} still subscribes to {name}, and would receive all stored "
                f"events again. Stop the subscribers first. If they have just stopped, try again in {EXPIRES_S:g} s"
            )
        for consumer in () if dry_run else durable.consumers:
            await call_jetstream(link, f"CONSUMER.DELETE.agentbus_{arguments.realm}_log.{consumer}", {}, TIMEOUT_S)
        for pattern in () if dry_run else durable.submitted:  # The log would keep them for a future host.
            await link.transport.purge(f"agentbus_{arguments.realm}_log", pattern)
    return durable
