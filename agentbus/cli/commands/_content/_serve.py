"""``agentbus content serve``: serve public content to IPFS clients, and other content to the realm's members."""

from __future__ import annotations

from argparse import Namespace
from contextlib import AsyncExitStack

from agentbus._concurrency._interrupts import run_async
from agentbus.content.gateway import serve
from agentbus.content.store import BlockStore
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._run_entry_point import until_stopped

from ..._broker_connection import CommandNode
from ..._common_options import tell
from ..._output import note
from ._local_store import opened


def run(arguments: Namespace) -> int:
    """Serve until SIGTERM or Ctrl-C."""
    configure_logs("warning")
    with opened() as store:
        run_async(_run(arguments, store))
    return 0


async def _run(arguments: Namespace, store: BlockStore) -> None:
    await until_stopped(_serve(arguments, store), "gateway")


async def _serve(arguments: Namespace, store: BlockStore) -> None:
    realm = arguments.realm

    def started(url: str) -> None:
        tell(arguments, {"url": url, "realm": realm, "members": "yes" if arguments.members else ""})
        if not any(tree.public and tree.complete for tree in store.trees(realm=realm)):
            note(f"nothing in realm {realm!r} is public yet: agentbus content add --public PATH")

    async with AsyncExitStack() as stack:
        if arguments.members:
            node = await stack.enter_async_context(CommandNode(arguments.url, realm=realm, identity=arguments.identity))
            node.content_door.station()  # Start the backend now, because it also stores replicas for other nodes.
        await serve(store, realm=realm, host=arguments.host, port=arguments.port, started=started)
