"""Collect the positions of the log's readers, and find those whose waiting events the log will drop.

A durable name has its position in a consumer, a singleton in its checkpoint, and an entity in its bucket.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, cast

from google.protobuf.message import DecodeError

from .._support._subjects import type_name
from ..entities._model import bucket_name
from ..errors import Unauthorized
from ..messaging._durable._retention import EndangeredReader, Reader, RetentionEstimator
from ..transports._interface import Inspecting, Transport
from ._entities import stored_position
from ._singletons import SingletonStatus


class ReaderPosition(NamedTuple):
    """The reader has finished all events that match `filters` up to the sequence number `settled`."""

    reader: Reader
    filters: Sequence[str]
    settled: int


class LogReaders:
    """Checks the readers of one log repeatedly. Raises `StorageFailed`, `Unauthorized` or `NotConnected`."""

    def __init__(self, transport: Transport, realm: str, timeout_s: float) -> None:
        self._transport = transport
        self._realm = realm
        self._timeout_s = timeout_s
        self._log = f"agentbus_{realm}_log"
        self.retention = RetentionEstimator(transport, realm, self._log)
        self._forbidden: set[str] = set()  # the buckets that this connection may not read

    async def judge(self, positions: Iterable[ReaderPosition]) -> list[EndangeredReader]:
        """Return the readers whose positions in the log are endangered."""
        oldest: dict[Reader, int] = {}
        for reader, filters, settled in positions:
            for pattern in filters:
                if event := await self._transport.after(self._log, pattern, settled, timeout_s=self._timeout_s):
                    oldest[reader] = min(event.sequence, oldest.get(reader, event.sequence))
        state = await cast("Inspecting", self._transport).stream_state(self._log, timeout_s=self._timeout_s)
        if not await self.retention.may_endanger(state):
            return []
        found = [await self.retention.judge(state, reader, sequence) for reader, sequence in oldest.items()]
        return [each for each in found if each is not None]

    async def of_entities(self, streams: Sequence[str]) -> AsyncIterator[ReaderPosition]:
        """Yield the position of each entity whose bucket is among `streams`."""
        prefix = f"KV_{self._realm}_{bucket_name('')}"
        for name in (each.removeprefix(prefix) for each in streams if each.startswith(prefix)):
            try:
                if name not in self._forbidden:
                    filters, settled = await stored_position(self._transport, self._realm, name, self._timeout_s)
                    yield ReaderPosition(Reader("entity", name), filters, settled)
            except (DecodeError, Unauthorized):  # an application's own bucket, or an entity that the realm has removed
                self._forbidden.add(name)


def consumer_and_singleton_positions(
    consumers: Iterable[Mapping[str, Any]], singletons: Sequence[SingletonStatus]
) -> Iterator[ReaderPosition]:
    """Yield the positions that may have waiting events. `consumers` are JetStream's descriptions."""
    for singleton in singletons:
        for each in singleton.positions.values():
            settled = min(each.open, default=each.after + 1) - 1
            yield ReaderPosition(Reader("singleton", singleton.name), each.filters, settled)
    replaced = {name for singleton in singletons for name in singleton.positions}
    for info in consumers:
        config, unsettled = info["config"], info["num_ack_pending"]
        if config.get("durable_name") and info["name"] not in replaced and unsettled + info["num_pending"]:
            yield ReaderPosition(
                Reader("durable name", split_consumer(info["name"])[0]),
                config.get("filter_subjects") or [config.get("filter_subject") or ">"],
                info["ack_floor" if unsettled else "delivered"]["stream_seq"],
            )


def split_consumer(consumer: str) -> tuple[str, str]:
    """Return the durable name and the type of a consumer. The consumer of another program has no type."""
    name, _, token = consumer.partition("#")[0].removesuffix("--returned").rpartition("--")
    return (name, type_name(token)) if name else (consumer, "")
