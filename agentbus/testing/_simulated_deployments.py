"""Adds workers and replaces nodes during a chaos block.

The new nodes exist only in some runs, so plans do not use their names. A plan names the *original*, which is the node
that the scenario has started.
"""

from __future__ import annotations

import asyncio
from itertools import count

from ._simulated_nodes import NodeRegistry

RESTART_S = 300.0
"""The time in which a node must have started after a fault."""


class SimulatedDeployments:
    """Starts copies of nodes, and maps between their names and the names in plans."""

    def __init__(self, members: NodeRegistry) -> None:
        self._members = members
        self._originals: dict[str, str] = {}  # by the name of the copy
        self._replacements: dict[str, str] = {}  # by the name of the replaced node

    def original(self, name: str) -> str:
        """Return the name by which plans refer to a node."""
        return self._originals.get(name, name)

    def current(self, name: str) -> str:
        """Return the name of a node's latest replacement, or the same name if the node was not replaced."""
        while name in self._replacements:
            name = self._replacements[name]
        return name

    def next_name(self, name: str) -> str:
        """Return the name that the next copy of a node gets."""
        taken = {member.name for member in self._members}
        names = (f"{self.original(name)}-{number}" for number in count(2))
        return next(each for each in names if each not in taken)

    def start_copy(self, name: str, *, replaces: bool) -> None:
        """Start a node with the same agents and options in the background."""
        copy = self._members.add(self.next_name(name), *self._members.get(name).arguments_of_copy())
        self._originals[copy.name] = self.original(name)
        if replaces:
            self._replacements[name] = copy.name
        copy.supervise()

    async def retire(self, name: str, overlap_s: float) -> None:
        """Stop a replaced node permanently, `overlap_s` seconds after its replacement has started."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + RESTART_S
        while not self._is_running(self.current(name)):
            if loop.time() > deadline_s:
                return  # The end of the block reports the node that cannot start.
            await asyncio.sleep(0.1)
        await asyncio.sleep(overlap_s)
        old = self._members.get(name)
        old.kept_down = True
        await old.stop()

    def _is_running(self, name: str) -> bool:
        node = self._members.get(name).node
        return node is not None and node.is_running
