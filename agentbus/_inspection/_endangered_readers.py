"""Find the readers whose waiting events the log or the outbox will drop, whether or not those readers are running.

No position is read while the log has dropped nothing, and even its oldest event is safe.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any, cast

from .._readers._homes import StoredAgents
from .._readers._positions import LogReaders, ReaderPosition, consumer_positions, consumers_in_use, split_consumer
from .._support._storage_defaults import HUB
from ..messaging._durable._cleared_positions import cleared_position
from ..messaging._durable._retention import EndangeredReader, Reader, RetentionEstimator
from ..messaging._sites._site_placement import outbox_name, site_of
from ..transports._interface import Inspecting, StreamState
from ..transports.nats._api_calls import list_all
from ._queries import CommandConnection
from ._uplinks import UplinkStatus

_RETURNED = "--returned"


class EndangeredReaders:
    """Checks the readers of one realm repeatedly. Raises `StorageFailed`, `Unauthorized` or `NotConnected`."""

    def __init__(self, link: CommandConnection, realm: str, timeout_s: float) -> None:
        self._link = link
        self._realm = realm
        self._timeout_s = timeout_s
        self._log = f"agentbus_{realm}_log"
        self._in_log = LogReaders(link.transport, realm, timeout_s)
        self._in_outbox = RetentionEstimator(link.transport, realm, outbox_name(realm))
        self.overtaken: set[Reader] = set()  # those whose positions were before the oldest event at the last `read`

    async def read(
        self, streams: Sequence[str], agents: StoredAgents, uplinks: Sequence[UplinkStatus] = ()
    ) -> list[EndangeredReader]:
        """Return the endangered readers. `streams` are the names of the realm's streams."""
        found: list[EndangeredReader | None] = []
        log = await self._state(self._log) if self._log in streams else None
        if log is not None and (await self._in_log.retention.may_endanger(log) or log.first > 1):
            listed, _ = await list_all(self._link, f"CONSUMER.LIST.{self._log}", "consumers", self._timeout_s)
            stored = await self._in_log.in_buckets(agents)
            consumers = consumers_in_use(listed, stored.replaced)
            found += await self._in_log.judge([*consumer_positions(consumers), *stored.positions])
            self.overtaken = {each async for each in self._overtaken(log.first, consumers, stored.positions)}
        else:
            self.overtaken = set()
        if uplinks and outbox_name(self._realm) in streams:
            state = await self._state(outbox_name(self._realm))
            if await self._in_outbox.may_endanger(state):
                found += [await self._judge_uplink(state, each) for each in uplinks]
        return [each for each in found if each is not None]

    async def _overtaken(
        self, first: int, consumers: Iterable[Mapping[str, Any]], stored: Iterable[ReaderPosition]
    ) -> AsyncIterator[Reader]:
        """Yield the readers that have not read up to `first`. Readers of returned letters do not follow the log."""
        for each in stored:
            if each.filters and each.settled < first - 1:
                yield each.reader
        for info in consumers:
            name = info["name"]
            if "--" not in name or name.endswith(_RETURNED) or info["num_waiting"]:
                continue
            is_behind = info["delivered"]["stream_seq"] < first - 1
            if is_behind and await cleared_position(self._link.transport, self._realm, name) < first - 1:
                yield Reader("durable name", split_consumer(name)[0])

    async def _state(self, stream: str) -> StreamState:
        return await cast("Inspecting", self._link.transport).stream_state(stream, timeout_s=self._timeout_s)

    async def _judge_uplink(self, state: StreamState, uplink: UplinkStatus) -> EndangeredReader | None:
        at_site = uplink.site == site_of(self._link.transport)
        other, waiting = (HUB, uplink.at_site) if at_site else (uplink.site, uplink.at_hub)
        oldest = state.first if waiting is None else state.last + 1 - waiting
        return await self._in_outbox.judge(state, Reader("uplink", other), oldest)
