"""Check a realm, for example after an upgrade, and show how to fix each problem. The command changes nothing.

The command checks the servers, the uplinks of sites, the settings and replicas of the streams, and the agentbus version
of each node. It also finds damaged replicas, backlogs without a subscriber, events that are about to be dropped, and
singletons that run nowhere.

With DIR, it also checks the servers' permissions, account exports and configuration, the streams and credentials of
sites, and the certificates and long-lived identities that expire within 30 days. It suggests batch signatures if all
nodes that reply are up to date.

With identities, the command reports streams that allow rollups, because one member could empty them.

The exit status is 1 if a problem is found. Suggestions do not count.

The command also reports servers without client pings, wrong clocks, missing enrollers, outdated machine files, and
servers that need a restart to apply a new certificate or new limits. A node without agents does not answer, and is not
checked. Without the folder, stream settings other than rollups are checked only for durable events and dead letters.
"""

from __future__ import annotations

import asyncio
import json
import re
from argparse import ArgumentParser, Namespace
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any

from agentbus import __version__
from agentbus._inspection._broker_observer import PARTS, BrokerObserver
from agentbus._inspection._broker_problems import current_causes
from agentbus._inspection._cluster_state import list_streams
from agentbus._inspection._discovery import Census, Service, read_services
from agentbus._inspection._queries import CommandConnection
from agentbus._text._terminal_escaping import shell_command
from agentbus.errors import ConfigurationError, DeadlineExceeded, NoResponders, StorageFailed, Unauthorized
from agentbus.messaging._durable._durable_stream_monitor import removal_command, set_by_older_node
from agentbus.messaging._durable._durable_streams import content_spec, dead_spec, log_spec
from agentbus.messaging._durable._realm_event_history import history_spec
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.transports._restore_check import RESTORING, refuse_partial_restore
from agentbus.transports._stream_specs import StreamLimits, StreamSpec
from agentbus.transports.nats._jetstream import STREAM_MISSING
from agentbus.transports.nats._stream_configuration import needed_changes
from agentbus.transports.nats._transport import NatsTransport

from ..._common_options import add_link, seconds
from ..._error_output import printable
from ..._operator_connection import cluster_command, operator_link, realm_folder
from ..._output import line, note, record
from ._diagnosis import Diagnosis
from ._expiry_checks import connection_findings, findings_beside_machines, folder_findings, identity_findings
from ._gateway_checks import gateway_findings
from ._isolation_checks import realm_rollup_findings, rollup_findings, uplink_findings
from ._member_checks import member_findings
from ._server_checks import PING_ADVICE, clock_findings, enroller_findings, ping_findings, register_findings

if TYPE_CHECKING:
    from agentbus.security._credentials import RealmFile

TIMEOUT_S = 2.0
_INCOMPLETE_RESTORE = Diagnosis(
    "stream",
    "A restore from a backup is still running, or was interrupted.",
    "Start no node and no enroller. If the restore was interrupted, run the same agentbus restore command again.",
)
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

    return asyncio.run(diagnose(arguments))


async def diagnose(arguments: Namespace) -> int:
    """Print all findings, and return the exit status."""
    findings = _check_folder(arguments) if arguments.folder else _check_link(arguments)
    count = 0
    async for finding in findings:
        count += 1
        if arguments.json:
            record(asdict(finding))
        else:
            line(f"{finding.kind}: {printable(finding.problem)}")
            line(f"  remedy: {finding.remedy}")
    if not count:
        note(f"The checks found nothing that agentbus {__version__} lacks.")
    return 1 if count else 0


async def _check_link(arguments: Namespace) -> AsyncIterator[Diagnosis]:
    realm, identity = arguments.realm, arguments.identity
    specs = [log_spec(realm, StreamLimits()), dead_spec(realm, StreamLimits())]
    starter = "a node of this version that uses durable events"
    push = "Run: agentbus realm push DIR" if identity is not None else ""
    if identity is not None:
        note(
            "Permissions, exports, servers, client pings and most expiry dates are checked only with the realm's "
            "folder: agentbus doctor DIR"
        )
        starter = "the enroller of this version"
        for finding in identity_findings(identity.credentials):
            yield finding
    async with operator_link(arguments) as (link, _, _):
        if await _is_being_restored(link, realm, arguments.timeout):
            yield _INCOMPLETE_RESTORE
            return
        if identity is not None:
            for finding in connection_findings(link.transport, identity.site):
                yield finding
            with suppress(StorageFailed, Unauthorized):  # `_check_broker` reports these.
                for finding in rollup_findings(await list_streams(link, realm, arguments.timeout)):
                    yield finding
        elif not link.transport.url.startswith(("embedded:", "memory:")):
            note(f"Client pings were not checked, because a client cannot read a server's settings. {PING_ADVICE}")
        async for finding in _check_streams(link, realm, specs, starter, arguments.timeout, required=False, push=push):
            yield finding
        async for finding in _check_broker(link, realm, identity and identity.credentials.realm, arguments):
            yield finding
        if identity is not None:
            for finding in gateway_findings(await _services(link, arguments.timeout), realm):
                yield finding
        async for finding in _check_nodes(link, realm, arguments.timeout):
            yield finding


