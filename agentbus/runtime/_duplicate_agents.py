"""Tells whoever starts a program that other programs host other agents of the same names.

Agents of one name share their requests, which is how one scales out. So does a forgotten older program, and
its agent is of other code.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from ..agents._agent import Agent
from ..errors import AgentBusError
from ..transports._interface import Headers

if TYPE_CHECKING:
    from ._node import Node

if TYPE_CHECKING:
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


ANSWER_S = 2.0
"""Seconds in which other nodes must answer."""
MAX_NAMES = 32
"""A program with more agents is no first program, and asks for none of them."""


async def warn_of_duplicates(node: Node) -> None:
    """Logs the other nodes that host agents of the same names and of other code. With identities, the broker does not
    let nodes ask."""
    names = list(node.cells)
    if len(names) > MAX_NAMES or node.bus.guard is not None:
        return
    known: set[tuple[str, str]] = set()

    def hear(_subject: str, body: bytes, _reply: str, _headers: Headers | None) -> None:
        try:
            answer: dict[str, Any] = json.loads(body)
            name, told = answer["name"], answer["metadata"]
            other, realm, source = told["node"], told["realm"], told.get("source")
        except (ValueError, KeyError, TypeError):
            return  # a service of another framework, or nobody
        if other == node.name or realm != node.subjects.realm or (name, other) in known:
            return
        known.add((name, other))
        if (cell := node.cells.get(name)) is None or (source and source == cell.source):
            return
        node.log.warning(
            "another node hosts an agent of this name with other code, and gets a part of its requests: end the older "
            "program, or give one of the agents another name",
            agent=name,
            other_node=other,
        )

    inbox = f"{node.subjects.realm}.in.{node.name}-names.1"
    subscription = node.transport.subscribe(inbox, hear)
    try:
        with suppress(AgentBusError):  # the connection is lost again: nobody can be asked
            for name in names:
                node.transport.send(f"$SRV.PING.{name}", b"", inbox)
            await asyncio.sleep(ANSWER_S)
    finally:
        subscription.unsubscribe()
