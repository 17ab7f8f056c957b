"""One process of the soak test, which runs a node with its agents and sends messages."""

from __future__ import annotations

import asyncio
from dataclasses import asdict
from typing import Any

from agentbus import Agent, Node

from ..child import Channel
from .agents import Answerer, Failing, Listener, clerk
from .marks import Marks
from .plan import Plan
from .traffic import meet, rounds, senders, sent
from .vitals import Watch

WAIT_S = 300.0
"""The longest wait for other processes."""


async def live(channel: Channel, *, url: str, me: int, plan: dict[str, Any]) -> dict[str, Any]:
    """Send messages as planned and report resource usage. Afterwards, report the received messages on request."""
    planned = Plan(**plan)
    heard = [(kind, Marks()) for kind in ("live", "durable", "requests", "parts")]
    beats, orders, questions, wishes = (marks for _, marks in heard)
    agents: dict[str, Agent] = {
        f"listener-{me}": Listener(beats),
        f"answerer-{me}": Answerer(questions, wishes),
        f"clerk-{me}": clerk(f"clerk-{me}", orders),
    }
    if me == 0:
        more = [("failing", Marks()), ("durable", Marks())]
        agents["failing"] = Failing(planned.fail_every, planned.members, *(marks for _, marks in more))
        heard += more
    async with Node(url, name=f"soak-{me}", agents=agents) as node:
        channel.tell("ready")
        await channel.told(timeout_s=WAIT_S)
        async with asyncio.TaskGroup() as group:
            kinds = senders(node, me, planned.members)
            sending = {kind: group.create_task(sent(planned, every, send)) for kind, (every, send) in kinds.items()}
            watch = Watch()
            async for number in rounds(planned):
                if (number + 1) % planned.sample_every == 0:
                    channel.tell("vitals", vitals=watch.look())
        channel.tell("sent", sent={kind: asdict(task.result()) for kind, task in sending.items()})
        while (await channel.told(timeout_s=WAIT_S))["more"]:
            await meet(node, planned.members)
            told = [(kind, marks.told()) for kind, marks in heard]
            channel.tell("heard", heard=told, **_counted(node))
    return {}


def _counted(node: Node) -> dict[str, int]:
    """Return the node's own counters."""
    statistics = node.statistics()
    return {
        "lost": statistics.lost,
        "unconfirmed": statistics.unconfirmed,
        "restarts": sum(agent.restarts for agent in statistics.agents.values()),
    }
