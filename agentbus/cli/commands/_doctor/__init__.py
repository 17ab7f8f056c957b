"""Check a realm, for example after an upgrade, and show how to fix each problem. The command changes nothing.

The command checks the servers, the uplinks of sites, the settings and replicas of the streams, and the agentbus version
of each node. It also finds failing calls, stuck handlers, full disks, damaged stores and replicas, streams that will
soon refuse writes, backlogs without a subscriber, events that are about to be dropped, and singletons that run nowhere.
It lists the dead letters and the failed turns of each method.

With DIR, it also checks the servers' permissions, account exports and configuration, the streams and credentials of
sites, and the certificates and long-lived identities that expire within 30 days.

With identities, the command reports streams that allow rollups, because one member could empty them. It also lists
the nodes that are behind after a rotation or a revocation.

The exit status is 1 if a problem is found. With DIR, a remedy may contain OPERATOR_FILE, which stands for the identity
file of an operator.

For the embedded server, and with DIR, the command reports a server that acknowledges writes before they are on disk,
unless AGENTBUS_SYNC_INTERVAL allows that. Other servers do not show this setting to their clients.

The command also reports servers without client pings, wrong clocks, missing enrollers, outdated machine files, and
servers that need a restart to apply a new certificate or new limits. A node without agents does not answer, and is not
checked. Without the folder, stream settings other than rollups are checked only for durable events and dead letters.
"""

from __future__ import annotations

import json
from argparse import ArgumentParser, Namespace
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any

from agentbus import __version__
from agentbus._concurrency._interrupts import run_async
from agentbus._concurrency._tasks import OwnedTasks
from agentbus._inspection._broker_observer import PARTS, BrokerObserver
from agentbus._inspection._broker_problems import MAJORITY
from agentbus._inspection._cluster_state import list_streams
from agentbus._inspection._discovery import Census, Service, read_services
from agentbus._inspection._letter_problems import COUNTED_LETTERS, letter_problems, read_failures
from agentbus._inspection._problem_collector import current_problems, read_once
from agentbus._inspection._problem_tracking import Problem, setup_problem
from agentbus._inspection._queries import CommandConnection
from agentbus._support._subjects import COMMAND_OPTIONS
from agentbus._text._terminal_escaping import shell_word
from agentbus.errors import ConnectionFailed, DeadlineExceeded, NoResponders, StorageFailed, Unauthorized
from agentbus.messaging._durable._durable_streams import content_spec, dead_spec, log_spec
from agentbus.messaging._durable._realm_event_history import history_spec
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._migration import outdated_among
from agentbus.runtime._storage_check import refuse_unusable_storage
from agentbus.transports._restore_check import RESTORING, PartialRestore
from agentbus.transports._stream_specs import StreamLimits, StreamSpec
from agentbus.transports.nats._jetstream import STREAM_MISSING
from agentbus.transports.nats._stream_configuration import needed_changes
from agentbus.transports.nats._transport import NatsTransport

from ..._common_options import add_link, seconds
from ..._error_output import printable
from ..._operator_connection import cluster_command, folder_command, operator_link, realm_folder
from ..._output import line, note, record
from ._expiry_checks import (
    connection_findings,
    findings_beside_machines,
    folder_findings,
    identity_findings,
    unreachable_findings,
)
from ._isolation_checks import realm_rollup_findings, rollup_findings, uplink_findings
from ._key_checks import key_findings, running_key_findings
from ._member_checks import member_findings
from ._server_checks import (
    PING_ADVICE,
    SYNC_ADVICE,
    embedded_sync_findings,
    enroller_findings,
    register_findings,
    server_findings,
)

if TYPE_CHECKING:
    from agentbus.security._credentials import RealmFile

