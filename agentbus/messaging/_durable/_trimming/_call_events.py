"""Keeps the events that are the only records of a crashed handler's calls. See `_records/_notices`.

Without such an event, the next attempt would publish it again. While a subscriber runs, that attempt follows within
seconds. The events are therefore kept only for a consumer that has delivered events, and has no subscriber left.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from google.protobuf.message import DecodeError

from ...._support._subjects import Subjects
from ....errors import SubjectError
from ....transports._interface import Transport
from ....transports._stream_specs import DetailedPosition, StreamState
from .._records._codec import PublishingNotice
from .._records._notices import BLOCK, SEARCH_S, block_token
from ._holds import Hold, Span
from ._removal import last_before


async def call_event_holds(
    transport: Transport,
    subjects: Subjects,
    seen: str,
    consumers: Mapping[str, DetailedPosition],
    stream: str,
    state: StreamState,
) -> list[Hold]:
    """Return the holds on the stream that captures events, whose state is given. Raises `AgentBusError`."""
    holds: list[Hold] = []
    for name, position in consumers.items():
        letters = consumers.get(f"{name}--returned")  # Even a busy subscriber has an open request for letters.
        if not position.unsettled or letters is None or letters.pulls:
            continue
        blocks = range((position.settled_up_to + 1) // BLOCK, position.reached // BLOCK + 1)
        tokens = {block_token(block * BLOCK) for block in blocks}
        for subject in await transport.subjects(seen, f"{subjects.realm}.seen.*.calls.{name}.*.*"):
            if subject.split(".")[-2] in tokens and (stored := await transport.last(seen, subject)):
                end = await last_before(transport, stream, state, stored.time_s + SEARCH_S)
                with suppress(DecodeError, UnicodeDecodeError, SubjectError):  # Any member can write a notice.
                    notice = PublishingNotice.FromString(stored.body)
                    filters = subjects.durables(notice.type) if notice.type else ()
                    later = [Span(end + 1, state.last)]
                    holds.append(Hold(reader=None, filters=filters, settled=notice.after, finished=later))
    return holds
