"""Finds what the readers of a log still need, whether or not they are running.

A durable name and the turns of an agent have their positions in consumers, and an entity has its positions in a bucket.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple, cast

from .... import _upward as upward
from ...._support._storage_defaults import REPLICAS
from ...._support._subjects import Subjects, type_name, type_token
from ....errors import StorageFailed
from ....transports._interface import Inspecting, Listing, StoredMessage, StreamLimits, StreamState, Transport
from ....transports._stream_specs import DetailedPosition
from .._durable_streams import CONTENT_MARGIN_S, log_spec, seen_spec
from .._finished_pages import FinishedPage, page_subject
from .._retention import Reader
from .._submitted_requests import unread_requests
from ._call_events import call_event_holds
from ._holds import NO_MESSAGE, Hold, Span
from ._removal import find_oldest, first_after

RETURNED = "agentbus.wire.v1.ReturnedEvent"
SAMPLES = 4
"""The number of a reader's waiting events from which their mean size is estimated."""
RECORD_BYTES = 80
"""An estimate of the bytes that the broker stores in addition to a message's subject and body."""


class _StoredPage(NamedTuple):
    stored: StoredMessage
    consumer: str
    content: FinishedPage


def split_consumer(consumer: str) -> tuple[str, str]:
    """Return the durable name and the type of a consumer. The consumer of another program has no type."""
    name, _, token = consumer.partition("#")[0].removesuffix("--returned").rpartition("--")
    return (name, type_name(token)) if name else (consumer, "")


class LogSurvey:
    """Reads the readers of one log. Its methods raise `AgentBusError` if any reader cannot be read.

    Args:
        removed: Returns the entities that the realm has removed. Their buckets remain, but nobody may read them.

    Attributes:
        in_outbox: What the readers of the last `read` need from the stream that captures events, if that is an outbox.
    """

    def __init__(self, transport: Transport, realm: str, removed: Callable[[], Collection[str]] = tuple) -> None:
        self._transport = transport
        self._subjects = Subjects(realm)
        self._removed = removed
        self._log = log_spec(realm, StreamLimits()).name
        self._seen = seen_spec(realm, REPLICAS).name
        self._pages: list[_StoredPage] = []
        self._consumers: Mapping[str, DetailedPosition] = {}
        self.in_outbox: list[Hold] = []

    async def read(self, state: StreamState, outbox: str = "") -> list[Hold]:
        """Return the holds on the messages up to the end of `state`, which must have been read before this call."""
        transport, realm = self._transport, self._subjects.realm
        if not isinstance(transport, Listing):
            raise StorageFailed(f"{type(transport).__name__} cannot list the readers of the log. Implement `Listing`.")
        streams = await transport.stream_names()
        self._consumers = await transport.consumer_positions(self._log)
        self._pages = await self._read_pages() if self._seen in streams else []
        stored = await upward.entity_holds(transport, realm, streams, self._removed(), outbox or self._log)
        pulled = {name.removesuffix("--returned") for name, position in self._consumers.items() if position.pulls}
        unused = {name for name in stored.replaced if name.removesuffix("--returned") not in pulled}
        holds = [self._hold_of(name, position) for name, position in self._consumers.items() if name not in unused]
        holds += stored.events + await self._unread_requests()
        captured = stored.markers
        holds = await find_oldest(transport, self._log, holds, state.last)
        captured += await self._letter_pieces(holds, state, outbox)
        if self._seen in streams:
            end = await cast("Inspecting", transport).stream_state(outbox) if outbox else state
            written = outbox or self._log
            captured += await call_event_holds(transport, self._subjects, self._seen, self._consumers, written, end)
        self.in_outbox = captured if outbox else []
        return holds if outbox else [*holds, *await find_oldest(transport, self._log, captured, state.last)]

    def _hold_of(self, name: str, position: DetailedPosition) -> Hold:
        pages = [page for page in self._pages if page.consumer == name and self._is_current(page)]
        # Like an acknowledgement, a page cannot finish an event that has not been delivered.
        stored_s = {at: page.stored.time_s for page in pages for at in page.content.sequences if at <= position.reached}
        return Hold(
            reader=Reader("durable name", split_consumer(name)[0]),
            filters=position.filters or (">",),
            settled=_settled(position),
            finished=[Span(sequence, sequence, stored_s[sequence]) for sequence in sorted(stored_s)],
            waiting=position.waiting + position.unsettled,
        )

    async def _unread_requests(self) -> list[Hold]:
        filters = {pattern for position in self._consumers.values() for pattern in position.filters}
        return [
            Hold(reader=Reader("durable name", each.name), filters=(each.pattern,), settled=0, waiting=each.waiting)
            for each in await unread_requests(self._transport, self._subjects.realm, filters)
        ]

    async def _letter_pieces(self, holds: Sequence[Hold], state: StreamState, outbox: str) -> list[Hold]:
        """A retried dead letter can have further pieces. They are stored before it, and no consumer reads them."""
        token = type_token(f"{RETURNED}.rest")
        subject = f"{self._subjects.realm}.{'local' if outbox else 'log'}.{token}"
        newest = await self._transport.last(outbox or self._log, subject)
        if newest is None:
            return []
        letters = self._subjects.durables(RETURNED)
        is_needed = state.time_s - newest.time_s < CONTENT_MARGIN_S
        for hold in holds:
            letter = None if is_needed else await first_after(self._transport, self._log, letters, hold.settled)
            while letter is not None and not (is_needed := hold.needs(letter)):
                letter = await first_after(self._transport, self._log, letters, letter.sequence)
        return [Hold(reader=None, filters=(subject,), settled=0)] if is_needed else []

    # -- the pages of finished events ----------------------------------------------------------------------------------

    async def _read_pages(self) -> list[_StoredPage]:
        pages: list[_StoredPage] = []
        pattern = page_subject(self._subjects.realm)
        while stored := await self._transport.after(self._seen, pattern, pages[-1].stored.sequence if pages else 0):
            pages.append(_StoredPage(stored, stored.subject.split(".")[-2], FinishedPage.decode(stored.body)))
        return pages

    def _is_current(self, page: _StoredPage) -> bool:
        """A consumer that was removed and created again has not finished the events of the old pages."""
        position = self._consumers.get(page.consumer)
        if position is None or not page.content.sequences or page.content.created != position.created:
            return False
        return page.content.sequences[-1] > _settled(position)

    async def remove_used_pages(self, cut: int) -> None:
        """Remove the pages of the last `read` that are not needed after a removal up to the sequence number `cut`."""
        for page in self._pages:
            if not self._is_current(page) or (page.content.sequences[-1] <= cut and not await self._has_events(page)):
                await self._transport.purge(self._seen, page.stored.subject, before=page.stored.sequence + 1)

    async def _has_events(self, page: _StoredPage) -> bool:
        filters = self._consumers[page.consumer].filters
        found = 0
        for sequence in page.content.sequences:
            if sequence > found:
                event = await first_after(self._transport, self._log, filters, sequence - 1)
                if event is None:
                    return False
                found = event.sequence
            if sequence == found:
                return True
        return False


