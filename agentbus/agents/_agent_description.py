"""The description of a running agent: how the agent writes it, and how `describe` reads it. This module does no I/O."""

from __future__ import annotations

import inspect
from dataclasses import dataclass, field
from functools import lru_cache

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.message import Message

from ..declared._type_description_replies import DescribedAgent, TypeDescriptions
from ..errors import SchemaMismatch
from ..messaging._encoding._serialization import full_name
from ._agent import Agent
from ._behavior_specs import is_cron_request
from ._instance_behaviors import definition_of

_ASK = "agentbus.wire.v1.Ask"
_TOOL_REQUESTS = ("agentbus.wire.v1.FindTools", "agentbus.wire.v1.CallTool")


@dataclass(frozen=True, slots=True, kw_only=True)
class BehaviorDescription:
    """A behavior that answers requests.

    Attributes:
        name: the name of the method.
        doc: its docstring, or an empty string.
        request, reply: a message class that is built from the agent's descriptors. It works with `request` and
            `stream`, but is not the class object that you have imported.
        parts: whether the reply is streamed.
        joins: whether the behavior has a `join` function (see `rpc`).
        durable: whether each request starts a durable turn.
        approval: the name of the approval that a request may need, or an empty string.
        history: whether the behavior answers `Ask` and reads its history (`Agent.reads_history`). It is None if the
            behavior answers `Ask`, but the agent does not declare that attribute.
        honors_ids: whether a request with an ``id`` takes effect only once.
        signals: the classes of the signals that its turns receive, which are built like `request`.
    """

    name: str
    doc: str
    request: type[Message]
    reply: type[Message]
    parts: bool
    joins: bool
    durable: bool
    approval: str
    history: bool | None = False
    honors_ids: bool = False
    signals: tuple[type[Message], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentDescription:
    """What a running agent reports about itself. See `Node.describe`.

    Attributes:
        doc: its `Agent.description`.
        version: its `Agent.version`.
        behaviors: the behaviors that answer requests, except those in `inner`.
        inner: the behaviors that agentbus adds for tools and durable turns, and those whose names start with ``_``.
        files: the protobuf descriptors of all message types that the agent handles.
    """

    name: str
    doc: str
    version: str
    behaviors: tuple[BehaviorDescription, ...]
    inner: tuple[BehaviorDescription, ...]
    files: FileDescriptorSet = field(repr=False, hash=False)

    def behavior_for(self, request: type[Message]) -> BehaviorDescription | None:
        """Returns the behavior that handles this request type, or None. Searches both `behaviors` and `inner`."""
        wanted = full_name(request)
        return next((each for each in (*self.behaviors, *self.inner) if full_name(each.request) == wanted), None)


def write_description(agent: Agent) -> DescribedAgent:
    """Describes an agent for the reply to `DescribeTypes`."""
    described = DescribedAgent(doc=agent.description, version=agent.version)
    for spec in definition_of(agent).behaviors.rpc:
        request = full_name(spec.type)
        described.behaviors.add(
            name=spec.name,
            doc=inspect.cleandoc(inspect.getattr_static(definition_of(agent), spec.name).__doc__ or ""),
            request=request,
            reply=full_name(spec.reply),
            parts=spec.parts and not spec.single_reply,
            joins=spec.join is not None and not spec.single_reply,
            durable=spec.durable,
            approval=spec.approval,
            inner=spec.name.startswith("_") or request in _TOOL_REQUESTS or is_cron_request(request),
            history=_reads_history(agent) if request == _ASK else False,
            honors_ids=spec.honors_ids,
            signals=map(full_name, spec.signals),
        )
    return described


def _reads_history(agent: Agent) -> bool | None:
    declared = getattr(agent, "reads_history", getattr(definition_of(agent), "reads_history", None))
    return declared if isinstance(declared, bool) else None


def read_description(name: str, reply: TypeDescriptions) -> AgentDescription:
    """Reads the reply of the named agent. Raises `SchemaMismatch`."""
    if not reply.HasField("agent"):
        raise SchemaMismatch(f"agent {name!r} does not describe its behaviors. Check that it is an agentbus agent.")
    try:
        pool = _pool_of(reply.files.SerializeToString())
        found = [(each.inner, _read_behavior(each, pool)) for each in reply.agent.behaviors]
    except (KeyError, TypeError) as error:
        raise SchemaMismatch(f"agent {name!r} sent invalid descriptors of its types: {error}") from None
    return AgentDescription(
        name=name,
        doc=reply.agent.doc,
        version=reply.agent.version,
        behaviors=tuple(behavior for inner, behavior in found if not inner),
        inner=tuple(behavior for inner, behavior in found if inner),
        files=reply.files,
    )


def _read_behavior(behavior: DescribedAgent.Behavior, pool: descriptor_pool.DescriptorPool) -> BehaviorDescription:
    return BehaviorDescription(
        name=behavior.name,
        doc=behavior.doc,
        request=message_factory.GetMessageClass(pool.FindMessageTypeByName(behavior.request)),
        reply=message_factory.GetMessageClass(pool.FindMessageTypeByName(behavior.reply)),
        parts=behavior.parts,
        joins=behavior.joins,
        durable=behavior.durable,
        approval=behavior.approval,
        history=behavior.history if behavior.HasField("history") else None,
        honors_ids=behavior.honors_ids,
        signals=tuple(message_factory.GetMessageClass(pool.FindMessageTypeByName(each)) for each in behavior.signals),
    )


@lru_cache(maxsize=256)
def _pool_of(files: bytes) -> descriptor_pool.DescriptorPool:
    """Loads descriptors into a pool of their own, because two agents may define one type differently."""
    pool = descriptor_pool.DescriptorPool()
    for file in FileDescriptorSet.FromString(files).file:
        pool.AddSerializedFile(file.SerializeToString())
    return pool
