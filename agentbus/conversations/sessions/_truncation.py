"""Chooses what goes when a history gets too long."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from .._chat_values import Said


def oldest(said: Sequence[Said], sizes: Sequence[int], room: int) -> frozenset[int]:
    """Which messages have to go, by their positions, so that the others take `room` bytes or less.

    Whole turns go, the oldest first: a question and all that followed it. If the last turn alone is too long, its
    oldest tool calls go, each with its results. System messages, the last question and what came last always stay, so
    the rest may be larger than `room`.

    Args:
        said: the history.
        sizes: the bytes of each message.
        room: bytes.
    """
    gone: set[int] = set()
    size = sum(sizes)
    for part in _parts(said):
        if size <= room:
            break
        gone.update(part)
        size -= sum(sizes[position] for position in part)
    return frozenset(gone)


def _parts(said: Sequence[Said]) -> Iterator[list[int]]:
    """What can go, in this order."""
    spoken = [position for position, each in enumerate(said) if each.role != "system"]
    last = max((position for position in spoken if said[position].role == "user"), default=-1)
    yield from _split(said, [position for position in spoken if position < last], "user")
    yield from list(_split(said, [position for position in spoken if position > last], "assistant"))[:-1]


def _split(said: Sequence[Said], positions: Sequence[int], begins: str) -> Iterator[list[int]]:
    """The positions in parts, each of which begins with that role."""
    part: list[int] = []
    for position in positions:
        if said[position].role == begins and part:
            yield part
            part = []
        part.append(position)
    if part:
        yield part