TIMEOUT_S = 2.0
_INCOMPLETE_RESTORE = setup_problem(
    "stream",
    "A restore from a backup is still running, or was interrupted.",
    "Start no node and no enroller. If the restore was interrupted, run the same agentbus restore command again.",
)
_CHECK_SERVERS = "Check that the servers are running and have free disk space, and read their logs."
_AREAS = {
    "disk": "server",
    "disk_space": "server",
    "store": "server",
    "stream_full": "stream",
    "Agents": "node",
    "Durable names": "durable",
    "Dead letters": "durable",
    "Expiry dates": "expiry",
}
"""The area of a problem, by its kind or else by its source."""
LIST_S = 10.0
"""JetStream waits for several seconds before it lists a stream as unavailable."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument(
        "folder",
        type=Path,
        nargs="?",
        metavar="DIR",
        help="the folder of a realm with identities, including offline/",
    )
    add_link(parser, realm_help="the realm to check, if DIR is not given")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for replies from servers and nodes (default: {TIMEOUT_S:g} s)",
    )


def execute(arguments: Namespace) -> int:
    return run_async(diagnose(arguments))


async def diagnose(arguments: Namespace) -> int:
    """Print all findings, and return the exit status."""
    COMMAND_OPTIONS.set(_connection_options(arguments))
    findings = _check_folder(arguments) if arguments.folder else _check_link(arguments)
    printed: set[str] = set()
    async for problem in findings:
        if problem.key in printed:  # For example, two checks notice a stopped server.
            continue
        printed.add(problem.key)
        if arguments.json:
            record({"kind": _area(problem), "problem": problem.description, "remedy": problem.remedy})
        else:
            line(f"{_area(problem)}: {printable(problem.description)}")
            line(f"  remedy: {printable(problem.remedy)}")
    if not printed:
        note(f"The checks of agentbus {__version__} found nothing wrong.")
    return 1 if printed else 0


def _connection_options(arguments: Namespace) -> str:
    """Return the options with which other commands reach the same broker. Most commands do not accept a folder."""
    options = dict(zip(arguments.link[::2], arguments.link[1::2], strict=True))
    if arguments.folder:
        options["--identity"] = "OPERATOR_FILE"
    return "".join(f" {name} {shell_word(value)}" for name, value in options.items() if name != "--realm")


def _area(problem: Problem) -> str:
    """Return the ``kind`` in the output, which is coarser than the kind of the problem."""
    if problem.kind == "setup":
        return problem.key.split("/")[1]
    if problem.kind.startswith("entity_"):
        return "durable"
    return _AREAS.get(problem.kind) or _AREAS.get(problem.definition.source, "server")


async def _check_link(arguments: Namespace) -> AsyncIterator[Problem]:
    realm, identity = arguments.realm, arguments.identity
    specs = [log_spec(realm, StreamLimits()), dead_spec(realm, StreamLimits())]
    starter = "a node that uses durable events"
    push = "Run: agentbus realm push DIR" if identity is not None else ""
    if identity is not None:
        note(
            "Permissions, exports, servers, client pings and most expiry dates are checked only with the realm's "
            "folder: agentbus doctor DIR"
        )
        starter = "the enroller"
        for finding in identity_findings(identity.credentials):
            yield finding
    async with operator_link(arguments) as (link, _, _):
        if await _is_being_restored(link, realm, arguments.timeout):
            yield _INCOMPLETE_RESTORE
            return
        problems, storage_works = await _collect(link, realm, identity and identity.credentials.realm, arguments)
        for finding in problems:
            yield finding
        if not storage_works:
            return
        if identity is not None:
            for finding in connection_findings(link.transport, identity.site):
                yield finding
            with suppress(StorageFailed, Unauthorized):  # `_collect` reports these.
                for finding in rollup_findings(await list_streams(link, realm, arguments.timeout)):
                    yield finding
        elif link.transport.url.startswith("embedded:"):
            for finding in embedded_sync_findings(link.transport.url):
                yield finding
        elif not link.transport.url.startswith("memory:"):
            note(f"Client pings were not checked, because a client cannot read a server's settings. {PING_ADVICE}")
            note(f"Syncing to disk was not checked either. {SYNC_ADVICE}")
        async for finding in _check_streams(link, realm, specs, starter, arguments.timeout, required=False, push=push):
            yield finding
        if identity is not None:
            for finding in await running_key_findings(link, realm, arguments.timeout):
                yield finding
        async for finding in _check_nodes(link, realm, arguments.timeout):
            yield finding


async def _check_folder(arguments: Namespace) -> AsyncIterator[Problem]:
    from agentbus.security.enroller._stream_specs import entity_specs, stream_specs

    configure_logs("error")
    realm, now_s, timeout_s = realm_folder(arguments), int(time()), arguments.timeout
    for finding in folder_findings(realm):  # These come first, because they may be why no server can be reached.
        yield finding
    push = f"Run: {folder_command(realm, 'realm', 'push')}"
    try:
        problems, settings = await server_findings(realm, now_s, timeout_s)
    except ConnectionFailed:
        for finding in unreachable_findings(realm):
            yield finding
        raise
    for finding in problems:
        yield finding
    async with operator_link(arguments) as (link, name, _), OwnedTasks() as tasks:
        if await _is_being_restored(link, name, timeout_s):
            yield _INCOMPLETE_RESTORE
            return
        problems, storage_works = await _collect(link, name, realm.public, arguments)
        for finding in problems:
            yield finding
        if not storage_works:
            return
        specs = [*stream_specs(realm.state, StreamLimits()), content_spec(name, StreamLimits())]
        specs += entity_specs(realm.state.layout, StreamLimits(), None)
        streams = _check_streams(link, name, specs, "the enroller", timeout_s, required=True, push=push)
        # These checks need many round trips, so they run beside the checks of the nodes.
        storage = tasks.spawn(
            _findings_of(register_findings(realm, now_s, push), streams), "storage checks", expected=Exception
        )
        services = await _services(link, timeout_s)
        for finding in findings_beside_machines(realm, settings.values(), {each.node for each in services}):
            yield finding
        async for finding in enroller_findings(realm, services):
            yield finding
        async for finding in member_findings(realm):
            yield finding
        for finding in await key_findings(link, realm, timeout_s):
            yield finding
        for finding in await storage:
            yield finding
        for finding in (*await realm_rollup_findings(link, realm, timeout_s), *uplink_findings(realm)):
            yield finding
        async for finding in _check_nodes(link, name, timeout_s):
            yield finding


async def _findings_of(*checks: AsyncIterator[Problem]) -> list[Problem]:
    return [finding for check in checks async for finding in check]


async def _is_being_restored(link: CommandConnection, realm: str, timeout_s: float) -> bool:
    """The usual remedies would create the missing streams, and the restore could then not be continued."""
    try:
        await refuse_unusable_storage(link.transport, realm, timeout_s)  # This needs no permission to list the streams.
    except PartialRestore:
        return True
    with suppress(StorageFailed, Unauthorized):  # The other checks report these.
        return any(
            RESTORING in each["config"].get("metadata", ()) for each in await list_streams(link, realm, timeout_s)
        )
    return False


async def _letter_problems(link: CommandConnection, broker: BrokerObserver) -> list[Problem]:
    name = dead_spec(broker.realm, StreamLimits()).name
    if not any(each.name == name and each.messages for each in broker.cluster.streams):
        return []
    try:
        failures = await read_failures(link.transport, broker.realm)
    except (StorageFailed, Unauthorized) as error:
        return [setup_problem("stream", f"The dead letters could not be read. {error}", "Run: agentbus dead ls")]
    if len(failures) == COUNTED_LETTERS:
        note(f"Only the oldest {COUNTED_LETTERS:,} dead letters were counted.")
    return list(letter_problems(failures, broker.realm))


async def _collect(
    link: CommandConnection, realm: str, realm_file: RealmFile | None, arguments: Namespace
) -> tuple[list[Problem], bool]:
    """Return the realm's current problems, and whether the storage works well enough for the checks of the setup."""
    if not isinstance(link.transport, NatsTransport):
        return [], True
    timeout_s = max(arguments.timeout, LIST_S)
    broker = BrokerObserver(link, realm, realm_file, timeout_s)
    services, reports = await read_once(link, realm, broker, PARTS[:3], arguments.timeout)
    state, disk_full = broker.cluster, any(each.kind == "disk" for each in reports)
    await broker.damage.compare(state, 3 * timeout_s)
    for text in broker.damage.notes():
        note(text)
    letters = await _letter_problems(link, broker)
    problems = [each for each in current_problems(broker, services, reports, letters) if each.kind != "replicas"]
    for stream in state.underreplicated:  # Scripts expect one line for each stream.
        sentence = f"Stream {stream.name} has only {stream.replicas} of {state.wanted_replicas} replicas."
        problems.append(setup_problem("stream", sentence, f"Run: {cluster_command(arguments, state.wanted_replicas)}"))
    denials = {broker.unreadable[part] for part in broker.denied}
    for error, parts in broker.blind_spots().items():
        if error in denials:
            subject = "$SRV.STATS" if parts == "Agents" else "the JetStream API"
            problems.append(_not_permitted(parts, subject, realm_folder=bool(arguments.folder)))
        elif link.transport.clustered and not disk_full:  # `_check_streams` reports a single server.
            problems.append(setup_problem("server", f"{parts} could not be checked. {error}", _CHECK_SERVERS))
    if disk_full or any(each.key == MAJORITY for each in problems):
        note("The remaining checks need working storage. Fix the problems below, and run this command again.")
        return problems, False
    return problems, True


