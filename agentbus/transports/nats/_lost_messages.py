"""Finds a message that one replica of a stream has lost and another replica still has, and logs the damage.

Replicas apply a purge, a deletion or a limit at slightly different moments. A message therefore counts as lost only if
a current replica still has it a moment later, and if it is not about to expire.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from datetime import datetime
from math import inf
from time import monotonic
from typing import Any

from ..._concurrency._retry import retry
from ...errors import StorageFailed, Unauthorized
from .._interface import StoredMessage
from ._jetstream import ApiError, JetStream
from ._quorum import Leadership, responsive_servers
from ._replica_probes import PATIENCE_S, Delivery, Json, ReplicaProbes, delivery_position, server_of, stored_message

CONFIRM_S = 0.5
EXPIRY_MARGIN_S = 10.0
"""Each server expires messages by its own clock, so a message this close to the age limit proves nothing."""
REPORT_S = 60.0
"""Seconds between two errors for one replica."""
READ_S = 10.0
COUNT_S = 4.0
"""The longest time by which the check of a new leader delays a read. It also uses at most half of the timeout."""
REMEDY = "run `agentbus cluster`, and apply the remedy that it prints for the damaged server"


class LostMessageFinder:
    """Asks the other replicas on behalf of one JetStream client. Methods raise as `JetStream.api` does."""

    def __init__(self, jetstream: JetStream, log: Any) -> None:
        self._jetstream, self._log = jetstream, log
        self._reported_s: dict[tuple[str, str], float] = {}  # by stream and server
        self._trusted: dict[str, tuple[tuple[str, str], float]] = {}  # a leader's term, and the end of the trust
        self._counting = asyncio.Lock()

    async def lost_by_leader(self, stream: str, filters: Sequence[str], after: int) -> StoredMessage | None:
        """Return the first matching message after a sequence number, if the leader has lost that message."""
        with closing(ReplicaProbes(self._jetstream, stream)) as probes, suppress(ApiError, Unauthorized):
            info = await probes.stream_info()
            leader = server_of(info)
            followers = responsive_servers(info) - {leader}
            if found := await _first(probes, followers, filters, after):
                message = stored_message(*found)
                lacks = not await _leader_has(probes, message)
                if lacks and message.sequence > info["state"]["last_seq"]:  # It is new, or the leader has lost its end.
                    await asyncio.sleep(CONFIRM_S)
                    lacks = message.sequence > (await probes.stream_info())["state"]["last_seq"]
                if lacks and await self.confirm(stream, leader, message):
                    return message
        return None

    async def confirm(self, stream: str, server: str, message: StoredMessage) -> bool:
        """Return whether a server has lost a message that it lacks, and log that."""
        is_news = monotonic() - self._reported_s.get((stream, server), -inf) >= REPORT_S
        await asyncio.sleep(CONFIRM_S if is_news else 0)
        with closing(ReplicaProbes(self._jetstream, stream)) as probes:
            info = await probes.stream_info()
            lagging = {each["name"] for each in info.get("cluster", {}).get("replicas", ()) if not each.get("current")}
            others = responsive_servers(info) - lagging - {server}
            found = await _first(probes, others, [message.subject], message.sequence - 1)
        if found is None or delivery_position(found[2])[0] != message.sequence or _may_have_expired(found, info):
            return False
        if is_news:
            self._reported_s[stream, server] = monotonic()
            self._log.error(
                "a replica is damaged: it has lost events or keys that another server still has",
                stream=stream,
                server=server,
                sequence=message.sequence,
                remedy=REMEDY,
            )
        return True

    async def lost_value(self, info: Json, subjects: Sequence[str], deadline: float) -> StoredMessage | None:
        """Return the newest lost message of subjects that the leader in this ``STREAM.INFO`` reply has not found."""
        stream, newest = info["config"]["name"], None
        if subjects and stream.startswith("KV_") and not await self._trusts_leader(stream, info, deadline):
            while found := await self.lost_by_leader(stream, sorted({*subjects}), newest.sequence if newest else 0):
                newest = found
                if len(subjects) > 1 or info["config"]["max_msgs_per_subject"] == 1:
                    break
        return newest

    async def _trusts_leader(self, stream: str, info: Json, deadline: float) -> bool:
        """Missing keys are common, so a leader that has as many messages as its followers is trusted for its term."""
        state, term = info["state"], Leadership.of(info, 0.0).term
        if state["messages"] == state["last_seq"] or not (followers := responsive_servers(info) - {server_of(info)}):
            return True
        async with self._counting:
            trusted_term, until_s = self._trusted.get(stream, (None, 0.0))
            if trusted_term == term and monotonic() < until_s:
                return True
            try:
                with closing(ReplicaProbes(self._jetstream, stream)) as probes:
                    async with asyncio.timeout(min(COUNT_S, (deadline - asyncio.get_running_loop().time()) / 2)):
                        placed = await probes.place(followers, 1, patience_s=PATIENCE_S)
                        later = (await probes.stream_info())["state"]
            except TimeoutError, StorageFailed, Unauthorized:  # Reads must work while no consumer can be created.
                self._trusted[stream] = term, monotonic() + 2 * COUNT_S
                return True
            most = max(each["num_pending"] for each in placed.values())
            if complete := most <= max(state["messages"], later["messages"]):
                self._trusted[stream] = term, inf
            return complete


async def _first(
    probes: ReplicaProbes, servers: Collection[str], filters: Sequence[str], after: int
) -> Delivery | None:
    async def read() -> list[Delivery]:
        placed = await probes.place(servers, after + 1, filters, patience_s=PATIENCE_S)
        return [delivery for probe in placed.values() for delivery in await probes.read(probe, 1)]

    found = await retry(read, StorageFailed, 0.1, timeout_s=READ_S, only_if=lambda e: not isinstance(e, ApiError))
    return min(found, key=lambda delivery: delivery_position(delivery[2]), default=None)


async def _leader_has(probes: ReplicaProbes, message: StoredMessage) -> bool:
    try:
        await probes.call("STREAM.MSG.GET", body={"seq": message.sequence})
    except ApiError:
        return False
    return True


def _may_have_expired(delivery: Delivery, info: Json) -> bool:
    age_s = datetime.fromisoformat(info["ts"]).timestamp() - delivery_position(delivery[2])[2]
    return "Nats-TTL" in (delivery[3] or ()) or 0 < info["config"]["max_age"] / 1e9 < age_s + EXPIRY_MARGIN_S
