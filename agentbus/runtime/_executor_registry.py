"""Where the agents of a node run their functions of `Context.work`. Few agents have any, so the first one imports
`computing`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ._executor import RunningCall, Workplace


class Workplaces:
    """The workplaces of one node's agents. They outlast an agent that is removed, as its functions may.

    Args:
        bus: the node's: see `Bus.shared`.

    Attributes:
        by_agent: the workplaces of the agents that have used `Context.work`.
    """

    def __init__(self, bus: Any) -> None:
        self._bus = bus
        self.by_agent: dict[str, Workplace] = {}

    def of(self, agent: str) -> Workplace:
        """The workplace of the agent of that name."""
        found = self.by_agent.get(agent)
        if found is None:
            from ._executor import Workplace

            found = self.by_agent[agent] = Workplace(agent, self._bus.loop)
        return found

    def running(self, agent: str) -> list[RunningCall]:
        """The functions that run for that agent now."""
        found = self.by_agent.get(agent)
        return [] if found is None else [call for call in found.running.values() if not call.ended.done()]

    def close(self, agent: str) -> None:
        """Ends what that agent keeps without need, if it has ever computed."""
        if agent in self.by_agent:
            self.by_agent[agent].close()
