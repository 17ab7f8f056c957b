"""Compare the replicas of all streams of a realm, for ``agentbus cluster``, ``agentbus doctor`` and the dashboard."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import cast

from ..errors import AgentBusError, Unauthorized
from ..transports.nats._jetstream import ApiError
from ..transports.nats._replica_comparison import UNDECLARED_REMEDY, compare_replicas
from ..transports.nats._transport import NatsTransport
from ._cluster_state import ClusterState, StreamStatus
from ._problem_tracking import Problem
from ._queries import CommandConnection

STREAMS_AT_ONCE = 2
COMPARE_S = 30.0


class ReplicaDamage:
    """What the comparisons have found. A replica stays damaged until it is found complete, or is removed.

    Attributes:
        lost: The least number of lost messages, by server and stream.
        uncompared: Why the running replicas of a stream could not be compared, by stream.
        denied: The streams on which this user may not create the consumers for a comparison.
    """

    def __init__(self, link: CommandConnection) -> None:
        self._link = link
        self.lost: dict[tuple[str, str], int] = {}
        self.uncompared: dict[str, str] = {}
        self.denied: set[str] = set()

    async def compare(self, cluster: ClusterState, timeout_s: float = COMPARE_S) -> None:
        """Compare each replicated stream that has a leader and a majority, for at most `timeout_s` each."""
        slots = asyncio.Semaphore(STREAMS_AT_ONCE)
        failed: list[str] = []

        async def attempt(stream: StreamStatus) -> str:
            try:
                async with slots:
                    if len(failed) > 1:  # More comparisons would add to the load of servers that are too slow.
                        return "skipped after two failed comparisons"
                    found = await compare_replicas(
                        cast("NatsTransport", self._link.transport), stream.name, timeout_s=timeout_s
                    )
            except Unauthorized:  # For example, the stream belongs to a bucket that was removed from the realm.
                self.denied.add(stream.name)
                return ""
            except AgentBusError as error:
                if not isinstance(error, ApiError):  # A refusal, as for a deleted stream, arrives quickly.
                    failed.append(stream.name)
                return str(error)
            if not found.complete:
                failed.append(stream.name)
            for server in [server for server, name in self.lost if name == stream.name and server not in found.unknown]:
                del self.lost[server, stream.name]
            self.lost |= {(server, stream.name): count for server, count in found.damaged.items()}
            if found.behind:
                return f"{min(found.behind)} lacks the newest messages"
            silent = found.unknown - cluster.offline
            return f"no result for {', '.join(sorted(silent))}" if silent else ""

        # A leader that has lost its majority is still listed for several seconds, and then stops answering.
        led = [stream for stream in cluster.streams if stream.replicas > 1 and stream.leader]
        streams = [stream for stream in led if 2 * len(stream.offline) < stream.replicas]
        reasons = await asyncio.gather(*map(attempt, streams))
        self.uncompared = {stream.name: reason for stream, reason in zip(streams, reasons, strict=True) if reason}
        replicated = {stream.name for stream in cluster.streams if stream.replicas != 1}
        self.lost = {key: count for key, count in self.lost.items() if key[1] in replicated}

    def notes(self) -> Iterator[str]:
        """Yield a note about the streams in `denied`, if there are any."""
        if self.denied:
            names = ", ".join(sorted(self.denied))
            yield f"Not checked for damage, because this user may not read them: {names}. {UNDECLARED_REMEDY}"

    def problems(self, located: Callable[[str], str] = str) -> Iterator[Problem]:
        """Yield a problem for each damaged server, and one for the streams without a result."""
        servers = sorted({server for server, _ in self.lost})
        for server in servers:
            lost = {stream: count for (name, stream), count in sorted(self.lost.items()) if name == server}
            yield Problem(
                key=f"damaged/{server}",
                title=f"Server {located(server)} has damaged replicas",
                count=len(lost),
                error=" ".join(f"{stream} lacks at least {count:,} of its messages." for stream, count in lost.items()),
                view=("broker", {}),
                own_remedy="Several servers are damaged, so delete no store. Copy all stores to a safe place first."
                * (len(servers) > 1),
            )
        if self.uncompared:
            yield Problem(
                key="uncompared/",
                title="Replicas could not be compared",
                count=len(self.uncompared),
                error=" ".join(f"{name}: {why.rstrip('.')}." for name, why in sorted(self.uncompared.items())[:10]),
                view=("broker", {}),
            )
