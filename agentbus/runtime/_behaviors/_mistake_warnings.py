"""Warnings about mistakes in an agent's class that would otherwise have no visible effect but missing work."""

from __future__ import annotations

from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_collection import undecorated_hooks, undecorated_overrides
from ...agents._behavior_specs import EverySpec
from ...agents._instance_behaviors import definition_of
from ...messaging._bus import Bus

BLOCKED_TICKS = 10
"""A tick is reported if it runs for this many periods."""
BLOCKED_S = 1.0
"""A tick that runs for fewer seconds is never reported."""


class MistakeWarnings:
    """Logs each mistake once for each node: ``bus.shared(MistakeWarnings)``."""

    def __init__(self, _: Bus) -> None:
        self._checked: set[type] = set()
        self._topics: set[str] = set()
        self._blocked: set[tuple[type, str]] = set()

    def check_class(self, host: AgentView) -> None:
        """Warn about the methods of an agent that lack a decorator, and about topics with MQTT's wildcards."""
        kind = definition_of(host.agent)
        if kind in self._checked:
            return
        self._checked.add(kind)
        for method in undecorated_overrides(kind):
            host.log.warning(
                f"{method} overrides a handler without its decorator, so agentbus never calls it",
                remedy="repeat the decorator on the new method. To remove the handler on purpose, write "
                f"`{method.rpartition('.')[2]} = None` in the class",
            )
        for hook in undecorated_hooks(kind):
            host.log.warning(
                f"{kind.__qualname__}.{hook} has no decorator, so agentbus never calls it",
                remedy=f"write @{hook} above the method. If your own code calls the method, rename it",
            )
        for spec in host.behaviors.on:
            if spec.topic not in self._topics and (meant := _from_mqtt(spec.topic)):
                self._topics.add(spec.topic)
                host.log.warning(
                    f"the topic {spec.topic!r} uses MQTT's wildcards, which agentbus treats as ordinary characters",
                    behavior=spec.name,
                    remedy=f"subscribe to {meant!r}, and separate the levels of published topics with dots",
                )

    def tick_blocks(self, host: AgentView, spec: EverySpec) -> None:
        """Warn that a tick has run for longer than `tick_limit_s`."""
        key = (definition_of(host.agent), spec.name)
        if key not in self._blocked:
            self._blocked.add(key)
            host.log.warning(
                f"one tick of @every has run for more than {BLOCKED_TICKS} periods, and blocks the later ticks",
                behavior=spec.name,
                period_s=spec.period_s,
                remedy="put a timeout on slow calls, or use a longer period. Write an endless loop as a @lifespan",
            )


def _from_mqtt(topic: str) -> str:
    """Translate a topic with MQTT's wildcards into a NATS pattern. Return an empty string for any other topic."""
    levels, wildcards = topic.replace("/", ".").split("."), {"#": ">", "+": "*"}
    if levels[-1] != "#" and "+" not in levels:
        return ""
    return ".".join(wildcards.get(level, level) for level in levels if level)


def tick_limit_s(host: AgentView, spec: EverySpec) -> float | None:
    """Return how long a tick may run without a warning, or None for no limit.

    The behaviors of agentbus have no limit. Several of them wait inside a tick on purpose.
    """
    if spec.stuck_after_s is not None or is_built_in(host, spec):
        return None
    return max(BLOCKED_S, BLOCKED_TICKS * spec.period_s)


def is_built_in(host: AgentView, spec: EverySpec) -> bool:
    """Return whether a timer is a method of agentbus, and not of the application."""
    module: str = getattr(getattr(definition_of(host.agent), spec.name), "__module__", "")
    return module.startswith("agentbus.")
