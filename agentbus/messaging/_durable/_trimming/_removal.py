"""Removes the messages of a stream that no reader needs. All functions raise the errors of the transport.

The broker can purge a pattern up to a sequence number, or delete one message. The removal uses the cheapest way that
keeps the needed messages: one purge below the slowest reader, then one purge for each type or subject, and single
deletions only behind an unfinished event with the same subject.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import cast

from ...._support._subjects import ALL, overlap
from ....transports._extensions import extensions_of
from ....transports._interface import Inspecting, StoredMessage, StreamState, Transport
from ._holds import Hold

AT_ONCE = 32
"""The number of concurrent requests to the broker."""


async def for_each[T, R](call: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R]:
    """Return the result of `call` for each item, with at most `AT_ONCE` concurrent calls."""
    results: list[R] = []
    for start in range(0, len(items), AT_ONCE):
        for outcome in await asyncio.gather(*map(call, items[start : start + AT_ONCE]), return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            results.append(outcome)
    return results


async def first_after(transport: Transport, stream: str, filters: Sequence[str], sequence: int) -> StoredMessage | None:
    """Return the first message after a sequence number that matches any of the filters."""
    found = [await transport.after(stream, pattern, sequence) for pattern in filters]
    return min(filter(None, found), key=lambda each: each.sequence, default=None)


async def find_oldest(transport: Transport, stream: str, holds: Sequence[Hold], end: int) -> list[Hold]:
    """Set `Hold.oldest`, and return the holds that may need a message up to the sequence number `end`."""

    async def find(hold: Hold) -> None:
        message = await first_after(transport, stream, hold.filters, hold.settled)
        if message is not None and message.sequence <= end:
            hold.oldest = message.sequence

    behind = [hold for hold in holds if hold.settled < end]
    await for_each(find, behind)
    return behind


async def last_before(transport: Transport, stream: str, state: StreamState, time_s: float) -> int:
    """Return the sequence number up to which the messages were stored before a Unix time."""
    low = max(0, state.first - 1)
    high = state.last
    if state.first_s >= time_s:
        return low
    while low < high:
        middle = (low + high) // 2
        message = await transport.after(stream, ALL, middle)
        if message is not None and message.time_s < time_s:
            low = min(message.sequence, state.last)
        else:
            high = middle
    return low


async def remove_finished(transport: Transport, stream: str, holds: Sequence[Hold], cut: int) -> None:
    """Remove the messages up to the sequence number `cut` that none of the holds needs. They must have `oldest`."""
    holds = [hold for hold in holds if hold.oldest <= cut]
    await transport.purge(stream, ALL, before=min((hold.oldest for hold in holds), default=cut + 1))
    if not holds:
        return

    async def remove(group: tuple[str, list[Hold]]) -> None:
        pattern, own = group
        start = 1
        if extensions_of(transport).purges_patterns:
            start = min((hold.oldest for hold in own), default=cut + 1)
            await transport.purge(stream, pattern, before=start)
        await _delete_each(transport, stream, pattern, own, range(start, cut + 1))

    await for_each(remove, list(_groups(list(await transport.subjects(stream, ALL)), holds)))


def _groups(subjects: Sequence[str], holds: Sequence[Hold]) -> Iterator[tuple[str, list[Hold]]]:
    """Yield patterns that cover the subjects, each with its holds. A type can have a great number of topics."""
    by_type: dict[str, list[str]] = {}
    for subject in filter(_is_plain, subjects):
        head = subject.split(".", 3)[:-1]
        by_type.setdefault(".".join([*head, ALL]) if len(head) == 3 else subject, []).append(subject)
    for pattern, members in by_type.items():
        own = _holds_of(pattern, holds)
        if all(pattern in hold.filters or ALL in hold.filters for hold in own):
            yield pattern, own
        else:
            yield from _topic_groups(members, own)


def _topic_groups(subjects: Sequence[str], holds: Sequence[Hold]) -> Iterator[tuple[str, list[Hold]]]:
    """Like `_groups`, for one type. Each submitted turn has its own subject, which differs in the last token."""
    by_parent: dict[str, list[str]] = {}
    for subject in subjects:
        by_parent.setdefault(f"{subject.rpartition('.')[0]}.*", []).append(subject)
    for pattern, members in by_parent.items():
        own = _holds_of(pattern, holds)
        if len(members) > 1 and all(pattern in hold.filters for hold in own):
            yield pattern, own
        else:
            yield from ((subject, _holds_of(subject, own)) for subject in members)


def _is_plain(subject: str) -> bool:
    """A plain NATS client can store a subject such as ``a*b``, which `Transport.purge` refuses."""
    return "*" not in subject and ALL not in subject


def _holds_of(pattern: str, holds: Sequence[Hold]) -> list[Hold]:
    return [hold for hold in holds if any(overlap(pattern, each) for each in hold.filters)]


async def _delete_each(transport: Transport, stream: str, pattern: str, holds: Sequence[Hold], span: range) -> None:
    finished: list[int] = []
    sequence = span.start
    while (start := max((hold.next_finished(sequence) for hold in holds), default=sequence)) < span.stop:
        message = await transport.after(stream, pattern, int(start) - 1)
        if message is None or message.sequence >= span.stop:
            break
        sequence = message.sequence + 1
        if not any(hold.needs(message) for hold in holds):
            finished.append(message.sequence)
        if len(finished) == AT_ONCE:
            await delete_all(transport, stream, finished)
            finished = []
    await delete_all(transport, stream, finished)


async def delete_all(transport: Transport, stream: str, sequences: Sequence[int]) -> None:
    await for_each(lambda sequence: cast("Inspecting", transport).delete_message(stream, sequence), sequences)
