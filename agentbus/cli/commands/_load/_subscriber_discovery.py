"""Find the behaviors that subscribe to events, and read their statistics from discovery replies."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from agentbus._inspection._discovery import Census, Service
from agentbus._support._subjects import expand_topic, matches
from agentbus.errors import meant
from agentbus.load._event_outcomes import SubscriberCounts
from agentbus.load._event_targets import ReceiveCounts

_HEARS = re.compile(r"on ([^\s,]+)(?:, topic ([^,]+))?(?:, queue ([^,]+))?(?:, durable ([^,]+))?")


class EventSubscriber(NamedTuple):
    """A behavior of an agent that subscribes to events.

    Attributes:
        node: one of the nodes that host the agent.
        topic: the topic pattern, or None for any topic.
        pool: the name of the consumer or queue group whose members share the events, or an empty string.
    """

    agent: str
    behavior: str
    node: str
    type: str
    topic: str | None
    pool: str
    durable: bool

    def label_on(self, node: str) -> str:
        """Return the name of the behavior on that node, for `SubscriberCounts.node`."""
        return f"{node}, {self.agent}.{self.behavior}"

    def topic_on(self, node: str) -> str:
        """Return the topic pattern on that node. It is empty for any topic and for no topic."""
        return expand_topic(self.topic or "", node=node, agent=self.agent)

    def hears(self, topic: str, node: str) -> bool:
        """Return whether the behavior receives that topic on that node."""
        if self.topic and topic:
            return matches(self.topic_on(node), topic)
        return self.topic in (None, topic)


def read_subscribers(services: Sequence[Service]) -> list[EventSubscriber]:
    """Return the event subscriptions of the services."""
    subscribers: list[EventSubscriber] = []
    singletons = {service.name for service in services if service.state == "standby"}
    for service in services:
        for name, description in service.behaviors.items():
            if found := _HEARS.fullmatch(description):
                kind, topic, queue, durable = found.groups()
                topic = "" if topic == "none" else topic
                pool = durable or queue or ""
                if not pool and service.name in singletons:  # Only one of the copies receives each event.
                    pool = f"{service.name}.{name}"
                subscribers.append(EventSubscriber(service.name, name, service.node, kind, topic, pool, bool(durable)))
    return subscribers


def describe_subscribed_types(ears: Sequence[EventSubscriber], kind: str) -> str:
    """Describe the event types that have subscribers, and suggest a correction for `kind`."""
    if not ears:
        return "No agent there subscribes to events"
    types = sorted({f"{ear.type}{' (durable)' if ear.durable else ''}" for ear in ears})
    others = {ear.type.rpartition(".")[2] for ear in ears} - {kind.rpartition(".")[2]}
    return f"There are subscribers for {', '.join(types)}{meant(kind, others)}"


class SubscriberCensus(Census):
    """Collects the replies to one request for the statistics of subscribers.

    Args:
        ears: the subscribing behaviors.
        realm: the realm of their agents.
        topic: the topic of the events, or None if they are sent to the agent by name.
        awaited: the subscribers that must reply before the census is complete, by `SubscriberCounts.node`.
        receive: called with each subscriber's counts as soon as they arrive.

    Attributes:
        counts: the counts of the behaviors that receive the events.
    """

    def __init__(
        self,
        ears: Sequence[EventSubscriber],
        realm: str,
        topic: str | None,
        awaited: Collection[str],
        receive: ReceiveCounts,
    ) -> None:
        super().__init__()
        self._ears = {(ear.agent, ear.behavior): ear for ear in ears}
        self._realm = realm
        self._topic = topic
        self._awaited = set(awaited)
        self._receive = receive
        self.counts: list[SubscriberCounts] = []

    @property
    def complete(self) -> bool:
        return super().complete and not self._awaited

    def add(self, body: bytes) -> None:
        super().add(body)
        with suppress(ValueError, KeyError, TypeError, AttributeError):  # Ignore other frameworks.
            statistics: Any = json.loads(body)
            node = statistics["metadata"]["node"]
            behaviors: dict[str, Any] = (
                statistics["data"]["behaviors"] if statistics["metadata"]["realm"] == self._realm else {}
            )
            for name, counts in behaviors.items():
                subscriber = self._ears.get((statistics["name"], name))
                if subscriber is not None and (self._topic is None or subscriber.hears(self._topic, node)):
                    self.counts.append(self._read(subscriber, node, statistics["id"], counts))
                    self._receive(self.counts[-1])
                    self._awaited.discard(self.counts[-1].node)

    def _read(self, ear: EventSubscriber, node: str, instance: str, counts: dict[str, Any]) -> SubscriberCounts:
        behavior, more = f"{ear.agent}.{ear.behavior}", counts["data"]
        label = ear.label_on(node)
        failed, dropped = counts["num_errors"], more["dropped"] + more["expired"]
        given_up = more["dead_lettered"] if ear.durable else failed + dropped
        group = behavior if self._topic is None else ear.pool or label
        return SubscriberCounts(label, group, more["handled"], failed, dropped, given_up, instance)
