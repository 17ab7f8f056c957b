"""A first agent, which answers a request.

`@rpc(HelloRequest, HelloReply)` marks a method that takes a `HelloRequest` and returns a `HelloReply`. Both types are
protobuf messages from protos/examples/hello/v1/hello.proto. A `Node` is a connection to the broker. It can host agents
and send requests.

You can also host the agent by itself, and call it from another shell::

    agentbus run examples.e01_hello:Greeter
    agentbus call greeter HelloRequest '{"name": "world"}' --import examples.hello.v1.hello_pb2
"""

from __future__ import annotations

import sys
from pathlib import Path

from agentbus import Agent, Context, Node, rpc

if not __package__:  # Run as a file, so make the `examples` package importable.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from examples.hello.v1.hello_pb2 import HelloReply, HelloRequest
from examples.starting import start


class Greeter(Agent):
    """Greets its callers."""

    @rpc(HelloRequest, HelloReply)
    async def greet(self, request: HelloRequest, ctx: Context) -> HelloReply:
        """The return value is sent as the reply."""
        return HelloReply(text=f"Hello, {request.name}! I am {ctx.me}, you are {ctx.sender}.")


async def main(url: str | None) -> None:
    """Host the greeter on one node, and call it from another. The nodes could be on different machines."""
    async with Node(url, realm="e01", agents=[Greeter()]), Node(url, realm="e01", name="visitor") as visitor:
        # `Greeter.greet` gives the request and reply types. An agent's default name comes from its class.
        reply = await visitor.request(Greeter.greet, HelloRequest(name="world"), to="greeter")
        print(reply.text)


if __name__ == "__main__":
    start(main)
