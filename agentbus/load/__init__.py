"""Load testing: send messages on a schedule, and report latencies, errors and the bottleneck.

``agentbus load`` tests the agents of a realm, and ``python -m bench.load`` tests its own agents. Both use this package.
Only the benchmark can measure ``memory://``.

* `_send_rate_profiles` defines when each message is due, `_open_loop_scheduling` sends on time, and `_generator`
  records the outcomes.
* `_request_targets`, `_event_targets` and `_job_targets` send the different kinds of message.
* `_single_run` runs one test. `_max_rate_runner` runs several, at the rates that `_rate_search` chooses.
* `_latency_histograms` and `_latency_timeline` hold the histograms of a whole test and of each second.
* `_cpu_and_lag_samplers` measures the generator and the broker, and `_bottleneck_diagnosis` names the limiting
  component.
* `_pass_fail_thresholds` parses pass and fail conditions. `_report` and `_chart` present the results.

Latency is measured from the time at which a message was due, and not from the time at which it was sent. A stall
therefore counts for every message that it delayed, which avoids coordinated omission (G. Tene, "How NOT to measure
latency", 2013).

This package needs an extra: ``pip install "agentbus-network[load]"``.
"""

from __future__ import annotations

from ..errors import ConfigurationError

try:
    import hdrh as _  # noqa: F401  # pyright: ignore[reportMissingTypeStubs]
except ModuleNotFoundError:
    raise ConfigurationError('load tests need hdrhistogram: pip install "agentbus-network[load]"') from None


__all__: list[str] = []
