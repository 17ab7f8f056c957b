"""What an agent answers, found in discovery, with the types that it describes."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress

from agentbus.errors import AgentBusError, AgentNotFound
from agentbus.runtime._node import Node

from .._connection import Link, own_name
from .._discovery_replies import Endpoint
from .._error_output import UsageError
from ._addressing import find_endpoint
from ._registry import KnownTypes
from ._type_descriptions import described_by, learn_signed

_KNOW = "say --import MODULE, --descriptors FILE or --proto DIR"


def link_of(node: Node, arguments: Namespace) -> Link:
    """A link on a node's connection. With an identity, the broker lets it hear what is for its node only."""
    name = own_name() if arguments.identity is None else f"{node.name}.{own_name()}"
    return Link(node.transport, name, arguments.realm)


async def endpoint_of(
    node: Node, arguments: Namespace, known: KnownTypes, agent: str, kind: str, check: Callable[[str], object]
) -> Endpoint:
    """The endpoint that answers `kind`; its types are in `known` afterwards, if they can be had.

    Args:
        agent: empty for any.
        check: is called with the full name of the request's type if that is known. It may raise.

    Raises:
        What `find_endpoint` does. With an identity: UsageError, AgentNotFound: a type is not known.
    """
    if arguments.identity is not None:
        return await _signed(node, arguments, known, agent, kind, check)
    link = link_of(node, arguments)
    endpoint = await find_endpoint(link, known, arguments.realm, agent, kind)
    who = agent or endpoint.service
    if who and (known.get(endpoint.request) is None or known.get(endpoint.reply) is None):
        with suppress(AgentBusError):  # an agent in another language, say: it checks the JSON itself
            files = await described_by(link, arguments.realm, who)
            known.add_set(files.SerializeToString(), f"what agent {who!r} describes")
    if known.get(endpoint.request) is not None:
        check(endpoint.request)
    return endpoint


async def _signed(
    node: Node, arguments: Namespace, known: KnownTypes, agent: str, kind: str, check: Callable[[str], object]
) -> Endpoint:
    """The same for signed requests.

    What the JSON means is said by types that are known here, or that the agent describes in a signed answer. Discovery
    is not signed: another node could give a field another meaning there. It is asked for no more than the type of the
    reply, which the agent's signed answer has to be of.
    """
    if known.named(kind) is None and agent:
        await learn_signed(node, known, agent)
    request = known.named(kind)
    if request is None:
        raise UsageError(f"type {kind!r} is not known here, and what is signed goes as protobuf: {_KNOW}")
    check(request)
    endpoint = await find_endpoint(link_of(node, arguments), known, arguments.realm, agent, request, untold=False)
    if known.get(endpoint.reply) is None:
        raise AgentNotFound(f"the reply is of type {endpoint.reply or '(not told)'}, which is not known here: {_KNOW}")
    return endpoint
