"""Gives each response to the interrupt that has asked for it.

LangGraph gives a node's first response to its first call of ``interrupt``. If the node runs tools or tasks
concurrently, it can reach its interrupts in another order. If it calls a model whose answer is not replayed, an
approved draft can change. A response therefore belongs to one tool call, and in such a node also to one value. An
interrupt without a matching response pauses the graph again. In other nodes the value is not compared, because it may
contain the time or a random id.

LangGraph has no hook for this check, so the node receives another counter, from which ``interrupt`` gets its position.
The counter has no arguments, so it reads the value from the frame of ``interrupt``.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from threading import Lock
from typing import Any

from pydantic_core import to_jsonable_python

from ...errors import ConfigurationError

RESUME = "__resume__"
MAX_UNUSED = 3
"""The number of responses that may match no interrupt before the run fails, in addition to one for each tool call."""


def digest_of(value: object) -> str:
    """Return a digest of an interrupt's value, as the approvers see that value."""
    plain = to_jsonable_python(value, fallback=str, bytes_mode="base64")
    return sha256(json.dumps(plain, sort_keys=True).encode()).hexdigest()


class ResponseMatcher:
    """Hands out the responses in one run of a node.

    Attributes:
        asked: For each response, the digest of its interrupt. It is None if the stored record lacks it.
        askers: For each response, the path of the tool call that has asked, an empty string for the node, or None.
        used: The positions of the responses that this run has passed.
    """

    def __init__(self, record: Mapping[str, Any], responses: list[Any], send: Callable[[Any], None]) -> None:
        unknown = [None] * len(responses)
        self.asked: list[str | None] = [*record.get("asked", ()), *unknown][: len(responses)]
        self.askers: list[str | None] = [*record.get("askers", ()), *unknown][: len(responses)]
        self.used: set[int] = set()
        self._unused = list(range(len(responses)))
        self._responses = responses
        self._send = send
        self._written = 0  # the number of responses that LangGraph will store
        self._lock = Lock()

    def position(self, value: object, asker: str, *, by_value: bool, tool_calls: int) -> int:
        """Return the position of an interrupt's response. A position after the last response pauses the graph."""
        digest = digest_of(value)
        with self._lock:
            own = [each for each in self._unused if self.askers[each] in (None, asker)]
            equal = [each for each in own if self.asked[each] in (None, digest)]
            if found := equal or ([] if by_value else own):
                self._use(found[0])
                return found[0]
        if len(own) >= MAX_UNUSED + tool_calls:
            raise ConfigurationError(
                "the value of an interrupt changes each time that its node runs again, so no response matches it. "
                "Compute the value in an earlier node."
            )
        if self._responses:
            self.send([(RESUME, self._responses)])
        return len(self._responses)

    def skip(self, call: str) -> None:
        """Pass the interrupts of a finished tool call, which does not run again."""
        with self._lock:
            for position in [each for each in self._unused if (self.askers[each] or "").startswith(call)]:
                self._use(position)

    def send(self, writes: Sequence[tuple[str, Any]]) -> None:
        """Forward the node's writes. ``interrupt`` would drop the responses after the one that it returns."""
        with self._lock:
            self._written = max([self._written, *(len(value) for name, value in writes if name == RESUME)])
            kept = self._responses[: self._written]
            self._send([(name, kept if name == RESUME else value) for name, value in writes])

    def _use(self, position: int) -> None:
        self._unused.remove(position)
        self.used.add(position)
