"""The settings for measuring agents and finding outliers."""

from __future__ import annotations

from dataclasses import dataclass

from ..._validation import settle_numbers
from ...errors import ConfigurationError


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchConfig:
    """The thresholds for abnormal measurements, and how long they must be exceeded.

    A value is an outlier if it exceeds all three limits that `deviations`, `ratio` and `z` define.

    Attributes:
        report_s: seconds between two reports of a node's load.
        probe_s: seconds between two probes. With n nodes, each node probes each other node about every
            (n - 1) * probe_s seconds. If that interval is longer than half of `stale_s`, a witness may have no recent
            result, and then cannot confirm an accusation. With the defaults, probe results are compared reliably in
            fleets of up to 13 nodes. For a larger fleet, lower `probe_s` or raise `stale_s`.
        fanout: the number of nodes that receive each report, or 0 for all nodes. With k of n nodes, each report costs k
            messages, whatever the size of the fleet. The recipients are drawn at random each time, so `stale_s` should
            be at least 3 * report_s * n / k.
        deviations: K in the limit median + K * 1.4826 * MAD, computed from the other agents' values. The factor 1.4826
            converts the MAD of a normal distribution to its standard deviation (Hampel 1974).
        ratio: the factor in the limit ratio * median. It is needed because the MAD of equal values is 0.
        z: the number of standard deviations by which a value must exceed the agent's own exponentially weighted mean.
        alpha: the weight of the newest value in that mean.
        warm: the number of normal values that an agent needs before `z` applies.
        least: the minimum number of peers with a fresh value that a comparison needs.
        persist_s: seconds for which a value must be an outlier without a break, over at least 3 samples.
        silent_s: seconds without a report or reply after which a live node counts as silent. It must be long enough for
            membership to detect dead nodes first. An observer that receives nothing for a quarter of this time assumes
            that it was cut off itself, and restarts the timer.
        stale_s: seconds after which a value is too old to be compared.
        lag_s: the tolerated lag of this node's event loop, in seconds. After a longer lag, the node suspects no agent
            for `persist_s`.
        latency_floor_s: latencies below this value never count as slow.
        error_floor: error rates below this value are never abnormal.
        queue_floor: queue lengths below this value are never abnormal.
        max_values: the maximum number of remembered (agent, measure) pairs.
    """

    report_s: float = 0.5
    probe_s: float = 0.25
    fanout: int = 0
    deviations: float = 6.0
    ratio: float = 3.0
    z: float = 4.0
    alpha: float = 0.1
    warm: int = 8
    least: int = 4
    persist_s: float = 1.5
    silent_s: float = 10.0
    stale_s: float = 6.0
    lag_s: float = 0.5
    latency_floor_s: float = 0.05
    error_floor: float = 0.05
    queue_floor: int = 64
    max_values: int = 16384

    def __post_init__(self) -> None:
        settle_numbers(self)
        times = (self.report_s, self.probe_s, self.persist_s, self.silent_s, self.stale_s, self.lag_s)
        if min(times) <= 0:
            raise ConfigurationError(f"{self}: every ..._s must be a number of seconds above 0")
        if self.stale_s < 2 * self.report_s:
            raise ConfigurationError(
                f"stale_s={self.stale_s}: use at least two reports, {2 * self.report_s}, or every value will be stale"
            )
        if self.ratio <= 1.0 or self.deviations <= 0 or not 0.0 < self.alpha < 1.0 or self.least < 3:
            raise ConfigurationError(f"{self}: ratio > 1, deviations > 0, 0 < alpha < 1, least >= 3")
