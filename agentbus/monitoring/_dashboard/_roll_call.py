"""Decide whether the dashboard can rule out that a node is missing. This module does no I/O.

The absence of a card proves little. A card waits for a second round or for its cause, and the history, which shows the
nodes that should run, may have lost entries. The page therefore says that all is well only if each recorded node has
answered, and nothing suggests that records are missing.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Container

from ..._inspection._discovery import Service
from ..._lowlevel.telemetry import RUNNING_S
from ...transports._stream_specs import StreamState

RECORDED_S = 15.0
"""The time that a new node has to store its ``started`` entry."""
FULL = 0.9
"""A history that uses this share of its size limit may have dropped entries before their time."""
MAX_NAMES = 3


class RollCall:
    """Compares the nodes that answer with the nodes in the history."""

    def __init__(self) -> None:
        self._absent: list[str] | None = None  # None unless the last round had the whole history
        self._unrecorded: list[str] = []
        self._gap_until_s = 0.0

    def note_stream(self, state: StreamState) -> None:
        """Note the state in which the dashboard has found the history. It receives all later entries."""
        is_full = state.first > 1 and 0 < FULL * (state.limits.max_bytes or 0) <= state.size
        self._gap_until_s = state.first_s + RUNNING_S if is_full else 0.0

    def observe(
        self, before: Collection[str] | None, services: Collection[Service], after: Container[str], now_s: float
    ) -> None:
        """Add a round. `before` and `after` are the recorded nodes at its start and at its end."""
        if before is None:
            self._absent = None
            return
        answering = {service.node for service in services}
        self._absent = sorted(node for node in before if node in after and node not in answering)
        settled = {each.node for each in services if each.started and now_s - each.started.timestamp() > RECORDED_S}
        self._unrecorded = sorted(node for node in settled if node not in before and node not in after)

    def unseen(self, running: Container[str]) -> list[str]:
        """Describe what the dashboard cannot see. `running` are the recorded nodes now."""
        if self._absent is None:
            return ["which nodes should run"]
        unseen = [f"the node {node}" for node in self._absent if node in running][:MAX_NAMES]
        if unrecorded := [node for node in self._unrecorded if node not in running]:
            unseen.append(f"whether a node is missing, because the history has no record of the node {unrecorded[0]}")
        elif time.time() < self._gap_until_s:
            unseen.append("whether a node is missing, because the history was full and has dropped entries")
        return unseen
