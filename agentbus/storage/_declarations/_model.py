"""Declarations, and the history of those that have started."""

from __future__ import annotations

from dataclasses import dataclass, field

from ..._support._subjects import ALL, overlap, type_token

MAX_DECLARATIONS = 16
"""The length of a history. Releases with equal declarations share an entry."""


@dataclass(frozen=True, slots=True)
class Reader:
    """A handler of durable events: the full name of their type, a topic pattern, and the durable name, if any."""

    type: str
    topic: str = ALL
    durable: str = ""
    method: str = field(default="", compare=False)

    @property
    def consumer(self) -> str:
        """The name under which the broker or a checkpoint stores the position."""
        return f"{self.durable}--{type_token(self.type)}"

    def overlaps(self, other: Reader) -> bool:
        """Return whether some event would reach both readers."""
        topics = self.topic, other.topic
        if self.type != other.type:
            return False
        return ALL in topics or self.topic == other.topic or (all(topics) and overlap(*topics))


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """The parts of an agent's class that its stored state depends on.

    Attributes:
        kind: "entity". The checkpoints of agentbus 0.5.0 have "checkpointed" or "singleton".
        version: `checkpoint_version` or `state_version`.
        fields: An entity's description of its fields. A snapshot is opaque, so other kinds have none.
    """

    kind: str
    version: int
    readers: tuple[Reader, ...] = ()
    fields: bytes = b""


History = tuple[Declaration, ...]
"""The declarations that have started, oldest first. The state belongs to the last one."""


def with_started(history: History, started: Declaration) -> History:
    """Return the history after a start."""
    return (*(each for each in history if each != started), started)[-MAX_DECLARATIONS:]