def _settled(position: DetailedPosition) -> int:
    return position.settled_up_to if position.unsettled else position.reached


async def held_shares(
    transport: Transport, stream: str, holds: Sequence[Hold], state: StreamState
) -> dict[Reader, float]:
    """Estimate the fraction of a stream's limit that the unfinished events of each reader use."""
    shares: dict[Reader, float] = {}
    for hold in holds:
        if hold.reader is None or hold.oldest == NO_MESSAGE:
            continue
        count = await _estimated_count(transport, stream, hold, state) if hold.waiting is None else hold.waiting
        starts = {hold.oldest + step * (state.last - hold.oldest) // SAMPLES for step in range(SAMPLES)}
        samples = [await first_after(transport, stream, hold.filters, start - 1) for start in starts]
        sizes = [RECORD_BYTES + len(each.subject) + len(each.body) for each in samples if each]
        size = min(state.size, count * sum(sizes) / max(1, len(sizes)))
        share = max(size / state.limits.max_bytes, count / state.limits.max_messages, 0.0)  # -1 means no limit.
        shares[hold.reader] = min(state.fullest[1], shares.get(hold.reader, 0.0) + share * state.lent)
    return shares


async def _estimated_count(transport: Transport, stream: str, hold: Hold, state: StreamState) -> float:
    """Assume that the matching messages are spread evenly."""
    first = await first_after(transport, stream, hold.filters, 0)
    newest = [await transport.last(stream, pattern) for pattern in hold.filters]
    last = max((each.sequence for each in newest if each), default=0)
    if first is None or last < hold.oldest:
        return 0
    total = sum([sum((await transport.subjects(stream, pattern)).values()) for pattern in hold.filters])
    finished = sum(max(0, min(span.last, last) + 1 - max(span.first, hold.oldest)) for span in hold.finished)
    return min(state.messages, total * (last + 1 - hold.oldest - finished) / (last + 1 - min(first.sequence, last)))