async def _check_streams(
    link: CommandConnection,
    realm: str,
    specs: Sequence[StreamSpec],
    starter: str,
    timeout_s: float,
    *,
    required: bool,
    push: str,
) -> AsyncIterator[Problem]:
    """Compare streams with their specs. `starter` is the program that creates and updates the streams.

    `push` explains how to push a realm with identities, and is empty for other realms.
    """
    start = f"Start or restart {starter}."
    configs: dict[str, dict[str, Any]] = {}
    history = history_spec(realm)
    for spec in (*specs, history):
        subject = f"$JS.API.STREAM.INFO.{spec.name}"
        try:
            answer = json.loads((await link.ask(subject, b"", None, timeout_s=timeout_s))[0])
        except NoResponders:
            problem = "JetStream does not answer, so durable events and buckets cannot work."
            yield setup_problem("server", problem, "Enable JetStream for this account, and restart the server.")
            return
        except (Unauthorized, DeadlineExceeded) as error:
            denied = isinstance(link.transport, NatsTransport) and link.transport.was_denied(subject)
            if denied or isinstance(error, Unauthorized):
                yield _not_permitted(f"Stream {spec.name}", subject, realm_folder=required)
            else:
                yield setup_problem("server", f"Stream {spec.name} does not answer.", _CHECK_SERVERS)
            continue
        if "config" in answer:
            configs[spec.name] = answer["config"]
            if changes := sorted(needed_changes(spec, answer["config"]).keys() - {"max_age", "metadata"}):
                problem = f"Stream {spec.name} has outdated settings: {', '.join(changes)}."
                needs = "" if push else f" Its NATS user needs the permission $JS.API.STREAM.UPDATE.{spec.name}."
                yield setup_problem("stream", problem, start + needs)
        elif answer["error"].get("err_code") != STREAM_MISSING:
            problem = f"Stream {spec.name} is not available: {answer['error'].get('description')}."
            yield setup_problem("server", problem, _CHECK_SERVERS)
        elif spec is history:
            problem = f"Stream {spec.name} does not exist, so failures and restarts are not recorded."
            remedy = "Start a node with an agent, and leave 32 MiB of storage for the stream."
            if push or await _has_agents(link, realm, timeout_s):  # otherwise the first agent's node creates it
                yield setup_problem("stream", problem, push or remedy)
        elif required:
            remedy = f"{start} If the stream is still missing, check that program's log for out-of-storage errors."
            yield setup_problem("stream", f"Stream {spec.name} does not exist.", remedy)
    if isinstance(link.transport, NatsTransport) and outdated_among(link.transport, realm, configs):
        remedy = f"Stop the nodes of the previous version. {push or 'Then start a node of this version.'}"
        yield setup_problem("stream", f"The realm has not been migrated to {__version__}.", remedy)
    dead = dead_spec(realm, StreamLimits()).name
    if dead_s := configs.get(dead, {}).get("max_age", 0) / 1e9:
        remedy = f"Run: nats stream edit {dead} --max-age 0"
        yield setup_problem("stream", f"Dead letters in stream {dead} expire after {dead_s / 86400:g} days.", remedy)


