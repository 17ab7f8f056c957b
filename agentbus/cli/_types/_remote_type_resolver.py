"""Ask running agents to describe their message types, so that a command does not need their code."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.message import DecodeError

from agentbus._inspection._discovery import Census, Service, read_services
from agentbus._inspection._queries import CommandConnection
from agentbus._support._subjects import Subjects, check_name
from agentbus.declared._type_description_replies import DESCRIBE, DescribeTypes, TypeDescriptions
from agentbus.errors import AgentBusError, ConfigurationError, SchemaMismatch, Unauthorized
from agentbus.messaging._encoding._inbound_message import foreign_error
from agentbus.runtime._node import Node
from agentbus.runtime._node_identity_interface import NodeIdentity

from .._broker_connection import linked
from ._message_decoding import DecodedMessage
from ._message_type_registry import KnownTypes

ANSWER_S = 1.0
"""Seconds to wait for an agent to describe its types."""


async def described_by(link: CommandConnection, realm: str, agent: str, types: Iterable[str] = ()) -> FileDescriptorSet:
    """Return the descriptors of types that an agent knows. The default is all types that it handles.

    Raises:
        NoResponders, DeadlineExceeded: the agent does not answer.
        SchemaMismatch: it can't describe types.
    """
    subject = Subjects(realm).agent(agent, DESCRIBE)
    body = DescribeTypes(types=types).SerializeToString()
    reply, reply_headers = await link.ask(subject, body, None, timeout_s=ANSWER_S)
    if error := foreign_error(reply_headers):
        raise SchemaMismatch(f"agent {agent!r} describes no types: {error}")
    return TypeDescriptions.FromString(reply).files


async def files_of_agent(
    url: str | None, realm: str, identity: NodeIdentity | None, agent: str
) -> Sequence[FileDescriptorProto]:
    """Connect to the broker, and return the descriptors of a running agent's types.

    Raises:
        NoResponders: the agent is not running.
        SchemaMismatch: it can't describe types.
    """
    async with linked(url, realm, identity) as link:
        return (await described_by(link, realm, check_name(agent, "agent"))).file


async def learn_signed(node: Node, known: KnownTypes, agent: str) -> None:
    """Add the types that an agent describes in a signed reply. Do nothing if it cannot describe types."""
    try:
        answer = await node.request(DescribeTypes(), TypeDescriptions, to=agent, timeout_s=ANSWER_S)
    except SchemaMismatch:
        return
    except Unauthorized as error:
        remedy = "Use an operator's identity if your role may not send requests to agents"
        raise Unauthorized(f"{str(error).rstrip('.')}. {remedy}") from None
    known.add_set(answer.files.SerializeToString(), f"what agent {agent!r} describes")


class TypeResolver:
    """Decodes messages of unknown types by asking their senders for the descriptors.

    Each type is requested once. If a message has additional fields, for example from a newer program, its sender is
    asked for its own version of the type.

    Args:
        link: the connection for the requests.
        realm: the realm of the senders.
        known: the registry that receives the types.
    """

    def __init__(self, link: CommandConnection, realm: str, known: KnownTypes) -> None:
        self._link = link
        self._realm = realm
        self._known = known
        self._given = known.names
        self._asked: set[str] = set()
        self._versions: dict[tuple[str, str], KnownTypes] = {}  # by type, and by the sender with its epoch

    async def decoded(self, seen: DecodedMessage) -> DecodedMessage:
        """Return the message, decoded if any agent can describe its type."""
        if not seen.type or seen.type in self._given:
            return seen
        if self._known.get(seen.type) is not None:
            return await self._of_version(seen)
        if seen.fields is None:
            return seen
        if seen.type not in self._asked:
            self._asked.add(seen.type)
            await self._learn(seen.type, seen.source)
        if self._known.get(seen.type) is None:
            return seen
        return await self._of_version(_read(seen, self._known))

    async def _of_version(self, seen: DecodedMessage) -> DecodedMessage:
        if seen.note or not seen.id or not self._known.lacks(seen.type, seen.body):
            return seen
        version = seen.type, seen.id.rpartition(":")[0]
        if version not in self._versions:
            self._versions[version] = KnownTypes()
            await self._ask(seen.source, seen.type, self._versions[version])
        own = self._versions[version]
        return seen if own.get(seen.type) is None else _read(seen, own)

    async def _learn(self, kind: str, source: str) -> None:
        """Ask the sender for the type. If the sender is not an agent, ask the agents that handle the type."""
        if source and await self._ask(source, kind, self._known):
            return
        for service in read_services(await self._link.collect("$SRV.INFO", timeout_s=ANSWER_S, census=Census()), ()):
            handles = service.realm == self._realm and _handles(service, kind)
            if handles and await self._ask(service.name, kind, self._known):
                return

    async def _ask(self, agent: str, kind: str, known: KnownTypes) -> bool:
        try:
            files = await described_by(self._link, self._realm, agent, [kind])
            known.add_set(files.SerializeToString(), f"what agent {agent!r} describes")
        except AgentBusError, ConfigurationError:
            return False
        return known.get(kind) is not None


async def search_type(
    link: CommandConnection, realm: str, kind: str, ask: Callable[[str], Awaitable[FileDescriptorSet]]
) -> bytes:
    """Return the descriptor set of a type from any running agent that knows it, or empty bytes.

    Agents that handle the type are preferred. Any agent can describe the types that its process has imported, so one
    agent of each other node is asked as well.

    Args:
        ask: returns the named agent's description of the type.
    """
    answers = await link.collect("$SRV.INFO", timeout_s=ANSWER_S, census=Census())
    agents = [each for each in read_services(answers, ()) if each.realm == realm]
    handlers = [each.name for each in agents if _handles(each, kind)]
    others = {each.node: each.name for each in agents}.values()

    async def described(agent: str) -> bytes:
        try:
            return (await ask(agent)).SerializeToString()
        except AgentBusError, DecodeError:
            return b""

    for names in (handlers, others):
        if found := next(filter(None, await asyncio.gather(*map(described, dict.fromkeys(names)))), b""):
            return found
    return b""


def _handles(service: Service, kind: str) -> bool:
    return kind in " ".join(service.behaviors.values()).replace(",", " ").split()


def _read(seen: DecodedMessage, known: KnownTypes) -> DecodedMessage:
    try:
        return replace(seen, message=known.read(seen.type, seen.body), fields=None, note="")
    except SchemaMismatch as error:
        return replace(seen, note=str(error))
