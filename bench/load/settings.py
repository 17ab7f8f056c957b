"""The settings of a load test."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Literal

Pattern = Literal["publish", "request", "durable"]
PATTERNS: tuple[Pattern, ...] = ("publish", "request", "durable")


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The options of one test run.

    Attributes:
        url: the broker URL, in a form that `agentbus.Node` accepts. With ``memory://``, the test runs in one process.
        realm: a realm that only this test uses.
        pattern: whether to send events to `@on`, requests to `@rpc`, or durable events to ``@on(durable=...)``. Each
            message goes to one agent.
        agents: the number of agents, which receive the messages in turn.
        rate: messages per second from all generators together, or 0 to send as fast as possible.
        payload: the size of a message in bytes, including the protobuf overhead.
        processes: the number of generator processes. The same number of further processes host the agents.
        duration_s: how long to send, in seconds.
        in_flight: the maximum number of requests or durable events in flight per generator.
        generator_work_s: extra CPU seconds that the generator spends on each message. This simulates a generator that
            is too slow.
        stall_at_s, stall_s: when, and for how long, the agent processes are blocked. This shows how a stall affects the
            percentiles.
    """

    url: str = "embedded://"
    realm: str = "load"
    pattern: Pattern = "publish"
    agents: int = 8
    rate: float = 1000.0
    payload: int = 128
    processes: int = 1
    duration_s: float = 10.0
    in_flight: int = 1024
    generator_work_s: float = 0.0
    stall_at_s: float = 0.0
    stall_s: float = 0.0

    @property
    def together(self) -> bool:
        """Whether generator and agents must share a process."""
        return self.url.startswith("memory:")

    def options(self) -> dict[str, Any]:
        """Return the settings as a dict that can be passed to a child process."""
        return asdict(self)

    def check(self) -> None:
        """Raise `ValueError` if the settings are invalid. The message says which values are allowed."""
        if self.pattern not in PATTERNS:
            raise ValueError(f"pattern {self.pattern!r} is unknown. Use one of {', '.join(PATTERNS)}.")
        for name in ("agents", "processes", "in_flight"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} is {getattr(self, name)}, but must be at least 1")
        for name in ("rate", "payload", "generator_work_s", "stall_at_s", "stall_s"):
            if getattr(self, name) < 0:
                raise ValueError(f"{name} is {getattr(self, name)}, but must not be negative")
        if self.duration_s <= 0:
            raise ValueError(f"duration is {self.duration_s}, but must be more than 0 seconds")
        if self.together and self.processes != 1:
            raise ValueError("memory:// works only within one process. Use --processes 1 or another URL.")


def agent_name(place: int) -> str:
    """Return the name of an agent, which is also its topic."""
    return f"target-{place}"
