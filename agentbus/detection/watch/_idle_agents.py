"""How many agents of other nodes have nothing to do, by their nodes' reports. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Mapping
from typing import NamedTuple

from ._config import WatchConfig


class Reported(NamedTuple):
    """A node's last report, and since when its reports have come without a gap."""

    groups: Mapping[str, int]
    at: float
    since: float


class Resting:
    """What one observer has heard.

    Args:
        config: the settings.
    """

    def __init__(self, config: WatchConfig) -> None:
        self._config = config
        self._nodes: dict[str, Reported] = {}

    def __len__(self) -> int:
        return len(self._nodes)

    def take(self, node: str, groups: Mapping[str, int], now: float) -> None:
        """A node's report replaces the one before."""
        last = self._nodes.get(node)
        unbroken = last is not None and now - last.at <= self._config.stale_s
        self._nodes[node] = Reported(groups, now, last.since if last is not None and unbroken else now)

    def counts(self, now: float) -> Counter[str]:
        """How many agents of each group rest, on all nodes that have reported lately."""
        total = Counter[str]()
        for reported in self._nodes.values():
            if now - reported.at <= self._config.stale_s:
                total.update(reported.groups)
        return total

    def heard(self, node: str, now: float) -> bool:
        """Whether the node has reported all the time for as long as it takes to find an agent abnormal."""
        reported = self._nodes.get(node)
        if reported is None or now - reported.at > self._config.stale_s:
            return False
        return now - reported.since >= self._config.persist_s

    def keep(self, nodes: Container[str]) -> None:
        """Forgets the other nodes."""
        self._nodes = {node: reported for node, reported in self._nodes.items() if node in nodes}
