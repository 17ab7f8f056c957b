"""Run the team demo: start a broker, a model server, the workers' processes and the planner."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

from agentbus import Node
from agentbus.conversations import Ask, Model, Part
from agentbus.conversations.models._scripted_server import ScriptedServer
from agentbus.demos._child_processes import ChildProcesses
from agentbus.membership import Membership, local
from agentbus.testing import Cluster

from ._agents import Planner, TrainStation
from ._run_history import TeamHistory
from ._scripted_model_replies import TASK, script

REALM = "team"
WORKERS = {"anna": ("research", 3), "bert": ("write", 2), "carla": ("order", 2)}
"""Each worker's skill, and its price for that skill in cents."""
CUTS = {"anna": 24, "bert": 0}
"""The number of chunks after which a worker's first process is killed."""


async def perform(story: TeamHistory, approver: str, folder: Path, *, model: str, pace: float) -> None:
    """Runs the demo.

    Args:
        story: records all events.
        approver: the public key of the person who approves what the workers spend.
        folder: an empty folder for the logs and the broker.
        model: the name of the model, if a real server is used.
        pace: the words per second of the scripted server.

    Raises:
        AgentBusError: the broker is not up, or the planner has failed.
        MemberFailed: a worker's process does not stay up.
    """
    ready = asyncio.Event()
    cuts = dict(CUTS)

    def hear(name: str, facts: Mapping[str, Any]) -> None:
        story.hear(name, facts)
        if all(member.state == "ready" for member in story.members.values()):
            ready.set()

    async with _model_server(pace) as url, _broker(folder) as broker:

        def command(name: str) -> Sequence[str]:
            skill, cents = WORKERS[name]
            words = [
                sys.executable,
                "-m",
                "agentbus.demos.team._worker_process",
                name,
                "--skill",
                skill,
                "--cents",
                str(cents),
            ]
            words += ["--approver", approver, "--model", model, "--url", broker, "--realm", REALM]
            words += ["--model-url", url] if url else []
            return [*words, "--cut-after", str(cuts.pop(name))] if name in cuts else words

        agents = {
            "membership": Membership(local()),
            "planner": Planner(Model(model, url=url), story),
            "station": TrainStation(),
        }
        async with (
            ChildProcesses(command, folder, hear, restart_s=0.1) as crew,
            Node(broker, realm=REALM, name="office", agents=agents) as node,
        ):
            story.tell(f"{len(WORKERS)} workers start")
            for name in WORKERS:
                crew.start(name)
            try:
                await crew.supervise(_work(story, node, ready))
            finally:
                story.closed = True


async def _work(story: TeamHistory, node: Node, ready: asyncio.Event) -> None:
    """Give the planner its task when all workers are ready."""
    await asyncio.to_thread(import_module, "openai")  # takes a second, while the workers start
    await ready.wait()
    async with node.stream(Ask(text=TASK), Part, to="planner") as answer:
        async for part in answer:
            story.planner_says(part)


@asynccontextmanager
async def _model_server(pace: float) -> AsyncGenerator[str | None]:
    """The URL of the scripted server; None if the environment names a real one."""
    if os.environ.get("OPENAI_BASE_URL"):
        yield None
    else:
        async with ScriptedServer(script, pause_s=1 / pace, strict=True) as server:
            yield server.url


@asynccontextmanager
async def _broker(folder: Path) -> AsyncGenerator[str]:
    (folder / "broker").mkdir()
    async with Cluster(1, folder=folder / "broker") as cluster:
        yield cluster.url
