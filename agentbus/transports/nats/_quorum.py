"""Confirms that an answer comes from the current leader of a stream, and not from a deposed one.

A leader that is cut off from its followers answers reads for up to 20 s, while the followers elect another leader and
store newer messages. JetStream has no linearizable read, so this module builds one after Raft's ReadIndex: an answer
counts only if a majority has responded to the answering leader since the call began. ``STREAM.INFO`` shows when each
follower last responded, and it is requested before and after the read.

A write cannot serve as the proof. A full stream refuses it, watchers see it, and a reader may have no permission to
write to any subject of the stream. Instead, the leader commits a purge that matches
nothing. A connection that may not purge waits for the leader's next heartbeat, which takes up to a second. A reply to a
heartbeat does not say when it was sent, so that proof assumes that the links between servers delay a reply by less
than the shortest election timeout (4 s). It need not wait while the leader holds a lease (see `holds_lease`).

Reference: D. Ongaro, "Consensus: Bridging Theory and Practice" (2014), section 6.4.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from math import inf
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Any

from ...errors import StorageFailed, Unauthorized
from ._jetstream import NO_LEADER, ApiError, JetStream

POLL_S = 0.05
"""Seconds between two checks of whether the followers have responded."""
LEASE_S = 2.0
"""No follower starts an election this soon after it has responded to its leader."""
_PURGE_NOTHING = {"filter": "agentbus.matches-nothing", "seq": 1}
"""No stream has this subject, and no message has a sequence number below 1."""
_PURGE_DENIED = 10110


@dataclass(frozen=True, slots=True)
class Leadership:
    """What the leader of a stream has reported about itself.

    Attributes:
        term: The leader's name and the time of its election.
        replicated: Whether the stream has followers. A stream without followers has no deposed leaders.
        quorum_s: The loop time since which a majority is known to have responded to the leader.
        is_leased: See `holds_lease`.
    """

    term: tuple[str, str]
    replicated: bool
    quorum_s: float
    is_leased: bool = False

    @classmethod
    def of(cls, info: dict[str, Any], asked_s: float) -> Leadership:
        """Convert the reply to a ``STREAM.INFO`` request that was sent at the loop time `asked_s`."""
        cluster: dict[str, Any] = info.get("cluster") or {}
        followers: list[dict[str, Any]] = cluster.get("replicas") or []
        term = (cluster.get("leader", ""), cluster.get("leader_since", ""))
        if not followers:
            return cls(term, info["config"].get("num_replicas", 1) > 1, -inf)
        # The server reports 0 for a follower that has never responded.
        silences_s = sorted((follower.get("active") or inf) / 1e9 for follower in followers)
        needed = (len(followers) + 1) // 2
        return cls(term, True, asked_s - silences_s[needed - 1] if term[0] else -inf, holds_lease(info))


async def confirmed[T](
    jetstream: JetStream,
    stream: str,
    ask: Callable[[], Awaitable[T]],
    deadline: float,
    on_info: Callable[[dict[str, Any]], object] | None = None,
) -> T:
    """Return a result of `ask` from a leader that has every message that was acknowledged before this call.

    `ask` may be called several times, and `on_info` receives each ``STREAM.INFO`` reply. Raises `StorageFailed` at the
    loop time `deadline`, and the errors of `JetStream.api`.
    """
    time = asyncio.get_running_loop().time
    began_s, what = time(), f"the state of stream {stream!r} could not be confirmed"

    async def leadership() -> Leadership:
        asked_s = time()
        info = await jetstream.api(f"STREAM.INFO.{stream}", {}, what, deadline)
        if on_info is not None:
            on_info(info)
        return Leadership.of(info, asked_s)

    while True:
        before = await leadership()
        if not before.replicated:
            return await ask()
        has_committed = await _commit_nothing(jetstream, stream, what, deadline)
        is_leased = before.is_leased and not has_committed
        if has_committed or is_leased or before.quorum_s >= began_s:
            result = await ask()
            after = await leadership()
            if after.term == before.term and (is_leased or after.quorum_s >= began_s):
                return result
        if time() + POLL_S >= deadline:
            raise StorageFailed(
                f"{what} in time, because its leader does not reach a majority of its servers. Check the servers and "
                "the links between them."
            )
        await asyncio.sleep(POLL_S)


async def from_leader(ask: Callable[[], Awaitable[dict[str, Any]]], deadline: float) -> dict[str, Any]:
    """Repeat a ``STREAM.INFO`` call until a leader answers.

    A replica that knows no leader answers with its own, older state, and only the first answer arrives. A replica that
    has stopped after a disk error does so until its server restarts, although the other replicas have a leader.
    The stream's preferred server also answers for ten seconds after its start, and lists the leader as a replica.
    """
    while True:
        info = await ask()
        cluster: dict[str, Any] = info.get("cluster") or {}
        others = [each["name"] for each in cluster.get("replicas") or ()]
        if info["config"].get("num_replicas", 1) == 1 or (cluster.get("leader") and cluster["leader"] not in others):
            return info
        if asyncio.get_running_loop().time() + POLL_S >= deadline:
            raise StorageFailed(
                f"no leader answers for stream {info['config']['name']!r}. Check that a majority of its servers is "
                "running, and look for disk errors in their logs."
            )
        await asyncio.sleep(POLL_S)


def holds_lease(info: dict[str, Any]) -> bool:
    """Return whether a ``STREAM.INFO`` reply comes from a leader that cannot have been replaced yet.

    This is Raft's leader lease (section 6.4.1). It needs all followers, because the servers vote for any follower that
    has timed out, even while they still reach their leader.
    """
    cluster: dict[str, Any] = info.get("cluster") or {}
    followers: list[dict[str, Any]] = cluster.get("replicas") or []
    if not followers:
        return info["config"].get("num_replicas", 1) == 1
    return bool(cluster.get("leader")) and all(0 < each.get("active", 0) < LEASE_S * 1e9 for each in followers)


def peer_id(server: str) -> str:
    """Return the Raft id that nats-server derives from a server's name."""
    alphabet = digits + ascii_uppercase + ascii_lowercase
    return "".join(alphabet[byte % len(alphabet)] for byte in sha256(server.encode()).digest()[:8])


def responsive_servers(info: Mapping[str, Any]) -> set[str]:
    """Return the leader in a ``STREAM.INFO`` reply, and the followers that have responded to it recently."""
    cluster: dict[str, Any] = info.get("cluster") or {}
    followers: list[dict[str, Any]] = cluster.get("replicas") or []
    recent = (each for each in followers if not each.get("offline") and 0 < each.get("active", 0) < 2 * LEASE_S * 1e9)
    return {cluster.get("leader", ""), *(each["name"] for each in recent)} - {""}


async def _commit_nothing(jetstream: JetStream, stream: str, what: str, deadline: float) -> bool:
    """Make the stream's leader commit an entry without an effect. Return False if that is not possible."""
    if jetstream.restricted:
        return False
    try:
        # A replica that has stopped answers with NO_LEADER before the leader can commit anything.
        await jetstream.api_if_permitted(f"STREAM.PURGE.{stream}", _PURGE_NOTHING, what, deadline, (NO_LEADER,))
    except Unauthorized:
        return False
    except ApiError as error:
        if error.number not in (_PURGE_DENIED, NO_LEADER):
            raise
        return False
    return True
