"""Check the servers' pings, clocks and syncing, and whether the enrollers run."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any

from agentbus._concurrency._tasks import OwnedTasks
from agentbus._inspection._discovery import Service
from agentbus._inspection._problem_tracking import Problem, setup_problem
from agentbus._support._disk_sync import ALWAYS, VARIABLE, default_sync_interval
from agentbus._text._terminal_escaping import shell_command
from agentbus.errors import ConnectionFailed
from agentbus.messaging._sites._site_server_config import PING_INTERVAL_S
from agentbus.transports.embedded._config import embedded_folder, storage_settings

from .._realm._enroller_probe import any_enroller_runs

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

MAX_SKEW_S = 2.0
"""Nodes reject signed messages that are dated further in the future."""
MAX_SILENT_S = 30.0
"""A server should drop a silent client within this many seconds."""
PING_ADVICE = 'Set ping_interval: "5s" and ping_max: 2 at the top level of the configuration of each server.'
SYNC_ADVICE = "Set sync_interval: always in the jetstream block of each server, and restart the server."


async def server_findings(
    realm: RealmFolder, now_s: int, timeout_s: float
) -> tuple[list[Problem], dict[str, dict[str, Any]]]:
    """Return the servers' problems, and each server's ``VARZ`` report. Raises `NotConnected`."""
    from agentbus._inspection._server_drift import server_drift
    from agentbus.security.realm._server_push_and_drift import ask_servers

    async with OwnedTasks() as tasks:
        drift = tasks.spawn(server_drift(realm, now_s, timeout_s), "server drift", expected=Exception)
        asked_s = time()
        (settings,) = await ask_servers(realm, ["$SYS.REQ.SERVER.PING.VARZ"], now_s, timeout_s)
        clocks = clock_findings(settings, asked_s, time())
        pings = ping_findings(settings, realm.folder)
        return [*await drift, *clocks, *pings, *sync_findings(settings, realm.folder)], settings


def sync_findings(settings: Mapping[str, Mapping[str, Any]], folder: Path) -> Iterator[Problem]:
    """Find the servers that acknowledge a write before it is on disk. `settings` has each server's ``VARZ`` report."""
    push = shell_command("agentbus", "realm", "push", folder)
    remedy = f"{SYNC_ADVICE} For a machine file, edit the files in {folder / 'servers'}, run {push}, and copy it again."
    for name, running in sorted(settings.items()):
        if (storage := running.get("jetstream", {}).get("config")) and not storage.get("sync_always"):
            yield from _unsynced(f"Server {name}", remedy)


def embedded_sync_findings(url: str) -> Iterator[Problem]:
    """Check the shared server, which has the settings of the program that has started it."""
    if storage_settings(embedded_folder(url)).get("sync_interval") != ALWAYS:
        remedy = f"Stop all programs that use it, and start them without {VARIABLE} and --sync-interval."
        yield from _unsynced("The embedded server", remedy)


def _unsynced(server: str, remedy: str) -> Iterator[Problem]:
    if default_sync_interval() == ALWAYS:  # Otherwise the user has accepted the risk.
        problem = f"{server} acknowledges writes before they are on disk, so a power failure can lose them."
        yield setup_problem("server", problem, remedy)


def ping_findings(settings: Mapping[str, Mapping[str, Any]], folder: Path) -> Iterator[Problem]:
    """Find the servers that keep a silent client for long. `settings` has each server's ``VARZ`` report."""
    push = shell_command("agentbus", "realm", "push", folder)
    then = f"Edit the files in {folder / 'servers'}, run {push}, and copy the machine files again."
    for name, running in sorted(settings.items()):
        interval_s = running.get("ping_interval", 0) / 1e9
        silent_s = interval_s * (running.get("ping_max", 0) + 1)
        # At a hub or a site, a large ping_max is the operator's choice for a slow uplink.
        is_chosen = interval_s == PING_INTERVAL_S and running.get("jetstream", {}).get("config", {}).get("domain")
        if silent_s > MAX_SILENT_S and not is_chosen:
            problem = f"Server {name} lacks client pings, so it sends requests to a lost machine for {silent_s:g} s."
            yield setup_problem("server", problem, f"{PING_ADVICE} {then}")


def clock_findings(settings: Mapping[str, Mapping[str, Any]], asked_s: float, answered_s: float) -> Iterator[Problem]:
    """Compare the times in the servers' ``VARZ`` reports with the local times between which they were written."""
    for name, running in sorted(settings.items()):
        theirs_s = datetime.fromisoformat(running["now"]).timestamp()
        if (skew_s := max(asked_s - theirs_s, theirs_s - answered_s)) > MAX_SKEW_S:
            problem = f"The clock of server {name} differs from this computer's clock by at least {skew_s:.0f} s."
            yield setup_problem(
                "server", problem, "Synchronize all clocks, or nodes will reject one another's messages."
            )


async def register_findings(realm: RealmFolder, now_s: int, push: str) -> AsyncIterator[Problem]:
    """Find changes, such as replaced join tokens, that were made while the register could not be reached."""
    from agentbus.security.realm._operator_records import undelivered

    with suppress(ConnectionFailed):  # The other checks report why the register cannot be read.
        if await undelivered(realm, now_s):
            yield setup_problem(
                "permissions", "The enrollers have not received all changes to the realm's folder.", push
            )


async def enroller_findings(realm: RealmFolder, services: Sequence[Service]) -> AsyncIterator[Problem]:
    """Find out whether an enroller runs, and whether a cluster depends on a single enroller."""
    from agentbus.security.enroller._enrolment_decisions import machine_node

    machines = realm.state.machines
    remedy = "Run agentbus server FILE without --no-enroller on each machine, or start your own enroller."
    own = {machine_node(number): name for number, name in realm.state.machine_files.items()}
    nodes = {each.node for each in services if each.name == "enroller"}
    if not await any_enroller_runs(realm):
        yield setup_problem("node", "No enroller answers, so no node can join, and identities will expire.", remedy)
    elif nodes & own.keys():
        for node in sorted(own.keys() - nodes):
            yield setup_problem(
                "node", f"The enroller of {own[node]} does not answer.", f"{remedy} Read that command's log."
            )
    elif len(nodes) == 1 and len(machines) > 1:
        yield setup_problem(
            "node", f"Only the node {nodes.pop()} runs an enroller, so all renewals depend on it.", remedy
        )
