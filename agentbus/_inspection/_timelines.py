"""Finds the turns and the entities' keys that an id refers to, and reads their timelines without their classes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from .._readers._homes import Home
from .._turns._summaries import TurnSummary
from .._turns._timeline import TimelineReader
from ..agents._agent_description import AgentDescription
from ..entities._model import ONE_KEY, checked_key
from ..entities._state_reader import BucketScan
from ..entities._timeline import KeyTimeline
from ..errors import AgentBusError, AgentNotFound, SchemaMismatch, Unauthorized
from ..messaging._durable._dead_letters import DeadLetter
from ..messaging._encoding._serialization import full_name
from ..runtime._node import Node
from ..storage._key_value_bucket import Bucket
from ..storage._timelines._messages import Pools, pool_of
from ..storage._timelines._model import Timeline
from ._entity_home import find_home, keyed_homes

DESCRIBE_S = 5.0


async def turn_timeline(
    node: Node, bucket: Bucket, turn: TurnSummary, *, results: bool = False, earlier_turns: bool = True
) -> Timeline:
    """Return the timeline of a turn. Its messages are decoded only while the agent runs."""
    description = await _describe(node, turn.agent)
    behaviors = () if description is None else (*description.behaviors, *description.inner)
    request_type = next((full_name(each.request) for each in behaviors if each.name == turn.method), "")
    reader = TimelineReader(node.bus, bucket, turn.agent, _pools(description), results=results)
    return await reader.read(turn, request_type, earlier_turns=earlier_turns)


async def key_timelines(node: Node, key: str, agent: str = "*", *, searches_deleted: bool = True) -> list[Timeline]:
    """Return the timeline of a key at each entity that has the key. Entities that may not be read are left out.

    Args:
        searches_deleted: Whether to search the log for the key's events if no entity has the key now.
    """
    present, absent = await key_readers(node, key, agent)
    readers = present or (absent if searches_deleted else [])
    timelines = [await each.read(await described_types(node, each.agent)) for each in readers]
    return timelines if present else [each for each in timelines if each.entries]


async def key_readers(
    node: Node, key: str, agent: str = "*", letters_of: Callable[[str], Sequence[DeadLetter] | None] = lambda _: None
) -> tuple[list[KeyTimeline], list[KeyTimeline]]:
    """Return the loaded readers of the entities that have a key, and the readers of the other entities.

    Args:
        letters_of: Returns the key's dead letters at an entity, if the caller has them.
    """
    try:
        key = checked_key(key)
    except SchemaMismatch, UnicodeError:
        return [], []
    present: list[KeyTimeline] = []
    absent: list[KeyTimeline] = []
    for home in await _homes(node, agent):
        if key == ONE_KEY or not home.has_one_key:
            reader = KeyTimeline(node, BucketScan(node.transport, home.realm, home.name, home.shared_bucket), key)
            with suppress(AgentNotFound, Unauthorized):  # an application's own bucket, or a removed entity
                (present if await reader.load(letters_of(home.name)) else absent).append(reader)
    return present, absent


async def described_types(node: Node, agent: str) -> Pools:
    """Return the types of an agent if it is running."""
    return _pools(await _describe(node, agent))


async def _homes(node: Node, agent: str) -> list[Home]:
    if agent == "*":
        return await keyed_homes(node)
    with suppress(AgentNotFound, Unauthorized):  # An identity cannot learn whether another agent is an entity.
        return [await find_home(node, agent)]
    return []


async def _describe(node: Node, agent: str) -> AgentDescription | None:
    with suppress(AgentBusError):
        return await node.describe(agent, timeout_s=DESCRIBE_S)
    return None


def _pools(description: AgentDescription | None) -> Pools:
    return () if description is None else (pool_of(description.files.SerializeToString()),)
