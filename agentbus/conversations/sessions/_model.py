"""The values of sessions: what is stored, what is listed, and what can go wrong. Frozen."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypeAlias

from ...errors import AgentBusError, Conflict

Overflow: TypeAlias = Literal["summarize", "drop_oldest", "refuse"]
"""What happens when a session reaches its limit."""


class SessionFull(AgentBusError):
    """A message does not fit into its session. Nothing was stored, and nothing was lost.

    Remedy:
        Use a greater `limit`, a shorter message, another `overflow` than `"refuse"`, or a new session.
    """

    code = 507


class SessionLost(Conflict):
    """Another turn has continued the session, because this one seemed to be dead; or the session was deleted. Nothing
    was stored.

    Remedy:
        Open the session again: it has what the other turn has added.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """The end of a session's history, and where the rest is.

    Attributes:
        name: the session's.
        turn: the one that may write.
        changed_s: when it was written last, seconds since 1970.
        first, end: the numbers of the values with the rest: from `first` to before `end`.
        expires_s: when the oldest of these expires, seconds since 1970.
        kept: bytes of the rest.
        tail: the newest bytes of the history.
    """

    name: str = ""
    turn: str = ""
    changed_s: float = 0.0
    first: int = 0
    end: int = 0
    expires_s: float = 0.0
    kept: int = 0
    tail: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionInfo:
    """A stored session.

    Attributes:
        agent: the name of the agent that it belongs to.
        name: its name.
        size: bytes.
        changed_s: when it was used last, seconds since 1970.
    """

    agent: str
    name: str
    size: int
    changed_s: float
