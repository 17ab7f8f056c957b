"""List all dead letters of a realm, one page at a time."""

from __future__ import annotations

from collections.abc import AsyncIterator

from ..messaging._dead_letters import DeadLetter
from ..runtime._node import Node

PAGE = 256
"""The number of dead letters per read. It is limited because each letter contains its event."""


async def all_letters(node: Node, *, after: int = 0) -> AsyncIterator[DeadLetter]:
    """Yield the letters with numbers above `after`, oldest first."""
    while page := await node.dead_letters.ls(after=after, at_most=PAGE):
        for letter in page:
            yield letter
        after = page[-1].number


def durable_of(letter: DeadLetter) -> str:
    """Return the durable name that gave up on the event."""
    return letter.consumer.partition("--")[0]
