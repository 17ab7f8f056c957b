"""Commands that need a node of their own, as the libraries of capabilities do."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from agentbus.observability import _log_setup as logs
from agentbus.runtime._node import Node

from ._connection import START_S, own_name


@asynccontextmanager
async def a_node(arguments: Namespace) -> AsyncGenerator[Node]:
    """A node without agents, for one command: in the realm of its words, or of the identity that they name."""
    logs.configure("error")
    realm, name = (None, None) if arguments.identity else (arguments.realm, own_name())
    node = Node(arguments.url, realm=realm, name=name, identity=arguments.identity)
    await node.start(timeout_s=START_S)
    try:
        yield node
    finally:
        await node.stop()
