"""How healing restarts and re-hosts: a Protocol that an application may implement, and callbacks for the default
way."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

OnRestart = Callable[[str, str], Awaitable[None] | None]
"""``on_restart(agent, reason)``, called on the accused agent's own node. End this process, for example, so that its
supervisor starts it again. The agent is empty for the whole node. The restart must give a new epoch, as a new `Node`
has."""

OnRehost = Callable[[str, str, str], Awaitable[None] | None]
"""``on_rehost(agent, node, reason)``, called on the node that takes over: host the agent of `node` here."""


class Effector(Protocol):
    """Restarts and re-hosts agents. Best effort, each call within `HealingConfig.effect_s`. After an exception it is
    called again later."""

    async def restart(self, agent: str, node: str, epoch: int, reason: str) -> None:
        """Restarts the agent (empty: the whole node), which runs in the lifetime `epoch`. Called again if that lifetime
        goes on."""
        ...

    async def rehost(self, agent: str, node: str, epoch: int, target: str, reason: str) -> None:
        """Lets `target` take over the agent's work. Do nothing if work moves by itself."""
        ...
