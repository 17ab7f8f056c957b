"""Show the servers, and the size, replicas and lag of each stream of a realm. Add replicas, or enlarge a stream.

LAG is the number of operations by which the slowest running replica is behind the stream's leader. Streams can be
changed while they are in use, and the command never lowers a setting.

With identities, give DIR or an operator's identity. The exit status is 1 if a server or stream is offline, a replica is
behind or damaged, or a stream has fewer replicas than the cluster allows, up to three. A damaged replica has fewer
messages than another replica in the same range. A server with a full disk or a damaged store also causes status 1. The
realm's other problems, such as a nearly full disk or stream, are warnings and do not change the status.

OFFLINE names the servers whose replicas are offline. --replicas also waits for the replicas of the consumers. Each
server needs room for the whole limit of each stream that it holds. Copying continues after an interruption, and you can
rerun the command.

The command needs no NATS system account, so without identities it cannot detect a stopped server that holds no replica.
If the realms prod and prod_eu share an account, a bucket of prod whose name starts with eu_ is listed under prod_eu.
"""

from __future__ import annotations

from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Iterator
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._broker_observer import BrokerObserver
from agentbus._inspection._cluster_state import ClusterState, StreamStatus, incomplete_streams, read_cluster
from agentbus._inspection._problem_collector import current_problems, read_once
from agentbus._inspection._problem_tracking import Problem
from agentbus.errors import StorageFailed, Unauthorized
from agentbus.runtime._storage_check import refuse_unusable_storage
from agentbus.transports.nats._api_calls import allow_for_election

from ..._common_options import add_link, seconds
from ..._operator_connection import cluster_command, operator_link
from ..._output import line, note, record, table
from .._content._progress import sized
from .._realm._change import UNITS
from ._stream_changes import apply_changes, keep_longer, planned_changes, retention_days, until_current

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

