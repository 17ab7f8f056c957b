"""Keeps a history in a form that models accept: each tool call is followed by its result, and all text is valid.

A process may die, or a turn may be cancelled, between a call and its result. Then a result is added which says so.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from ...errors import ConfigurationError
from .._chat_values import Call, Said

NO_RESULT = "No result: the turn ended before this tool did. The tool may have done its work."


def open_calls(said: Sequence[Said]) -> list[str]:
    """The ids of the calls at the end of a history that have no result yet."""
    answered: list[str] = []
    for each in reversed(said):
        if each.role != "tool":
            calls = [call.id for call in each.calls]
            for call_id in answered:
                if call_id in calls:
                    calls.remove(call_id)
            return calls
        answered.append(each.call_id)
    return []


def closing(said: Sequence[Said]) -> tuple[Said, ...]:
    """The results that a history needs at its end, for a model to accept it."""
    return tuple(Said("tool", NO_RESULT, call_id=call_id) for call_id in open_calls(said))


def joined(said: Sequence[Said], new: Sequence[Said]) -> tuple[Said, ...]:
    """`new` as it may follow `said`: with results for the calls that got none, and with valid text.

    Raises:
        ConfigurationError: a result without a call.
    """
    waiting, found = open_calls(said), list[Said]()
    for each in map(_valid, new):
        if each.role != "tool":
            found += (Said("tool", NO_RESULT, call_id=call_id) for call_id in waiting)
            waiting = [call.id for call in each.calls]
        elif each.call_id in waiting:
            waiting.remove(each.call_id)
        else:
            raise ConfigurationError(
                f"a tool's result has call_id={each.call_id!r}, which no call before it has, or which has its result:"
                " add the assistant's message with its calls first, then one result for each"
            )
        found.append(each)
    return tuple(found)


def _valid(said: Said) -> Said:
    calls = tuple(Call(_text(call.id), _text(call.name), _text(call.arguments)) for call in said.calls)
    return replace(said, text=_text(said.text), calls=calls, call_id=_text(said.call_id))


def _text(text: str) -> str:
    """The text, with halves of characters replaced: a broken answer of a model may have them."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    return text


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
