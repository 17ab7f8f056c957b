"""Finds an agent that a notebook's cell, run again, has left behind: it would answer beside the new one."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

if TYPE_CHECKING:
    from ..agents._agent import Agent
    from ._node import Node

_classes: WeakValueDictionary[tuple[str, str], type[Agent]] = WeakValueDictionary()
"""By module and name, the last class of this process that was hosted."""


def left_behind(nodes: Iterable[Node], node: Node, name: str, agent: Agent) -> str:
    """The one of `nodes` that hosts an earlier version of the agent, empty for none. Many nodes of a program may host
    agents of one name: meant are those of a class that was defined again, or of one session in which one types."""
    new = type(agent)
    key = (new.__module__, new.__qualname__)
    last, _classes[key] = _classes.get(key, new), new
    typed = new.__module__ == "__main__" and (hasattr(sys, "ps1") or "ipykernel" in sys.modules)
    if last is new and not typed:
        return ""
    where = (node.transport.url, node.subjects.realm)
    for other in list(nodes):
        if other is node or name not in other.cells or other.cells[name].ended:
            continue
        old = type(other.cells[name].agent)
        same = (old.__module__, old.__qualname__) == key and (typed or old is not new)
        if same and (other.transport.url, other.subjects.realm) == where:
            return other.name
    return ""
