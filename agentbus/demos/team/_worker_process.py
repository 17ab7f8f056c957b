"""Run one worker in a child process: ``python -m agentbus.demos.team._worker_process NAME ...``.

Apart from `ParentPipe` and `CrashingModel`, this is the program that you would run on each of your machines.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
from collections.abc import AsyncGenerator
from typing import Any

from agentbus import Node
from agentbus._concurrency._tasks import background
from agentbus.conversations import Model, Part, Session
from agentbus.demos._child_processes import ParentPipe
from agentbus.membership import Membership, local
from agentbus.observability._log_setup import configure
from agentbus.security.approvals import Approvals

from ._agents import TeamWorker
from ._approval_prompt import desk_of


class CrashingModel(Model):
    """A model that kills its own process in the middle of an answer.

    Attributes:
        left: how many more chunks are sent before the kill; negative for no kill.
    """

    left = -1

    async def talk(self, session: Session, text: str, **options: Any) -> AsyncGenerator[Part]:
        """See `Model.talk`."""
        async for part in super().talk(session, text, **options):
            if self.left == 0:
                os.kill(os.getpid(), signal.SIGKILL)
            self.left -= 1
            yield part


async def host(arguments: argparse.Namespace, parent: ParentPipe) -> None:
    """Works until SIGTERM, or until the demo is gone."""
    model = CrashingModel(arguments.model, url=arguments.model_url)
    model.left = arguments.cut_after
    agents = {
        "membership": Membership(local()),
        arguments.name: TeamWorker(model, arguments.skill, arguments.cents),
        desk_of(arguments.name): Approvals([arguments.approver]),
    }
    async with Node(arguments.url, realm=arguments.realm, name=arguments.name, agents=agents) as node:
        parent.tell("ready")
        async with background(parent.listen(), "parent"):
            await node.run()


def main() -> None:
    """Parse the arguments, and run the worker."""
    parser = argparse.ArgumentParser(prog="python -m agentbus.demos.team._worker_process", description=__doc__)
    parser.add_argument("name")
    parser.add_argument("--skill", required=True, help="kind of subtask for which the worker bids less")
    parser.add_argument("--cents", type=int, required=True, help="price in cents for that kind")
    parser.add_argument("--approver", required=True, help="the public key of the person who approves")
    parser.add_argument("--model", required=True, help="the model's name")
    parser.add_argument("--model-url", help="URL of the model server (default: $OPENAI_BASE_URL)")
    parser.add_argument("--url", required=True)
    parser.add_argument("--realm", required=True)
    parser.add_argument(
        "--cut-after", type=int, default=-1, metavar="N", help="kill the process after N parts of answers"
    )
    arguments = parser.parse_args()
    configure("error", json=True)
    asyncio.run(host(arguments, ParentPipe(arguments.name)))


if __name__ == "__main__":
    main()
