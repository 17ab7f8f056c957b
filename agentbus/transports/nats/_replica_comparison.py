"""Finds the replicas of a stream that have lost messages. No system account is needed.

A server that finds a damaged block drops the rest of the block, and Raft still reports its replica as current.
nats-server has no hash of a stream, so the replicas' messages are counted instead. A probe counts the messages of its
replica from its start. The difference between two probes is the count of a fixed range, without new messages.

Retention, TTLs and overwritten keys lower that count, on each server at a slightly different moment, but nothing raises
it. A replica is therefore damaged only if another replica has more messages some time later.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import datetime

from ..._concurrency._backoff import backoff_s
from ...errors import NotConnected, StorageFailed
from ._jetstream import STREAM_MISSING, ApiError
from ._quorum import responsive_servers
from ._replica_probes import Json
from ._transport import NatsTransport

SETTLE_S = 1.5
"""Seconds within which all healthy replicas remove an expired message, each by its own clock."""
PROBES_PER_REPLICA = 35
"""No round starts after this many probes, or after two failures, because probes make overloaded servers slower."""
ROUND_S = 20.0
"""Seconds for which the servers keep the probes of a round."""
PAUSE_S = 0.5
"""Seconds before a round is repeated."""
UNDECLARED_REMEDY = (
    "To use the data of a removed entity, bucket, job or ledger, add it again with agentbus realm change. To delete "
    "the data, add it again and then remove it with --delete-data."
)
"""The remedy for a stream that the realm no longer declares, which even an operator may not read."""


@dataclass(frozen=True, slots=True)
class ReplicaComparison:
    """The servers of a stream, by the state of their replicas.

    Attributes:
        replicas: The configured number of replicas.
        complete: The servers that lack nothing which another answering server has.
        damaged: The least number of messages that each damaged server has lost.
        unknown: The other servers. They are offline, are behind, or were not compared in time.
        behind: Those of `unknown` that answer, but lack the newest messages. They are copying, or have lost the end.
    """

    replicas: int
    complete: frozenset[str] = frozenset()
    damaged: Mapping[str, int] = field(default_factory=dict[str, int])
    unknown: frozenset[str] = frozenset()
    behind: frozenset[str] = frozenset()


async def compare_replicas(transport: NatsTransport, stream: str, *, timeout_s: float = 10.0) -> ReplicaComparison:
    """Compare the replicas of a stream, and return what is known after `timeout_s` at the latest.

    Raises `StorageFailed` if the stream has no leader, and `Unauthorized`.
    """
    comparer = ReplicaComparer(transport, stream)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await comparer.run()
    if comparer.result is None:
        raise StorageFailed(
            f"the leader of stream {stream!r} did not answer within {timeout_s:g} s. Start its servers."
        )
    return comparer.result


@dataclass(frozen=True, slots=True)
class RangeCount:
    """The bounds of a replica's count, the time on its server's clock, and whether it has later messages."""

    low: int
    high: int
    time_s: float
    has_later: bool = False


def deficits(before: Mapping[str, RangeCount], after: Mapping[str, RangeCount]) -> dict[str, int]:
    """Return how many messages each server lacked `before` that another server still had `after`."""
    found: dict[str, int] = {}
    for server, own in before.items():
        for other, later in after.items():
            # A slow server may still be removing a large number of expired messages, so that its surplus shrinks.
            shrunk = (before[other].low - later.high) - (own.high - after[server].low)
            if other != server and later.low - own.high > max(10 * shrunk, found.get(server, 0)):
                found[server] = later.low - own.high
    return found


class ReplicaComparer:
    """Compares in rounds. A consumer's count can drift, so two rounds with separate probes must show the damage."""

    def __init__(self, transport: NatsTransport, stream: str) -> None:
        self._transport = transport
        self._probes = transport._replica_probes(stream, ROUND_S)  # pyright: ignore[reportPrivateUsage]
        self._start, self._end = 1, 0
        self._suspects: Collection[str] = ()
        self._differed = False
        self.result: ReplicaComparison | None = None

    async def run(self) -> None:
        failures = 0
        for step in itertools.count():
            created = self._probes.created
            try:
                with closing(self._probes):
                    if await self._round():
                        return
            except (StorageFailed, NotConnected) as error:
                if isinstance(error, ApiError) and error.number == STREAM_MISSING:
                    raise
                failures += self._probes.created > created
            if failures > 1 or (self.result and self._probes.created >= PROBES_PER_REPLICA * self.result.replicas):
                return
            await asyncio.sleep(backoff_s(step, PAUSE_S, 8.0))

    async def _round(self) -> bool:
        """Update `result`, and return whether it is final."""
        info = await self._probes.stream_info()
        replicas, cluster = info["config"]["num_replicas"], info.get("cluster", {})
        leader = cluster["leader"] if cluster.get("name") and cluster.get("leader") else self._transport.server_name
        servers = frozenset({leader, *(each["name"] for each in cluster.get("replicas", ()))})
        if len(servers) == 1:
            self.result = ReplicaComparison(replicas, servers)
            return True
        self.result = self.result or ReplicaComparison(replicas, unknown=servers)

        current = all(each.get("current") for each in cluster["replicas"]) and servers <= responsive_servers(info)
        if current and not info["state"]["last_seq"]:  # The stream was never written.
            self.result = ReplicaComparison(replicas, servers)
            return True

        at_end = await self._probes.place(responsive_servers(info), None)
        ends = {server: probe["delivered"]["stream_seq"] for server, probe in at_end.items()}
        self._end = self._end or max(info["state"]["last_seq"], *ends.values())
        at_start = await self._probes.place(ends, min(self._start, self._end + 1))
        at_end |= await self._probes.place([server for server in ends if ends[server] != self._end], self._end + 1)

        async def count(names: Collection[str]) -> dict[str, RangeCount]:
            counts = await asyncio.gather(*(self._count(at_start[name], at_end[name]) for name in names))
            return dict(zip(names, counts, strict=True))

        before = {name: each for name, each in (await count(ends)).items() if ends[name] >= self._end or each.has_later}
        lacking: dict[str, int] = {}
        if any(one.high < other.low for one in before.values() for other in before.values()):
            first = await self._settle(before)
            lacking = deficits(before, await count(before))
            if not lacking and not self._differed:
                # Retention could hide a small loss, so the next round omits the messages that are about to be dropped.
                self._start, self._differed = max(1, first + 2 * (first - info["state"]["first_seq"])), True
                return False
        damaged = {server: lost for server, lost in lacking.items() if server in self._suspects}
        complete, behind = frozenset(before.keys() - lacking.keys()), frozenset(ends.keys() - before.keys())
        self.result = ReplicaComparison(replicas, complete, damaged, servers.difference(complete, damaged), behind)
        self._suspects = lacking
        return damaged == lacking and not behind

    async def _settle(self, counts: Mapping[str, RangeCount]) -> int:
        """Wait until each server has removed what any had removed in `counts`. Return the first sequence number."""
        last = (await self._probes.stream_info())["state"]["last_seq"]
        times_s = [each.time_s for each in counts.values()]
        await asyncio.sleep(SETTLE_S + max(times_s) - min(times_s))
        waiting = [*counts] if last > self._end else []
        for step in itertools.count():
            probes = await self._probes.place(waiting, None)
            if not (waiting := [server for server in waiting if probes[server]["delivered"]["stream_seq"] < last]):
                break
            await asyncio.sleep(backoff_s(step, PAUSE_S, 8.0))
        return (await self._probes.stream_info())["state"]["first_seq"]

    async def _count(self, at_start: Json, at_end: Json) -> RangeCount:
        """Read the probe at the end before and after the probe at the start, because messages arrive meanwhile."""
        while True:
            replies = await asyncio.gather(
                *(self._probes.call("CONSUMER.INFO", each["name"]) for each in (at_end, at_start, at_end))
            )
            times_s = [datetime.fromisoformat(each["ts"]).timestamp() for each in replies]
            if times_s[1] == sorted(times_s)[1]:  # A server may answer concurrent requests in any order.
                one, total, other = (each["num_pending"] for each in replies)
                return RangeCount(total - max(one, other), total - min(one, other), times_s[1], min(one, other) > 0)
