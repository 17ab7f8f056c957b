"""Keeps a history in a form that models accept, and chooses the messages to drop when it gets too long.

Each tool call must be followed by its result, and all text must be valid Unicode. If a process dies or a turn is
cancelled between a call and its result, a placeholder result is added.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from ...errors import ConfigurationError
from .._chat_types import Call, Said
from .._surrogates import without_surrogates

NO_RESULT = "No result: the turn ended before this tool did. The tool may have done its work."
UNDECIDED = "No result: the turn ended before this call was approved and had finished."


def open_calls(messages: Sequence[Said]) -> list[str]:
    """The ids of the calls at the end of a history that have no result yet."""
    answered: list[str] = []
    for each in reversed(messages):
        if each.role != "tool":
            calls = [call.id for call in each.calls]
            for call_id in answered:
                if call_id in calls:
                    calls.remove(call_id)
            return calls
        answered.append(each.call_id)
    return []


def closing(messages: Sequence[Said]) -> tuple[Said, ...]:
    """Return the placeholder results that the end of a history needs before a model accepts it."""
    return tuple(Said("tool", NO_RESULT, call_id=call_id) for call_id in open_calls(messages))


def joined(history: Sequence[Said], new: Sequence[Said]) -> tuple[Said, ...]:
    """Prepare `new` for appending to `history` by adding missing results and fixing invalid text.

    Raises:
        ConfigurationError: A result has no matching call.
    """
    waiting, found = open_calls(history), list[Said]()
    for each in map(valid, new):
        if each.role != "tool":
            found += (Said("tool", NO_RESULT, call_id=call_id) for call_id in waiting)
            waiting = [call.id for call in each.calls]
        elif each.call_id in waiting:
            waiting.remove(each.call_id)
        else:
            raise ConfigurationError(
                f"a tool result has call_id={each.call_id!r}, but no open call has this id. Add the assistant's "
                "message with its calls first, then one result for each call"
            )
        found.append(each)
    return tuple(found)


def valid(message: Said) -> Said:
    """Return the message with valid Unicode in all its strings."""
    calls = tuple(
        Call(without_surrogates(call.id), without_surrogates(call.name), without_surrogates(call.arguments))
        for call in message.calls
    )
    return replace(
        message, text=without_surrogates(message.text), calls=calls, call_id=without_surrogates(message.call_id)
    )


def oldest(messages: Sequence[Said], sizes: Sequence[int], room: int) -> frozenset[int]:
    """Return the positions of the messages to drop so that the others take at most `room` bytes.

    Whole turns (a question and all that followed it) are dropped, oldest first. If the last turn alone is too long, its
    oldest tool calls are dropped with their results. System messages, pinned messages, the last question and the latest
    round always stay, so the remainder may still exceed `room`. `sizes` has the bytes of each message.
    """
    gone: set[int] = set()
    size = sum(sizes)
    for part in _parts(messages):
        if size <= room:
            break
        gone.update(part)
        size -= sum(sizes[position] for position in part)
    return frozenset(gone)


def _parts(messages: Sequence[Said]) -> Iterator[list[int]]:
    """Yield the groups of messages that can be dropped, in the order of dropping."""
    droppable = [position for position, each in enumerate(messages) if each.role != "system" and not each.pinned]
    last = max((position for position in droppable if messages[position].role == "user"), default=-1)
    yield from _split(messages, [position for position in droppable if position < last], "user")
    yield from list(_split(messages, [position for position in droppable if position > last], "assistant"))[:-1]


def _split(messages: Sequence[Said], positions: Sequence[int], begins: str) -> Iterator[list[int]]:
    """Split the positions into groups that each start with the role `begins`."""
    part: list[int] = []
    for position in positions:
        if messages[position].role == begins and part:
            yield part
            part = []
        part.append(position)
    if part:
        yield part
