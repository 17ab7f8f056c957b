"""The settings for measuring agents and finding outliers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ..._support._validation import OR_INFINITY, THRESHOLD, Above, AtLeast, Below, check_settings
from ...errors import ConfigurationError


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchConfig:
    """The thresholds for abnormal measurements, and how long they must be exceeded.

    Each node sends *load reports* on its agents, and pings other nodes with *probes* (see `Detection`).

    A value is an outlier if it exceeds all three limits that `deviations`, `ratio` and `z` define.

    The third limit does not apply to an error rate above 25%. An agent that always fails is accused after four messages
    at the earliest. Copies that all fail, for example because their database is down, excuse one another. The error
    rate of each behavior is also judged by itself.

    ``healing=True`` uses settings that tolerate uneven load, and whose cost per node does not grow with the fleet.
    `monitors` is 2 f + 3, `load_patience` is 4 (12 reports, or about 6 s), `error_floor` is 0.25, `queue_floor` is 256,
    `probe_s` is about 1, and `stale_s` is 10. `silent_s` is 10 for the network ``"local"``, 30 for ``"lan"`` and 180
    for ``"wan"``. With ``"wan"``, reports are sent half as often, faults must last twice as long, and latencies below 1
    s are never abnormal. Votes and verdicts still reach all nodes.

    Attributes:
        report_s: the time between a node's load reports.
        probe_s: the time between probes. With n nodes, keep (n - 1) * probe_s within half of `stale_s`, or a witness
            may lack a recent result and cannot confirm. The defaults suit up to 13 nodes.
        fanout: the number of randomly drawn recipients of each load report, or 0 for all n nodes. `stale_s` should be
            at least 3 * report_s * n / fanout.
        monitors: the number of fixed nodes that probe each node and receive its reports, or 0 for all. It overrides
            `fanout`, and makes the cost per node and the time to a verdict independent of the fleet's size. Use at
            least 2 f + 1 and at least `least`, and give `Detection` the same name on all nodes. With monitors, the
            self-healing services are not measured, and an idle node reports every `stale_s` / 4.
        deviations: the first limit is median + deviations * 1.4826 * MAD (median absolute deviation), over the other
            agents of the group.
        ratio: the second limit is ratio * median.
        z: the third limit is `z` standard deviations above the agent's own exponentially weighted mean.
        alpha: the weight of the newest value in that mean.
        warm: the third limit applies only after this many normal values.
        least: a comparison needs recent values from this many other agents of the group. An idle agent's last latency
            counts. With fewer, only error rates are checked, which are abnormal above 25% and three times the others'
            median, or above 90% if there are no others. The error rate is computed separately for each report.
        persist_s: an accusation needs uninterrupted outliers for this long, and for at least 3 measurements.
        load_patience: multiplies `persist_s` and the 3 required measurements for "slow" and "overloaded", to tolerate
            bursts.
        silent_s: a live node is silent after this long without a report or a probe's reply. `Membership` must detect a
            dead node sooner. A node that receives nothing at all for a quarter of this time (at least 4 * report_s)
            assumes that it was disconnected, and restarts the timer.
        stale_s: seconds after which a value is too old to be compared.
        lag_s: if this node's event loop runs later than this, the node suspects nobody for `persist_s`.
        latency_floor_s: lower latencies are never abnormal.
        error_floor: lower error rates are never abnormal.
        queue_floor: shorter queues are never abnormal.
        max_values: the maximum number of stored histories, one per agent and quantity.
    """

    # A witness confirms an accusation if its own values have been outliers for two thirds of `persist_s`. It denies the
    # accusation if they have been well below the limits for all of `persist_s`. Otherwise, its result is `UNKNOWN`.
    #
    # A few failures can occur by chance, so an agent must have at least three more failures than expected at a rate of
    # 25%, or at the limit if that is lower.
    #
    # An agent is idle if it has had no handled or waiting messages for `stale_s`. Idle agents serve only as a baseline,
    # so a report lists at most 16 of them from each group, and counts the rest.
    #
    # The factor 1.4826 converts the MAD of a normal distribution to its standard deviation (Hampel 1974). `ratio` is
    # needed because the MAD is 0 if the other agents' values are all equal.

    report_s: Annotated[float, Above(0)] = 0.5
    probe_s: Annotated[float, Above(0)] = 0.25
    fanout: Annotated[int, OR_INFINITY] = 0
    monitors: Annotated[int, AtLeast(0)] = 0
    deviations: Annotated[float, Above(0)] = 6.0
    ratio: Annotated[float, Above(1)] = 3.0
    z: float = 4.0
    alpha: Annotated[float, Above(0), Below(1)] = 0.1
    warm: Annotated[int, THRESHOLD] = 8
    least: Annotated[int, AtLeast(3), THRESHOLD] = 4
    persist_s: Annotated[float, Above(0)] = 1.5
    load_patience: Annotated[float, AtLeast(1)] = 1.0
    silent_s: Annotated[float, Above(0)] = 10.0
    stale_s: Annotated[float, Above(0)] = 6.0
    lag_s: Annotated[float, Above(0)] = 0.5
    latency_floor_s: float = 0.05
    error_floor: float = 0.05
    queue_floor: Annotated[int, THRESHOLD] = 64
    max_values: Annotated[int, THRESHOLD] = 16384

    def __post_init__(self) -> None:
        check_settings(self)
        if self.stale_s < 2 * self.report_s:
            raise ConfigurationError(
                f"stale_s={self.stale_s}: use at least two reports, {2 * self.report_s}, or every value will be stale"
            )
        if 0 < self.monitors < self.least:
            raise ConfigurationError(
                f"monitors={self.monitors} is too small. Use at least {self.least}, or 0 for all nodes."
            )
