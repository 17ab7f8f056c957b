"""Load tests: sends by a schedule, and tells latencies, errors, and what the limit was.

``agentbus load`` tests the agents of a realm, ``python -m bench.load`` agents of its own. Both use this package.

* `rates`: when each message is due; `schedule` sends by it, `generator` counts what becomes of each message
* `trial`: one test of agents; `finding`: several, which find the highest rate that a limit allows, by `search`
* `latency`, `timeline`: histograms, of a whole test and of each second
* `strain`, `pings`: signs of who is at the limit, each a `watch`; `verdict` decides from them
* `conditions`: what a test is held to; `report`, `chart`: tables and pages

Latencies count from when the schedule wanted a message sent, not from when it was sent. A stall counts for every
message that it delayed, also for those that could not be sent meanwhile (no coordinated omission; G. Tene, "How NOT to
measure latency", 2013).

Needs the extra ``load``: ``pip install 'agentbus-network[load]'``.
"""

from __future__ import annotations

from ..errors import ConfigurationError

try:
    import hdrh as _  # noqa: F401  # pyright: ignore[reportMissingTypeStubs]
except ModuleNotFoundError:
    raise ConfigurationError("load tests need hdrhistogram: pip install 'agentbus-network[load]'") from None


__all__: list[str] = []
