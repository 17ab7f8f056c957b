"""Detects outdated copies of an agent that are still running.

Agents with the same name share their requests, which is how a service scales out. But a forgotten older program, or a
notebook cell that was run twice, then answers some requests with different code.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from ...agents._agent import Agent, has_one_holder
from ...errors import AgentBusError
from ...transports._interface import Headers

if TYPE_CHECKING:
    from .._node import Node


_classes: WeakValueDictionary[tuple[str, str], type[Agent]] = WeakValueDictionary()
"""The most recently hosted agent class of this process, by module and name."""


def left_behind(nodes: Iterable[Node], node: Node, name: str, agent: Agent) -> str:
    """Returns the name of a node in `nodes` that hosts an earlier version of the agent, or an empty string.

    Several nodes of one program may host agents with the same name on purpose. So an agent counts only if its class has
    been redefined, or was defined in an interactive session.
    """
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
"""The check is skipped for programs with more agents. It is meant for a beginner's small programs."""


async def warn_of_duplicates(node: Node) -> None:
    """Logs other nodes that host an agent with the same name but different code.

    Nodes with signed frames skip the check, because the broker does not allow them to send discovery queries.
    """
    names = [name for name, cell in node.cells.items() if not has_one_holder(cell.agent)]
    if len(names) > MAX_NAMES or node.bus.guard is not None:
        return
    known: set[tuple[str, str]] = set()

    def hear(_subject: str, body: bytes, _reply: str, _headers: Headers | None) -> None:
        try:
            answer: dict[str, Any] = json.loads(body)
            name, metadata = answer["name"], answer["metadata"]
            other, realm, source = metadata["node"], metadata["realm"], metadata.get("source")
        except ValueError, KeyError, TypeError:
            return  # not a reply from an agentbus agent
        if other == node.name or realm != node.subjects.realm or (name, other) in known:
            return
        known.add((name, other))
        if (cell := node.cells.get(name)) is None or (source and source == cell.source):
            return
        node.log.warning(
            "another node hosts an agent of this name with other code, and receives some of its requests. Stop the "
            "older program, or give one of the agents another name",
            agent=name,
            other_node=other,
        )

    inbox = f"{node.subjects.realm}.in.{node.name}-names.1"
    subscription = node.transport.subscribe(inbox, hear)
    try:
        with suppress(AgentBusError):  # the connection is lost, so the check is skipped
            for name in names:
                node.transport.send(f"$SRV.PING.{name}", b"", inbox)
            await asyncio.sleep(ANSWER_S)
    finally:
        subscription.unsubscribe()
