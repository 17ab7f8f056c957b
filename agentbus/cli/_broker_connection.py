"""Connect a command to the broker, as a plain NATS client or as a node. Both connect inside `connecting`."""

from __future__ import annotations

import asyncio
import os
import secrets
from argparse import Namespace
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import Any

from agentbus._inspection._cluster_state import list_streams
from agentbus._inspection._queries import CommandConnection
from agentbus.errors import ConfigurationError, NotConnected, StorageFailed
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._command_connection import IDENTITY_REMEDY, connecting, refuse_embedded_fallback
from agentbus.runtime._node import Node
from agentbus.runtime._node_identity_interface import NodeIdentity, follow_keys, unfollow_keys
from agentbus.transports import open_transport
from agentbus.transports._interface import LinkState, LinkWatcher, Transport

from ._output import note

CONNECT_S = 3.0
"""Seconds for which a refused connection is retried."""
START_S = 10.0
"""The same, if a server may have to be started first."""
RETRY_S = 1.0
"""The pause between two attempts of a command that waits for its broker."""


def own_name() -> str:
    """Return a unique and unguessable name for the command's inbox."""
    return f"cli-{os.getpid()}-{secrets.token_hex(8)}"


def connect_s(transport: Transport) -> float:
    """Return the connection timeout for the transport, in seconds."""
    return START_S if transport.url.startswith("embedded:") else CONNECT_S


def _uses_default_broker(url: str | None, identity: NodeIdentity | None) -> bool:
    return not url and identity is None and not os.environ.get("AGENTBUS_URL")


async def _refuse_absent_realm(link: CommandConnection, realm: str) -> None:
    """Raise `ConfigurationError` if the embedded server has none of the realm's streams.

    The user has probably left out the broker or the identity. An empty result would describe the wrong server.
    """
    with suppress(StorageFailed):  # The command itself reports a storage that does not work.
        if not await list_streams(link, realm, START_S):
            raise ConfigurationError(
                f"the realm {realm} has no data on the embedded server of this computer, which the command uses "
                f"because no broker was given. For another broker, pass --url. The realm may also have identities. "
                f"{IDENTITY_REMEDY}"
            )


def note_default_broker(url: str | None, identity: NodeIdentity | None, options: str) -> None:
    """Print a note if the embedded server is used by default. `options` lists the ways to select another broker."""
    if _uses_default_broker(url, identity):
        refuse_embedded_fallback(url)
        note(f"This command uses the embedded server of this computer. For another broker, pass {options}.")


def link_watcher() -> LinkWatcher:
    """Return a watcher that reports lost and restored connections on standard error."""
    was = [LinkState.CONNECTING]

    def watch(state: LinkState, why: str) -> None:
        if state is LinkState.RECONNECTING or (state is LinkState.CONNECTED and was[-1] is LinkState.RECONNECTING):
            note(f"{state.value}: {why}" if why else state.value)
        was[-1] = state

    return watch


class CommandNode(Node):
    """A node that connects by the rules of all commands. It takes the arguments of `Node`."""

    def __init__(self, url: str | None, **options: Any) -> None:
        super().__init__(url, **options)
        self._given_url = url

    async def start(self, *, timeout_s: float = START_S) -> None:
        anonymous = self._identity is None and self._identity_source is None
        async with connecting(self.transport, self._given_url, anonymous=anonymous, node=True):
            await super().start(timeout_s=timeout_s)


@asynccontextmanager
async def linked(
    url: str | None, realm: str, identity: NodeIdentity | None = None, *, stored_data: bool = False
) -> AsyncGenerator[CommandConnection]:
    """Connect to a broker for the duration of the block. Report lost and restored connections on standard error.

    Args:
        url: the broker's address.
        realm: the realm's name.
        identity: the identity to connect with.
        stored_data: whether the command reads or changes stored data. It then needs a broker that has the realm's data.

    Raises:
        ConfigurationError, UnknownScheme, NotConnected, Unauthorized, ServerFailed, SubjectError.
    """
    configure_logs("error")
    name = own_name()
    transport = identity.connection(url) if identity else open_transport(url, name=name)
    if identity is not None:
        name = f"{identity.node}.{name}"  # The broker delivers only subjects under the identity's node name.
    link = CommandConnection(transport, name, realm)
    async with connecting(transport, url, anonymous=identity is None):
        await transport.connect(timeout_s=connect_s(transport), watcher=link_watcher())
    try:
        await follow_keys(identity, transport)
        if stored_data and _uses_default_broker(url, identity):
            await _refuse_absent_realm(link, realm)
        yield link
    finally:
        await unfollow_keys(identity, transport)
        await transport.close()


async def _started_node(arguments: Namespace, *, wait: bool) -> Node:
    realm, name = (None, None) if arguments.identity else (arguments.realm, own_name())
    is_waiting = False
    while True:
        node = CommandNode(arguments.url, realm=realm, name=name, identity=arguments.identity)
        try:
            await node.start(timeout_s=connect_s(node.transport) if wait and not is_waiting else START_S)
        except NotConnected as error:
            if not wait:
                raise
            if not is_waiting:
                note(f"Waiting for the broker: {error}")
            is_waiting = True
            await asyncio.sleep(RETRY_S)
        else:
            return node


@asynccontextmanager
async def a_node(arguments: Namespace, *, stored_data: bool = True, wait: bool = False) -> AsyncGenerator[Node]:
    """Run a node without agents for one command, in the realm of its arguments or its identity. See `linked`.

    With `wait`, an unreachable broker is reported on standard error and tried again without a limit.
    """
    configure_logs("error")
    node = await _started_node(arguments, wait=wait)
    try:
        if stored_data and _uses_default_broker(arguments.url, arguments.identity):
            link = CommandConnection(node.transport, own_name(), arguments.realm)
            await _refuse_absent_realm(link, arguments.realm)
        yield node
    finally:
        await node.stop()
