"""Collect the positions of the log's readers, and find those whose waiting events the log will drop.

A durable name has its position in a consumer, and an agent with transactions in its bucket.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, cast

from google.protobuf.message import DecodeError

from .._support._subjects import type_name
from ..errors import Unauthorized
from ..messaging._durable._retention import EndangeredReader, Reader, RetentionEstimator
from ..transports._interface import Inspecting, Transport
from ._entities import event_filters, stored_position
from ._homes import Home, StoredAgents


class ReaderPosition(NamedTuple):
    """The reader has finished all events that match `filters` up to the sequence number `settled`."""

    reader: Reader
    filters: Sequence[str]
    settled: int


class StoredPositions(NamedTuple):
    """The positions in the buckets, and the consumers that they have replaced, which agents may not delete."""

    positions: list[ReaderPosition]
    replaced: set[str]


class LogReaders:
    """Checks the readers of one log repeatedly. Raises `StorageFailed`, `Unauthorized` or `NotConnected`."""

    def __init__(self, transport: Transport, realm: str, timeout_s: float) -> None:
        self._transport = transport
        self._realm = realm
        self._timeout_s = timeout_s
        self._log = f"agentbus_{realm}_log"
        self.retention = RetentionEstimator(transport, realm, self._log)
        self._forbidden: set[Home] = set()  # the records that this connection may not read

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

    async def in_buckets(self, agents: StoredAgents) -> StoredPositions:
        """Return the positions of the agents that a search has found."""
        found = StoredPositions([], set())
        for home in (each for each in agents.homes if each not in self._forbidden):
            try:
                types, settled = await stored_position(self._transport, home, self._timeout_s)
            except (DecodeError, Unauthorized):  # an application's own data, or an entity that the realm has removed
                self._forbidden.add(home)
                continue
            reader = Reader("singleton" if home.has_one_key else "entity", home.name)
            found.positions.append(ReaderPosition(reader, event_filters(self._realm, types.types), settled))
            found.replaced.update(types.replaced_consumers)
        for agent, consumer, filters, settled in agents.former_positions():
            found.replaced.add(consumer)
            if not consumer.endswith("--returned"):
                found.positions.append(ReaderPosition(Reader("singleton", agent), filters, settled))
        return found


def consumers_in_use(consumers: Iterable[Mapping[str, Any]], replaced: Collection[str]) -> list[Mapping[str, Any]]:
    """Select the durable consumers from JetStream's descriptions. A replaced one counts only while it has a reader."""
    durable = (each for each in consumers if each["config"].get("durable_name"))
    return [each for each in durable if each["name"] not in replaced or each["num_waiting"]]


def consumer_positions(consumers: Iterable[Mapping[str, Any]]) -> Iterator[ReaderPosition]:
    """Yield the positions of the consumers with waiting events."""
    for info in consumers:
        config, unsettled = info["config"], info["num_ack_pending"]
        if unsettled + info["num_pending"]:
            yield ReaderPosition(
                Reader("durable name", split_consumer(info["name"])[0]),
                config.get("filter_subjects") or [config.get("filter_subject") or ">"],
                info["ack_floor" if unsettled else "delivered"]["stream_seq"],
            )


def split_consumer(consumer: str) -> tuple[str, str]:
    """Return the durable name and the type of a consumer. The consumer of another program has no type."""
    name, _, token = consumer.partition("#")[0].removesuffix("--returned").rpartition("--")
    return (name, type_name(token)) if name else (consumer, "")
