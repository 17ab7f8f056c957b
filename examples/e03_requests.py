"""Send requests to one agent by name, to any agent, and to all agents, and handle their errors.

Every request has a deadline. A handler gets 5 s unless you set `timeout_s`. Every failure is a typed error whose
`retryable` attribute says whether a retry can help. A handler declines a request by raising `Refused`. Exceptions that
do not come from agentbus reach the caller as `HandlerFailed`.
"""

from __future__ import annotations

import sys
from pathlib import Path

from agentbus import Agent, AgentBusError, Context, Node, Refused, rpc

if not __package__:  # Run as a file, so make the `examples` package importable.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from examples.climate import Thermostat
from examples.climate.v1.climate_pb2 import TargetReply, TargetRequest
from examples.starting import start


class Frozen(Agent):
    """Handles the same request type as a thermostat, but always refuses."""

    @rpc(TargetRequest, TargetReply)
    async def tell_target(self, request: TargetRequest, ctx: Context) -> TargetReply:
        """Refuse the request."""
        raise Refused("my dial is frozen")


async def main(url: str | None) -> None:
    """Call three thermostats that reply, and one that refuses."""
    targets = {"hall": 21.0, "cellar": 14.0, "attic": 17.5}
    agents = {"porch": Frozen(), **{name: Thermostat(target) for name, target in targets.items()}}
    async with Node(url, realm="e03", agents=agents) as house, Node(url, realm="e03") as node:
        one = await node.request(Thermostat.tell_target, TargetRequest(), to="hall")
        print(f"hall says {one.celsius:g}")

        everyone = await node.gather(
            TargetRequest(), TargetReply, at_least=3, timeout_s=0.5
        )  # collects replies until the timeout
        for reply in sorted(everyone, key=lambda reply: reply.sender):
            print(f"gather: {reply.sender} says {reply.message.celsius:g}")
        for sender, error in everyone.failures.items():
            print(f"gather: {sender} failed: {type(error).__name__}: {error}")

        for name in ("porch", "garage"):
            try:
                await node.request(TargetRequest(), TargetReply, to=name, timeout_s=1.0)
            except AgentBusError as error:
                again = "a retry may help" if error.retryable else "a retry will not help"
                print(f"{name}: {type(error).__name__}, {again}")

        await house.remove("porch")  # Without `to=`, the broker picks any agent that handles the type.
        anyone = await node.request(TargetRequest(), TargetReply)
        print(f"any: one agent answered, and the reply is one of the targets: {anyone.celsius in targets.values()}")


if __name__ == "__main__":
    start(main)