async def _check_folder(arguments: Namespace) -> AsyncIterator[Diagnosis]:
    from agentbus.security.enroller._stream_specs import entity_specs, stream_specs
    from agentbus.security.realm._server_push_and_drift import ask_servers, server_drift

    configure_logs("error")
    realm, now_s, timeout_s = realm_folder(arguments), int(time()), arguments.timeout
    folder = realm.folder
    for finding in folder_findings(realm):  # These come first, because they may be why no server can be reached.
        yield finding
    push = f"Run: {shell_command('agentbus', 'realm', 'push', folder)}"
    for kind, problem, remedy in await server_drift(realm, now_s, timeout_s):
        yield Diagnosis(kind, problem, remedy or push)
    asked_s = time()
    (settings,) = await ask_servers(realm, ["$SYS.REQ.SERVER.PING.VARZ"], now_s, timeout_s)
    for finding in (*clock_findings(settings, asked_s, time()), *ping_findings(settings, folder)):
        yield finding
    async with operator_link(arguments) as (link, name, _):
        if await _is_being_restored(link, name, timeout_s):
            yield _INCOMPLETE_RESTORE
            return
        services = await _services(link, timeout_s)
        if realm.state.machines:
            for finding in findings_beside_machines(realm, settings.values(), {each.node for each in services}):
                yield finding
        async for finding in enroller_findings(realm, services):
            yield finding
        async for finding in member_findings(realm, now_s):
            yield finding
        async for finding in register_findings(realm, now_s, push):
            yield finding
        specs = [*stream_specs(realm.state, StreamLimits()), content_spec(name, StreamLimits())]
        specs += entity_specs(realm.state, StreamLimits(), None)[1:]  # The log is already in the list.
        async for finding in _check_streams(
            link, name, specs, "the enroller of this version", timeout_s, required=True, push=push
        ):
            yield finding
        for finding in (*await realm_rollup_findings(link, realm, timeout_s), *uplink_findings(realm)):
            yield finding
        async for finding in _check_broker(link, name, realm.public, arguments):
            yield finding
        for finding in gateway_findings(services, name):
            yield finding
        upgraded = True
        async for finding in _check_nodes(link, name, timeout_s):
            upgraded = False
            yield finding
    if upgraded and not realm.public.batch_signatures:
        note(
            "No older node answered, so signed durable events can share signatures, which is faster. If no older node "
            f"will start again, run: {shell_command('agentbus', 'realm', 'change', folder, '--batch-signatures')}"
        )


async def _is_being_restored(link: CommandConnection, realm: str, timeout_s: float) -> bool:
    """The usual remedies would create the missing streams, and the restore could then not be continued."""
    try:
        await refuse_partial_restore(link.transport, realm, timeout_s)  # This needs no permission to list the streams.
    except ConfigurationError:
        return True
    with suppress(StorageFailed, Unauthorized):  # The other checks report these.
        return any(
            RESTORING in each["config"].get("metadata", ()) for each in await list_streams(link, realm, timeout_s)
        )
    return False


