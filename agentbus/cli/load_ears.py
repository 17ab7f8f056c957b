"""The behaviors that hear events: found in what agents tell of themselves."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from agentbus.errors import meant
from agentbus.load.hearers import Heard
from agentbus.subjects import matches

from .services import Service

_HEARS = re.compile(r"on ([^\s,]+)(?:, topic ([^,]+))?(?:, queue ([^,]+))?(?:, durable ([^,]+))?")


class Ear(NamedTuple):
    """An agent's behavior that hears events.

    Attributes:
        topic: the pattern of its topics; None: any.
        shared: whether several nodes share the events.
    """

    agent: str
    behavior: str
    type: str
    topic: str | None
    shared: bool
    durable: bool

    def hears(self, topic: str) -> bool:
        """Whether it may hear that topic. The name of a node or an agent in its pattern is not known here."""
        if self.topic is None or "{" in self.topic:
            return True
        return matches(self.topic, topic) if self.topic and topic else self.topic == topic


def read_ears(services: Iterable[Service]) -> list[Ear]:
    """Those of the services."""
    ears: list[Ear] = []
    for service in services:
        for name, told in service.behaviors.items():
            if found := _HEARS.fullmatch(told):
                kind, topic, queue, durable = found.groups()
                topic = "" if topic == "none" else topic
                ears.append(Ear(service.name, name, kind, topic, bool(queue or durable), bool(durable)))
    return ears


def heard_types(ears: Sequence[Ear], kind: str) -> str:
    """Which events are heard, and what `kind` may be a misspelling of."""
    if not ears:
        return "No events are heard there"
    types = sorted({f"{ear.type}{' (durable)' if ear.durable else ''}" for ear in ears})
    others = {ear.type.rpartition(".")[2] for ear in ears} - {kind.rpartition(".")[2]}
    return f"Events are heard of {', '.join(types)}{meant(kind, others)}"


def read_heard(body: bytes, wanted: set[tuple[str, str]]) -> list[Heard]:
    """What an agent's statistics say of those behaviors."""
    with suppress(ValueError, KeyError, TypeError, AttributeError):  # another framework's, or another release's
        told: Any = json.loads(body)
        node, agent = told["metadata"]["node"], told["name"]
        found: list[Heard] = []
        for name, counts in told["data"]["behaviors"].items():
            if (agent, name) in wanted:
                more = counts["data"]
                given_up = more["dropped"] + more["expired"]  # refusals are among the errors
                found.append(Heard(f"{node}, {agent}.{name}", more["handled"], counts["num_errors"], given_up))
        return found
    return []
