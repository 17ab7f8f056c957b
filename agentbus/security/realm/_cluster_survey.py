"""Ask a cluster's servers for their members and replicas, and decide whether a server may be added or removed."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from ...errors import Refused
from ...transports.nats._quorum import peer_id
from ...transports.nats._snapshots import TRY_S, Json
from ...transports.nats._transport import NatsTransport
from ._server_push_and_drift import ask

MIN_SERVERS = 3
EVACUATES_SINCE = (2, 15)
"""The first nats-server that completes a new replica before it drops the old replica."""


def peers(group: Json) -> set[str]:
    """Return the servers of a Raft group, from its leader's report."""
    return {group["leader"], *(each["name"] for each in group.get("replicas") or ())}


@dataclass(frozen=True, slots=True)
class ClusterSurvey:
    """The ``VARZ`` (`settings`) and ``JSZ`` (`storage`) reports of the servers that have answered, by name."""

    settings: Mapping[str, Json]
    storage: Mapping[str, Json]

    @classmethod
    async def read(
        cls, system: NatsTransport, cluster: str, expected: Collection[str], retired: Collection[str] = ()
    ) -> ClusterSurvey:
        """Ask the servers through a connection of the system account. Raises `NotConnected`."""

        async def reports(kind: str, **options: bool) -> dict[str, Json]:
            body = json.dumps({"cluster": cluster, **options}).encode()  # The servers of sites do not answer.
            answers = await ask(
                system, f"$SYS.REQ.SERVER.PING.{kind}", body, len(expected), TRY_S, {*retired} - {*expected}
            )
            return {each["server"]["name"]: each["data"] for each in answers if "data" in each}

        survey = cls(*await asyncio.gather(reports("VARZ"), reports("JSZ", consumer=True, config=True)))
        # After a restart, a server knows only the id of a member that is down.
        names = {peer_id(name): name for name in (*expected, *retired)}
        groups = [report.get("meta_cluster", {}) for report in survey.storage.values()]
        for group in (*groups, *(stream["cluster"] for stream in survey.streams.values())):
            for peer in group.get("replicas") or ():
                peer["name"] = names.get(peer["peer"], peer["name"])
        return survey

    @property
    def leader(self) -> str:
        """The server that leads the cluster's metadata, or an empty string."""
        return next((name for name in self.storage if self._leader_of(name) == name), "")

    @property
    def members(self) -> set[str]:
        """The servers that count for the cluster's majority, including stopped servers."""
        return peers(self.storage[self.leader]["meta_cluster"]) if self.leader else set()

    @property
    def active(self) -> set[str]:
        """The members that answer, and that are in contact with the leader."""
        return {name for name in self.members & self.settings.keys() if self._leader_of(name) == self.leader}

    @property
    def streams(self) -> dict[str, Json]:
        """The leader's report on each stream that has a leader."""
        return {each["name"]: each for server, each in self.replicas() if each["cluster"].get("leader") == server}

    def replicas(self) -> Iterator[tuple[str, Json]]:
        """Yield the server and the report of each replica of a stream."""
        for server, report in self.storage.items():
            for account in report.get("account_details") or ():
                yield from ((server, {"cluster": {}, **stream}) for stream in account.get("stream_detail") or ())

    def streams_on(self, server: str) -> list[str]:
        """Return the streams that have a replica on a server, even if that server is down."""
        return sorted(name for name, stream in self.streams.items() if server in peers(stream["cluster"]))

    def complete_replicas(self, stream: str, end: int) -> frozenset[str]:
        """Return the servers that have reached the sequence number `end`, and have as many messages as any other.

        The servers report at slightly different times, so each write in between may explain one missing message.
        """
        states = {server: each["state"] for server, each in self.replicas() if each["name"] == stream}

        def lacks(own: Json, other: Json) -> bool:
            return other["messages"] - own["messages"] > abs(other["last_seq"] - own["last_seq"])

        return frozenset(
            server
            for server, own in states.items()
            if own["last_seq"] >= end and not any(lacks(own, other) for other in states.values())
        )

    def is_target(self, server: str) -> bool:
        """Return whether a moving stream is meant to end up with a replica on a server."""
        moves = (stream["cluster"].get("desired", {}) for stream in self.streams.values())
        return any(each["peer"] == peer_id(server) for move in moves for each in move.get("replicas") or ())

    def unsettled_streams(self) -> list[str]:
        """Return the streams that are moving or lack a leader, or that have a durable consumer in such a state."""
        found = {stream["name"] for _, stream in self.replicas()} - self.streams.keys()
        for name, stream in self.streams.items():
            durable = [each for each in stream.get("consumer_detail") or () if each["config"].get("durable_name")]
            groups = [each.get("cluster", {}) for each in (stream, *durable)]
            if any(group.get("desired") or not group.get("leader") for group in groups):
                found.add(name)
        return sorted(found)

    def check_removal(self, server: str, max_replicas: int | None) -> None:
        """Raise `Refused` if the other members cannot take over the replicas of a server."""
        others = self.members - {server}
        if len(others) < MIN_SERVERS:
            raise Refused(
                f"only {len(others)} of the servers would remain, so the cluster would lose its majority at the next "
                "failure. Add a server first, or replace this server with agentbus realm renew --host."
            )
        for name, settings in sorted(self.settings.items()):
            if tuple(map(int, re.findall(r"\d+", settings["version"])[:2])) < EVACUATES_SINCE:
                raise Refused(
                    f"server {name} runs nats-server {settings['version']}, which cannot move replicas safely. "
                    "Upgrade all servers to nats-server 2.15 or newer."
                )
        free = {name: self._free_bytes(name) for name in others}
        for name, stream in sorted(self.streams.items(), key=lambda item: -item[1]["config"]["max_bytes"]):
            config, holders = stream["config"], peers(stream["cluster"]) - {server}
            replicas = min(config["num_replicas"], max_replicas or config["num_replicas"])
            if replicas > len(others):
                raise Refused(
                    f"stream {name} has {replicas} replicas, but only {len(others)} servers would remain. Add a server "
                    "first, or reduce the replicas by adding --replicas 3 to this command."
                )
            # If no server has room, nats-server drops the replica without a replacement.
            if len(holders) < replicas and config["storage"] == "file":
                target = max(others - holders, key=free.__getitem__)
                free[target] -= max(config["max_bytes"], stream["state"]["bytes"])
                if free[target] < 0:
                    raise Refused(
                        f"no other server has room for stream {name}. Add a server first, or raise max_file_store in "
                        f"the server.conf of {target}."
                    )

    def _leader_of(self, server: str) -> str:
        return self.storage.get(server, {}).get("meta_cluster", {}).get("leader", "")

    def _free_bytes(self, server: str) -> int:
        report = self.storage[server]
        return report["config"]["max_storage"] - max(report["reserved_storage"], report["storage"])