async def _check_broker(
    link: CommandConnection, realm: str, realm_file: RealmFile | None, arguments: Namespace
) -> AsyncIterator[Diagnosis]:
    """Report what the observer of the broker finds. With a realm's folder, the servers have been checked already."""
    if not isinstance(link.transport, NatsTransport):
        return
    broker = BrokerObserver(link, realm, realm_file, max(arguments.timeout, LIST_S))
    services, _ = await asyncio.gather(_services(link, arguments.timeout, "STATS"), broker.read(PARTS[:3]))
    if link.transport.was_denied("$SRV.STATS"):
        yield _not_permitted("The subscribers of durable names", "$SRV.STATS", realm_folder=False)
    for error, parts in broker.blind_spots().items():
        if broker.denied:
            yield _not_permitted(parts, "the JetStream API", realm_folder=bool(arguments.folder))
        elif link.transport.clustered:  # `_check_streams` reports a single server without JetStream.
            yield Diagnosis("server", f"{parts} could not be checked. {error}", "Read the servers' logs.")
    state = broker.cluster
    await broker.damage.compare(state, 3 * max(arguments.timeout, LIST_S))
    for text in broker.damage.notes():
        note(text)
    for stream in state.underreplicated:
        problem = f"Stream {stream.name} has only {stream.replicas} of {state.wanted_replicas} replicas."
        yield Diagnosis("stream", problem, f"Run: {cluster_command(arguments, state.wanted_replicas)}")
    reported = {"replicas/", *(f"server/{each.name}" for each in state.servers if arguments.folder and not each.online)}
    for found in current_causes(broker, [each for each in services if each.realm == realm], time()):
        if found.key not in reported:
            kind = {"Durable names": "durable", "Agents": "durable"}.get(found.definition.source, "server")
            yield Diagnosis(kind, f"{found.summary}. {found.error}".strip(), found.remedy)


async def _check_streams(
    link: CommandConnection,
    realm: str,
    specs: Sequence[StreamSpec],
    starter: str,
    timeout_s: float,
    *,
    required: bool,
    push: str,
) -> AsyncIterator[Diagnosis]:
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
            yield Diagnosis("server", problem, "Enable JetStream for this account, and restart the server.")
            return
        except (Unauthorized, DeadlineExceeded):
            yield _not_permitted(f"Stream {spec.name}", subject, realm_folder=required)
            continue
        if "config" in answer:
            configs[spec.name] = answer["config"]
            if changes := sorted(needed_changes(spec, answer["config"]).keys() - {"max_age", "metadata"}):
                yield Diagnosis("stream", f"Stream {spec.name} has outdated settings: {', '.join(changes)}.", start)
        elif answer["error"].get("err_code") != STREAM_MISSING:
            problem = f"Stream {spec.name} is not available: {answer['error'].get('description')}."
            yield Diagnosis("server", problem, "Check that the servers run, and read their logs.")
        elif spec is history:
            problem = f"Stream {spec.name} does not exist, so failures and restarts are not recorded."
            remedy = "Start a node of this version with an agent, and leave 32 MiB of storage for the stream."
            if push or await _has_agents(link, realm, timeout_s):  # otherwise the first agent's node creates it
                yield Diagnosis("stream", problem, push or remedy)
        elif required:
            remedy = f"{start} If the stream is still missing, check that program's log for out-of-storage errors."
            yield Diagnosis("stream", f"Stream {spec.name} does not exist.", remedy)
    log, dead = log_spec(realm, StreamLimits()).name, dead_spec(realm, StreamLimits()).name
    log_s, dead_s = (configs.get(stream, {}).get("max_age", 0) / 1e9 for stream in (log, dead))
    if dead_s:
        remedy = start if set_by_older_node(dead_s, log_s) else f"Run: {removal_command(dead)}"
        yield Diagnosis("stream", f"Dead letters in stream {dead} expire after {dead_s / 86400:g} days.", remedy)


async def _has_agents(link: CommandConnection, realm: str, timeout_s: float) -> bool:
    return any(service.realm == realm for service in await _services(link, timeout_s))


async def _services(link: CommandConnection, timeout_s: float, verb: str = "PING") -> list[Service]:
    with suppress(Unauthorized):  # `_check_nodes` and `_check_broker` report this
        return read_services(
            (), await link.collect(f"$SRV.{verb}", timeout_s=timeout_s, census=Census(), required=True)
        )
    return []


async def _check_nodes(link: CommandConnection, realm: str, timeout_s: float) -> AsyncIterator[Diagnosis]:
    """Find nodes of an older version. Only nodes that host an agent answer."""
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
    for node, version in nodes:
        if _numbers(version) < _numbers(__version__):
            runs = f"agentbus {version}" if version else "a version of agentbus before 0.2.0"
            yield Diagnosis("node", f"Node {node} runs {runs}.", f"Upgrade it to {__version__}, and restart it.")


def _not_permitted(what: str, subject: str, *, realm_folder: bool) -> Diagnosis:
    problem = f"{what} could not be checked, because a request to {subject} was refused or got no answer."
    if realm_folder:
        return Diagnosis("permissions", problem, "Fix the findings above, and run this command again.")
    return Diagnosis("permissions", problem, "Run this command as an operator, or as a user that may publish there.")


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d{1,9}", version)[:3]]
