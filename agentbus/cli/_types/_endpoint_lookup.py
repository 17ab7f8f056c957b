"""Find the endpoint for a request from the agent's description or through discovery, and load its message types."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from agentbus._inspection._discovery import Census, Service, ServiceEndpoint, read_services
from agentbus._inspection._queries import CommandConnection
from agentbus._support._subjects import Subjects, check_name, check_subject
from agentbus.errors import AgentBusError, AgentNotFound, NoResponders, RequestFailed, Unauthorized, meant
from agentbus.messaging._encoding._serialization import full_name as name_of
from agentbus.runtime._node import Node

from .._broker_connection import own_name
from .._error_output import UsageError
from ._message_type_registry import KnownTypes, only
from ._remote_type_resolver import described_by, learn_signed

DISCOVERY_S = 1.0
"""Seconds to wait for discovery replies."""
_KNOW = "give --import MODULE, --descriptors FILE or --proto DIR"


async def find_endpoint(
    link: CommandConnection, known: KnownTypes, realm: str, agent: str, kind: str, *, untold: bool = True
) -> ServiceEndpoint:
    """Return the endpoint that handles `kind`.

    Args:
        agent: the agent's name, or an empty string for any agent.
        kind: a full or short type name, or the name of an endpoint.
        untold: whether to build an endpoint from the given names if discovery finds no agent.

    Raises:
        NoResponders: the agent is not running.
        AgentNotFound: the agent does not handle the type. The message lists the types that it handles.
        UsageError: the type name is ambiguous.
        SubjectError: the agent's name is invalid.
    """
    subject = f"$SRV.INFO.{check_name(agent, 'agent')}" if agent else "$SRV.INFO"
    replies = await link.collect(subject, timeout_s=DISCOVERY_S, census=Census(), required=not untold)
    services = _of_realm(read_services(replies, ()), realm)
    endpoints = [endpoint for service in services for endpoint in service.endpoints]
    if (endpoint := _choose(endpoints, kind)) is not None:
        return replace(endpoint, subject=endpoint.any_subject or endpoint.subject) if not agent else endpoint
    full_name = known.named(kind) or (kind if "." in kind else "")
    if untold and full_name and not services:  # An identity that may not use $SRV may still call the agent.
        subjects = Subjects(realm)
        where = subjects.agent(agent, full_name) if agent else subjects.any(full_name)
        return ServiceEndpoint(name=kind, subject=check_subject(where), request=full_name)
    if not services:
        raise NoResponders(await _absent(link, realm, agent))
    raise _not_handled(endpoints, realm, agent, kind)


def _choose(endpoints: list[ServiceEndpoint], kind: str) -> ServiceEndpoint | None:
    by_type = only(kind, [endpoint.request for endpoint in endpoints if endpoint.request])
    return next((each for each in endpoints if (each.request == by_type if by_type else each.name == kind)), None)


def _not_handled(endpoints: list[ServiceEndpoint], realm: str, agent: str, kind: str) -> AgentNotFound:
    answers = ", ".join(sorted({endpoint.request or endpoint.name for endpoint in endpoints})) or "nothing"
    who = f"agent {agent!r} answers" if agent else f"the agents of realm {realm!r} answer"
    known_by = {name for endpoint in endpoints for name in (endpoint.name, endpoint.request.rpartition(".")[2])}
    return AgentNotFound(f"no type {kind!r}: {who} {answers}{meant(kind, known_by)}")


async def _described(node: Node, known: KnownTypes, realm: str, agent: str, kind: str) -> ServiceEndpoint | None:
    """Find the endpoint with `Node.describe`, and add the agent's types to `known`.

    Return None if the agent gives no description. It may be absent, or use another framework.
    """
    try:
        description = await node.describe(check_name(agent, "agent"), timeout_s=DISCOVERY_S)
    except RequestFailed, Unauthorized:
        return None
    endpoints = [
        ServiceEndpoint(
            name=behavior.name,
            subject=Subjects(realm).agent(agent, name_of(behavior.request)),
            request=name_of(behavior.request),
            reply=name_of(behavior.reply),
            service=agent,
            frames=True,
        )
        for behavior in (*description.behaviors, *description.inner)
    ]
    endpoint = _choose(endpoints, kind)
    if endpoint is None:
        raise _not_handled(endpoints[: len(description.behaviors)], realm, agent, kind)
    known.add_set(description.files.SerializeToString(), f"what agent {agent!r} describes")
    return endpoint


def _of_realm(services: list[Service], realm: str) -> list[Service]:
    """Filter by realm. Services of other frameworks have no realm, so they always match."""
    return [service for service in services if service.realm in ("", realm)]


async def _absent(link: CommandConnection, realm: str, agent: str) -> str:
    services = read_services(await link.collect("$SRV.PING", timeout_s=DISCOVERY_S, census=Census(), required=True), ())
    names = {service.name for service in _of_realm(services, realm)}
    here = (", ".join(sorted(names)) or "no other agent") + meant(agent, names)
    if not agent:
        return f"no agent is running in realm {realm!r}. Check --realm."
    elsewhere = sorted({service.realm for service in services if service.name == agent})
    hint = f"; one is in realm {', '.join(elsewhere)}" if elsewhere else ""
    if not names and not elsewhere:
        hint = ": start it with `agentbus run`, or check --url and --realm"
    return f"no agent {agent!r} in realm {realm!r}: there is {here}{hint}"


def link_of(node: Node, arguments: Namespace) -> CommandConnection:
    """Wrap a node's connection. With an identity, the inbox must be under the node's name to receive replies."""
    name = own_name() if arguments.identity is None else f"{node.name}.{own_name()}"
    return CommandConnection(node.transport, name, arguments.realm)


async def endpoint_of(
    node: Node, arguments: Namespace, known: KnownTypes, agent: str, kind: str, check: Callable[[str], object]
) -> ServiceEndpoint:
    """Return the endpoint that handles `kind`, and add its types to `known` if they are available.

    Args:
        agent: the agent's name, or an empty string for any agent.
        check: called with the full name of the request type, if that type is known. It may raise.

    Raises:
        The errors of `find_endpoint`. With an identity, also `UsageError` or `AgentNotFound` for an unknown type.
    """
    if agent and (endpoint := await _described(node, known, arguments.realm, agent, kind)) is not None:
        check(endpoint.request)
        return endpoint
    if arguments.identity is not None:
        return await _signed(node, arguments, known, agent, kind, check)
    link = link_of(node, arguments)
    endpoint = await find_endpoint(link, known, arguments.realm, agent, kind)
    who = agent or endpoint.service
    if who and (known.get(endpoint.request) is None or known.get(endpoint.reply) is None):
        with suppress(AgentBusError):  # An agent in another language, for example, checks the JSON itself.
            files = await described_by(link, arguments.realm, who)
            known.add_set(files.SerializeToString(), f"what agent {who!r} describes")
    if known.get(endpoint.request) is not None:
        check(endpoint.request)
    return endpoint


async def _signed(
    node: Node, arguments: Namespace, known: KnownTypes, agent: str, kind: str, check: Callable[[str], object]
) -> ServiceEndpoint:
    """Find the endpoint for a signed request.

    Discovery is not signed, so another node could use it to change the meaning of a field. The JSON is therefore parsed
    only with local types, or with types that the agent describes in a signed reply. Discovery supplies only the name of
    the reply type, which the agent's signed reply must match.
    """
    if known.named(kind) is None and agent:
        await learn_signed(node, known, agent)
    request = known.named(kind)
    if request is None:
        raise UsageError(f"type {kind!r} is not known here, but a signed request must be encoded as protobuf: {_KNOW}")
    check(request)
    endpoint = await find_endpoint(link_of(node, arguments), known, arguments.realm, agent, request, untold=False)
    if known.get(endpoint.reply) is None:
        raise AgentNotFound(f"the reply is of type {endpoint.reply or '(unknown)'}, which is not known here: {_KNOW}")
    return endpoint