async def _has_agents(link: CommandConnection, realm: str, timeout_s: float) -> bool:
    return any(service.realm == realm for service in await _services(link, timeout_s))


async def _services(link: CommandConnection, timeout_s: float) -> list[Service]:
    with suppress(Unauthorized):  # `_check_nodes` reports this.
        return read_services((), await link.collect("$SRV.PING", timeout_s=timeout_s, census=Census(), required=True))
    return []


async def _check_nodes(link: CommandConnection, realm: str, timeout_s: float) -> AsyncIterator[Problem]:
    """Find nodes of another version. Only nodes that host an agent answer."""
    try:
        answers = await link.collect("$SRV.PING", timeout_s=timeout_s, census=Census(), required=True)
    except Unauthorized:
        yield _not_permitted("The versions of the nodes", "$SRV.PING", realm_folder=False)
        return
    services = list(read_services(answers, ()))
    agents = [each for each in services if (each.framework, each.realm) == ("agentbus", realm)]
    nodes = sorted({(each.node, each.framework_version) for each in agents})
    if not nodes:  # otherwise a mistyped realm would look healthy
        others = sorted({each.realm for each in services if each.framework == "agentbus"})
        elsewhere = f" Agents run in these realms: {', '.join(others)}." if others else ""
        note(f"No agent of the realm {realm} answered, so no node was checked.{elsewhere}")
    remedy = f"Stop the node, and start it with agentbus {__version__}. All nodes of a realm must run the same version."
    for node, version in nodes:
        if version != __version__:
            runs = f"agentbus {version}" if version else "an older agentbus"
            yield setup_problem("node", f"Node {node} runs {runs}.", remedy)


def _not_permitted(what: str, subject: str, *, realm_folder: bool) -> Problem:
    problem = f"{what} could not be checked, because a request to {subject} was refused."
    if realm_folder:
        return setup_problem("permissions", problem, "Fix the other findings, and run this command again.")
    return setup_problem(
        "permissions", problem, "Run this command as an operator, or as a user that may publish there."
    )
