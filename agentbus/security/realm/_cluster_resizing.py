"""Add a server to a running cluster, or retire one.

nats-server accepts a change of its members at any time, and Jepsen lost acknowledged messages by combining such changes
with failures (nats-server issue 7545). A change therefore needs all other servers, each with complete replicas. A
server is removed only after its replicas have moved, and after the new copies have been compared with the others.

No progress is stored. Each step starts from the servers' reports, so an interrupted change can simply be repeated.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import time

from ..._concurrency._retry import retry
from ...errors import Busy, ConfigurationError, DeadlineExceeded, NotConnected, Refused, StorageFailed, Unauthorized
from ...transports.nats._replica_comparison import compare_replicas
from ...transports.nats._snapshots import TRY_S, call, request
from ...transports.nats._transport import NatsTransport
from ._cluster_survey import ClusterSurvey, peer_id, peers
from ._operator_folder import RealmFolder
from ._server_config import MAX_SERVERS
from ._server_folders import host_of
from ._server_membership import add_to_folder, find_server, new_address, number_at, retire_in_folder
from ._server_push_and_drift import connect_as, retired_servers, settings_drift, system_connection

POLL_S = 0.5
ELECTION_S = 20.0
"""Seconds for which an unhealthy cluster may recover before a change is refused."""
COMPARE_S = 30.0
_TEMPORARY = (Busy, NotConnected, StorageFailed)


class ClusterResizer:
    """Makes one change to the servers of a realm. The caller must push the changed folder.

    The methods raise `ConfigurationError` for a wrong argument, `Refused` if the change is not safe, and
    `DeadlineExceeded` if replicas are still moving after `wait_s` seconds. `report` receives lines of progress.
    """

    def __init__(self, realm: RealmFolder, report: Callable[[str], None], wait_s: float) -> None:
        if realm.state.servers == 1:
            raise ConfigurationError("the realm has a single server. Turn it into a cluster with --cluster 3 first.")
        realm.ca_key()
        self._realm, self._report, self._wait_s = realm, report, wait_s
        self._staying = {realm.state.server_name(number): url for number, url in realm.state.server_urls.items()}
        self._leaving = self._reported = ""

    async def add(self, address: str, listen: str) -> int:
        """Write the files for a new server, which joins when it starts. Return its number."""
        host, port = new_address(self._realm, address)
        if number := number_at(self._realm, host, port):
            self._report(f"The realm already has a server at {address}, so its files are only regenerated.")
            return number
        if self._realm.state.servers >= MAX_SERVERS:
            raise Refused(f"a cluster has at most {MAX_SERVERS} servers. Remove a server first.")

        async def check() -> None:
            survey = await self._survey()
            self._check_files(survey)
            self._check_settled(survey)
            await self._verify(survey)

        await self._require(check)
        return add_to_folder(self._realm, host, port, listen, int(time()))

    async def remove(self, server: str, max_replicas: int | None) -> int:
        """Move a server's replicas, remove the server from the cluster and the folder, and return its number."""
        number = find_server(self._realm, server)
        self._leaving = self._realm.state.server_name(number)
        self._staying.pop(self._leaving, None)

        async def check() -> None:
            survey = await self._survey()
            if self._leaving in survey.members:
                survey.check_removal(self._leaving, max_replicas)
                if number in self._realm.state.server_urls:
                    self._check_files(survey)
                await self._verify(survey)

        await self._require(check)
        try:
            await self._repeat(lambda: self._advance_removal(max_replicas), self._wait_s)
        except _TEMPORARY as error:
            raise DeadlineExceeded(
                f"{self._leaving} is not retired after {self._wait_s:g} s. {str(error).rstrip('.')}. Leave the server "
                "running, and repeat this command to continue."
            ) from None
        retire_in_folder(self._realm, number, int(time()))
        return number

    async def _advance_removal(self, max_replicas: int | None) -> None:
        """Take the next step, and raise `Busy` unless the server has left the cluster."""
        survey = await self._survey()
        if self._leaving not in survey.members:
            return
        survey.check_removal(self._leaving, max_replicas)
        if self._leaving not in survey.active and survey.is_target(
            self._leaving
        ):  # A move to a stopped server would never end.
            await self._ask_leader("EVACUATE")
        self._check_settled(survey)
        if max_replicas:
            await self._reduce_replicas(survey, max_replicas)
        if streams := survey.streams_on(self._leaving):
            await self._ask_leader("EVACUATE")
            raise Busy(f"Moving {len(streams)} streams off {self._leaving}.")
        await self._verify(survey)
        if (await self._survey()).streams_on(self._leaving):
            raise Busy(f"A new stream was placed on {self._leaving}.")
        await self._ask_leader("REMOVE")
        raise Busy(f"All copies are verified. Removing {self._leaving}.")

    async def _require(self, check: Callable[[], Awaitable[None]]) -> None:
        try:
            await self._repeat(check, min(ELECTION_S, self._wait_s))
        except _TEMPORARY as error:
            raise Refused(
                f"nothing was changed, because the step could endanger the majority or the data. {error}"
            ) from None

    async def _repeat(self, step: Callable[[], Awaitable[None]], timeout_s: float) -> None:
        def report(error: Exception) -> None:
            if str(error) != self._reported:
                self._reported = str(error)
                self._report(self._reported)

        await retry(step, _TEMPORARY, POLL_S, timeout_s=timeout_s, on_retry=report)

    async def _survey(self) -> ClusterSurvey:
        """Read the servers' reports. Raises `Busy` unless all servers that stay are active members."""
        expected = {*self._staying, self._leaving} - {""}
        async with system_connection(self._realm, int(time()), TRY_S, url=self._url) as system:
            if self._realm.url and system.server_name == self._leaving:
                raise ConfigurationError(f"--url leads to {self._leaving}. Use the address of a remaining server.")
            survey = await ClusterSurvey.read(system, self._realm.public.realm, expected, retired_servers(self._realm))
        if not survey.leader:
            raise Busy("The cluster has no leader. Start all servers.")
        if name := min(survey.members - expected, default=""):
            raise Busy(
                f"The cluster has a member that this folder does not list: {name}. Use the newest copy of the folder. "
                "If a retired server has joined again, remove it again."
            )
        if name := min(self._staying.keys() - survey.active, default=""):
            server = f"Server {name} on {host_of(self._staying[name])}"
            if name in survey.members:
                raise Busy(f"{server} is offline. Start it, or replace it.")
            raise Busy(f"{server} has not joined. Copy all machine files and start it, or use --remove-server {name}.")
        return survey

    def _check_files(self, survey: ClusterSurvey) -> None:
        """Require that the previous change has reached all machines, so that exactly the members accept each other."""
        for name in self._staying:
            if drift := settings_drift(self._realm, name, survey.settings[name]):
                raise Busy(" ".join(drift))

    def _check_settled(self, survey: ClusterSurvey) -> None:
        if streams := survey.unsettled_streams():
            raise Busy(f"These streams are moving or electing a leader: {', '.join(streams)}.")

    async def _verify(self, survey: ClusterSurvey) -> None:
        """Require that all streams are available, and that those which are not moving have complete replicas."""
        async with connect_as(self._realm, "operator", int(time()), TRY_S, self._url) as transport:
            # No server reports a stream whose only replica is on a stopped server.
            listed = await request(transport, "$JS.API.STREAM.LIST", {}, timeout_s=2 * TRY_S)
            if listed["total"] > len(survey.streams):
                names = {*(listed.get("missing") or ()), *(each["config"]["name"] for each in listed["streams"])}
                unavailable = ", ".join(sorted(names - survey.streams.keys()))
                raise Busy(f"These streams are unavailable: {unavailable}. Start their servers.")
            for name, stream in survey.streams.items():
                if stream["cluster"].get("desired"):
                    continue
                holders = peers(stream["cluster"])
                if len(holders) < stream["config"]["num_replicas"]:
                    raise Busy(f"Stream {name} lacks a replica. Check that the servers have room for it.")
                if lacking := (holders & survey.active) - await self._complete_replicas(transport, survey, name):
                    raise Busy(
                        f"Stream {name} is not complete on {min(lacking)}. Wait until agentbus cluster succeeds."
                    )

    async def _complete_replicas(self, transport: NatsTransport, survey: ClusterSurvey, stream: str) -> frozenset[str]:
        try:
            return (await compare_replicas(transport, stream, timeout_s=COMPARE_S)).complete
        except Unauthorized:  # An operator may not read every stream, for example the data of a removed bucket.
            return (await self._survey()).complete_replicas(stream, survey.streams[stream]["state"]["last_seq"])

    async def _reduce_replicas(self, survey: ClusterSurvey, replicas: int) -> None:
        if configs := [each["config"] for each in survey.streams.values() if each["config"]["num_replicas"] > replicas]:
            async with connect_as(self._realm, "operator", int(time()), TRY_S, self._url) as transport:
                for config in configs:
                    await call(transport, f"STREAM.UPDATE.{config['name']}", {**config, "num_replicas": replicas})
            raise Busy(f"Reducing {len(configs)} streams to {replicas} replicas.")

    async def _ask_leader(self, action: str) -> None:
        async with system_connection(self._realm, int(time()), TRY_S, url=self._url) as system:
            await request(system, f"$JS.API.SERVER.{action}", {"peer_id": peer_id(self._leaving)}, timeout_s=TRY_S)

    @property
    def _url(self) -> str:
        """The servers to connect to. Each step connects again, because a command's user expires after five minutes."""
        if self._realm.url:
            return ""  # The default is the folder's `url`.
        return ",".join(self._staying.values())
