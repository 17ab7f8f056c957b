"""The settings of membership, their presets, and the resulting time to detect a crash.

With n live members, the period T and no packet loss, detection has three phases:

1. The crashed node is probed. Each of the other n - 1 nodes probes one node per period, so the chance that no node
   probes it in a period is ``(1 - 1/(n-1))^(n-1)``, or about 1/e. This phase takes e/(e-1) = 1.58 periods in
   synchronous rounds (SWIM, section 3.1), and T on average if the rounds are not aligned.
2. The probe fails, which takes T.
3. The suspicion times out. The minimum timeout is ``alpha * max(1, log10 n) * T``. It applies once K more nodes have
   confirmed the suspicion, which takes about K periods. Without confirmations, the timeout is beta times as long.

A crash is therefore declared after about ``T * (2 + alpha * max(1, log10 n))``, and all nodes know of it one or two
gossip intervals later. `expected_detection_s` computes this time for a configuration.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from ..errors import ConfigurationError
from ._suspicion_timeout import scale


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipConfig:
    """The settings of `Membership`.

    Start from the preset `local`, `lan` or `wan`, and change single values with `dataclasses.replace`.

    Attributes:
        period_s: Seconds between two probes (T). It is multiplied by 1 plus the local health score.
        timeout_s: Seconds to wait for an ack before probing indirectly. It is multiplied in the same way.
        indirect: The number of nodes that are asked for an indirect probe (k in SWIM).
        alpha: The factor in the minimum suspicion timeout, ``alpha * max(1, log10(n)) * period_s``.
        beta: The maximum suspicion timeout, as a multiple of the minimum.
        confirmations: The number of further accusers (K) that reduce the timeout to its minimum. At most n - 2 are
            required.
        retransmit: Each node forwards an update ``retransmit * ceil(log10(n + 1))`` times (lambda in SWIM).
        gossip_s, fanout: Pending updates are sent to `fanout` random nodes every `gossip_s` seconds, in addition to
            being piggybacked on pings and acks.
        push_pull_s: Seconds between two exchanges of the whole table with a random node. 0 disables them.
        revive_s: Seconds between two pings to a failed node, which detect a healed partition. 0 disables them.
        rejoin_s: The mean time in seconds between repeated joins in the whole realm, which reconnect nodes that have
            forgotten each other. Each node repeats its join every ``n * rejoin_s`` seconds. 0 disables this.
        join_s: Seconds until a new node repeats an unanswered join. For the same time, a restarted node can override
            its previous lifetime even if the clock was set back.
        answers: The expected number of nodes that answer a join. Each node answers with probability ``answers / n``.
        answer_within_s: The seconds over which these answers are spread.
        probe_order: ``"round-robin"`` probes all nodes in an order that is shuffled for each pass, which bounds the
            time to the first probe by ``(2n - 1) * T``. ``"random"`` matches the analysis in the SWIM paper.
        max_health: The maximum local health score (S in Lifeguard).
        nack_share: The fraction of ``period_s - timeout_s`` after which an intermediary without an ack sends a nack.
        reclaim_s: Seconds for which the full records of dead nodes are kept.
        max_members: The maximum number of known nodes, dead or alive. Further nodes are ignored.
        packet_bytes: The maximum size of the updates in one packet.
        table_bytes: The maximum size of one push-pull packet. A larger table is sent in several packets.
        agents_bytes: The maximum size of a node's description of its agents. Further agents are omitted.
        local_health: Enable Lifeguard's local health multiplier. This and the next three options exist for comparisons.
        nacks: Enable Lifeguard's nacks, with which an intermediary reports that it received no ack.
        buddy: Enable Lifeguard's buddy system, in which a ping informs a node that it is suspected.
        confirm: Enable Lifeguard's dynamic suspicion timeout. Without it, the minimum timeout always applies.
        voices: The number of nodes that must report a failure, or the suspicion before it, for the failure to be
            accepted. This node's own failed probe counts as one. With 1, as in SWIM, any member can have any other
            member declared dead.
        freeze: Declare no failures while this node's own connection or event loop is unhealthy.
        lag_s: A timer that fires this late shows that the process was paused or starved. The default is a quarter of
            the default period.
        settle_s: Seconds without verdicts after such a lag, in which queued packets are processed.
        outage_settle_s: Seconds without verdicts after a lost connection, in which other nodes can reconnect, too. It
            should exceed the transport's longest delay between two connection attempts.
    """

    period_s: float = 1.0
    timeout_s: float = 0.3
    indirect: int = 3
    alpha: float = 4.0
    beta: float = 6.0
    confirmations: int = 3
    retransmit: int = 4
    gossip_s: float = 0.2
    fanout: int = 3
    push_pull_s: float = 30.0
    revive_s: float = 5.0
    rejoin_s: float = 20.0
    join_s: float = 2.0
    answers: float = 3.0
    answer_within_s: float = 0.2
    probe_order: Literal["round-robin", "random"] = "round-robin"
    max_health: int = 8
    nack_share: float = 0.8
    reclaim_s: float = 3600.0
    max_members: int = 16_384
    packet_bytes: int = 8_192
    table_bytes: int = 65_536
    agents_bytes: int = 4_096
    local_health: bool = True
    nacks: bool = True
    buddy: bool = True
    confirm: bool = True
    voices: int = 2
    freeze: bool = True
    lag_s: float = 0.25
    settle_s: float = 1.0
    outage_settle_s: float = 4.0

    def __post_init__(self) -> None:
        if not 0.0 < self.timeout_s < self.period_s:
            raise ConfigurationError(
                f"membership: timeout_s={self.timeout_s:g} with period_s={self.period_s:g}: the indirect probe needs "
                "the rest of the period. Choose 0 < timeout_s < period_s"
            )
        for name in ("alpha", "gossip_s", "join_s", "reclaim_s", "lag_s", "answers"):
            if getattr(self, name) <= 0:
                raise ConfigurationError(
                    f"membership: {name}={getattr(self, name)!r} is too small. Write a number above 0"
                )
        for name in ("indirect", "confirmations", "max_health", "push_pull_s", "revive_s", "rejoin_s", "settle_s"):
            if getattr(self, name) < 0:
                raise ConfigurationError(f"membership: {name}={getattr(self, name)!r} is too small. Write 0 or more")
        for name in ("retransmit", "fanout", "max_members", "voices"):
            if getattr(self, name) < 1:
                raise ConfigurationError(f"membership: {name}={getattr(self, name)!r} is too small. Write 1 or more")
        if self.beta < 1.0 or not 0.0 < self.nack_share < 1.0:
            raise ConfigurationError("membership: beta must be 1 or more, and nack_share must be between 0 and 1")
        if self.agents_bytes + 512 > self.packet_bytes or self.packet_bytes > self.table_bytes:
            raise ConfigurationError("membership: agents_bytes + 512 <= packet_bytes <= table_bytes must hold")

    def shortest_s(self, members: int) -> float:
        """Return the minimum suspicion timeout in seconds for `members` live nodes."""
        return self.alpha * scale(members) * self.period_s

    def expected_detection_s(self, members: int) -> float:
        """Return the expected time in seconds from a crash until it is declared, for `members` live nodes."""
        return 2.0 * self.period_s + self.shortest_s(members)


def local() -> MembershipConfig:
    """Return the settings for one machine or a lightly loaded rack (``T = 0.2``, ``alpha = 3``).

    A crash is declared after 1.1 s with 12 nodes, and after 1.7 s with 128 nodes.
    """
    return MembershipConfig(
        period_s=0.2,
        timeout_s=0.08,
        alpha=3.0,
        gossip_s=0.1,
        push_pull_s=10.0,
        revive_s=2.0,
        rejoin_s=10.0,
        join_s=1.0,
        answer_within_s=0.1,
        reclaim_s=600.0,
        lag_s=0.05,
        settle_s=0.2,
        outage_settle_s=3.0,
    )


def lan() -> MembershipConfig:
    """Return the settings for a data centre (``T = 1``, ``alpha = 4``).

    A crash is declared after 6.3 s with 12 nodes, and after 10.4 s with 128 nodes.
    """
    return MembershipConfig()


def wan() -> MembershipConfig:
    """Return the settings for links between continents (``T = 5``, ``alpha = 6``).

    A crash is declared after 42 s with 12 nodes, and after 73 s with 128 nodes.
    """
    return MembershipConfig(
        period_s=5.0,
        timeout_s=2.0,
        alpha=6.0,
        gossip_s=0.5,
        fanout=4,
        push_pull_s=60.0,
        revive_s=20.0,
        rejoin_s=60.0,
        join_s=5.0,
        answer_within_s=1.0,
        lag_s=1.0,
        settle_s=3.0,
        outage_settle_s=8.0,
    )
