"""Logs the streams for durable events that are filling up, and the events that were dropped on request."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, cast

from ...errors import AgentBusError, Unauthorized
from ...transports._interface import Inspecting, Transport
from .._bus import Bus
from ._durable_streams import DurableStreams
from ._realm_event_history import HistoryWriter
from ._retention import NEARLY_FULL, Holder, Reader, how_to_enlarge

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

CALM = 0.7
"""The warning of a nearly full stream can repeat after its usage has fallen below this fraction."""
REPEAT_S = 3600.0


class RoomReports:
    """Logs the readers that fill a stream, the failures of trimming, and dropped events.

    Attributes:
        on_loss: The functions that count the lost events of this node's own durable names.
    """

    def __init__(self, bus: Bus, log: FilteringBoundLogger) -> None:
        self._bus = bus
        self._log = log
        self._logged_s: dict[object, float] = {}
        self.on_loss: dict[str, Callable[[int], None]] = {}

    def _is_news(self, key: object) -> bool:
        now_s = self._bus.loop.time()
        self._logged_s = {each: at_s for each, at_s in self._logged_s.items() if now_s - at_s < REPEAT_S}
        is_news = key not in self._logged_s
        self._logged_s.setdefault(key, now_s)
        return is_news

    def warn(self, holders: Iterable[Holder], site: str = "") -> None:
        """Log each reader at once, again when its stream is nearly full, and then every `REPEAT_S`."""
        for each in holders:
            if self._is_news((site, each.stream, each.reader, each.used >= NEARLY_FULL)):
                self._log.warning(
                    "unfinished events are filling their stream",
                    reader=each.reader.name,
                    kind=each.reader.kind,
                    stream=each.stream,
                    used=f"{each.used:.0%} of {each.limit}",
                    remedy=each.remedy,
                    **({"site": site} if site else {}),
                )

    def cannot_drain(self, stream: str, limit: str, reader: Reader, reason: str) -> None:
        """Log that the reader that fills a stream needs more room in that stream to finish its events."""
        if self._is_news((stream, reader)):
            enlarge = how_to_enlarge(self._bus.subjects.realm, stream, limit)
            self._log.error(
                "a reader has stopped, because its handlers publish to a full stream that cannot grow",
                reader=reader.name,
                kind=reader.kind,
                stream=stream,
                reason=reason,
                remedy=f"add storage if the servers lack it, and {enlarge}. The reader then continues by itself.",
            )

    def cannot_grow(self, stream: str, limit: str, reason: str) -> None:
        """Log that the servers have refused the room that the handlers of another node need."""
        if self._is_news(("refused", stream)):
            enlarge = how_to_enlarge(self._bus.subjects.realm, stream, limit)
            self._log.error(
                "a full stream could not be enlarged for its handlers",
                stream=stream,
                reason=reason,
                remedy=f"add storage if the servers lack it, and {enlarge}",
            )

    def failed(self, error: AgentBusError) -> None:
        """Log why finished events could not be removed. An outage is reported elsewhere."""
        if isinstance(error, Unauthorized) and self._bus.transport.connected and self._is_news("denied"):
            self._log.warning(
                "finished events cannot be removed, so the log will fill up",
                error=str(error),
                remedy="grant that permission. With identities, run `agentbus realm push DIR`",
            )
        else:
            self._log.debug("a stream could not be checked", error=str(error))

    def dropped(self, reader: Reader, count: int) -> None:
        """Report the events that `StreamLimits.drop_unfinished` has cost a reader."""
        if reader.kind == "durable name" and reader.name in self.on_loss:
            self.on_loss[reader.name](count)
        else:
            self._bus.counters.lost += count
            name = reader.name if reader.kind == "durable name" else f"the {reader}"
            self._bus.shared(HistoryWriter).add("lost", name=name, count=count)
        self._log.error(
            "durable events were dropped before they were handled",
            reader=reader.name,
            kind=reader.kind,
            lost=count,
            remedy="raise the limits, or leave out StreamLimits(drop_unfinished=True)",
        )


class DeadLetterWatch:
    """Warns when the dead-letter stream is nearly full."""

    def __init__(self, transport: Transport, streams: DurableStreams, log: FilteringBoundLogger) -> None:
        self._transport = cast("Inspecting", transport)
        self._streams = streams
        self._log = log
        self._has_warned = False

    async def check(self) -> None:
        """Raises `AgentBusError`."""
        stream, command = self._streams.dead, self._streams.subjects.command
        setting, share = (await self._transport.stream_state(stream)).fullest
        if share >= NEARLY_FULL and not self._has_warned:
            remedy = f"drop or retry dead letters: {command('dead ls')}"
            if setting == "max_bytes":
                remedy += f", or enlarge the stream: {command('cluster --max-bytes dead=SIZE')}"
            self._log.warning("a stream is nearly full", stream=stream, full=f"{share:.0%} of {setting}", remedy=remedy)
        self._has_warned = share >= (CALM if self._has_warned else NEARLY_FULL)
