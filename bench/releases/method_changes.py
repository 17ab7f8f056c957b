"""The changes of methods, whose steps are the same for entities and checkpointed agents."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from agentbus import Agent, Node
from agentbus.wire.v1.entities_pb2 import EntityTypes, RemoveEntityType

from .table import AGENT, TOPIC, Extra, Extras, FailsToStart, Operate, Replace, Roll, Step, there_and_back

ENTRY = "bench.releases.Entry"
EXTRA = "bench.releases.Extra"

Change = tuple[str, type[Agent], tuple[Step, ...]]
"""The title of a change, the first release, and the steps."""
Release = Callable[..., type[Agent]]
Handler = Callable[..., object]


def keep(entry: str) -> Step:
    """Return the step ``agentbus entity rm-type book ENTRY --keep``."""
    return Operate(lambda node: node.request(RemoveEntityType(type=entry, keep=True), EntityTypes, to=AGENT))


async def _retry_letters(node: Node) -> None:
    for letter in await node.dead_letters.ls():
        await node.dead_letters.retry(letter.number)


def listed(release: Release, handler: Handler) -> Iterator[Change]:
    first = release()
    yield "Change only the code", first, there_and_back(first, release())
    extended = release(extra=handler(Extra))
    without_and_with = Extras(), Roll(first), keep(EXTRA), Roll(extended), Operate(_retry_letters)
    yield "Add a method or a reminder", first, (FailsToStart(extended), Roll(extended), *without_and_with)
    yield "Remove a method", extended, without_and_with * 2
    one = release(enter=handler(topic=TOPIC))
    every = release(enter=handler(topic="*"))
    widen = Replace(every), keep(f"{ENTRY}:{TOPIC}")
    yield "Replace a topic or event type", one, (*widen, Replace(one), keep(f"{ENTRY}:*"), *widen)


def unlisted(release: Release, handler: Handler) -> Iterator[Change]:
    first = release()
    yield "Rename a method", first, there_and_back(first, release(enter=None, record=handler()))
    split = release(enter=handler(topic=TOPIC), abroad=handler(topic="us"))
    yield "Split a method by topic", first, (Roll(split), keep(ENTRY), Roll(first))
