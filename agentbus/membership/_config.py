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
from typing import Annotated, Literal

from .._support._validation import THRESHOLD, Above, AtLeast, Below, check_settings
from ..errors import ConfigurationError
from ._suspicion_timeout import scale


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipConfig:
    """The settings of `Membership`. See docs/guides/membership.md for the presets and their detection times.

    In the formulas, n is the number of live nodes. Nodes gossip changes of their *member table* as *updates*. A node's
    *local health score* rises from 0 when replies are missing or the node is suspected. `local_health`, `nacks`,
    `buddy` and `confirm` exist to compare the Lifeguard extensions.

    Attributes:
        period_s: The interval between a node's probes (T in SWIM).
        timeout_s: The wait for an ack, after which other nodes are asked to ping the target (an *indirect probe*).
        indirect: The number of nodes that are asked for an indirect probe (k in SWIM).
        alpha: The factor in the minimum suspicion timeout, ``alpha * max(1, log10(n)) * period_s``.
        beta: The maximum suspicion timeout, as a multiple of the minimum.
        confirmations: The number of further suspecting nodes, at most n - 2, that shrinks the timeout from its maximum
            to its minimum (K in Lifeguard).
        retransmit: Each node forwards an update ``retransmit * ceil(log10(n + 1))`` times (lambda in SWIM).
        gossip_s: The interval for sending pending updates, which pings and acks also carry.
        fanout: The number of random nodes that receive the pending updates.
        push_pull_s: The interval for exchanging the whole table with a random node, or 0 for never.
        revive_s: The interval for pinging a random failed node to detect a partition's end, or 0 for never.
        rejoin_s: Each node repeats its *join* announcement every ``n * rejoin_s`` seconds on average, so that forgotten
            nodes reconnect. 0 disables this.
        join_s: The time until an unanswered join is repeated. For this long after joining, a node supersedes even later
            runs of its name, so it can restart after its clock was set back.
        answers: The expected number of nodes that answer a join. Each node answers with probability ``answers / n``.
        answer_within_s: The longest random delay of that answer.
        probe_order: ``"round-robin"`` shuffles each pass, and probes every node within ``(2n - 1) * period_s``.
            ``"random"`` matches the SWIM paper's analysis.
        max_health: The maximum local health score (S in Lifeguard).
        nack_share: An unanswered indirect probe is reported with a *nack* after
            ``nack_share * (period_s - timeout_s)``.
        reclaim_s: How long a dead node's full entry is kept.
        max_members: The maximum number of known nodes, dead or alive. Further nodes are ignored.
        packet_bytes: The maximum size of the updates in one packet.
        table_bytes: The maximum size of each packet of a whole table.
        agents_bytes: The maximum size of a node's list of agents. Agents that do not fit are left out, with a warning.
            The services of self-healing, `Blackboard`, `Aggregator` and `Alarms` get their space first.
        local_health: Multiply `period_s` and `timeout_s` by ``1 + local health score``.
        nacks: Send nacks.
        buddy: Whether a ping to a suspected node informs that node of the suspicion.
        confirm: Whether `confirmations` shrink the suspicion timeout. With False, the minimum timeout always applies.
        voices: How many nodes must report a suspicion or failure before a reported failure is believed. This node's own
            unanswered probe counts. With 1, as in SWIM, any node can declare another dead.
        freeze: Declare no failures while this node's own connection or event loop is unhealthy.
        lag_s: A timer that is later than this indicates a paused or overloaded process. The default is a quarter of the
            default `period_s`.
        settle_s: How long no failures are declared after such a lag, while queued packets are processed.
        outage_settle_s: How long no failures are declared after a reconnection, so that other nodes can reconnect too.
            This time should exceed the transport's longest delay between two connection attempts.
    """

    period_s: Annotated[float, Above(0)] = 1.0
    timeout_s: Annotated[float, Above(0)] = 0.3
    indirect: Annotated[int, AtLeast(0)] = 3
    alpha: Annotated[float, Above(0)] = 4.0
    beta: Annotated[float, AtLeast(1)] = 6.0
    confirmations: Annotated[int, AtLeast(0), THRESHOLD] = 3
    retransmit: Annotated[int, AtLeast(1), THRESHOLD] = 4
    gossip_s: Annotated[float, Above(0)] = 0.2
    fanout: Annotated[int, AtLeast(1)] = 3
    push_pull_s: Annotated[float, AtLeast(0)] = 30.0
    revive_s: Annotated[float, AtLeast(0)] = 5.0
    rejoin_s: Annotated[float, AtLeast(0)] = 20.0
    join_s: Annotated[float, Above(0)] = 2.0
    answers: Annotated[float, Above(0)] = 3.0
    answer_within_s: float = 0.2
    probe_order: Literal["round-robin", "random"] = "round-robin"
    max_health: Annotated[int, AtLeast(0), THRESHOLD] = 8
    nack_share: Annotated[float, Above(0), Below(1)] = 0.8
    reclaim_s: Annotated[float, Above(0)] = 3600.0
    max_members: Annotated[int, AtLeast(1), THRESHOLD] = 16_384
    packet_bytes: Annotated[int, THRESHOLD] = 8_192
    table_bytes: Annotated[int, THRESHOLD] = 65_536
    agents_bytes: Annotated[int, THRESHOLD] = 4_096
    local_health: bool = True
    nacks: bool = True
    buddy: bool = True
    confirm: bool = True
    voices: Annotated[int, AtLeast(1), THRESHOLD] = 2
    freeze: bool = True
    lag_s: Annotated[float, Above(0)] = 0.25
    settle_s: Annotated[float, AtLeast(0)] = 1.0
    outage_settle_s: float = 4.0

    def __post_init__(self) -> None:
        check_settings(self)
        if self.timeout_s >= self.period_s:
            raise ConfigurationError(
                f"membership: timeout_s={self.timeout_s:g} with period_s={self.period_s:g}: the indirect probe needs "
                "the rest of the period. Choose 0 < timeout_s < period_s"
            )
        if self.agents_bytes + 512 > self.packet_bytes or self.packet_bytes > self.table_bytes:
            raise ConfigurationError("membership: agents_bytes + 512 <= packet_bytes <= table_bytes must hold")

    def shortest_s(self, members: int) -> float:
        """Return the minimum suspicion timeout in seconds for `members` live nodes."""
        return self.alpha * scale(members) * self.period_s

    def expected_detection_s(self, members: int) -> float:
        """Return the expected seconds from a node's crash until it is declared failed, with `members` live nodes."""
        return 2.0 * self.period_s + self.shortest_s(members)


def local() -> MembershipConfig:
    """Return the settings for one machine or a lightly loaded rack (``period_s = 0.2``, ``alpha = 3``).

    The ping timeout is 0.08 s. Updates go to 3 nodes every 0.1 s, tables are exchanged every 10 s, and dead nodes are
    remembered for 10 minutes. A node that stalls for longer than the minimum suspicion timeout (0.65 s with 12 nodes,
    1.26 s with 128) is declared failed.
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
    """Return the settings for a data centre (``period_s = 1``, ``alpha = 4``).

    These are the defaults of `MembershipConfig`. The minimum suspicion timeout is 4.3 s with 12 nodes, and 8.4 s with
    128.
    """
    return MembershipConfig()


def wan() -> MembershipConfig:
    """Return the settings for links between continents (``period_s = 5``, ``alpha = 6``).

    The ping timeout is 2 s. Updates go to 4 nodes every 0.5 s, tables are exchanged every 60 s, and dead nodes are
    remembered for an hour. The minimum suspicion timeout is 32 s with 12 nodes, and 63 s with 128.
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
