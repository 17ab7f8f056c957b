"""Build the JSON for the page Broker, which ``static/broker.js`` displays."""

from __future__ import annotations

from dataclasses import asdict
from math import isfinite
from typing import Any

from ..._inspection._broker_problems import subscribers
from ..._inspection._problem_tracking import Problem
from ._network import NetworkFacts
from ._problems import expiries

ROWS = 100
"""The number of streams, and of durable names, that the page shows."""


def broker_view(facts: NetworkFacts, problems: list[Problem], search: str) -> dict[str, Any]:
    """The streams and the durable names must contain the string `search`. Those that need attention come first."""
    broker, cluster, search = facts.broker, facts.broker.cluster, search.strip().lower()
    services = facts.fleet.services.values()
    subscribed, keys, offline = (
        subscribers(services, broker.site),
        {each.key for each in problems},
        cluster.offline,
    )
    streams = [each for each in cluster.streams if search in each.name.lower()]
    streams.sort(key=lambda each: (bool(each.leader), not each.offline, -each.bytes))
    durables = sorted((each for each in broker.durables if search in each.name.lower()), key=lambda each: -each.waiting)
    return {
        "servers": [asdict(each) | {"healthy": each.name not in offline} for each in cluster.servers],
        "streams": [asdict(each) for each in streams[:ROWS]],
        "more_streams": len(streams[ROWS:]),
        "durables": [
            {
                **{name: getattr(each, name) for name in ("name", "types", "waiting", "oldest_s", "pulling")},
                "agents": sorted({service.name for service in subscribed.get(each.name, ())})[:5],
                "troubles": [kind for kind in ("lost", "at_risk", "no_subscriber") if f"{kind}/{each.name}" in keys],
            }
            for each in durables[:ROWS]
        ],
        "more_durables": len(durables[ROWS:]),
        "singletons": [
            {name: getattr(each, name) for name in ("name", "node", "renewed_s")} for each in broker.singletons[:ROWS]
        ],
        "entities": [
            {
                **{name: getattr(each, name) for name in ("name", "holders", "unheld")},
                "waiting": each.backlog(services),
                "overdue": sum(copy.overdue_reminders for copy in each.copies(services)) if each.holders else None,
            }
            for each in broker.entities[:ROWS]
        ],
        "sites": [
            asdict(each) | {"silent_s": each.silent_s if isfinite(each.silent_s) else None} for each in broker.uplinks
        ],
        "expiries": [
            {"subject": each.subject, "expires_s": each.expires_s}
            for each in sorted(expiries(facts), key=lambda each: each.expires_s)[:ROWS]
        ],
        "unreadable": broker.unreadable,
    }
