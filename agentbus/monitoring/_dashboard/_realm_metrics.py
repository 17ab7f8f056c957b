"""The metrics of a whole realm, which the dashboard serves at ``/metrics``. They need the extra ``monitoring``.

The series of a source that cannot be read are left out, so that old values do not look current.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator

from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4, generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric

from ..._inspection._broker_observer import PARTS
from ..._inspection._broker_problems import subscribers
from ..._inspection._problem_tracking import Problem
from ..._text._terminal_escaping import printable
from ._network import NetworkFacts
from ._problems import expiries

MEDIA_TYPE = CONTENT_TYPE_PLAIN_0_0_4
MAX_PROBLEMS = 2000

Samples = Iterable[tuple[tuple[str, ...], float | None]]
"""The labels and the value of each series. A series without a value is left out."""


def realm_metrics(facts: NetworkFacts, problems: list[Problem]) -> bytes:
    """Return the metrics in Prometheus's text format."""
    return generate_latest(_RealmCollector(facts, problems))


class _RealmCollector:
    def __init__(self, facts: NetworkFacts, problems: list[Problem]) -> None:
        self._facts, self._problems = facts, problems
        self._connected = facts.node.transport.connected

    def _gauge(self, name: str, text: str, labels: tuple[str, ...], samples: Samples) -> Metric:
        family = GaugeMetricFamily(f"agentbus_realm_{name}", text, labels=["realm", *labels])
        for values, value in samples:
            if value is not None:
                family.add_metric([self._facts.realm, *(printable(each[:300]) for each in values)], value)
        return family

    def _has(self, source: str) -> bool:
        return self._connected and self._facts.has_read(source)

    def collect(self) -> Iterator[Metric]:
        facts, gauge = self._facts, self._gauge
        yield gauge("connected", "Whether the dashboard can reach the broker.", (), [((), self._connected)])
        sources = (((source,), self._has(source)) for source in ("Agents", "History", *PARTS))
        yield gauge("readable", "Whether the dashboard can read a source of facts.", ("source",), sources)
        reported = {(each.kind, printable(each.title[:300])): each.count for each in self._problems if each.reported}
        listed = list(reported.items())[:MAX_PROBLEMS]
        yield gauge("problem", "The count of each current problem, without its effects.", ("kind", "title"), listed)
        if self._has("Agents"):
            yield gauge("nodes", "Nodes with agents that answer.", (), [((), len(facts.fleet.nodes()))])
        if self._has("Servers") or (
            self._connected and facts.broker.cluster.error
        ):  # Servers answer without a majority.
            offline = facts.broker.cluster.offline
            up = (((each.name,), each.name not in offline) for each in facts.broker.cluster.servers)
            yield gauge("server_up", "Whether a server and its replicas answer.", ("server",), up)
        if self._has("Servers"):
            yield from self._streams()
        if self._has("Durable names"):
            yield from self._durables()
        if self._has("Sites"):
            uplinks = facts.broker.uplinks
            up = (((each.site,), each.link != "down") for each in uplinks)
            yield gauge("uplink_up", "Whether a site's uplink is connected.", ("site",), up)
            waiting = (((each.site, at), getattr(each, f"at_{at}")) for each in uplinks for at in ("site", "hub"))
            yield gauge("uplink_waiting_events", "Events that wait at one end of an uplink.", ("site", "at"), waiting)
        dates = (((each.subject,), each.expires_s) for each in expiries(facts))
        yield gauge("expiry_timestamp_seconds", "When a certificate or an identity expires.", ("subject",), dates)

    def _streams(self) -> Iterator[Metric]:
        cluster = self._facts.broker.cluster
        for name, text, values in (
            ("messages", "Messages in a stream.", [each.messages for each in cluster.streams]),
            ("bytes", "The size of a stream.", [each.bytes for each in cluster.streams]),
            (
                "limit_bytes",
                "The size limit of a stream.",
                [max(0, each.max_bytes) or None for each in cluster.streams],
            ),
            ("replicas", "The configured replicas of a stream.", [each.replicas for each in cluster.streams]),
            ("offline_replicas", "Replicas that do not answer.", [len(each.offline) for each in cluster.streams]),
            (
                "replica_lag",
                "Operations by which the slowest replica is behind.",
                [each.lag for each in cluster.streams],
            ),
        ):
            names = ((each.name,) for each in cluster.streams)
            yield self._gauge(f"stream_{name}", text, ("stream",), zip(names, values, strict=True))

    def _durables(self) -> Iterator[Metric]:
        broker, now_s = self._facts.broker, time.time()
        durables, subscribed = broker.durables, subscribers(self._facts.fleet.services.values(), broker.site)
        ages = [max(0.0, now_s - each.oldest_s) if each.oldest_s else None if each.waiting else 0 for each in durables]
        for name, text, values in (
            ("waiting_events", "Durable events that are not handled yet.", [each.waiting for each in durables]),
            ("oldest_event_age_seconds", "The age of the oldest of those events.", ages),
            ("subscribers", "Agents with the durable name.", [len(subscribed.get(each.name, ())) for each in durables]),
        ):
            names = ((each.name,) for each in durables)
            yield self._gauge(f"durable_{name}", text, ("durable",), zip(names, values, strict=True))
        held = (((each.name,), bool(each.node)) for each in broker.singletons)
        yield self._gauge("singleton_up", "Whether a node holds the singleton's lease.", ("agent",), held)
        saved = (((each.name,), max(0.0, now_s - each.committed_s)) for each in broker.entities if each.committed_s)
        yield self._gauge("singleton_checkpoint_age_seconds", "The age of the last commit.", ("agent",), saved)
        unheld = (((each.name,), each.unheld) for each in broker.entities)
        yield self._gauge("entity_unheld_partitions", "Partitions without a holder.", ("agent",), unheld)
        waiting = (((each.name,), each.backlog(self._facts.fleet.services.values())) for each in broker.entities)
        yield self._gauge("entity_waiting_events", "An upper bound on the unhandled events.", ("agent",), waiting)
