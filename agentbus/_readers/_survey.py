"""Find the endangered readers of the log with the permissions of a running node."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import Any, cast

from .._support._storage_defaults import IMPOSSIBLE_SEQUENCE
from ..errors import Unauthorized
from ..messaging._durable._reader_records import ReaderRecords
from ..messaging._durable._retention import EndangeredReader, Reader
from ..storage.leases._leader_election import BUCKET
from ..transports._interface import Headers, StreamState, Transport, makes_streams
from ..transports.nats._api_calls import call_jetstream, list_all
from ..transports.nats._jetstream import STREAM_MISSING, ApiError
from ._homes import HomeSearch
from ._positions import LogReaders, ReaderPosition, consumer_positions, consumers_in_use

TIMEOUT_S = 10.0


class _NodeConnection:
    """Calls JetStream through a node's own client, which needs no further inbox, and never repeats a denied call."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.election_deadline = -inf

    async def ask(
        self, subject: str, body: bytes, headers: Headers | None, *, timeout_s: float
    ) -> tuple[bytes, Headers]:
        call = cast("Any", self.transport)._call_if_permitted
        return json.dumps(await call(subject.removeprefix("$JS.API."), json.loads(body), timeout_s)).encode(), {}


class ReaderSurvey:
    """Checks all readers for one node on NATS. With an identity, the node finds them in `records`."""

    def __init__(self, transport: Transport, realm: str, records: ReaderRecords) -> None:
        self._link = _NodeConnection(transport)
        self._realm = realm
        self._log = f"agentbus_{realm}_log"
        self._records = records
        self._search = HomeSearch(transport, realm)
        self._readers = LogReaders(transport, realm, TIMEOUT_S)

    async def read(self, state: StreamState) -> list[EndangeredReader]:
        """Return the endangered readers of the log, whose state is given. Raises `AgentBusError`."""
        if not makes_streams(self._link.transport):
            return await self._readers.judge(await self._recorded_positions(state))
        return await self._readers.judge(await self._listed_positions())

    async def _listed_positions(self) -> list[ReaderPosition]:
        names, _ = await list_all(self._link, "STREAM.NAMES", "streams", TIMEOUT_S)
        buckets = await self._readable([name for name in map(str, names) if name.startswith(f"KV_{self._realm}_")])
        stored = await self._readers.in_buckets(await self._search.read(buckets))
        consumers, _ = await list_all(self._link, f"CONSUMER.LIST.{self._log}", "consumers", TIMEOUT_S)
        return [*consumer_positions(consumers_in_use(consumers, stored.replaced)), *stored.positions]

    async def _recorded_positions(self, state: StreamState) -> list[ReaderPosition]:
        consumers: list[dict[str, Any]] = []
        for name in await self._records.names("consumer"):
            with suppress(ApiError):  # The consumer was removed.
                consumers.append(await call_jetstream(self._link, f"CONSUMER.INFO.{self._log}.{name}", {}, TIMEOUT_S))
        agents = await self._search.read(await self._readable([f"KV_{self._realm}_{BUCKET}"]))
        stored = await self._readers.in_buckets(agents)
        positions = [*consumer_positions(consumers_in_use(consumers, stored.replaced)), *stored.positions]
        for name in sorted({*await self._records.names("entity")} - {each.name for each in agents.homes}):
            filters, settled, _ = await self._records.read("entity", name)
            # The record of a removed entity stays, so it counts only until the log has been replaced once more.
            if settled and state.first - 1 - state.messages <= max(settled.values()) <= state.last:
                positions.append(ReaderPosition(Reader("entity", name), filters, max(0, min(settled.values()))))
        return positions

    async def _readable(self, streams: Sequence[str]) -> list[str]:
        readable: list[str] = []
        for stream in streams:
            try:
                await call_jetstream(self._link, f"STREAM.MSG.GET.{stream}", {"seq": IMPOSSIBLE_SEQUENCE}, TIMEOUT_S)
            except ApiError as error:
                if error.number != STREAM_MISSING:
                    readable.append(stream)
            except Unauthorized:
                continue
        return readable
