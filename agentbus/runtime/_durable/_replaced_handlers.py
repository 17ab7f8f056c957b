"""Decides where a durable handler starts if its agent has handled the same type under another name or topic.

A new consumer starts with the oldest event. If it replaces another consumer, that would repeat the finished events,
and a narrower topic would skip waiting events. The handler must then choose with `start_from`.
"""

from __future__ import annotations

import re

from ... import _upward as upward
from ..._support._subjects import common_patterns, expand_topic, matches
from ...agents._agent_and_node_views import AgentView
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._encoding._serialization import full_name
from ...transports._current_reads import read_current
from ...transports._format_version import migration_time_s
from ...transports._interface import Inspecting
from ...transports._stream_specs import DetailedPosition
from ._codec import AgentHandlers
from ._event_fields import DurableHandler, consumer_name, durable_handlers
from ._waiting_events import events_after, has_events, position_of, settled_sequence

OLDEST = "oldest"
NEW = "new"
_NAME = re.compile(r"[\w-]+", re.ASCII)
_OTHER_CHOICES = (
    f'Write `start_from="{OLDEST}"` instead to handle all stored events again, or `start_from="{NEW}"` to skip them.'
)


class ReplacedHandlers:
    """Examines the consumers that one handler may replace. `record` is None if the agent has none."""

    def __init__(
        self, host: AgentView, streams: DurableStreams, handler: DurableHandler, record: AgentHandlers | None
    ) -> None:
        self._host = host
        self._transport = host.port.bus.transport
        self._log = streams.log
        self._handler = handler
        self._record = record
        self._type = full_name(handler.kind)
        topic = expand_topic(handler.spec.topic, node=host.node, agent=host.name)
        self._filters = streams.subjects.durables(self._type, topic)

    async def refusal_of_existing(self, position: DetailedPosition) -> upward.Refusal | None:
        """Return why the handler must not continue with its existing consumer."""
        durable = self._handler.durable
        if position.filters and set(position.filters) != set(self._filters):
            return upward.Refusal(
                f"the method {self._handler.spec.name} has another topic than the durable name {durable!r} has read",
                f'To continue from its position, write `durable="{durable}-2", start_from="{durable}"` in @on. '
                + _OTHER_CHOICES,
            )
        if self._record is None:
            return None
        if (
            self._handler.spec.start_from in (OLDEST, NEW)
            and self._handler.consumer not in self._record.former_consumers
        ):
            return None  # Another copy has just created the consumer.
        for name in self._unused_names(list(self._record.consumers)):  # This release may be a rollback.
            other = await self._position(name)
            if other is not None and await self._would_repeat(other, position.reached):
                command = self._host.port.bus.subjects.command(f"durable rm {durable}")
                return upward.Refusal(
                    f"the durable name {name!r} has replaced {durable!r}, and has handled more events of {self._type}",
                    f'Keep `durable="{name}"`. If no other handler uses {durable!r}, you can instead continue under '
                    f'that name: run `{command}`, and write `start_from="{name}"` in @on. To handle these events '
                    f'again, write `start_from="{OLDEST}"` instead.',
                )
        return None

    async def start_of_new(self) -> int | upward.Refusal:
        """Return the sequence number after which the handler's new consumer starts."""
        choice = self._handler.spec.start_from
        if choice == OLDEST:
            return 0
        if choice is not None and not isinstance(self._transport, Inspecting):
            return upward.Refusal("the transport does not report positions in the log", "Remove start_from= from @on.")
        if choice == NEW:
            return (await read_current(self._transport, self._log)).state.last
        if choice is not None and (chosen := await self._position(choice)) is not None:
            return await self._obstacle(choice, chosen) or chosen.reached
        for name in self._unused_names(await self._earlier_consumers()):
            if (other := await self._position(name)) is not None and (effect := await self._effect(name, other)):
                return upward.Refusal(
                    f"the method {self._handler.spec.name} replaces the durable name {name!r}, and would {effect} "
                    f"events of {self._type}",
                    f'To continue from its position, write `start_from="{name}"` in @on. {_OTHER_CHOICES}',
                )
        return 0

    async def _obstacle(self, name: str, position: DetailedPosition) -> upward.Refusal | None:
        """Return why continuing from a position would skip or repeat an event."""
        if await self._is_running(name, position):
            cause = f"an agent still reads {self._type} as {name!r}"
            return upward.Refusal(cause, "Stop all copies of that agent first.")
        if position.unsettled:
            return upward.Refusal(
                f"the durable name {name!r} has received events of {self._type} without finishing them",
                "Run its agent until `agentbus ps` shows no waiting or retrying events, and then stop it gracefully. "
                "If this error recurs, pause the publishers before you stop the agent.",
            )
        return None

    async def _effect(self, name: str, other: DetailedPosition) -> str:
        """Return "repeat" or "skip" if a start with the oldest event would do that to the events of a consumer."""
        shared = common_patterns(self._filters, other.filters)
        if await self._would_repeat(other, 0) or (shared and await self._is_running(name, other)):
            return "repeat"
        uncovered = [each for each in other.filters if each not in shared]
        async for event in events_after(self._transport, self._log, uncovered, settled_sequence(other)):
            if not any(matches(pattern, event.subject) for pattern in self._filters):
                return "skip"
        return ""

    async def _would_repeat(self, other: DetailedPosition, after: int) -> bool:
        """Return whether another consumer has received one of the handler's events after a sequence number."""
        shared = common_patterns(self._filters, other.filters)
        return await has_events(self._transport, self._log, shared, after, other.reached)

    async def _is_running(self, name: str, position: DetailedPosition) -> bool:
        """A busy worker requests no events, but it keeps requesting dead letters that were sent back."""
        returned = await position_of(self._transport, self._log, f"{consumer_name(name, self._type)}--returned")
        return position.pulls > 0 or (returned is not None and returned.pulls > 0)

    async def _position(self, durable: str) -> DetailedPosition | None:
        return await position_of(self._transport, self._log, consumer_name(durable, self._type))

    async def _earlier_consumers(self) -> list[str]:
        if self._record is not None:
            return [*self._record.consumers, *self._record.former_consumers]
        if not migration_time_s(self._transport):
            return []
        # An earlier version of agentbus has left no record, but its nodes have announced their durable names.
        owners = await upward.durable_owners(self._host.port.bus, [self._type])
        return [consumer_name(name, self._type) for name, agents in owners.items() if self._host.name in agents]

    def _unused_names(self, consumers: list[str]) -> list[str]:
        """Return the durable names of those consumers that read the handler's type, and that this release lacks."""
        suffix = consumer_name("", self._type)
        used = {each.consumer for each in durable_handlers(self._host)}
        names = (each.removesuffix(suffix) for each in consumers if each.endswith(suffix) and each not in used)
        return list(filter(_NAME.fullmatch, names))  # Any member can write a record.
