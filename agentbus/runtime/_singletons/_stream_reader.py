"""Reads the position of a consumer."""

from __future__ import annotations

from collections.abc import Callable

from ...errors import ConfigurationError
from ...transports._current_reads import next_in_any_replica
from ...transports._interface import ConsumerSpec, Inspecting, Transport
from ...transports._stream_specs import DetailedPosition, NoConsumer
from ._stream_position import StreamPosition


class ConsumerHasGaps(ConfigurationError):
    """A consumer has handled events after an unfinished one. The broker does not report which events those are."""


async def consumer_progress(
    transport: Transport, spec: ConsumerSpec, is_handled: Callable[[int], bool]
) -> StreamPosition:
    """Return a consumer's position. Raises `ConsumerHasGaps` unless `is_handled` knows all events after a gap."""
    if not isinstance(transport, Inspecting):
        return StreamPosition()
    try:
        position = await transport.consumer_position(spec.stream, spec.name)
    except NoConsumer:  # A new reader is not owed the events that the stream has already dropped.
        first = (await transport.stream_state(spec.stream)).first
        # A damaged leader seems to have dropped events that the other replicas still have.
        if first > 1 and (kept := await next_in_any_replica(transport, spec.stream, 0)) is not None:
            first = min(first, kept.sequence)
        return StreamPosition(max(0, first - 1))
    if not isinstance(position, DetailedPosition) or not position.unsettled:
        return StreamPosition(position.reached)
    after = position.settled_up_to
    unfinished: list[int] = []
    for pattern in spec.filters:
        sequence = position.settled_up_to
        while len(unfinished) <= position.unsettled:
            message = await transport.after(spec.stream, pattern, sequence)
            if message is None or message.sequence > position.reached:
                break
            sequence = message.sequence
            if is_handled(sequence):
                after = max(after, sequence)
            else:
                unfinished.append(sequence)
    if len(unfinished) > position.unsettled:
        raise ConsumerHasGaps(
            f"the agent cannot continue from the consumer {spec.name!r}, because {position.unsettled} of its events "
            "are still running or waiting for a retry. Run the previous release until `agentbus ps` shows no waiting "
            "or retrying events, and start this release again."
        )
    return StreamPosition(after, open={each: 1 for each in unfinished if each < after})