TIMEOUT_S = 10.0
"""JetStream waits for several seconds before it lists a stream as unavailable."""
REPORTS_S = 2.0
"""Seconds to wait for the first report. Healthy servers and nodes without agents send none."""
FAILURES = ("server", "unavailable", "replicas", "damaged", "uncompared", "disk", "store")
"""The kinds of problems that cause status 1. Scripts use the status to decide whether they may stop the next server."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("folder", type=Path, nargs="?", metavar="DIR", help="the folder of a realm with identities")
    add_link(parser, realm_help="the realm, if DIR is not given")
    parser.add_argument(
        "--replicas",
        type=int,
        choices=range(1, 6),
        metavar="N",
        help="raise all streams of the realm to N replicas (at most 5), and wait until the replicas are current",
    )
    parser.add_argument(
        "--max-bytes",
        type=_stream_size,
        action="append",
        default=[],
        metavar="STREAM=SIZE",
        help="enlarge a stream, for example log=2GiB. STREAM is the full name, or the part after the realm's name; "
        "repeatable",
    )
    parser.add_argument(
        "--keep-days",
        type=retention_days,
        metavar="N",
        help="keep durable events for N days, in the log and in the outbox",
    )
    parser.add_argument(
        "--wait", type=seconds, default=3600.0, metavar="TIME", help="how long to wait for new replicas (default: 1h)"
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for each reply from the servers (default: {TIMEOUT_S:g} s)",
    )


def _stream_size(text: str) -> tuple[str, int]:
    name, _, size = text.partition("=")
    number = size.rstrip("KMGiB")
    unit = UNITS.get(size[len(number) :])
    if (
        not name
        or unit is None
        or not (number.isdecimal() and number.isascii())
        or not 0 < int(number[:20]) * unit < 1 << 63
    ):
        raise ArgumentTypeError(f"{text!r} is not a stream and a size. Use KiB, MiB or GiB, as in log=2GiB")
    return name, int(number) * unit


def execute(arguments: Namespace) -> int:
    try:
        realm, broker, found = run_async(_change_and_read(arguments))
    except Unauthorized as error:
        if arguments.folder is None and arguments.identity is None:
            raise
        remedy = "Use an operator's identity."
        raise Unauthorized(f"{str(error).rstrip('.')}. {remedy}") from None
    state = broker.cluster
    problems = [state.error] if state.error else []
    problems += [_sentences(each, state, arguments) for each in found if each.kind in FAILURES]
    warnings = [_sentences(each, state, arguments) for each in found if each.kind not in FAILURES]
    unread = broker.blind_spots().items()
    warnings += [f"{parts} could not be checked: {error}" for error, parts in unread if error != state.error]
    if arguments.json:
        servers, streams = [*map(asdict, state.servers)], [*map(asdict, state.streams)]
        record({"realm": realm, "servers": servers, "streams": streams, "problems": problems, "warnings": warnings})
    else:
        rows = [(each.name, "online" if each.online else "offline", each.version, each.host) for each in state.servers]
        table(("SERVER", "STATE", "VERSION", "HOST"), rows)
        line("")
        columns = ("STREAM", "SIZE", "LIMIT", "REPLICAS", "LEADER", "OFFLINE", "LAG")
        table(columns, [*map(_row, state.streams)], numbers=("SIZE", "LIMIT", "REPLICAS", "LAG"))
        for problem in (*broker.damage.notes(), *problems, *(f"warning: {text}" for text in warnings)):
            note(problem)
        if state.streams and not problems:
            note("All servers are online, and all replicas are current.")
    if not state.streams and not state.error:
        note(f"The realm {realm} has no streams on these servers.")
    return 1 if problems else 0


def _open_realm(folder: Path, url: str | None) -> RealmFolder:
    """Accept a folder that is not migrated yet, because an upgrade restarts the servers before ``realm push``."""
    from .._realm._folder_migration import open_any_realm

    return open_any_realm(folder, url)


async def _change_and_read(arguments: Namespace) -> tuple[str, BrokerObserver, list[Problem]]:
    """Return the realm's name, the state of its broker, and its problems."""
    timeout_s = arguments.timeout
    wait_s = arguments.wait if arguments.replicas else 0.0
    async with operator_link(arguments, wait_s, _open_realm) as (
        link,
        realm,
        urls,
    ):
        allow_for_election(link)
        await refuse_unusable_storage(link.transport, realm)
        read_state = partial(read_cluster, link, realm, timeout_s, urls)
        state = await read_state()
        if arguments.replicas or arguments.max_bytes or arguments.keep_days:
            if state.error:
                raise StorageFailed(state.error)
            changes = planned_changes(state, realm, arguments.replicas or 0, dict(arguments.max_bytes))
            await apply_changes(link, changes, timeout_s)
            if arguments.keep_days:
                await keep_longer(link, state, realm, arguments.keep_days, timeout_s)
            if arguments.replicas:
                await until_current(link, state, read_state, timeout_s, arguments.wait)
            state = await read_state()
        broker = BrokerObserver(link, realm, None, timeout_s)
        broker.cluster = state
        parts = ("Durable names", "Sites") if not state.error and all(each.leader for each in state.streams) else ()
        services, reports = await read_once(link, realm, broker, parts, min(timeout_s, REPORTS_S))
        copying = [] if state.offline else await incomplete_streams(link, state, timeout_s)
        copied = [each for each in state.streams if each.name not in copying]
        await broker.damage.compare(replace(state, streams=copied), 3 * timeout_s)
        return realm, broker, current_problems(broker, services, reports, _copying_problems(state, copying))


def _row(stream: StreamStatus) -> tuple[str, ...]:
    if not stream.replicas:
        return stream.name, "", "", "", "", "all", ""
    limit = sized(stream.max_bytes) if stream.max_bytes >= 0 else ""
    replication = (str(stream.replicas), stream.leader, ",".join(stream.offline), str(stream.lag))
    return stream.name, sized(stream.bytes), limit, *replication


def _copying_problems(state: ClusterState, copying: list[str]) -> Iterator[Problem]:
    if copying:
        yield Problem(
            key="uncompared/copying",
            title=f"Some replicas of these streams are not current yet: {', '.join(copying)}",
            count=len(copying),
            own_remedy="Do not stop a server until they are current.",
        )
    for server in sorted({name for each in state.streams if each.name in copying for name in each.silent}):
        yield Problem(
            key=f"server/{server}",
            title=f"Server {server} is up, but some of its replicas do not answer",
            own_remedy="If its log shows a write error, restart this server, and only this one.",
            causes=(f"disk/{server}", f"store/{server}"),
        )


def _sentences(problem: Problem, state: ClusterState, arguments: Namespace) -> str:
    if problem.kind == "replicas":
        return f"{problem.description} Run: {cluster_command(arguments, state.wanted_replicas)}"
    return f"{problem.description} {problem.remedy}"
